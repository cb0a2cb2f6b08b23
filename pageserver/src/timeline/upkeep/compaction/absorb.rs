//! Copies a retired ancestor's state at the branch point below a timeline's own layers: the second step of
//! `timeline/absorption.rs`.

use std::sync::Arc;

use anyhow::ensure;
use ogel_ids::Lsn;

use super::{
    job::{Stop, Stopped, Worker},
    output::{NewFiles, Recipe},
    plan_levels::max_base_bytes,
    schedule::Reservation,
    stack::Layer,
};
use crate::{
    failpoints,
    keyspace::{Key, KeyRange},
    layer::{LsnRange, file::Packing},
    manifest::{self, Edit},
    remote::EarlyUpload,
    timeline::{Ancestor, Timeline, read::Route},
};

impl Timeline {
    /// Absorbs the ancestor if that is due. A failure or a cancellation changes nothing. The caller must not let two
    /// timelines of a tenant do this at once. Blocks.
    pub fn absorb_ancestor(&self, stop: Stop<'_>) -> anyhow::Result<()> {
        let limits = &self.environment.compaction;
        let max_depth = if self.has_levels() { limits.levels.max_depth } else { limits.max_depth };
        // A long chain is absorbed faster than background compaction would merge its layers.
        while self.pin_tree().depth() >= max_depth && self.compact_once(stop)? {}
        let Some(ancestor) = self.absorbable_ancestor() else { return Ok(()) };
        Worker::run(self, stop, |worker| worker.absorb(&ancestor)).map(drop)
    }
}

impl<'a> Worker<'a> {
    fn absorb(&self, ancestor: &Arc<Ancestor>) -> anyhow::Result<()> {
        let (timeline, next) = (self.timeline, ancestor.timeline.ancestor());
        let is_recorded = |next: &Arc<Ancestor>| next.timeline.branches().get(&timeline.id) == Some(&next.lsn);
        ensure!(next.as_ref().is_none_or(is_recorded), "the next ancestor has no record of the timeline");
        let lsns = LsnRange { start: next.as_ref().map_or(Lsn::INVALID, |next| next.lsn), end: ancestor.lsn };
        let mut files = self.copy_state(&ancestor.timeline, lsns)?;
        failpoints::reach(failpoints::MERGE_FILES_DONE);
        let is_large = ancestor.timeline.has_levels();
        let early = is_large.then(|| timeline.store.upload_early(&files.layers, self.stop));
        let early = early.map(EarlyUpload::unless_corrupt).transpose()?;
        let link = |ancestor: &Ancestor| manifest::Ancestor { timeline: ancestor.timeline.id, lsn: ancestor.lsn };
        let layers = files.layers.iter().map(|layer| layer.desc.clone()).collect();
        let edit = Edit::Absorbed { ancestor: link(ancestor), next: next.as_deref().map(link), layers };
        let _no_other_jobs = self.reserve_tree()?;
        *timeline.gc.absorbed_link.lock() = Arc::downgrade(ancestor);
        timeline.publish(&edit, &files.layers, None)?;
        if let Some(early) = early {
            early.keep();
        }
        let bytes: u64 = std::mem::take(&mut files.layers).iter().map(|layer| layer.desc.size_bytes).sum();
        failpoints::reach(failpoints::MERGE_PUBLISHED);
        timeline.environment.metrics.compacted_bytes.inc_by(bytes);
        let (tenant, ancestor) = (timeline.tenant, ancestor.timeline.id);
        tracing::info!(%tenant, timeline = %timeline.id, %ancestor, bytes, "absorbed a deleted ancestor");
        Ok(())
    }

    /// Merges the source's own layers into its state at the end of `lsns`. Its ancestors' pages are not copied.
    fn copy_state(&self, source: &Timeline, lsns: LsnRange) -> anyhow::Result<NewFiles> {
        let (timeline, environment) = (self.timeline, &self.timeline.environment);
        let (snapshot, mut routes, mut start) = (source.pin_layers(), Vec::<(KeyRange, Vec<Layer>)>::new(), Key::MIN);
        while start < Key::MAX {
            let (keys, layers) = Route::collect(&snapshot, &start, lsns.end, Layer::clone)?;
            routes.push((KeyRange { start, ..keys }, layers));
            start = keys.end;
        }
        let mut files = NewFiles::default();
        // A merge loads the indexes of all its inputs, so a large source is copied by partition.
        for group in routes.chunks(if source.has_levels() { 1 } else { routes.len() }) {
            let inputs = group.iter().map(|(keys, layers)| (*keys, &layers[..])).collect();
            let mut recipe = Recipe { ceiling: lsns.end, ..self.base_recipe(inputs, lsns) };
            if source.has_levels() || timeline.has_levels() {
                recipe.max_file_bytes = 2 * max_base_bytes(0, &environment.compaction.levels);
            } else {
                recipe.packing = Packing::dense(environment.compress).for_timeline_of(timeline.pg_version);
                recipe.max_file_bytes = environment.compaction.target_bytes;
            }
            files.layers.append(&mut recipe.run(timeline, self.stop)?.layers);
        }
        Ok(files)
    }

    /// Waits until no other job runs, and keeps new ones from starting. A job reads below its inputs in the tree that
    /// it has pinned and then in the current ancestor, so the two must not change under it.
    fn reserve_tree(&self) -> Result<Vec<Reservation<'a>>, Stopped> {
        let (timeline, mut levels) = (self.timeline, Vec::new());
        // The reservation above the top level prevents a new root.
        while levels.len() <= timeline.pin_tree().levels.len() {
            if (self.stop)() {
                return Err(Stopped);
            }
            match timeline.schedule.try_reserve(levels.len(), KeyRange::ALL) {
                Some(level) => levels.push(level),
                None => _ = timeline.schedule.wait_for_job(),
            }
        }
        Ok(levels)
    }
}
