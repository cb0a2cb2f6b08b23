//! What all compaction jobs share, and the simplest one: merging layers in place.
//!
//! Readers see nothing of a job until all its files are on disk and one edit lists them.

use std::time::Instant;

use ogel_ids::Lsn;
use wal_decoder::key::PAGE_SIZE;

use super::{
    output::{NewFiles, Recipe},
    plan::{Pace, Reason},
    stack::{Layer, Stack, lsns_of},
};
use crate::{
    failpoints,
    layer::{Io, file::Packing, merge::MergeRule},
    manifest::{Edit, Readable},
    remote::EarlyUpload,
    timeline::Timeline,
};

/// In a small timeline, a page of which a merge writes this much also gets an image, which is at most twice as large.
const IMAGE_BYTES: usize = PAGE_SIZE / 2;

/// Called between keys. Returning `true` cancels the job.
pub type Stop<'a> = &'a (dyn Fn() -> bool + Sync);

/// The job was canceled, and has changed nothing since its last edit.
#[derive(Debug, thiserror::Error)]
#[error("compaction was canceled")]
pub struct Stopped;

/// What a compaction did.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, serde::Serialize, utoipa::ToSchema)]
pub struct CompactionReport {
    /// Compaction jobs completed.
    pub merges: u64,
    /// Bytes of the layers merged, by their share of the files.
    pub read_bytes: u64,
    /// Bytes of the layers made.
    pub written_bytes: u64,
}

/// Runs the jobs of one thread.
pub struct Worker<'a> {
    pub timeline: &'a Timeline,
    pub stop: Stop<'a>,
    pub report: CompactionReport,
    /// When the current job started.
    pub started: Instant,
}

impl<'a> Worker<'a> {
    /// Runs `work`. Cancellation is not an error, and a failure schedules a retry.
    pub fn run(
        timeline: &'a Timeline,
        stop: Stop<'a>,
        work: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<CompactionReport> {
        let mut worker = Self { timeline, stop, report: CompactionReport::default(), started: Instant::now() };
        match work(&mut worker) {
            Err(error) if !error.is::<Stopped>() => {
                timeline
                    .schedule
                    .retry
                    .lock()
                    .note_failure(Instant::now(), timeline.environment.compaction.retry_delay);
                if !timeline.is_ending() {
                    timeline.environment.metrics.compaction_failures.inc();
                }
                Err(error)
            }
            _ => Ok(worker.report),
        }
    }

    /// The merge of some whole sorted runs of a node into one file that keeps all readable history.
    pub fn recipe<'s>(&self, stack: &Stack<'s>, layers: &'s [Layer]) -> Recipe<'s> {
        let (timeline, limits) = (self.timeline, &self.timeline.environment.compaction);
        let is_last = layers.last().map(|layer| layer.desc.name) == stack.layers.last().map(|layer| layer.desc.name);
        // The oldest layer of an inner node still has the lower levels below it.
        let is_bottom = is_last && stack.level == 0;
        let Readable { cutoff, retained, ceiling } = timeline.manifest.lock().readable();
        let complete = is_bottom && timeline.ancestor().is_none();
        Recipe {
            inputs: vec![(stack.keys, layers)],
            lsns: lsns_of(layers).expect("a job has inputs"),
            rule: MergeRule { cutoff, retained, complete, max_chain: limits.levels.max_chain, image_bytes: usize::MAX },
            packing: Packing::fast(timeline.environment.compress).chunked(),
            // If an epoch serves the ceiling, nobody reads the open stack.
            ceiling: if stack.since > ceiling { Lsn::INVALID } else { ceiling },
            below: (!is_bottom).then_some(stack.tree),
            below_io: Io::LocalOnly,
            max_file_bytes: u64::MAX,
            min_file_bytes: u64::MAX,
        }
    }

    /// Replaces layers by their merge, and returns that.
    pub fn merge(&mut self, stack: &Stack<'_>, layers: &[Layer], reason: Reason) -> anyhow::Result<Vec<Layer>> {
        let (timeline, limits) = (self.timeline, &self.timeline.environment.compaction);
        let (mut recipe, dense) = (self.recipe(stack, layers), Packing::dense(timeline.environment.compress));
        if !stack.tree.has_levels() {
            recipe.packing = dense.for_timeline_of(timeline.pg_version);
            (recipe.rule.max_chain, recipe.max_file_bytes) = (limits.max_chain, limits.target_bytes);
            recipe.below_io = Io::MayBlock;
            // A merge that competes with a bulk load does no more than it must.
            if reason != Reason::Depth || timeline.pace() == Pace::Calm {
                recipe.rule.image_bytes = IMAGE_BYTES;
            }
        } else if reason == Reason::History {
            (recipe.packing, recipe.below_io) = (dense.chunked(), Io::MayBlock);
        } else if stack.level > 0 {
            recipe.packing = recipe.packing.for_inner_node();
        }
        let files = recipe.run(timeline, self.stop)?;
        let (removed, merged) = (layers.iter().map(|layer| layer.desc.name).collect(), files.layers.clone());
        let edit = Edit::Replaced { partition: stack.keys.start, removed, added: files.pieces.clone() };
        self.commit(stack, reason, &edit, layers, files).map(|()| merged)
    }

    pub fn commit(
        &mut self,
        stack: &Stack<'_>,
        reason: Reason,
        edit: &Edit,
        inputs: &[Layer],
        files: NewFiles,
    ) -> anyhow::Result<()> {
        let timeline = self.timeline;
        failpoints::reach(failpoints::MERGE_FILES_DONE);
        let early = stack.tree.has_levels().then(|| timeline.store.upload_early(&files.layers, self.stop));
        self.publish(stack, reason, edit, inputs, (files, early))
    }

    /// Like [`Worker::commit`], after the early upload of the files.
    pub fn publish(
        &mut self,
        stack: &Stack<'_>,
        reason: Reason,
        edit: &Edit,
        inputs: &[Layer],
        (mut files, early): (NewFiles, Option<EarlyUpload<'_>>),
    ) -> anyhow::Result<()> {
        let timeline = self.timeline;
        let early = early.map(EarlyUpload::unless_corrupt).transpose()?;
        timeline.publish(edit, &files.layers, None)?;
        if let Some(early) = early {
            early.keep();
        }
        let written = std::mem::take(&mut files.layers);
        failpoints::reach(failpoints::MERGE_PUBLISHED);
        let [read_bytes, written_bytes] =
            [inputs, &written].map(|all| all.iter().map(|layer| layer.desc.size_bytes).sum::<u64>());
        self.report.merges += 1;
        self.report.read_bytes += read_bytes;
        self.report.written_bytes += written_bytes;
        timeline.environment.metrics.compacted_bytes.inc_by(written_bytes);
        tracing::debug!(
            tenant = %timeline.tenant, timeline = %timeline.id, level = stack.level, partition = %stack.keys.start, ?reason,
            layers = inputs.len(), read_bytes, written_bytes, files = written.len(),
            ms = self.started.elapsed().as_millis() as u64, "compaction completed"
        );
        Ok(())
    }
}
