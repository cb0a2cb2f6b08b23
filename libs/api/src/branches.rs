//! The control plane's `/ogel/v1` for branches, as `ogel` works with them. A moment is a time (RFC 3339) or an LSN.

use jiff::Timestamp;
use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{postgres::PgMajor, storage::pageserver::Ancestor};

/// `GET /ogel/v1/projects/ID/states`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedStates {
    /// This branch only, by id or name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// Connection strings use the proxy, even for a branch that has a direct port.
    #[serde(default)]
    pub pooled: bool,
}

/// The branches of a project, including states preserved by resets.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BranchStates {
    /// In the order in which they were created.
    pub branches: Vec<BranchState>,
    /// The project's tenant id in the storage layer.
    #[serde(default)]
    pub tenant: Option<TenantId>,
    /// Whether the cluster was started with `ogel up`.
    #[serde(default)]
    pub local_cluster: bool,
}

/// A branch, or a state that a reset has kept. The fields are those of `ogel branch list --json`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BranchState {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Whether this is the default branch.
    pub default: bool,
    /// A protected branch cannot be reset or deleted.
    #[serde(default)]
    pub protected: bool,
    /// When the branch is deleted automatically.
    #[serde(default)]
    pub expires_at: Option<Timestamp>,
    /// The branch does not share passwords with its parent.
    #[serde(default)]
    pub own_passwords: bool,
    /// Its WAL history.
    pub timeline: TimelineId,
    /// Its major version of PostgreSQL.
    #[serde(default)]
    pub pg_version: PgMajor,
    /// Name of the parent branch.
    pub parent: Option<String>,
    /// LSN of the branch point.
    pub branched_at: Option<Lsn>,
    /// The timeline whose WAL holds that position.
    #[serde(default)]
    pub ancestor: Option<Ancestor>,
    /// When its present history began.
    pub made_at: Timestamp,
    /// Name of the branch whose current state a reset restores by default.
    pub resets_to: Option<String>,
    /// Name of the branch that had this state before a reset.
    pub kept_from: Option<String>,
    /// When the state was preserved.
    pub kept_at: Option<Timestamp>,
    /// Its position.
    pub last_record_lsn: Option<Lsn>,
    /// Size of all its data.
    pub logical_size_bytes: Option<u64>,
    /// `running` or `stopped`; none when it has no compute.
    pub compute: Option<String>,
    /// Stopped explicitly: a connection does not resume it.
    pub is_off: bool,
    /// How to connect, without the password.
    pub connection_string: Option<String>,
    /// The earliest commit available for point-in-time recovery.
    pub first_moment: Option<String>,
    /// The newest commit.
    pub newest_commit: Option<String>,
    /// The last commit before the branch point: the newest one that the branch had when it was created or reset.
    #[serde(default)]
    pub start_commit: Option<String>,
}

/// `DELETE /ogel/v1/projects/ID/branches/BRANCH`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DeletedBranch {
    /// Its name.
    pub branch: String,
    /// Its WAL history.
    pub deleted: TimelineId,
    /// Until when it can be undeleted; null if it was deleted permanently.
    #[serde(default)]
    pub kept_until: Option<Timestamp>,
}

/// `POST /ogel/v1/projects/ID/branches/BRANCH/reset`: by default, resets to the current state of the parent.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetBranch {
    /// The source branch, by id or name; the branch itself if only a point in time is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Whether to preserve the previous state as a separate branch.
    pub keep: bool,
}

/// A branch that was reset.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct WasReset {
    /// Its name.
    pub branch: String,
    /// The jobs that do not run after the reset. Absent if the compute is suspended or does not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<crate::copies::PausedJobs>,
    /// Name of the source branch.
    pub from: String,
    /// Name of the branch that preserves the previous state.
    pub kept_as: Option<String>,
    /// The state at the requested time was deleted; the result is the state that the branch was reset to.
    pub is_gone: bool,
    /// Roles that were dropped or renamed after that point in time, and are back with their old passwords. Absent if
    /// that is unknown: for a suspended branch, and in the local project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revived_roles: Option<Vec<String>>,
    /// Roles that only the source branch had, and that keep their passwords from there. Absent if `revived_roles` is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_roles: Option<Vec<String>>,
    /// Why the branch's roles could not be read before the reset. A password that SQL set shortly before may have
    /// reverted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles_error: Option<String>,
}

/// `POST /ogel/v1/projects/ID/branches/BRANCH/reach`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReachBranch {
    /// Whether to start the compute if it is suspended or stopped.
    #[serde(default)]
    pub start: bool,
    /// Whether to connect through the proxy even if the branch has a dedicated port.
    #[serde(default)]
    pub pooled: bool,
    /// The default is the owner of the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The default is the first database of the branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

/// Connection details of a branch.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Reached {
    /// Its name.
    pub branch: String,
    /// Its compute.
    pub endpoint: String,
    /// Stopped explicitly: connections are refused.
    pub is_off: bool,
    /// The clients that now wait in a proxy for a connection.
    #[serde(default)]
    pub waiting_clients: u32,
    /// For the requested role and database, with the password.
    pub connection_string: String,
}

/// `POST /ogel/v1/projects/ID/branches/BRANCH/stop`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SwitchedOff {
    /// Its name.
    pub branch: String,
    /// Its compute.
    pub endpoint: String,
    /// What the stop has lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// `POST /ogel/v1/projects/ID/branches/BRANCH/look`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LookAtBranch {
    /// The point in time.
    pub at: String,
    /// Serve it on a direct port, without a password. Only for the local project, with an unlimited key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub direct: bool,
}

/// The first response line of a point-in-time query. Its compute runs until the client closes the connection.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SeenBranch {
    /// Its position.
    pub lsn: Lsn,
    /// Connects to a temporary compute as the owner of the first database.
    pub connection_string: String,
}
