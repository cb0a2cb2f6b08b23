//! Base and edit objects of a timeline's manifest.
//!
//! A generation's log begins with a base at sequence number 0, which holds what the log of the generation before ended
//! with. Edits follow without gaps; at every [`EDITS_PER_BASE`]th number stands a base instead. So the next object
//! always has one possible name, and the log is read to its end by asking for names, not by trusting a listing. Only
//! the last base of a deleted timeline may follow a gap.
//!
//! What newer bases make superfluous is removed, but a way to the newest stays, so that a listing may be late by
//! tens of thousands of edits. Bases are numbered 0, 1, 2…; beside base n those stay whose number is n with any of its
//! lowest binary digits cleared. Whoever looks for n finds its highest digit first (the greatest power of two that is
//! there), then the next, each with one round of questions. Every stage of n's growth leaves this way whole: with its
//! lowest digit that is set cleared, n and n − 1 have the same prefixes.

use std::{collections::BTreeMap, future::ready};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::try_join_all, stream};
use ogel_ids::{Generation, TimelineId};
use ogel_object_store::{ObjectStore, StoreError};

use super::{
    AttachError,
    layout::{self, EDITS_PER_BASE, LogPlace},
};
use crate::manifest::{Edit, Inconsistency, Manifest, codec::Base};

/// Longest base or edit that is read.
pub(super) const MAX_MANIFEST_BYTES: u64 = 256 << 20;
/// Objects of a log that are read at once.
const PARALLEL_READS: usize = 32;
/// Generations in which a listing may have missed the log: as many restarts may have happened within its delay.
pub(super) const GENERATIONS_ASKED: u32 = 4;
/// The same for a tenant that moves on order, which takes less time than a restart.
pub(super) const GENERATIONS_ASKED_OF_MOVABLE: u32 = 16;
/// Binary digits of the number of a base.
const BASE_DIGITS: u32 = u32::BITS - EDITS_PER_BASE.ilog2();
/// A listing may have missed so many bases, over 32,000 edits. Each further digit would cost a request whenever a
/// timeline is opened, and after the loss of a pageserver hundreds are opened at once.
const UNLISTED_BASES: u32 = 511;

/// A manifest as the object store has it.
#[derive(Debug)]
pub struct Loaded {
    /// The state at the end of the log.
    pub manifest: Manifest,
    /// The last object of the log.
    pub last: LogPlace,
    /// The newest full base that was read.
    full_base: LogPlace,
}

impl Loaded {
    /// The objects that a copy of the log needs, in order: the newest base with those it builds on, and later edits.
    pub fn places(&self) -> Vec<LogPlace> {
        let newest = self.last.base();
        let bases = std::iter::successors(Some(newest), |base| base.parent_base().filter(|_| *base > self.full_base));
        let edits = (newest.sequence + 1..=self.last.sequence).map(|sequence| LogPlace { sequence, ..newest });
        let mut places: Vec<LogPlace> = bases.chain(edits).collect();
        places.sort_unstable();
        places
    }
}

/// Why [`load`] would reject a base.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UnreadableBase {
    #[error(transparent)]
    Inconsistent(#[from] Inconsistency),
    #[error("its size of {0} bytes exceeds the limit of {MAX_MANIFEST_BYTES}")]
    TooLarge(usize),
}

/// Encodes a full base, provided that it can be loaded again: its upload deletes the log that it replaces.
pub(super) fn encode_full_base(manifest: &Manifest) -> Result<Vec<u8>, UnreadableBase> {
    manifest.check()?;
    let bytes = manifest.encode();
    if bytes.len() as u64 > MAX_MANIFEST_BYTES { Err(UnreadableBase::TooLarge(bytes.len())) } else { Ok(bytes) }
}

/// Reads the newest log up to generation `up_to`. `None`: the timeline does not exist.
pub async fn load(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    up_to: Generation,
) -> Result<Option<Loaded>, AttachError> {
    let listed = list(store, tenant, timeline).await?;
    load_listed(store, (tenant, timeline), &listed, up_to, GENERATIONS_ASKED).await
}

/// [`load`] for a reader that does not own the tenant. An owner deletes a log that it has replaced, and the log of a
/// deleted timeline, which a concurrent reader would take for damage or for the end of the log. So this starts again,
/// and may return a newer generation than `known`.
pub async fn load_current(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    mut known: Generation,
) -> Result<Option<Loaded>, AttachError> {
    let mut listed = list(store, tenant, timeline).await?;
    loop {
        let loaded = load_listed(store, (tenant, timeline), &listed, known, GENERATIONS_ASKED).await;
        match &loaded {
            Ok(Some(Loaded { last, .. })) if listed.iter().all(|place| place <= last) => return loaded,
            Err(AttachError::Store(error)) if !error.is_not_found() => return loaded,
            _ => {}
        }
        let earlier = std::mem::replace(&mut listed, list(store, tenant, timeline).await?);
        let next = Generation(known.0.saturating_add(1));
        match store.head(&layout::claim(tenant, next)).await {
            Ok(_) if next > known => known = next,
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ if earlier.iter().all(|place| listed.contains(place)) => return loaded,
            _ => {}
        }
    }
}

/// The objects of a timeline's logs, as far as a listing shows them.
pub(super) async fn list(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
) -> Result<Vec<LogPlace>, StoreError> {
    let listed = store.list_all(&layout::manifests(tenant, timeline)).await?;
    Ok(listed.iter().filter_map(|info| LogPlace::parse(info.key.rsplit('/').next()?)).collect())
}

/// [`load`] with a listing that may have missed the logs of so many generations.
pub(super) async fn load_listed(
    store: &ObjectStore,
    (tenant, timeline): (ogel_ids::TenantId, TimelineId),
    listed: &[LogPlace],
    up_to: Generation,
    generations_asked: u32,
) -> Result<Option<Loaded>, AttachError> {
    let start = listed.iter().copied().filter(|place| place.is_base() && place.generation <= up_to).max();
    let floor = start.map_or(0, |place| place.generation.0).max(up_to.0.saturating_sub(generations_asked));
    let first_base = |generation| async move {
        let place = LogPlace { generation: Generation(generation), sequence: 0 };
        match store.head(&layout::manifest(tenant, timeline, place)).await {
            Ok(_) => Ok(Some(place)),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    };
    let unlisted = try_join_all((floor + 1..=up_to.0).map(first_base)).await?;
    let start = unlisted.into_iter().flatten().max().or(start);
    let Some(listed_base) = start else { return Ok(None) };
    let mut start = newest_base(store, tenant, timeline, listed_base).await?;
    loop {
        let behind = listed.iter().copied().filter(|place| place.generation == start.generation && *place > start);
        let ahead = read_ahead(store, tenant, timeline, behind.collect()).await?;
        let last_listed = ahead.keys().next_back().copied();
        let error = match read_log(store, tenant, timeline, start, ahead).await {
            Ok(loaded) => match last_listed.filter(|listed| *listed > loaded.last) {
                Some(behind) => gap(tenant, timeline, loaded.last.next(), behind),
                None => return Ok(Some(loaded)),
            },
            Err(error @ AttachError::Damaged { .. }) => error,
            Err(error) => return Err(error),
        };
        // Its writer may have cleared it away meanwhile: then there is a newer base.
        let newest = newest_base(store, tenant, timeline, start).await?;
        if newest == start {
            return Err(error);
        }
        start = newest;
    }
}

/// Objects of a log become durable one after the other: one that is missing in front of others was written elsewhere,
/// or removed by somebody.
fn gap(tenant: ogel_ids::TenantId, timeline: TimelineId, missing: LogPlace, behind: LogPlace) -> AttachError {
    let name = |place| layout::manifest(tenant, timeline, place);
    let what = format!(
        "the manifest log has a gap: this entry is missing, but the later entry {} exists. If the object store's \
         volume was unmounted, the missing objects may be hidden under its mount point; copy them into the store \
         without overwriting anything",
        name(behind)
    );
    AttachError::Damaged { key: name(missing), what }
}

/// The newest base of a generation, found by asking for names; `listed` is one that is known.
async fn newest_base(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    listed: LogPlace,
) -> Result<LogPlace, AttachError> {
    let highest = listed.sequence / EDITS_PER_BASE + UNLISTED_BASES;
    let (mut found, mut digits) = (0, BASE_DIGITS.min(highest.ilog2() + 1));
    loop {
        let there = |digit: u32| async move {
            let place = LogPlace { sequence: (found | 1 << digit) * EDITS_PER_BASE, ..listed };
            match store.head(&layout::manifest(tenant, timeline, place)).await {
                Ok(_) => Ok(Some(digit)),
                Err(StoreError::NotFound { .. }) => Ok(None),
                Err(error) => Err(AttachError::from(error)),
            }
        };
        let answers = try_join_all((0..digits).map(there)).await?;
        match answers.into_iter().flatten().max() {
            Some(digit) => (found, digits) = (found | 1 << digit, digit),
            None => break,
        }
    }
    Ok(LogPlace { sequence: listed.sequence.max(found * EDITS_PER_BASE), ..listed })
}

/// Objects that were listed, many at once: one after the other, a log of 63 edits would take the time of as many
/// requests. What is gone meanwhile is left out.
async fn read_ahead(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    places: Vec<LogPlace>,
) -> Result<BTreeMap<LogPlace, Bytes>, AttachError> {
    let read = |place| async move {
        match store.get(&layout::manifest(tenant, timeline, place), MAX_MANIFEST_BYTES).await {
            Ok(bytes) => Ok(Some((place, bytes))),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(AttachError::from(error)),
        }
    };
    let found = stream::iter(places).map(read).buffer_unordered(PARALLEL_READS);
    found.try_filter_map(|found| ready(Ok(found))).try_collect().await
}

/// Reads the log from a base on, to its end: behind what was read ahead it asks for names.
async fn read_log(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    start: LogPlace,
    mut ahead: BTreeMap<LogPlace, Bytes>,
) -> Result<Loaded, AttachError> {
    let key = layout::manifest(tenant, timeline, start);
    let (mut manifest, mut full_base) = read_base(store, tenant, timeline, start).await?;
    if (manifest.tenant, manifest.timeline) != (tenant, timeline) {
        let what = format!("the manifest belongs to tenant {}, timeline {}", manifest.tenant, manifest.timeline);
        return Err(AttachError::Damaged { key, what });
    }
    let mut last = start;
    loop {
        let next = last.next();
        let key = layout::manifest(tenant, timeline, next);
        let bytes = match ahead.remove(&next) {
            Some(bytes) => bytes,
            None => match store.get(&key, MAX_MANIFEST_BYTES).await {
                Ok(bytes) => bytes,
                Err(StoreError::NotFound { .. }) => return Ok(Loaded { manifest, last, full_base }),
                Err(error) => return Err(error.into()),
            },
        };
        let damaged = |what: String| AttachError::Damaged { key: key.clone(), what };
        if next.is_base() {
            match base(&key, &bytes)? {
                Base::Full(full) if *full == manifest => full_base = next,
                Base::Full(_) => {
                    return Err(damaged("the manifest does not match the result of the preceding edits".into()));
                }
                Base::Differential(_) => {}
            }
        } else {
            let edit = Edit::decode(&bytes).map_err(|error| damaged(error.to_string()))?;
            manifest.apply(&edit).map_err(|error| damaged(format!("could not apply the manifest edit: {error}")))?;
        }
        last = next;
    }
}

/// Reads a base and those that it builds on. Also returns the place of the full one.
async fn read_base(
    store: &ObjectStore,
    tenant: ogel_ids::TenantId,
    timeline: TimelineId,
    start: LogPlace,
) -> Result<(Manifest, LogPlace), AttachError> {
    let (mut place, mut chain) = (start, Vec::new());
    let mut manifest = loop {
        let key = layout::manifest(tenant, timeline, place);
        let bytes = match store.get(&key, MAX_MANIFEST_BYTES).await {
            Err(StoreError::NotFound { .. }) if place != start => return Err(gap(tenant, timeline, place, start)),
            bytes => bytes?,
        };
        match (base(&key, &bytes)?, place.parent_base()) {
            (Base::Full(manifest), _) => break *manifest,
            (Base::Differential(edits), Some(parent)) => {
                chain.push((key, edits));
                place = parent;
            }
            (Base::Differential(_), None) => {
                return Err(AttachError::Damaged {
                    key,
                    what: "the manifest log begins with a differential base instead of a full one".into(),
                });
            }
        }
    };
    for (key, edits) in chain.into_iter().rev() {
        let applied = edits.iter().try_for_each(|edit| manifest.apply(edit).map(drop));
        applied
            .map_err(|error| AttachError::Damaged { key, what: format!("could not apply a manifest edit: {error}") })?;
    }
    Ok((manifest, place))
}

fn base(key: &str, bytes: &[u8]) -> Result<Base, AttachError> {
    Base::decode(bytes).map_err(|error| AttachError::Damaged { key: key.to_owned(), what: error.to_string() })
}

/// Which objects a durable base makes superfluous: earlier generations, and in its own everything in front of the base
/// before this, but for the way to it.
pub fn superfluous(listed: impl IntoIterator<Item = LogPlace>, base: LogPlace) -> Vec<LogPlace> {
    let kept_from = base.sequence.saturating_sub(EDITS_PER_BASE);
    let newest = base.sequence / EDITS_PER_BASE;
    let is_on_the_way = |place: &LogPlace| {
        let number = place.sequence / EDITS_PER_BASE;
        // Only digits of `newest` above its lowest that are missing here.
        let missing = newest ^ number;
        place.is_base() && (number == 0 || (newest & number == number && missing < number.isolate_lowest_one()))
    };
    let goes = |place: &LogPlace| {
        place.generation < base.generation
            || (place.generation == base.generation && place.sequence < kept_from && !is_on_the_way(place))
    };
    listed.into_iter().filter(goes).collect()
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        time::{Duration, Instant},
    };

    use futures::FutureExt;
    use ogel_ids::TenantId;
    use ogel_object_store::{
        StoreMetrics,
        faults::{Fault, Faults},
    };

    use parking_lot::Mutex;

    use super::*;
    use crate::manifest::Lease;

    #[test]
    fn a_base_makes_room_but_leaves_a_way_to_itself() {
        let place = |generation, sequence| LogPlace { generation: Generation(generation), sequence };
        let listed =
            [place(1, 0), place(1, 5), place(2, 0), place(2, 1), place(2, 63), place(2, 64), place(2, 65), place(3, 0)];
        assert_eq!(superfluous(listed, place(2, 0)), [place(1, 0), place(1, 5)]);
        assert_eq!(superfluous(listed, place(2, 128)), [place(1, 0), place(1, 5), place(2, 1), place(2, 63)]);
        let bases = (0..=14).map(|number| place(2, number * EDITS_PER_BASE));
        let gone: Vec<u32> = superfluous(bases, place(2, 14 * 64)).iter().map(|place| place.sequence / 64).collect();
        assert_eq!(gone, [1, 2, 3, 4, 5, 6, 7, 9, 10, 11], "0, 8, 12, 13 and 14 stay");
    }

    /// A stale manifest would name layers that are gone, and miss branches and leases.
    #[tokio::test]
    async fn the_newest_base_is_found_whatever_the_listing_shows() {
        let (tenant, timeline) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        let store = ObjectStore::memory(StoreMetrics::default());
        let place = |number: u32| LogPlace { generation: Generation(3), sequence: number * EDITS_PER_BASE };
        let mut there = Vec::new();
        for newest in 0..300 {
            let key = |place| layout::manifest(tenant, timeline, place);
            store.put_new(&key(place(newest)), Bytes::from_static(b"base")).await.unwrap();
            there.push(place(newest));
            // Before what is superfluous has been removed, and after.
            for _ in 0..2 {
                let found = newest_base(&store, tenant, timeline, place(0)).await.unwrap();
                assert_eq!(found, place(newest));
                let gone = superfluous(there.iter().copied(), place(newest));
                there.retain(|place| !gone.contains(place));
                store.delete_all(gone.into_iter().map(key)).await.unwrap();
            }
            assert!(there.len() <= 11, "{there:?}");
        }
    }

    #[tokio::test]
    async fn a_log_with_a_gap_is_damaged_and_not_at_its_end() {
        let base = crate::manifest::codec::tests::sample();
        let (tenant, timeline, generation) = (base.tenant, base.timeline, Generation(3));
        let store = ObjectStore::memory(StoreMetrics::default());
        let key = |sequence| layout::manifest(tenant, timeline, LogPlace { generation, sequence });
        store.put_new(&key(0), base.encode()).await.unwrap();
        let edit = |sequence: u32| {
            let lease = Lease { lsn: base.gc_cutoff, expires_s: 1 };
            Edit::LeaseAdded { id: sequence.to_string(), lease }.encode()
        };
        for sequence in [1, 2, 5] {
            store.put_new(&key(sequence), edit(sequence)).await.unwrap();
        }
        let error = load_current(&store, tenant, timeline, generation).await.unwrap_err();
        let AttachError::Damaged { key: missing, what } = error else { panic!("{error}") };
        assert!(missing == key(3) && what.contains(&key(5)), "{missing}: {what}");
        for sequence in [3, 4] {
            store.put_new(&key(sequence), edit(sequence)).await.unwrap();
        }
        let loaded = load(&store, tenant, timeline, generation).await.unwrap().unwrap();
        assert_eq!((loaded.manifest.leases.len(), loaded.last.sequence), (base.leases.len() + 5, 5));
    }

    /// Reads a log of generation 1 with three edits. Before the reader's request number `at`, the objects `deleted` of
    /// that log disappear, and with `is_replaced` generation 2 begins its own first. `None`: there are fewer requests.
    async fn load_during_deletion(
        known: u32,
        at: usize,
        is_replaced: bool,
        deleted: &'static [u32],
    ) -> Option<(Option<Manifest>, Manifest)> {
        let mut manifest = crate::manifest::codec::tests::sample();
        let (tenant, timeline) = (manifest.tenant, manifest.timeline);
        let store = ObjectStore::memory(StoreMetrics::default());
        let key = move |generation, sequence| {
            layout::manifest(tenant, timeline, LogPlace { generation: Generation(generation), sequence })
        };
        store.put_new(&key(1, 0), manifest.encode()).await.unwrap();
        for sequence in 1..=3 {
            let lease = Lease { lsn: manifest.gc_cutoff, expires_s: 1 };
            let edit = Edit::LeaseAdded { id: sequence.to_string(), lease };
            manifest.apply(&edit).unwrap();
            store.put_new(&key(1, sequence), edit.encode()).await.unwrap();
        }
        let requests = Arc::new(AtomicUsize::new(0));
        let (writer, base, counted) = (store.clone(), manifest.encode(), requests.clone());
        let reader = store.with_faults_for_tests(Faults::new(move |_, _| {
            let change = async {
                if is_replaced {
                    writer.put_new(&layout::claim(tenant, Generation(2)), Bytes::new()).await.unwrap();
                    writer.put_new(&key(2, 0), base.clone()).await.unwrap();
                }
                for sequence in deleted {
                    writer.delete(&key(1, *sequence)).await.unwrap();
                }
            };
            if counted.fetch_add(1, Ordering::Relaxed) == at {
                tokio::task::unconstrained(change).now_or_never().unwrap();
            }
            None
        }));
        let loaded = load_current(&reader, tenant, timeline, Generation(known)).await;
        let loaded = loaded.unwrap_or_else(|error| panic!("{deleted:?} deleted before request {at}: {error}"));
        (requests.load(Ordering::Relaxed) > at).then_some((loaded.map(|loaded| loaded.manifest), manifest))
    }

    #[tokio::test]
    async fn a_reader_gets_the_whole_manifest_while_a_new_owner_deletes_the_old_log() {
        for deleted in [&[0, 1, 2, 3][..], &[0], &[2], &[3], &[1, 2, 3]] {
            for known in [1, 2] {
                for at in 0.. {
                    let Some((loaded, expected)) = load_during_deletion(known, at, true, deleted).await else { break };
                    assert!(loaded == Some(expected), "generation {known}, {deleted:?} deleted before request {at}");
                }
            }
        }
    }

    #[tokio::test]
    async fn a_timeline_that_is_deleted_during_a_read_is_whole_or_absent() {
        for deleted in [&[0, 1, 2, 3][..], &[0, 2], &[0]] {
            for at in 0.. {
                let Some((loaded, expected)) = load_during_deletion(1, at, false, deleted).await else { break };
                assert!(loaded.is_none_or(|loaded| loaded == expected), "{deleted:?} deleted before request {at}");
            }
        }
    }

    /// Whoever wakes a timeline does not wait for as many requests as it has edits.
    #[tokio::test]
    async fn edits_are_read_together() {
        const ONE_REQUEST: Duration = Duration::from_millis(100);
        let base = crate::manifest::codec::tests::sample();
        let (tenant, timeline, generation) = (base.tenant, base.timeline, Generation(3));
        let store = ObjectStore::memory(StoreMetrics::default());
        let key = |sequence| layout::manifest(tenant, timeline, LogPlace { generation, sequence });
        store.put_new(&key(0), base.encode()).await.unwrap();
        for sequence in 1..=40 {
            let lease = Lease { lsn: base.gc_cutoff, expires_s: 1 };
            let edit = Edit::LeaseAdded { id: sequence.to_string(), lease };
            store.put_new(&key(sequence), edit.encode()).await.unwrap();
        }
        let begun = Arc::new(Mutex::new(Vec::new()));
        let noted = begun.clone();
        let slow = store.with_faults_for_tests(Faults::new(move |operation, key| {
            (operation == "get" && key.ends_with(".edit")).then(|| noted.lock().push(Instant::now()));
            Some(Fault::Delay(ONE_REQUEST))
        }));
        let loaded = load(&slow, tenant, timeline, generation).await.unwrap().unwrap();
        assert_eq!((loaded.manifest.leases.len(), loaded.last.sequence), (base.leases.len() + 40, 40));
        let begun = begun.lock();
        let together = begun.iter().filter(|at| **at < begun[0] + ONE_REQUEST).count();
        assert!(together > 20, "{together} of {} requests had begun when the first was answered", begun.len());
    }
}
