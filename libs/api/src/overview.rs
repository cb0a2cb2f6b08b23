//! The control plane's `/ogel/v1`, as far as it is there to be looked at. Nobody is woken for any of it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    platform::{Outlook, Tier, Trouble},
    postgres::{Newer, PgMajor},
    reasons::ComputeReason,
    series::Mark,
};

/// A page of a long list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedPage {
    /// `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// Maximum number of entries [default: 100]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// Of this project only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// Which projects `GET /ogel/v1/overview` lists, beside [`AskedPage`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedState {
    /// Only projects whose default branch is running. The pageserver opens each timeline whose size is reported.
    #[serde(default)]
    pub awake: bool,
}

/// `GET /ogel/v1/overview`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Overview {
    /// In the order in which they were created.
    pub projects: Vec<ProjectCard>,
    /// Three-letter currency code.
    pub currency: String,
    /// For `after`, unless this is the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The hosts' PostgreSQL is not the newest release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<Newer>,
    /// The major versions of PostgreSQL that a new project can have, oldest first.
    #[serde(default)]
    pub pg_versions: Vec<PgMajor>,
    /// The default version for new projects.
    #[serde(default)]
    pub default_pg_version: PgMajor,
}

/// The state of a project's default branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProjectState {
    /// Running.
    Awake,
    /// Suspended.
    Asleep,
}

/// A project at a glance.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ProjectCard {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// How many it has.
    pub branches: u32,
    /// State of the default branch, which the following fields also describe.
    pub state: ProjectState,
    /// The compute is stopped, so a connection does not resume it.
    #[serde(default)]
    pub is_off: bool,
    /// The end of a sentence that begins with "because".
    pub reason: String,
    /// The code of `reason`.
    #[serde(default)]
    pub reason_code: ComputeReason,
    /// Since when.
    pub since: Timestamp,
    /// The next automatic state change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<Outlook>,
    /// Set if the compute fails to start, which makes it unavailable in any state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<Trouble>,
    /// Its major version of PostgreSQL.
    #[serde(default)]
    pub pg_version: PgMajor,
    /// The memory tier.
    pub level: Tier,
    /// Of its data, as of the last full hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
    /// Time of the last known use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Timestamp>,
    /// Of this month, with all branches: an exact decimal.
    pub cost: String,
    /// Minutes in which any of its computes ran, in each hour of the last week, the oldest first.
    pub awake_minutes: Vec<u8>,
}

/// `GET /ogel/v1/projects/ID/branches`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BranchCards {
    /// Parents before their children.
    pub branches: Vec<BranchCard>,
}

/// A branch with what it holds.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BranchCard {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its major version of PostgreSQL.
    #[serde(default)]
    pub pg_version: PgMajor,
    /// Id of the branch that it was created from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The point in time of the parent at which it was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_time: Option<Timestamp>,
    /// When it was created.
    pub created_at: Timestamp,
    /// Whether it is the default branch.
    pub is_default: bool,
    /// Whether it is protected from deletion.
    pub is_protected: bool,
    /// When it is deleted automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Of all its data; none when the storage does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
    /// WAL written on this branch, excluding its ancestors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_bytes: Option<u64>,
    /// Its computes.
    pub endpoints: Vec<EndpointCard>,
}

/// A compute of a branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct EndpointCard {
    /// Its id.
    pub id: String,
    /// Whether it is a replica, which takes no writes.
    pub is_read_only: bool,
    /// Whether the compute is running.
    pub is_awake: bool,
    /// The clients that now wait in a proxy for a connection.
    #[serde(default)]
    pub waiting_clients: u32,
    /// The reason.
    pub reason: String,
    /// The code of `reason`.
    #[serde(default)]
    pub reason_code: ComputeReason,
    /// Since when.
    pub since: Timestamp,
    /// Set if the compute fails to start, which makes it unavailable in any state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<Trouble>,
}

/// `GET /ogel/v1/projects/ID/branches/ID/wal`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedWal {
    /// [default: a day ago]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Timestamp>,
    /// [default: now]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Timestamp>,
    /// Number of intervals [default: 60]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub points: Option<u32>,
}

/// When a branch was written to.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct WalHistory {
    /// Start of the range.
    pub from: Timestamp,
    /// End of the range.
    pub to: Timestamp,
    /// The start of the retained history, if it is within the requested range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_from: Option<Timestamp>,
    /// In order.
    pub points: Vec<WalPoint>,
    /// Points in time just before observed bulk deletions, in order.
    #[serde(default)]
    pub losses: Vec<Mark>,
}

/// The WAL position at a point in time.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct WalPoint {
    /// The point in time.
    pub at: Timestamp,
    /// The end of what was committed by then.
    pub lsn: String,
    /// Written since the point before.
    pub bytes: u64,
}

/// `GET /ogel/v1/log`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Log {
    /// The newest first.
    pub entries: Vec<LogEntry>,
    /// For `after`, unless this is the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A completed operation.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LogEntry {
    /// Its id.
    pub id: String,
    /// When it was done.
    pub at: Timestamp,
    /// The action, as `/api/v2` names it.
    pub action: String,
    /// Name of the requesting key; null for automatic operations and for a console without a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Id of the project, which may be gone.
    pub project: String,
    /// The project's name, unless it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_name: Option<String>,
    /// The project's last name, if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_project_name: Option<String>,
    /// Id of the branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// Its name, unless it is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch_name: Option<String>,
    /// The project's last name, if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_branch_name: Option<String>,
    /// The compute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// How long it took.
    pub ms: u64,
    /// Set if this is an entry of the audit log. Its `project` is then empty if the request concerned none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<crate::audit::AuditEntry>,
}
