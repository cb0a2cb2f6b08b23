//! The sessions of a running compute: `/ogel/v1/projects/ID/branches/ID/sessions`

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Selects a compute of the branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct BackendQuery {
    /// The ID of a replica [default: the primary]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_id: Option<String>,
}

/// The sessions of a compute, in all its databases.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Backends {
    /// False if the compute is suspended or stopped. It then has no sessions.
    pub is_running: bool,
    /// The sessions of clients, and the internal ones in lock chains. Those that block the most come first.
    pub sessions: Vec<Backend>,
}

/// A session of PostgreSQL.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Backend {
    /// Identifies the session's current transaction, or the session if it has none. It is never reused.
    pub id: String,
    /// The process ID.
    pub pid: i32,
    /// The session belongs to PostgreSQL or OgelBase, and cannot be cancelled or terminated.
    pub is_internal: bool,
    /// The name of its database.
    pub database: Option<String>,
    /// The name of its role.
    pub role: Option<String>,
    /// Its `application_name`, or the `backend_type` of an internal process without one.
    pub application: String,
    /// As in `pg_stat_activity`, such as `active` or `idle in transaction`.
    pub state: Option<String>,
    /// Milliseconds since its statement began, or since it became idle.
    pub state_ms: Option<u64>,
    /// Milliseconds since its transaction began.
    pub transaction_ms: Option<u64>,
    /// What its statement waits for, such as `Lock: relation`.
    pub wait: Option<String>,
    /// The process IDs that hold or precede it for the lock that it awaits; 0 is a prepared transaction. Only the 100
    /// longest lock waits have them.
    pub blocked_by: Vec<i32>,
    /// The number of sessions that wait for this one, directly or through others.
    pub blocks: u32,
    /// Its current or last statement, without literals and comments. A utility statement has only its command tag.
    pub statement: Option<String>,
}

/// The parsed form of [`Backend::id`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackendId {
    /// The process ID.
    pub pid: u32,
    /// The start of the transaction or of the session, in microseconds since 1970.
    pub since_us: u64,
}

impl FromStr for BackendId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(pid, since): (&str, &str)| Some(Self { pid: pid.parse().ok()?, since_us: since.parse().ok()? });
        text.split_once('-').and_then(parse).ok_or_else(|| {
            format!("invalid session ID {text:?}; hint: specify the complete ID that `ogel session list` shows")
        })
    }
}

impl fmt::Display for BackendId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.pid, self.since_us)
    }
}

/// What is done to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Cancels its statement.
    Cancel,
    /// Ends it, and rolls back its transaction.
    Terminate,
}

impl Signal {
    /// The last segment of its route.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Terminate => "terminate",
        }
    }
}
