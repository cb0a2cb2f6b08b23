//! The layers that a tenant's move and its secondary still need, and the state of their downloads. Pure.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use ogel_ids::TimelineId;
use ogel_storage_api::ownership::Warmth;

use crate::layer::desc::LayerName;

/// A layer that was not in the first list is young for this long. Under writes, some young layers are always missing.
const YOUNG_FOR: Duration = Duration::from_secs(10);
/// A move whose list was not renewed for this long has been abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(2);
const RETRY_CORRUPT_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    pub timeline: TimelineId,
    pub name: LayerName,
    pub size_bytes: u64,
}

/// In the order of priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Move,
    Secondary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The object is gone, or the disk is full. A move does not wait for such a layer.
    Skipped,
    Transient,
    Corrupt,
}

/// A list of layers, divided by what the disk has and what it has space for.
#[derive(Default)]
pub struct Selection {
    pub present: Vec<Wanted>,
    pub missing: Vec<Wanted>,
    pub skipped_bytes: u64,
}

impl Selection {
    /// Takes layers in their order. An existing file is kept within `keep_bytes`, and a download is planned within
    /// `download_bytes`.
    pub fn new(layers: &[Wanted], is_on_disk: impl Fn(&Wanted) -> bool, keep_bytes: u64, download_bytes: u64) -> Self {
        let (mut selection, mut taken_bytes) = (Self::default(), 0_u64);
        for layer in layers {
            let (part, limit) = match is_on_disk(layer) {
                true => (&mut selection.present, keep_bytes),
                false => (&mut selection.missing, download_bytes),
            };
            match taken_bytes.checked_add(layer.size_bytes).filter(|sum| *sum <= limit) {
                Some(sum) => {
                    taken_bytes = sum;
                    part.push(*layer);
                }
                None => selection.skipped_bytes = selection.skipped_bytes.saturating_add(layer.size_bytes),
            }
        }
        selection
    }
}

#[derive(Default)]
struct List {
    waiting: VecDeque<Wanted>,
    /// With the time at which each was first listed.
    missing: BTreeMap<Wanted, Instant>,
    began_at: Option<Instant>,
    renewed_at: Option<Instant>,
    selected_bytes: u64,
    skipped_bytes: u64,
}

impl List {
    fn is_active(&self, now: Instant) -> bool {
        self.renewed_at.is_some_and(|at| now - at < ABANDONED_AFTER)
    }
}

#[derive(Default)]
pub struct Queue {
    /// Indexed by [`Purpose`].
    lists: [List; 2],
    in_progress: BTreeSet<Wanted>,
    /// With the error, and the earliest time of the next attempt.
    failed: BTreeMap<Wanted, (Failure, String, Instant)>,
    pub workers: usize,
    fetched_bytes: u64,
}

impl Queue {
    /// Replaces a list. Returns how many workers the caller has to start.
    pub fn request(&mut self, purpose: Purpose, selection: &Selection, max_workers: usize, now: Instant) -> usize {
        let mut old = std::mem::take(&mut self.lists[purpose as usize]);
        if purpose == Purpose::Move && !old.is_active(now) {
            old = List::default();
        }
        let is_due = |layer: &&Wanted| {
            !self.in_progress.contains(layer) && self.failed.get(layer).is_none_or(|(.., retry_at)| *retry_at <= now)
        };
        let first_listed = |layer: &Wanted| (*layer, old.missing.get(layer).copied().unwrap_or(now));
        let list = List {
            waiting: selection.missing.iter().filter(is_due).copied().collect(),
            missing: selection.missing.iter().map(first_listed).collect(),
            began_at: old.began_at.or(Some(now)),
            renewed_at: Some(now),
            selected_bytes: selection.present.iter().chain(&selection.missing).map(|layer| layer.size_bytes).sum(),
            skipped_bytes: selection.skipped_bytes,
        };
        let new_workers = list.waiting.len().min(max_workers.saturating_sub(self.workers));
        self.workers += new_workers;
        self.replace(purpose, list);
        new_workers
    }

    pub fn cancel(&mut self, purpose: Purpose) {
        self.replace(purpose, List::default());
    }

    fn replace(&mut self, purpose: Purpose, list: List) {
        self.lists[purpose as usize] = list;
        self.failed.retain(|layer, _| self.lists.iter().any(|list| list.missing.contains_key(layer)));
    }

    pub fn is_wanted(&self, layer: &Wanted) -> bool {
        self.lists.iter().any(|list| list.missing.contains_key(layer))
    }

    /// The disk space that a move to this pageserver needs, if there is one.
    pub fn move_bytes(&self, now: Instant) -> Option<u64> {
        let list = &self.lists[Purpose::Move as usize];
        list.is_active(now).then_some(list.selected_bytes)
    }

    /// A worker's next download. With `None`, the worker has ended.
    pub fn next_download(&mut self) -> Option<Wanted> {
        for list in &mut self.lists {
            while let Some(layer) = list.waiting.pop_front() {
                if list.missing.contains_key(&layer) && self.in_progress.insert(layer) {
                    return Some(layer);
                }
            }
        }
        self.workers -= 1;
        None
    }

    pub fn note_end(&mut self, layer: Wanted, result: Result<(), (Failure, String)>, now: Instant) {
        self.in_progress.remove(&layer);
        match result {
            Ok(()) => {
                self.fetched_bytes += layer.size_bytes;
                self.failed.remove(&layer);
                self.lists.iter_mut().for_each(|list| _ = list.missing.remove(&layer));
            }
            Err((failure, error)) if self.is_wanted(&layer) => {
                let pause = if failure == Failure::Corrupt { RETRY_CORRUPT_AFTER } else { RETRY_AFTER };
                self.failed.insert(layer, (failure, error, now + pause));
            }
            Err(_) => {}
        }
    }

    pub fn in_progress(&self) -> Vec<Wanted> {
        self.in_progress.iter().copied().collect()
    }

    /// The state of a list, and when its oldest missing layer was first listed. `received` has the bytes that the
    /// downloads in progress have written, so that a large layer on a slow network shows progress.
    pub fn warmth(
        &self,
        purpose: Purpose,
        received: &BTreeMap<Wanted, u64>,
        now: Instant,
    ) -> (Warmth, Option<Instant>) {
        let list = &self.lists[purpose as usize];
        let (present_bytes, skipped_bytes) = (list.selected_bytes, list.skipped_bytes);
        let mut warmth =
            Warmth { present_bytes, skipped_bytes, fetched_bytes: self.fetched_bytes, ..Warmth::default() };
        for (layer, listed_at) in &list.missing {
            warmth.present_bytes = warmth.present_bytes.saturating_sub(layer.size_bytes);
            match self.failed.get(layer) {
                Some((Failure::Skipped, ..)) if purpose == Purpose::Move => {
                    warmth.skipped_bytes = warmth.skipped_bytes.saturating_add(layer.size_bytes);
                    continue;
                }
                Some((_, error, _)) => _ = warmth.error.get_or_insert_with(|| error.clone()),
                None => {}
            }
            // A layer counts as missing until it is verified.
            let received_bytes = received.get(layer).map_or(0, |bytes| layer.size_bytes.saturating_sub(1).min(*bytes));
            warmth.fetched_bytes += received_bytes;
            warmth.missing_bytes += layer.size_bytes - received_bytes;
            if Some(*listed_at) > list.began_at && now - *listed_at < YOUNG_FOR {
                warmth.young_bytes += layer.size_bytes - received_bytes;
            }
        }
        (warmth, list.missing.values().min().copied())
    }
}

#[cfg(test)]
mod tests {
    use ogel_ids::{Generation, Lsn};

    use super::*;

    fn layer(sequence: u32) -> Wanted {
        let name = LayerName { end_lsn: Lsn(1), generation: Generation(1), sequence };
        Wanted { timeline: TimelineId::from_bytes([1; 16]), name, size_bytes: 100 }
    }

    fn missing(sequences: &[u32]) -> Selection {
        Selection { missing: sequences.iter().copied().map(layer).collect(), ..Selection::default() }
    }

    #[test]
    fn only_a_layer_that_was_listed_late_and_recently_is_young() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        let mut after = |seconds, sequences: &[u32]| {
            let now = start + Duration::from_secs(seconds);
            queue.request(Purpose::Move, &missing(sequences), 4, now);
            let (warmth, _) = queue.warmth(Purpose::Move, &BTreeMap::from([(layer(1), 30)]), now);
            (warmth.missing_bytes, warmth.young_bytes)
        };
        assert_eq!(after(0, &[1]), (70, 0));
        assert_eq!(after(1, &[1, 2]), (170, 100));
        assert_eq!(after(11, &[2, 3]), (200, 100));
        assert_eq!(after(99, &[3, 4]), (200, 0), "another move has begun");
    }

    #[test]
    fn a_move_and_a_secondary_share_downloads_and_retry_failures_later() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        assert_eq!(queue.request(Purpose::Secondary, &missing(&[1, 2]), 1, now), 1);
        assert_eq!(queue.request(Purpose::Move, &missing(&[2, 3]), 1, now), 0);
        let results = [Ok(()), Err((Failure::Skipped, "gone".into())), Err((Failure::Corrupt, "corrupt".into()))];
        for (sequence, result) in [2, 3, 1].into_iter().zip(results) {
            assert_eq!(queue.next_download(), Some(layer(sequence)));
            queue.note_end(layer(sequence), result, now);
        }
        assert_eq!(queue.next_download(), None);
        let state = |purpose| {
            let (warmth, _) = queue.warmth(purpose, &BTreeMap::new(), now);
            (warmth.present_bytes, warmth.missing_bytes, warmth.skipped_bytes, warmth.error.is_some())
        };
        assert_eq!([Purpose::Move, Purpose::Secondary].map(state), [(100, 0, 100, false), (100, 100, 0, true)]);
        let mut workers_at = |now| queue.request(Purpose::Secondary, &missing(&[1]), 1, now);
        assert_eq!([now + RETRY_AFTER, now + RETRY_CORRUPT_AFTER].map(&mut workers_at), [0, 1]);
    }

    #[test]
    fn a_file_is_kept_in_space_that_a_download_would_not_take() {
        let layers = [1, 2, 3, 4].map(layer);
        let selection = Selection::new(&layers, |one| one.name.sequence > 2, 250, 150);
        assert_eq!(
            (selection.missing, selection.present, selection.skipped_bytes),
            (vec![layer(1)], vec![layer(3)], 200)
        );
    }
}
