//! The pageserver's `/v1`, as far as other programs use it.

use std::collections::BTreeMap;

use ogel_ids::{Lsn, Term, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `PUT …/timeline/TL`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTimeline {
    /// What it is created from.
    pub source: Source,
    /// Major version of PostgreSQL, for a timeline from a template; without it the oldest that has a template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pg_version: Option<u32>,
}

/// What a timeline is created from.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// An empty database cluster.
    Template,
    /// The state that another timeline has or had.
    Branch(BranchSource),
    /// What the command `upgrade` has imported under this id. The request makes nothing, it only describes that.
    Upgrade,
}

/// A point in time of another timeline; its head when neither position nor time is given.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchSource {
    /// The other timeline.
    pub ancestor: TimelineId,
    /// The newest commit that ends at or before this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lsn: Option<Lsn>,
    /// The newest commit up to this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The branch is deleted after any crash, so its creation does not wait until the ancestor's state is stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

/// A position in another timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ancestor {
    /// The other timeline.
    pub timeline: TimelineId,
    /// The position.
    pub lsn: Lsn,
}

/// What safekeepers must know to hold a timeline's WAL.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MadeTimeline {
    /// PostgreSQL's number for the cluster, as text.
    pub system_identifier: String,
    /// As in `server_version_num`.
    pub pg_version_num: u32,
    /// In bytes.
    pub wal_segment_size: u32,
    /// Where its own WAL begins.
    pub start_lsn: Lsn,
    /// What it branches from.
    pub ancestor: Option<Ancestor>,
}

/// `GET …/timeline/TL`. One that cannot be opened has a state and an error only.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Timeline {
    /// `active`, `deleting`, `stopped` (WAL that cannot be ingested) or `broken` (cannot be opened).
    pub state: String,
    /// As in `server_version_num`. It never changes.
    pub pg_version_num: Option<u32>,
    /// Where its own WAL begins.
    pub start_lsn: Option<Lsn>,
    /// What it branches from.
    pub ancestor: Option<Ancestor>,
    /// Time of the last commit before its own WAL begins (RFC 3339).
    pub start_commit: Option<String>,
    /// Those that branch from it, and where.
    pub branches: BTreeMap<TimelineId, Lsn>,
    /// End of the newest record that it has ingested.
    pub last_record_lsn: Option<Lsn>,
    /// WAL up to here is in files.
    pub disk_consistent_lsn: Option<Lsn>,
    /// WAL up to here is in the object store.
    pub remote_consistent_lsn: Option<Lsn>,
    /// Size of all its relations.
    pub logical_size_bytes: Option<u64>,
    /// Whether its history, with that of its ancestors, no longer reaches back to the empty database.
    pub has_lost_history: bool,
    /// Why it is not active.
    pub error: Option<String>,
}

/// Where a term begins.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct TermStart {
    /// The term.
    pub term: Term,
    /// Its first position.
    pub lsn: Lsn,
}

/// How a time was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MomentKind {
    /// All that was committed up to then is before the position.
    Exact,
    /// The time is in the future: the position is the end of the timeline.
    Future,
    /// It is before the history that is kept, whose first position is given.
    BeforeHistory,
}

/// `GET …/lsn_by_time`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Moment {
    /// How it was found.
    pub kind: MomentKind,
    /// The timeline whose WAL holds the position: the one requested, or an ancestor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<TimelineId>,
    /// The position.
    pub lsn: Option<Lsn>,
    /// Time of the newest commit before it (RFC 3339).
    pub newest_commit: Option<String>,
}

/// The progress of encrypting the objects that are unencrypted or have a replaced key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionProgress {
    /// Whether the pageserver has an operator key.
    pub is_enabled: bool,
    /// Whether the counts cover all tenants.
    pub is_surveyed: bool,
    /// Layers and WAL objects that remain, in all tenants of the object store.
    pub pending_objects: u64,
    /// Their size.
    pub pending_bytes: u64,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

impl std::fmt::Display for EncryptionProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self { is_enabled: false, .. } => f.write_str("the pageserver lacks the operator key"),
            Self { error: Some(error), .. } => write!(f, "could not encrypt older objects: {error}"),
            Self { is_surveyed: false, .. } => f.write_str("looking for unencrypted objects"),
            Self { pending_objects: 0, .. } => f.write_str("all layers and archived WAL are encrypted"),
            Self { pending_objects, pending_bytes, .. } => {
                write!(f, "{pending_objects} objects, {}, remain to be encrypted", ogel_util::size(*pending_bytes))
            }
        }
    }
}
