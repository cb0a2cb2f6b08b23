//! The audit log: `GET /ogel/v1/audit`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The action of the entries for requests without a valid key.
pub const AUTHENTICATE: &str = "authenticate";

/// Selects entries of the audit log.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
pub struct AuditFilter {
    /// The name or ID of a key.
    pub key: Option<String>,
    /// Only entries with a request at or after this time.
    pub since: Option<Timestamp>,
    /// Only requests that were refused with status 401 or 403.
    #[serde(default)]
    pub refused: bool,
}

/// A page of the audit log.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AuditLog {
    /// The newest first.
    pub entries: Vec<AuditEntry>,
    /// The value of `after` for the next page, if there is one.
    pub next: Option<String>,
    /// How long entries are kept.
    pub retention_s: u32,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AuditOutcome {
    /// The request was carried out, or has started a background operation.
    Succeeded,
    /// The key was invalid, or lacked a permission.
    Refused,
    /// Any other error.
    Failed,
    /// The request is still running, or was interrupted.
    Unknown,
}

impl AuditOutcome {
    /// The outcome of a request with this HTTP status.
    pub fn of(status: Option<u32>) -> Self {
        match status {
            None => Self::Unknown,
            Some(..=399) => Self::Succeeded,
            Some(401 | 403) => Self::Refused,
            Some(_) => Self::Failed,
        }
    }
}

/// One request, or several equal ones within an hour.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// Unique in the cluster.
    pub id: i64,
    /// When the first request arrived.
    pub at: Timestamp,
    /// When the last request arrived.
    pub last_at: Timestamp,
    /// The number of requests.
    pub count: i64,
    /// The ID of the key; null without a known key, and for a console without a login.
    pub key_id: Option<i64>,
    /// The name of the key.
    pub key: Option<String>,
    /// The client's IP address.
    pub address: Option<String>,
    /// The IP address of the proxy that reported `address`.
    pub via: Option<String>,
    /// The method and route, as in the OpenAPI description, or `authenticate`.
    pub action: String,
    /// The ID of the project.
    pub project: Option<String>,
    /// The objects of the request by kind, such as `branch` and `role`, with the names that they had then.
    pub object: BTreeMap<String, String>,
    /// The fields of the request. Values that could be secret are omitted.
    pub details: BTreeMap<String, String>,
    /// Derived from `status`.
    pub outcome: AuditOutcome,
    /// The HTTP status. For an undo or merge, that of its final result.
    pub status: Option<u32>,
    /// The duration of the first request.
    pub ms: u32,
}
