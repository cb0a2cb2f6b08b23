//! What the programs of a restore tell each other, and what safekeepers tell the copier of a second store.

use ogel_ids::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::pageserver::TermStart;

/// `POST /v1/tails` of a safekeeper: all its timelines, after it has put the end of each into the object store.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Tails {
    /// In no order.
    pub timelines: Vec<Tail>,
}

/// One timeline of [`Tails`].
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Tail {
    /// Its owner.
    pub tenant: TenantId,
    /// The timeline.
    pub timeline: TimelineId,
    /// All that the node knew to be committed is in the object store, and ends here. None: it is not, see `error`.
    pub stored_lsn: Option<Lsn>,
    /// The cause of the failure.
    pub error: Option<String>,
    /// If writes are permanently disabled ([`Writes::stopped`]): no WAL after this LSN was acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<Lsn>,
}

/// How a safekeeper's refusal of a writer begins when it is stopped for good. Computes up to 0.4 exit on these words.
pub const NO_WRITES: &str = "this cluster takes no writes";
/// The startup option by which a proposer asks for a distinct code for that refusal.
pub const WRITES_DISABLED_OPTION: &str = "ogel.writes_disabled_code";

/// `/v1/writes` of a safekeeper: whether it accepts WAL. `POST` sets or clears the deadline, and can disable writes.
/// `DELETE` clears both. The state persists across restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Writes {
    /// Why writes are disabled, with a hint.
    #[serde(default)]
    pub stopped: Option<String>,
    /// When commits start to block, in milliseconds since 1970. Each completed backup extends the deadline.
    #[serde(default)]
    pub until_unix_ms: Option<u64>,
}

/// Whether a majority of the safekeepers blocks commits until the next backup. `None` is one that did not respond.
pub fn is_overdue(reports: &[Option<Writes>], now_unix_ms: u64) -> bool {
    let is_due = |writes: &&Writes| writes.until_unix_ms.is_some_and(|until| until <= now_unix_ms);
    reports.iter().flatten().filter(is_due).count() > reports.len() / 2
}

/// Why a safekeeper has permanently stopped accepting WAL, if one has.
pub fn stop_of(reports: &[Option<Writes>]) -> Option<String> {
    reports.iter().flatten().find_map(|writes| Some(format!("{NO_WRITES}: {}", writes.stopped.as_ref()?)))
}

/// What `pageserver store newest` tells of a second store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewestCopy {
    /// The highest number that a copy has ([`numbered_key`]); 0 if none has one.
    pub number: u64,
    /// Whether that is this one's. Copiers of earlier releases give none.
    pub is_numbered: bool,
    /// When it was begun (RFC 3339).
    pub began_at: String,
    /// The original had stopped for good, and the copy has every commit that it has acknowledged.
    pub is_final: bool,
    /// The original's `OGEL_STOP_WITHOUT_COPY_S`, if its safekeepers were keeping to it.
    pub stops_after_s: Option<u64>,
    /// What it lacks, in words.
    pub problems: Vec<String>,
    /// Its timelines that may lack commits from before it was begun.
    pub incomplete: Vec<TimelineId>,
    /// Equal for copies that have the same objects.
    pub fingerprint: String,
    /// The marker, if somebody has taken over.
    pub taken_over: Option<TakenOver>,
    /// Why the follower's note could not be left.
    pub note_failure: Option<String>,
}

/// The object of a second store that says which copy has this number. Copies are numbered from 1, without gaps.
pub fn numbered_key(number: u64) -> String {
    format!("numbered/{number:010}.json")
}

/// The object of a second store that says that another cluster has taken over.
pub const TAKEN_OVER: &str = "taken-over.json";

/// Its content. Whatever else an object of that name holds, the original stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenOver {
    /// 1.
    pub version: u32,
    /// Random: of two takeovers only one creates the object.
    pub id: String,
    /// When (RFC 3339).
    pub at: String,
    /// Machine and folder of the new cluster, for people.
    pub by: String,
    /// The new cluster begins with this copy or a later one, and `prune` spares them (RFC 3339).
    pub copy: String,
}

/// What `pageserver store restore` has put into the new store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    /// When the copy was begun that it comes from (RFC 3339); none if it comes from a cluster's own store.
    pub copied_at: Option<String>,
    /// Objects that were read.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// What the copy, or the store, lacks, in words.
    pub problems: Vec<String>,
    /// Ancestors before their branches.
    pub timelines: Vec<PlannedTimeline>,
    /// Ancestors before their branches.
    pub orphans: Vec<Orphan>,
    /// Timelines that may have been created after the backup read the catalog, and so may have no name in it.
    #[serde(default)]
    pub newer_than_catalog: Vec<TimelineId>,
}

/// A timeline whose pages are in the new store, and whose log safekeepers must be given.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PlannedTimeline {
    /// Its owner.
    pub tenant: TenantId,
    /// Itself.
    pub timeline: TimelineId,
    /// Whose pages it reads. Its first segment begins with the WAL of that one, unless it is an upgrade.
    pub ancestor: Option<TimelineId>,
    /// Whether an upgrade has made it. Its first segment then begins with a WAL prefix of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upgrade: bool,
    /// Whether it was deleted and is only read by its branches. No compute can start on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
    /// PostgreSQL's.
    pub system_identifier: u64,
    /// Such as 170011.
    pub pg_version_num: u32,
    /// Bytes of a WAL segment.
    pub wal_segment_size: u32,
    /// Where its own WAL begins.
    pub start_lsn: Lsn,
    /// Start of the record that ends there.
    pub prev_record_lsn: Lsn,
    /// Its pages are stored up to here.
    pub pages_lsn: Lsn,
    /// Its last object of WAL ends here, perhaps within a record. None: it has no such object.
    pub archive_end: Option<Lsn>,
    /// As far as the pageserver knew them.
    pub term_history: Vec<TermStart>,
    /// Where the pages reach further than the WAL: the records there behind which a branch or a compute can begin, in
    /// order.
    pub landmarks: Vec<Landmark>,
}

/// A record of which only the place is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmark {
    /// Its first byte.
    pub start: Lsn,
    /// Its end.
    pub end: Lsn,
    /// The encoded checkpoint state, if it is a shutdown checkpoint: a compute that starts behind one reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<Vec<u8>>,
}

/// A branch that began later than what is stored of its ancestor reaches. Nothing of it can be read, so it is not in
/// the new store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphan {
    /// Its owner.
    pub tenant: TenantId,
    /// Itself.
    pub timeline: TimelineId,
    /// From whose end it can be made anew.
    pub ancestor: TimelineId,
}
