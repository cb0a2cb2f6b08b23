//! What a pageserver retains, and what it no longer needs.

use ogel_ids::{TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /v1/retention`. The response needs no object store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetentionStatus {
    /// The retention period, in seconds.
    pub period_s: u64,
    /// Open timelines that are retired and have no branches, so that they can be deleted.
    pub unused_timelines: Vec<UnusedTimeline>,
}

/// A retired timeline that no branch reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnusedTimeline {
    /// Its tenant.
    pub tenant: TenantId,
    /// Its id.
    pub timeline: TimelineId,
}
