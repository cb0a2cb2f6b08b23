//! How the control plane collects minutes. It acknowledges what it has stored in its next request, so a lost response
//! or a restart loses nothing.

use ogel_ids::TimelineId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::minute::Minute;

/// The path below a compute at its host.
pub const PATH: &str = "/activity";
/// The path at a host for the batches of computes that have stopped.
pub const FINAL_PATH: &str = "/v1/final-activity";

/// A position in the recording of one supervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityCursor)]
pub struct Cursor {
    /// When the supervisor started, in milliseconds since 1970.
    pub run: i64,
    /// Increases with each change.
    pub revision: i64,
}

/// The minutes that have changed since the cursor of the request. Each replaces its earlier revisions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityBatch)]
pub struct Batch {
    /// The branch's timeline.
    pub timeline: TimelineId,
    /// The cursor for the next request.
    pub cursor: Cursor,
    /// The minutes.
    pub minutes: Vec<Minute>,
    /// The state at the last sample.
    pub conditions: Conditions,
}

/// The facts from which the health model derives a branch's warnings. They contain no text of a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = SessionConditions)]
#[serde(default)]
pub struct Conditions {
    /// The sessions that wait for a lock.
    pub lock_waiters: u32,
    /// The longest of those waits, with the process at the head of its queue.
    pub lock_wait: ProcessAge,
    /// The client that has been idle in a transaction for the longest time.
    pub idle_transaction: ProcessAge,
    /// The oldest transaction of a client.
    pub oldest_transaction: ProcessAge,
    /// For how long clients have used nearly all connections, in seconds.
    pub exhausted_s: u32,
    /// The connections that clients can use.
    pub connection_limit: u32,
    /// The number of consecutive samples that have failed while PostgreSQL was running.
    pub failed_samples: u32,
    /// The number of consecutive readings of `pg_stat_statements` that have failed.
    pub failed_readings: u32,
}

/// A duration, and the process that is responsible for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct ProcessAge {
    /// The duration.
    pub seconds: u64,
    /// Absent if unknown, and for a prepared transaction.
    pub pid: Option<i32>,
}

/// A request for the last batches of stopped computes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct FinalActivityRequest {
    /// The names of the batches that the host can delete.
    pub stored: Vec<String>,
}

/// Some of those batches. It is empty only if the host has none.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct FinalActivity {
    /// The names with which to acknowledge the batches.
    pub names: Vec<String>,
    /// The batches.
    pub batches: Vec<Batch>,
}
