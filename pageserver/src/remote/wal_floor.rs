//! Which archived WAL of a timeline may go, and the object that says so. Pure.
//!
//! Whoever needs WAL holds a segment and all behind it; the lowest of those is the floor. Besides, the segment in which a branch begins stays
//! as long as the branch: its first bytes are nowhere else (H43).
//!
//! The floor needs no edit of the manifest, and so earlier programs still open the store. It follows from a manifest that is durable, and
//! nothing can come to need more than that one did: cutoffs only rise, and branches and leases begin only where something is readable (H27).
//! So a floor stays true whoever owns the timeline later.

use std::{collections::BTreeSet, fmt};

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo,
    item::{Item, wal},
};
use serde::{Deserialize, Serialize};

use crate::stored_version;

/// Of the object's content.
const VERSION: u32 = 1;
/// Longest content that is read.
pub const MAX_FLOOR_BYTES: u64 = 4096;

/// Who needs the oldest WAL that is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
pub enum Holder {
    /// A branch may still be made there. That covers a pageserver that opens the timeline, too: the cutoff is in its files.
    History,
    /// A reader with this lease.
    Lease(String),
    /// This replication slot, at the next start of the compute.
    Slot(String),
    /// Recent WAL, retained for readers that have no lease or slot.
    Margin,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::History => write!(f, "history"),
            Holder::Lease(id) => write!(f, "lease {id}"),
            Holder::Slot(name) => write!(f, "replication slot {name}"),
            Holder::Margin => write!(f, "margin"),
        }
    }
}

/// The WAL retention horizon and its cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Floor {
    /// The first byte of a segment.
    pub lsn: Lsn,
    /// What prevents the horizon from advancing.
    pub holder: Holder,
}

#[derive(Serialize)]
struct Stored<'a> {
    version: u32,
    #[serde(flatten)]
    floor: &'a Floor,
}

impl Floor {
    /// Key and content of its object.
    pub fn encode(&self, tenant: TenantId, timeline: TimelineId) -> (String, Vec<u8>) {
        let bytes = serde_json::to_vec(&Stored { version: VERSION, floor: self }).expect("texts are always JSON");
        (wal::floor_key(tenant, timeline, self.lsn, crc32c::crc32c(&bytes)), bytes)
    }

    /// Reads an object's content.
    pub fn decode(bytes: &[u8]) -> Result<Floor, String> {
        stored_version::of_json(bytes, VERSION..=VERSION).map_err(|error| error.to_string())?;
        serde_json::from_slice(bytes).map_err(|error| format!("invalid WAL retention horizon record: {error}"))
    }
}

/// What a timeline needs of its WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Needs {
    segment_size_bytes: u64,
    /// Everything from here on.
    floor: Floor,
    /// Numbers of the segments in which branches begin.
    beginnings: BTreeSet<u64>,
}

/// How much WAL stays although nobody is known to need it.
#[derive(Debug, Clone, Copy)]
pub struct Margin {
    /// What was archived within this time before the newest.
    pub length_s: u64,
    /// Seconds since 1970 that have been seen to pass: the store's clock is not believed beyond (H44).
    pub seen_s: u64,
}

/// What is to be done, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Nothing below is needed but the beginnings of branches.
    pub floor: Floor,
    /// Whether that is news which the store must have first.
    pub is_news: bool,
    /// Segments and tails that go.
    pub unneeded: Vec<ObjectInfo>,
    /// Keys of earlier floors, which go too.
    pub superseded: Vec<String>,
}

impl Needs {
    /// Of the history that needs WAL from `history` on, and of branches that begin at these positions.
    pub fn new(segment_size_bytes: u64, history: Lsn, branches: impl IntoIterator<Item = Lsn>) -> Self {
        let floor = Floor { lsn: history.segment_start(segment_size_bytes), holder: Holder::History };
        let beginnings = branches.into_iter().map(|lsn| lsn.segment_number(segment_size_bytes)).collect();
        Self { segment_size_bytes, floor, beginnings }
    }

    /// Somebody needs WAL from `from` on.
    pub fn hold(&mut self, from: Lsn, holder: Holder) {
        let lsn = from.segment_start(self.segment_size_bytes);
        if lsn < self.floor.lsn {
            self.floor = Floor { lsn, holder };
        }
    }

    /// Decides, given a listing of the timeline's folder. What that lacks stays.
    pub fn plan(mut self, (tenant, timeline): (TenantId, TimelineId), listed: &[ObjectInfo], margin: Margin) -> Plan {
        let size = self.segment_size_bytes;
        let stored_lsn = listed.iter().filter_map(|object| wal::floor_of(&object.key)).max();
        let archived: Vec<(u64, &ObjectInfo)> =
            listed.iter().filter_map(|object| Some((wal::segment_of(&object.key, size)?, object))).collect();
        let first = stored_lsn.map_or(0, |lsn| lsn.segment_number(size));
        self.hold(Lsn(first_in_margin(&archived, first, margin) * size), Holder::Margin);
        // Safekeepers upload nothing below the floor, but a branch may begin in the missing segment (H145).
        if let Some(gap) = wal::temporary_gap(listed.iter().map(|object| &object.key), size) {
            self.hold(Lsn(gap * size), Holder::Margin);
        }
        let Needs { floor, beginnings, .. } = self;
        let goes = |number: &u64| *number < floor.lsn.segment_number(size) && !beginnings.contains(number);
        let unneeded: Vec<ObjectInfo> =
            archived.iter().filter(|(number, _)| goes(number)).map(|(_, object)| (*object).clone()).collect();
        let (key, _) = floor.encode(tenant, timeline);
        let mut stored: Vec<String> =
            listed.iter().map(|object| object.key.clone()).filter(|key| wal::floor_of(key).is_some()).collect();
        let is_news = match stored_lsn {
            Some(lsn) => floor.lsn >= lsn && !stored.contains(&key),
            // Whoever keeps WAL from going shall be seen to.
            None => !unneeded.is_empty() || matches!(floor.holder, Holder::Lease(_) | Holder::Slot(_)),
        };
        stored.retain(|other| *other != key && wal::floor_of(other) <= Some(floor.lsn));
        Plan { floor, is_news, unneeded, superseded: stored }
    }
}

/// The first segment from `first` on that was archived within the margin, or is not archived yet. Time is counted back from the newest object,
/// as history is from the newest commit: a branch that sleeps keeps its last day.
fn first_in_margin(archived: &[(u64, &ObjectInfo)], first: u64, margin: Margin) -> u64 {
    let modified_s = |object: &ObjectInfo| u64::try_from(object.modified_unix_s).unwrap_or(0);
    let newest_s = archived.iter().map(|(_, object)| modified_s(object)).max().unwrap_or(0);
    let is_within = |object| modified_s(object).saturating_add(margin.length_s) > newest_s.min(margin.seen_s);
    let within = archived.iter().filter(|(number, object)| *number >= first && is_within(object));
    let ends = archived.iter().map(|(number, object)| number + u64::from(Item::of(&object.key) == Some(Item::Segment)));
    within.map(|(number, _)| *number).min().or(ends.max()).unwrap_or(0).max(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;
    const DAY_S: u64 = 86_400;
    const IDS: (TenantId, TimelineId) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));

    fn object(key: String, day: u64) -> ObjectInfo {
        ObjectInfo { key, size_bytes: 1, modified_unix_s: (day * DAY_S) as i64 }
    }

    /// Segment n was archived on day n.
    fn archive(numbers: impl IntoIterator<Item = u64>) -> Vec<ObjectInfo> {
        let folder = Item::Segment.of_timeline(IDS.0, IDS.1);
        let segment = |number| object(format!("{folder}/{}.zst", Lsn(number * SIZE).segment_file_name(SIZE)), number);
        numbers.into_iter().map(segment).collect()
    }

    fn decided(needs: &Needs, listed: &[ObjectInfo], margin_days: u64, today: u64) -> (Holder, Vec<u64>) {
        let plan = needs.clone().plan(IDS, listed, Margin { length_s: margin_days * DAY_S, seen_s: today * DAY_S });
        (plan.floor.holder, plan.unneeded.iter().filter_map(|object| wal::segment_of(&object.key, SIZE)).collect())
    }

    #[test]
    fn the_lowest_need_decides_and_branches_keep_their_beginnings() {
        let mut needs = Needs::new(SIZE, Lsn(6 * SIZE + 80), [Lsn(2 * SIZE + 8)]);
        let listed = archive(1..10);
        assert_eq!(decided(&needs, &listed, 1, 10), (Holder::History, vec![1, 3, 4, 5]));
        needs.hold(Lsn(5 * SIZE), Holder::Lease("export".into()));
        needs.hold(Lsn(4 * SIZE + 8), Holder::Slot("reader".into()));
        needs.hold(Lsn(9 * SIZE), Holder::Slot("quick".into()));
        assert_eq!(decided(&needs, &listed, 1, 10), (Holder::Slot("reader".into()), vec![1, 3]));
    }

    #[test]
    fn no_clock_takes_the_margin() {
        let needs = Needs::new(SIZE, Lsn(50 * SIZE), []);
        let mut listed = archive(1..6);
        assert_eq!(decided(&needs, &listed, 2, 5), (Holder::Margin, vec![1, 2, 3]));
        assert_eq!(decided(&needs, &listed, 2, 400).1, [1, 2, 3], "it sleeps, or this clock is a year ahead");
        listed[4].modified_unix_s += 365 * DAY_S as i64;
        assert_eq!(decided(&needs, &listed, 2, 5).1, [1, 2, 3], "the store's clock is a year ahead");
        let plan = needs.plan(IDS, &archive(1..6), Margin { length_s: 0, seen_s: 9 * DAY_S });
        assert_eq!(plan.floor.lsn, Lsn(6 * SIZE), "safekeepers would not upload what lies below");
    }

    #[test]
    fn the_floor_stays_before_a_segment_that_is_still_being_uploaded() {
        let needs = Needs::new(SIZE, Lsn(50 * SIZE), []);
        assert_eq!(decided(&needs, &archive([1, 2, 4, 5]), 0, 9).1, [1, 2]);
    }

    #[test]
    fn a_floor_is_stored_before_anything_goes_and_never_falls() {
        let margin = Margin { length_s: 0, seen_s: 99 * DAY_S };
        let plan =
            |history: u64, listed: &[ObjectInfo]| Needs::new(SIZE, Lsn(history * SIZE), []).plan(IDS, listed, margin);
        let mut listed = archive(3..9);
        assert!(!plan(3, &listed).is_news, "nothing goes");
        let first = plan(5, &listed);
        assert!(first.is_news);
        listed.push(object(first.floor.encode(IDS.0, IDS.1).0, 9));
        assert_eq!([4, 5, 6].map(|history| plan(history, &listed).is_news), [false, false, true]);
    }

    #[test]
    fn version_1_stays_readable() {
        let stored = br#"{"version":1,"lsn":"0/5000000","holder":{"kind":"slot","name":"reader"}}"#;
        let floor = Floor { lsn: Lsn(0x500_0000), holder: Holder::Slot("reader".into()) };
        assert_eq!(Floor::decode(stored), Ok(floor.clone()));
        assert_eq!(floor.encode(IDS.0, IDS.1).1, stored);
    }
}
