//! Which of two control planes is active.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A control plane's `GET /v1/status`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PlaneStatus {
    /// Of the program.
    pub version: String,
    /// What it does beside another control plane. A lone one leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lead: Option<Lead>,
}

/// What a control plane does that has a standby, or is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Lead {
    /// Whether it answers requests and gives orders.
    pub is_active: bool,
    /// The number of takeovers that it knows of.
    pub term: u64,
}

impl PlaneStatus {
    /// The term in which it is active, if it is. That of a lone control plane is 0.
    pub fn active_term(&self) -> Option<u64> {
        self.lead.map_or(Some(0), |lead| lead.is_active.then_some(lead.term))
    }
}
