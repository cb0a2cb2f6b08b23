//! How ingest and compaction yield to each other.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use super::{
    job::Worker,
    plan::{Pace, pause_for_merges, rest},
    plan_levels::{backlog, is_urgent},
    stack::Stack,
};
use crate::{keyspace::KeyRange, timeline::Timeline};

/// Compaction of small timelines yields to a bulk load for at most this long.
const LONGEST_REST: Duration = Duration::from_secs(30);

impl Timeline {
    /// Before a flush: compacts on this thread until the stacks that receive flushes are below their limits.
    pub(in crate::timeline) fn make_room(&self) -> anyhow::Result<()> {
        self.add_level_if_due()?;
        let stop = || self.closing.has_begun();
        let work = |worker: &mut Worker<'_>| {
            if self.has_levels() { self.drain_root(worker) } else { self.shorten_stacks(worker) }
        };
        Worker::run(self, &stop, work).map(drop)
    }

    fn shorten_stacks(&self, worker: &mut Worker<'_>) -> anyhow::Result<()> {
        let max_depth = self.environment.compaction.max_depth;
        loop {
            let full = self
                .pin_tree()
                .partitions()
                .iter()
                .find(|(_, node)| node.stack.len() >= max_depth)
                .map(|(keys, _)| keys);
            let Some(keys) = full.filter(|_| !self.has_levels()) else { return Ok(()) };
            self.schedule.is_room_wanted.store(true, Ordering::Relaxed);
            let node = worker.wait_for_node(0, &keys.start);
            self.schedule.is_room_wanted.store(false, Ordering::Relaxed);
            worker.examine(&node?, self.pace())?;
        }
    }

    fn drain_root(&self, worker: &mut Worker<'_>) -> anyhow::Result<()> {
        while self.backlog() >= 1.0 && !(worker.stop)() {
            // A split root has several nodes. One without a job would be examined again and again before a full one.
            let tree = self.pin_tree();
            let full = Stack::all(&tree, tree.top_level(), KeyRange::ALL).filter(|root| self.backlog_of(root) >= 1.0);
            full.for_each(|root| self.note_grown(root.level, root.keys));
            match self.reserve_next_node(false) {
                Some(node) => _ = worker.examine(&node, Pace::Calm)?,
                None => _ = self.schedule.wait_for_job(),
            }
        }
        Ok(())
    }

    /// While a tenant is paused for a move, ingest continues without compaction, so no limit applies.
    fn backlog(&self) -> f64 {
        if self.store.tenant().standing().is_paused() {
            return 0.0;
        }
        let tree = self.pin_tree();
        Stack::all(&tree, tree.top_level(), KeyRange::ALL).map(|root| self.backlog_of(&root)).fold(0.0, f64::max)
    }

    fn backlog_of(&self, root: &Stack<'_>) -> f64 {
        backlog(root.runs().len(), root.total_bytes(), &self.environment.compaction.levels)
    }

    /// The number of sorted runs in the root, which grows while push downs fail.
    pub fn root_depth(&self) -> usize {
        let tree = self.pin_tree();
        Stack::all(&tree, tree.top_level(), KeyRange::ALL).map(|root| root.runs().len()).max().unwrap_or(0)
    }

    /// Whether ingest will soon have to wait for the compaction of this large timeline.
    pub fn is_compaction_urgent(&self) -> bool {
        let (tree, limits) = (self.pin_tree(), &self.environment.compaction.levels);
        let mut roots = Stack::all(&tree, tree.top_level(), KeyRange::ALL);
        roots.any(|root| is_urgent(root.runs().len(), root.total_bytes(), limits))
    }

    /// The size of the root nodes whose compaction is urgent.
    pub fn overdue_compaction_bytes(&self) -> u64 {
        if !self.has_levels() {
            return 0;
        }
        let (tree, limits) = (self.pin_tree(), &self.environment.compaction.levels);
        let roots = Stack::all(&tree, tree.top_level(), KeyRange::ALL);
        let overdue = roots.filter(|root| is_urgent(root.runs().len(), root.total_bytes(), limits));
        overdue.map(|root| root.total_bytes()).sum()
    }

    /// Whether a flush waits for a partition. A low-priority merge then stops, and the flush merges by itself.
    pub fn is_room_wanted(&self) -> bool {
        self.schedule.is_room_wanted.load(Ordering::Relaxed)
    }

    /// `Busy` while much WAL arrives for any timeline: merges would take an eighth of a bulk load's CPU time.
    pub(super) fn pace(&self) -> Pace {
        let busy_for = self.environment.inflow.busy_for(Instant::now());
        if busy_for.is_some_and(|time| time < LONGEST_REST) { Pace::Busy } else { Pace::Calm }
    }

    /// Whether a small timeline's merge should wait: much WAL arrives, and no stack is halfway to its limit.
    pub fn merges_rest(&self) -> bool {
        // Small timelines share one thread, so none may rest while another's ingest waits.
        !self.environment.merge_demand.has_pause()
            && !self.has_levels()
            && rest(self.pin_tree().depth(), &self.environment.compaction, self.pace())
    }

    /// How long ingest pauses after a flush, as a fraction of the longest pause.
    pub fn pause_for_merges(&self) -> f64 {
        match self.has_levels() {
            true => self.backlog(),
            false => pause_for_merges(self.pin_tree().depth(), &self.environment.compaction, self.pace()),
        }
    }
}
