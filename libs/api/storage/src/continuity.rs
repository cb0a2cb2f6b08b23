//! Whether the safekeepers can continue a timeline without losing committed WAL (H140).

use ogel_ids::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The connection option with which a primary requests its base backup.
pub const PRIMARY_OPTION: &str = "primary";
/// The SQLSTATE with which a pageserver refuses a primary whose WAL ends before committed WAL.
pub const OUTDATED_WAL: &str = "72000";
/// The advice for a timeline that the safekeepers cannot continue.
pub const RECOVERY_HINT: &str = "start all safekeepers, then run `ogel recover`; see docs/troubleshooting.md#rollback";
/// The advice for [`WalLoss::WalMissing`].
pub const MISSING_WAL_HINT: &str = "put the current state of the object store back, or restore a backup; `ogel recover \
                                    --force` gives up the later commits; see docs/troubleshooting.md#rollback";
/// Where a pageserver returns its [`Rollbacks`].
pub const ROLLBACKS_PATH: &str = "/v1/rollbacks";

/// Why the safekeepers cannot continue a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WalLoss {
    /// The WAL of a majority ends before WAL that was committed.
    RolledBack,
    /// A majority does not have the timeline.
    QuorumLost,
    /// The layers end before the oldest WAL that the safekeepers and the object store still have.
    WalMissing,
    /// The timeline begins after the last WAL of an ancestor that still exists.
    BranchPointLost,
}

/// `GET …/timeline/TL/continuity`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Continuity {
    /// Null if the safekeepers that responded show no loss. With `branch_point_lost`, the other fields describe the
    /// ancestor.
    pub loss: Option<WalLoss>,
    /// The pageserver, the object store or a safekeeper proves that WAL was committed up to here.
    pub committed_lsn: Lsn,
    /// The highest commit position of a safekeeper; 0/0 if none has the timeline.
    pub safekeeper_commit_lsn: Lsn,
    /// The end of the longest WAL of a safekeeper; 0/0 if none has the timeline.
    pub safekeeper_flush_lsn: Lsn,
    /// Whether a majority responded and has the timeline.
    pub has_quorum: bool,
    /// The number of safekeepers that did not respond, or could not open the timeline.
    pub unavailable: usize,
}

/// `POST …/timeline/TL/salvage`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Salvage {
    /// The timeline's layers end here. A branch at this LSN needs no safekeeper.
    pub stored_lsn: Lsn,
    /// The time of the last commit that the pageserver has ingested (RFC 3339).
    pub last_commit: Option<String>,
    /// Why committed WAL after `stored_lsn` cannot be read. A temporary failure fails the request instead.
    pub error: Option<String>,
    /// The ancestor whose readable WAL ends before the branch point. The other fields then describe it.
    #[serde(default)]
    pub incomplete_ancestor: Option<TimelineId>,
}

/// The open timelines of a pageserver whose safekeepers were rolled back.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Rollbacks {
    /// One entry per timeline.
    pub timelines: Vec<Rollback>,
}

/// A timeline whose safekeepers were rolled back.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Rollback {
    /// The timeline.
    pub timeline: TimelineId,
    /// WAL was committed up to here, but a majority of the safekeepers ends before it.
    pub committed_lsn: Lsn,
    /// The safekeepers are current, but the object store was rolled back: see [`WalLoss::WalMissing`].
    #[serde(default)]
    pub is_wal_missing: bool,
}
