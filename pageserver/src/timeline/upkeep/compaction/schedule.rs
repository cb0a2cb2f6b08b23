//! Which nodes of a timeline need to be examined, and which have a job.
//!
//! A job *reserves* a key range on one level. Only the holder may remove layers there or move node boundaries; flushes
//! and pushes may still add layers on top. Jobs with different reservations run in parallel.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{load::Load, retry::Retry, rewrite::RewritePass};
use crate::{
    keyspace::{Key, KeyRange},
    manifest::Manifest,
    timeline::Timeline,
};

/// A waiting thread checks this often whether it should stop.
const WAIT_SLICE: Duration = Duration::from_millis(50);

/// A level, and a key within one of its nodes. Lower levels sort first, so that a backlog accumulates at the top, where
/// it slows down ingest.
type NodeId = (usize, Key);

#[derive(Default)]
pub struct Schedule {
    state: Mutex<State>,
    released: Condvar,
    pub(super) retry: Mutex<Retry>,
    pub(super) load: Mutex<Load>,
    /// The progress of removing discarded data. Locked during each of its jobs, before any other lock.
    pub(super) discard_pass: Mutex<Option<RewritePass>>,
    /// Whether a timeline without levels has changed since its last compaction.
    pub(super) is_small_due: AtomicBool,
    /// Whether a flush is waiting for compaction.
    pub(super) is_room_wanted: AtomicBool,
    /// Locked while expired epochs are dropped.
    pub(super) dropping_epochs: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// Nodes that have received layers.
    grown: BTreeSet<NodeId>,
    /// Nodes not yet examined since the cutoff moved. They wait until `grown` is empty.
    sweep: BTreeSet<NodeId>,
    /// `false` when a new sweep is needed, as it is after the timeline has been opened.
    is_sweep_current: bool,
    are_epochs_checked: bool,
    reserved: Vec<(usize, KeyRange)>,
}

impl State {
    fn is_free(&self, level: usize, keys: KeyRange) -> bool {
        !self.reserved.iter().any(|(other_level, other)| *other_level == level && other.overlaps(&keys))
    }
}

/// Released when dropped.
pub struct Reservation<'a> {
    schedule: &'a Schedule,
    pub level: usize,
    pub keys: KeyRange,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.schedule.state.lock().reserved.retain(|reserved| *reserved != (self.level, self.keys));
        self.schedule.released.notify_all();
    }
}

impl Schedule {
    pub fn new(manifest: &Manifest) -> Self {
        // A crash may have preceded the compaction of history that has expired.
        Self { is_small_due: AtomicBool::new(manifest.gc_cutoff > manifest.start_lsn), ..Self::default() }
    }

    /// A timeline without levels may now be worth a compaction.
    pub fn request_small_compaction(&self) {
        self.is_small_due.store(true, Ordering::Relaxed);
    }

    /// Any node may now be worth a trim.
    pub fn request_sweep(&self) {
        let mut state = self.state.lock();
        (state.is_sweep_current, state.are_epochs_checked) = (false, false);
    }

    /// A sealed epoch may have expired.
    pub fn request_epoch_check(&self) {
        self.state.lock().are_epochs_checked = false;
    }

    pub(super) fn take_epoch_check(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().are_epochs_checked, true)
    }

    pub(super) fn has_work(&self) -> bool {
        let state = self.state.lock();
        !(state.grown.is_empty() && state.sweep.is_empty() && state.is_sweep_current && state.are_epochs_checked)
    }

    /// Waits briefly for a job to end. Returns `false` at once if none is running.
    pub(super) fn wait_for_job(&self) -> bool {
        let mut state = self.state.lock();
        let is_running = !state.reserved.is_empty();
        if is_running {
            self.released.wait_for(&mut state, WAIT_SLICE);
        }
        is_running
    }

    pub(super) fn try_reserve(&self, level: usize, keys: KeyRange) -> Option<Reservation<'_>> {
        self.reserve(self.state.lock(), level, keys)
    }

    fn reserve(&self, mut state: MutexGuard<'_, State>, level: usize, keys: KeyRange) -> Option<Reservation<'_>> {
        state.is_free(level, keys).then(|| {
            state.reserved.push((level, keys));
            Reservation { schedule: self, level, keys }
        })
    }
}

impl Timeline {
    /// Has the nodes of a level that overlap `keys` examined.
    pub(in crate::timeline) fn note_grown(&self, level: usize, keys: KeyRange) {
        let tree = self.pin_tree();
        self.schedule
            .state
            .lock()
            .grown
            .extend(tree.levels[level].overlapping(keys).map(|(keys, _)| (level, keys.start)));
        if tree.has_levels() {
            self.environment.merge_demand.pool_work.notify_one();
        }
    }

    /// Reserves the node that contains `key`, unless it has a job.
    pub(super) fn try_reserve_node(&self, level: usize, key: &Key) -> Option<Reservation<'_>> {
        let state = self.schedule.state.lock(); // first, so that the boundaries are current
        let keys = self.pin_layers().tree.levels[level].get(key).0;
        self.schedule.reserve(state, level, keys)
    }

    /// Reserves the next node to examine.
    pub(super) fn reserve_next_node(&self, may_sweep: bool) -> Option<Reservation<'_>> {
        let mut state = self.schedule.state.lock();
        let tree = self.pin_tree();
        if may_sweep && !std::mem::replace(&mut state.is_sweep_current, true) {
            let levels = tree.levels.iter().enumerate();
            state.sweep =
                levels.flat_map(|(level, nodes)| nodes.iter().map(move |(keys, _)| (level, keys.start))).collect();
        }
        let candidates = state.grown.iter().chain(state.sweep.iter().take_while(|_| may_sweep));
        let mut nodes = candidates.map(|&(level, key)| ((level, key), tree.levels[level].get(&key).0));
        let (node, keys) = nodes.find(|((level, _), keys)| state.is_free(*level, *keys))?;
        state.grown.remove(&node);
        state.sweep.remove(&node);
        self.schedule.reserve(state, node.0, keys)
    }
}
