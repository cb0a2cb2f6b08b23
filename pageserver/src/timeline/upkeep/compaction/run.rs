//! The entry points of compaction. They block, and any number of threads may call them for one timeline.

use std::{sync::atomic::Ordering, time::Instant};

use anyhow::Context;

use super::{
    job::{CompactionReport, Stop, Stopped, Worker},
    load::Sample,
    plan::{self, Pace, Reason, Task},
    plan_levels::{self, NodeState, split_points},
    schedule::Reservation,
    stack::{Stack, overlap},
};
use crate::{
    keyspace::{Key, KeyRange},
    manifest::Edit,
    timeline::Timeline,
};

impl Timeline {
    /// Compacts until nothing needs it, or until told to stop.
    pub fn compact(&self, stop: Stop<'_>) -> anyhow::Result<CompactionReport> {
        self.trim_discarded(stop)?;
        self.schedule.request_sweep();
        Worker::run(self, stop, |worker| {
            while worker.step(Pace::Calm)? || self.schedule.wait_for_job() {}
            Ok(())
        })
    }

    /// Compacts a timeline without levels. While much WAL arrives, it does only what cannot wait.
    pub fn compact_small(&self, stop: Stop<'_>) -> anyhow::Result<CompactionReport> {
        self.schedule.is_small_due.store(false, Ordering::Relaxed);
        Worker::run(self, stop, |worker| {
            let mut was_busy = false;
            while !self.has_levels() {
                let pace = self.pace();
                was_busy |= pace == Pace::Busy;
                if !worker.step(pace)? {
                    break;
                }
            }
            if was_busy {
                self.schedule.request_sweep();
                self.schedule.request_small_compaction();
            }
            Ok(())
        })
    }

    /// Runs at most one job. Returns `false` if there was none that this thread could run.
    pub fn compact_once(&self, stop: Stop<'_>) -> anyhow::Result<bool> {
        let pace = if self.schedule.load.lock().is_write_only() { Pace::Busy } else { Pace::Calm };
        let mut has_run = false;
        Worker::run(self, stop, |worker| worker.step(pace).map(|result| has_run = result))?;
        Ok(has_run)
    }

    /// Decides whether [`Timeline::compact_once`] postpones the merges that only serve reads. Call it regularly.
    pub fn observe_load(&self, at: Instant) {
        let layers_visited = self.environment.metrics.layers_visited.get();
        let sample = Sample { at, lsn: self.last_record_lsn(), layers_visited };
        let has_ended = self.schedule.load.lock().observe(sample, 2 * self.environment.compaction.levels.file_bytes);
        if has_ended {
            self.schedule.request_sweep();
        }
    }

    /// Whether the timeline has become large enough for levels, epochs and the version 3 formats.
    pub fn has_levels(&self) -> bool {
        self.layers.read().tree.has_levels()
    }

    /// Whether a failed job has yet to be retried.
    pub fn is_compaction_retry_pending(&self) -> bool {
        self.schedule.retry.lock().is_pending()
    }

    /// Whether there may be a job.
    pub fn is_compaction_due(&self) -> bool {
        let is_retry_due = self.schedule.retry.lock().is_due(Instant::now());
        if is_retry_due || self.is_discard_due() {
            return true;
        }
        match self.has_levels() {
            true => self.schedule.has_work() || self.local_images_due() > 0,
            false => self.schedule.is_small_due.load(Ordering::Relaxed),
        }
    }

    /// Adds a root when the timeline has become large, or when the old root has been split.
    pub(super) fn add_level_if_due(&self) -> anyhow::Result<bool> {
        let tree = self.pin_tree();
        let is_due = match tree.has_levels() {
            true => tree.levels[tree.top_level()].count() > 1,
            false => self.manifest.lock().stored_bytes() > self.environment.compaction.levels.from_bytes,
        };
        let level = tree.levels.len();
        let reservation = is_due.then(|| self.schedule.try_reserve(level, KeyRange::ALL)).flatten();
        if reservation.is_none() || self.pin_tree().levels.len() != level {
            return Ok(false);
        }
        self.publish(&Edit::LevelAdded { level }, &[], None)?;
        tracing::info!(tenant = %self.tenant, timeline = %self.id, level, "added a level to the layer tree");
        Ok(true)
    }
}

impl<'a> Worker<'a> {
    /// Runs the most urgent job. Returns `false` if there is none.
    fn step(&mut self, pace: Pace) -> anyhow::Result<bool> {
        anyhow::ensure!(!(self.stop)(), Stopped);
        if self.timeline.schedule.retry.lock().take_due(Instant::now()) {
            self.timeline.schedule.request_sweep();
        }
        if self.timeline.add_level_if_due()? || self.try_discard_next()? {
            return Ok(true);
        }
        if self.timeline.schedule.take_epoch_check() {
            self.drop_expired_epochs()?;
        }
        while let Some(node) = self.timeline.reserve_next_node(true) {
            if self.examine(&node, pace)? {
                return Ok(true);
            }
        }
        self.write_next_image()
    }

    pub fn wait_for_node(&self, level: usize, key: &Key) -> Result<Reservation<'a>, Stopped> {
        while !(self.stop)() {
            if let Some(node) = self.timeline.try_reserve_node(level, key) {
                return Ok(node);
            }
            self.timeline.schedule.wait_for_job();
        }
        Err(Stopped)
    }

    /// Runs a node's next job. Returns `false` if it needs none. After a failure the node waits for its next layer, or
    /// for the sweep of the retry.
    pub fn examine(&mut self, node: &Reservation<'_>, pace: Pace) -> anyhow::Result<bool> {
        // Only files are pinned, so that memory layers are freed when they are flushed during the job.
        let (timeline, tree) = (self.timeline, self.timeline.pin_tree());
        let readable = timeline.manifest.lock().readable();
        let (limits, cutoff) = (&timeline.environment.compaction, readable.cutoff);
        let stack = Stack::new(&tree, node.level, &node.keys.start);
        self.started = Instant::now();
        if stack.level > 0 && self.split(&stack)? {
            return Ok(true);
        }
        let layers = &stack.states(&readable)?;
        let task = if tree.has_levels() {
            let state =
                NodeState { start: stack.keys.start, is_partition: stack.level == 0, since: stack.since, layers };
            let gain = |count| if pace == Pace::Busy { Ok(1.0) } else { overlap(stack.layers_of(0..count)) };
            plan_levels::plan(&state, cutoff, limits, gain)?
        } else {
            plan::plan(layers, cutoff, limits, pace)
        };
        match task {
            Some(task) => self.perform(&stack, task).map(|()| true),
            None => Ok(tree.has_levels() && stack.level == 0 && self.join(&stack)?),
        }
    }

    pub fn perform(&mut self, stack: &Stack<'_>, task: Task) -> anyhow::Result<()> {
        // A trim may free nothing, because of retained LSNs, and must not be planned again at once.
        let is_trim = matches!(task, Task::Merge { reason: Reason::Trim, .. });
        let result = match task {
            Task::Merge { run, reason } => self.merge(stack, stack.layers_of(run), reason).map(drop),
            Task::Push => self.push(stack),
            Task::Seal => self.seal(stack),
        };
        if result.as_ref().map_or_else(|error| error.is::<Stopped>(), |()| !is_trim) {
            self.timeline.note_grown(stack.level, stack.keys);
        }
        result.with_context(|| format!("could not compact the node at {} on level {}", stack.keys.start, stack.level))
    }

    /// Splits an inner node that has too many children.
    fn split(&self, stack: &Stack<'_>) -> anyhow::Result<bool> {
        let limits = &self.timeline.environment.compaction.levels;
        let children: Vec<Key> =
            Stack::all(stack.tree, stack.level - 1, stack.keys).map(|child| child.keys.start).collect();
        if children.len() <= limits.max_children {
            return Ok(false);
        }
        let at = split_points(children.len(), limits).map(|child| children[child]).collect();
        self.timeline.publish(&Edit::NodeSplit { level: stack.level, at }, &[], None)?;
        self.timeline.note_grown(stack.level, stack.keys);
        Ok(true)
    }
}
