//! A safekeeper's `/v1`, as far as other programs use it.

use ogel_ids::{Generation, Lsn, NodeId, ObjectStoreId, StoreUuid, TenantId, Term, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::pageserver::TermStart;

/// A safekeeper's store that has a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Number of the safekeeper.
    pub node_id: NodeId,
    /// Identity of its store.
    pub store_uuid: StoreUuid,
}

/// The voting members of a timeline.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// Counts the changes.
    pub generation: Generation,
    /// The current members.
    pub members: Vec<Member>,
    /// The future members, during a membership change.
    #[serde(default)]
    pub new_members: Option<Vec<Member>>,
}

/// `GET /v1/status`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// Its node id.
    pub node_id: NodeId,
    /// Identity of its store.
    pub store_uuid: StoreUuid,
    /// The release version.
    pub version: String,
    /// Where it archives.
    pub object_store: Option<ObjectStoreId>,
    /// What it holds.
    pub timelines: Vec<TimelineEntry>,
}

/// A timeline in a list.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TimelineEntry {
    /// The owning tenant.
    pub tenant: TenantId,
    /// The timeline.
    pub timeline: TimelineId,
    /// The current state.
    pub state: String,
}

/// How [`Timeline::waits_for_space`] begins where not the disk, but the object store is what a timeline waits for.
/// Releases up to 0.4 have only these words, and not [`Timeline::waits_for_archive`].
pub const NOT_BROUGHT_BACK: &str = "this timeline's WAL cannot be brought back";

/// `GET …/timeline/TL`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Timeline {
    /// The term that it votes in.
    pub term: Term,
    /// Term of its last WAL.
    pub last_log_term: Term,
    /// Where each term begins.
    pub term_history: Vec<TermStart>,
    /// WAL up to here is on its disk.
    pub flush_lsn: Lsn,
    /// WAL up to here is on the disks of a majority.
    pub commit_lsn: Lsn,
    /// Where the timeline begins.
    pub timeline_start_lsn: Lsn,
    /// PostgreSQL's number for the cluster, as text.
    pub system_identifier: String,
    /// As in `server_version_num`.
    pub pg_version_num: u32,
    /// In bytes.
    pub wal_segment_size: u32,
    /// The voting members of a timeline.
    pub membership: Membership,
    /// Whether a compute writes.
    pub proposer_connected: bool,
    /// Why nothing is acknowledged: for lack of disk space or quota, or of the WAL that only the object store has.
    pub waits_for_space: Option<String>,
    /// Whether the cause in `waits_for_space` is WAL that could not be read from the object store.
    #[serde(default)]
    pub waits_for_archive: bool,
    /// What the pageserver has ingested.
    pub last_record_lsn: Lsn,
    /// What it has in files.
    pub disk_consistent_lsn: Lsn,
    /// What it has in the object store.
    pub remote_consistent_lsn: Lsn,
    /// WAL below is in the object store.
    pub backup_lsn: Lsn,
    /// The timeline is idle, and its WAL is only in the object store.
    pub wal_dropped: bool,
}

/// `POST …/timeline/TL/depose`, and its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Deposed {
    /// In the request: fence primaries of this or an earlier term. In the response: the node's current term.
    pub term: Term,
}

/// `DELETE` of a timeline or of a tenant.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// True.
    pub deleted: bool,
    /// When that was first requested, in seconds since 1970.
    pub deleted_at_s: u64,
}

/// The progress of one timeline while a safekeeper rejoins after losing its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Step {
    /// Not begun.
    Waiting,
    /// The others are asked to adopt the membership.
    Adopting,
    /// WAL is copied.
    Pulling {
        /// So far.
        done_bytes: u64,
        /// In all.
        total_bytes: u64,
    },
    /// It votes and counts again.
    Joined {
        /// Of the membership that names it.
        generation: u32,
    },
    /// It was there already.
    Present,
    /// This node is not a member of the timeline.
    NotAMember,
    /// It was deleted here.
    Deleted,
    /// What to do is in the text; then start again.
    Failed {
        /// Cause and next step.
        error: String,
    },
}

/// A timeline of [`Rejoining`].
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RejoiningTimeline {
    /// Tenant and timeline.
    pub timeline: String,
    /// Where it stands.
    #[serde(flatten)]
    pub step: Step,
}

/// `GET /v1/rejoin`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Rejoining {
    /// Whether it continues.
    pub running: bool,
    /// Whether the last run left nothing to do. False before the first.
    pub complete: bool,
    /// Peers that could not be requested their timelines.
    pub errors: Vec<String>,
    /// All that were found.
    pub timelines: Vec<RejoiningTimeline>,
}

/// Where a safekeeper returns its [`RolloutState`], and accepts a [`RolloutVerdict`].
pub const ROLLOUT_STATE_PATH: &str = "/v1/rollout";

/// The state of a safekeeper's `/rolloutz`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RolloutState {
    /// Identity of its store.
    pub store_uuid: StoreUuid,
    /// Whether `/rolloutz` has been requested. Otherwise the control plane skips the check.
    pub is_probed: bool,
    /// The current result.
    pub verdict: RolloutVerdict,
}

/// Whether a safekeeper can stand in for a peer.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RolloutVerdict {
    /// Identifies the process that was checked.
    pub run: u64,
    /// Why it cannot; null if it can.
    pub obstacle: Option<String>,
}
