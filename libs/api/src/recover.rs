//! `POST /ogel/v1/projects/ID/recover`: continues the branches whose safekeepers have lost committed WAL.

use ogel_ids::Lsn;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{copies::PausedJobs, storage::continuity::WalLoss};

/// Why no primary of a project starts after a rollback of the catalog.
pub const CATALOG_ROLLED_BACK: &str = "the catalog was rolled back, so the branch may lack later commits; hint: run \
    `ogel recover`; see docs/store.md#rollback-of-the-catalog";

/// The options of a recovery.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct RecoverProject {
    /// Report what needs recovery, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Permanently give up the commits that only an unavailable safekeeper or unreadable WAL contains.
    #[serde(default)]
    pub force: bool,
}

/// The result of a recovery.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ProjectRecovery {
    /// The name of the project.
    pub project: String,
    /// The number of branches and snapshots that need no recovery.
    pub intact: usize,
    /// All other branches and snapshots.
    pub branches: Vec<BranchRecovery>,
}

/// A branch or snapshot that needed recovery, or that could not be checked.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct BranchRecovery {
    /// Its name.
    pub name: String,
    /// Whether it is a snapshot.
    pub is_snapshot: bool,
    /// Why it needed recovery; null if it could not be checked.
    pub cause: Option<WalLoss>,
    /// Whether it now continues on a new timeline.
    pub is_recovered: bool,
    /// All commits up to here are kept.
    pub kept_lsn: Option<Lsn>,
    /// The time of the last commit that is kept (RFC 3339). Null in a dry run.
    pub last_commit: Option<String>,
    /// WAL from `kept_lsn` up to here exists, but is not kept.
    pub discarded_lsn: Option<Lsn>,
    /// The number of safekeepers that could not be asked for later commits.
    pub unavailable_safekeepers: usize,
    /// The jobs that do not run after the recovery. Null if the compute is suspended or does not respond.
    pub paused: Option<PausedJobs>,
    /// Why it could not be checked, recovered or started.
    pub error: Option<String>,
}
