//! Pushes the layers of an inner node down to its children, as one sorted run.

use super::{
    super::file_ranges::{combine_small, without},
    job::{Stop, Worker},
    output::{NewFiles, Recipe},
    parallel,
    plan::Reason,
    stack::{Layer, Stack},
};
use crate::{
    keyspace::KeyRange,
    layer::file::{LayerError, load_indexes},
    manifest::Edit,
};

impl Worker<'_> {
    pub fn push(&mut self, stack: &Stack<'_>) -> anyhow::Result<()> {
        let file_bytes = self.timeline.environment.compaction.levels.file_bytes;
        load_indexes(stack.layers.iter().map(|layer| &layer.file))?;
        let (mut moved, mut merged) = (Vec::new(), Vec::new());
        for layer in stack.layers {
            if can_move(stack, layer, file_bytes)? { &mut moved } else { &mut merged }.push(layer.clone());
        }
        let mut holes: Vec<KeyRange> = moved.iter().map(|layer| layer.desc.keys).collect();
        holes.sort_unstable();
        let mut sizes = Vec::new();
        for keys in Stack::all(stack.tree, stack.level - 1, stack.keys).flat_map(|child| without(child.keys, &holes)) {
            if any_affects(merged.iter(), keys)? {
                sizes.push((keys, merged.iter().map(|layer| layer.file.bytes_in(keys)).sum::<Result<u64, _>>()?));
            }
        }
        let (timeline, recipe, mut files) = (self.timeline, self.recipe(stack, stack.layers), NewFiles::default());
        // While the root has a backlog, the lower levels have no work until this job ends.
        let idle = &timeline.environment.merge_demand.pool_threads;
        let borrow = || idle.try_acquire().ok().filter(|_| timeline.is_compaction_urgent());
        let write = |keys: &KeyRange, stop: Stop<'_>| {
            Recipe { inputs: vec![(*keys, &merged)], rule: recipe.rule.clone(), ..recipe }.run(timeline, stop)
        };
        for mut part in parallel::map(&combine_small(sizes, file_bytes), self.stop, borrow, write)? {
            files.layers.append(&mut part.layers);
        }
        let names = |layers: &[Layer]| layers.iter().map(|layer| layer.desc.name).collect();
        let added = files.layers.iter().map(|layer| layer.desc.clone()).collect();
        let edit = Edit::Pushed { node: stack.keys.start, removed: names(stack.layers), moved: names(&moved), added };
        self.commit(stack, Reason::Push, &edit, &merged, files)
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
