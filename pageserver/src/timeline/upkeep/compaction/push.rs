//! Pushes the layers of an inner node down to its children, as one sorted run.

use super::{
    super::file_ranges::{combine_small, split_evenly, without},
    job::{Stop, Worker},
    limits::LevelLimits,
    output::{NewFiles, Recipe},
    parallel,
    plan::Reason,
    stack::{Layer, Stack},
};
use crate::{
    failpoints,
    keyspace::KeyRange,
    layer::file::{LayerError, load_indexes},
    manifest::Edit,
    stages::SerialTimer,
    timeline::Timeline,
};

/// From this multiple of `file_bytes` on, a push of the root uses all idle threads.
const LARGE_PUSH_FILES: u64 = 16;

impl Worker<'_> {
    pub fn push(&mut self, stack: &Stack<'_>) -> anyhow::Result<()> {
        let (timeline, timer) = (self.timeline, SerialTimer::start());
        let limits = &timeline.environment.compaction.levels;
        let file_bytes = limits.file_bytes;
        load_indexes(stack.layers.iter().map(|layer| &layer.file))?;
        let (mut moved, mut merged) = (Vec::new(), Vec::new());
        for layer in stack.layers {
            if can_move(stack, layer, file_bytes)? { &mut moved } else { &mut merged }.push(layer.clone());
        }
        let parts = parts(stack, &moved, &merged, limits)?;
        let (recipe, is_root) = (self.recipe(stack, stack.layers), stack.level == stack.tree.top_level());
        // All WAL passes through the root. While it has a backlog, the lower levels have no work until this job ends.
        let is_large = is_root && stack.total_bytes() >= LARGE_PUSH_FILES * file_bytes;
        let idle = &timeline.environment.merge_demand.pool_threads;
        let borrow = || idle.try_acquire().ok().filter(|_| is_large || timeline.is_compaction_urgent());
        let (files, early) = timeline.store.upload_during(self.stop, |upload| {
            let write = |keys: &KeyRange, stop: Stop<'_>| {
                let recipe = Recipe { inputs: vec![(*keys, &merged)], rule: recipe.rule.clone(), ..recipe };
                let files = timer.part(|| recipe.run(timeline, stop))?;
                files.layers.iter().for_each(upload);
                Ok(files)
            };
            let mut files = NewFiles::default();
            for mut part in
                timer.parallel(|| parallel::map(&parts, self.stop, borrow, || helper_stop(timeline), write))?
            {
                files.layers.append(&mut part.layers);
            }
            failpoints::reach(failpoints::MERGE_FILES_DONE);
            Ok(files)
        })?;
        let names = |layers: &[Layer]| layers.iter().map(|layer| layer.desc.name).collect();
        let added = files.layers.iter().map(|layer| layer.desc.clone()).collect();
        let edit = Edit::Pushed { node: stack.keys.start, removed: names(stack.layers), moved: names(&moved), added };
        self.publish(stack, Reason::Push, &edit, &merged, (files, Some(early)))?;
        if is_root {
            let wal_bytes = recipe.lsns.end.bytes_since(recipe.lsns.start);
            timer.record(&timeline.environment.metrics.stages.root_push, wal_bytes);
        }
        Ok(())
    }
}

/// The key ranges of the new files: one per child, except that small ones are joined and large ones are split.
fn parts(
    stack: &Stack<'_>,
    moved: &[Layer],
    merged: &[Layer],
    limits: &LevelLimits,
) -> Result<Vec<KeyRange>, LayerError> {
    let LevelLimits { file_bytes, part_bytes, .. } = *limits;
    let mut holes: Vec<KeyRange> = moved.iter().map(|layer| layer.desc.keys).collect();
    holes.sort_unstable();
    let mut sizes = Vec::new();
    for keys in Stack::all(stack.tree, stack.level - 1, stack.keys).flat_map(|child| without(child.keys, &holes)) {
        if !any_affects(merged.iter(), keys)? {
            continue;
        }
        let bytes = merged.iter().map(|layer| layer.file.bytes_in(keys)).sum::<Result<u64, _>>()?;
        if bytes <= part_bytes {
            sizes.push((keys, bytes));
            continue;
        }
        let samples = merged.iter().map(|layer| layer.file.size_samples(keys)).collect::<Result<Vec<_>, _>>()?;
        let split = split_evenly(keys, samples.concat(), part_bytes);
        sizes.extend(split.into_iter().map(|(part, bytes)| (part, bytes.max(file_bytes))));
    }
    Ok(combine_small(sizes, file_bytes))
}

/// A borrowed thread yields to page reads as the threads of the pool do.
fn helper_stop(timeline: &Timeline) -> impl Fn() -> bool + Sync {
    let environment = &timeline.environment;
    let pause_if_due = environment.merge_demand.throttle.for_job(&environment.metrics.pages_served);
    move || {
        pause_if_due();
        timeline.closing.has_begun()
    }
}

/// A large layer within one child moves down without a rewrite if no other layer touches its keys, as in a bulk load.
fn can_move(stack: &Stack<'_>, layer: &Layer, file_bytes: u64) -> Result<bool, LayerError> {
    let keys = layer.desc.keys;
    let (child, _) = stack.tree.levels[stack.level - 1].get(&keys.start.max(stack.keys.start));
    let others = stack.layers.iter().filter(|other| other.desc.name != layer.desc.name);
    Ok(layer.desc.size_bytes >= file_bytes / 4 && child.covers(&keys) && !any_affects(others, keys)?)
}

fn any_affects<'a>(layers: impl Iterator<Item = &'a Layer>, keys: KeyRange) -> Result<bool, LayerError> {
    layers.map(|layer| layer.file.may_affect(keys)).find(|affects| !matches!(affects, Ok(false))).unwrap_or(Ok(false))
}
