//! Seals partitions: their stacks become epochs, and new bases take their place.

use std::collections::BTreeSet;

use ogel_ids::Lsn;

use super::{
    job::Worker,
    output::Recipe,
    plan::Reason,
    plan_levels::{MIN_OVERLAP, join_count, max_base_bytes, min_base_bytes},
    stack::{Layer, Stack, lsns_of, overlap},
};
use crate::{
    keyspace::KeyRange,
    layer::{Io, LsnRange, file::Packing, merge::MergeRule},
    manifest::Edit,
};

impl Worker<'_> {
    /// Seals a full partition. Its deltas are first merged into one history file if that saves reads.
    pub fn seal(&mut self, stack: &Stack<'_>) -> anyhow::Result<()> {
        let mut layers = stack.layers.to_vec();
        let deltas = &stack.layers[..layers.len() - usize::from(stack.base().is_some())];
        let Some(lsns) = lsns_of(&layers) else { return Ok(()) };
        let is_needed = self.timeline.manifest.lock().readable().intersects(stack.keys, stack.since..lsns.end);
        if is_needed && deltas.len() > 1 && overlap(deltas)? >= MIN_OVERLAP {
            layers.splice(..deltas.len(), self.merge(stack, deltas, Reason::History)?);
        }
        let old_bytes = stack.base().map_or(0, |base| stack.bytes_of(base));
        self.write_bases(&[Stack { layers: &layers, ..*stack }], old_bytes, Reason::Seal)
    }

    /// Seals a small partition together with the small siblings that follow it. Returns `false` if there are none.
    ///
    /// Their stacks become epochs as they are. This also converts the partitions of a timeline that had no levels.
    pub fn join(&mut self, first: &Stack<'_>) -> anyhow::Result<bool> {
        let timeline = self.timeline;
        let siblings = KeyRange { end: first.tree.levels[1].get(&first.keys.start).0.end, ..first.keys };
        let stacks = || Stack::all(first.tree, 0, siblings);
        let count = join_count(stacks().map(|stack| stack.data_bytes()), &timeline.environment.compaction.levels);
        let Some(last) = count.and_then(|count| stacks().nth(count - 1)) else { return Ok(false) };
        let Some(_others) = timeline.schedule.try_reserve(0, KeyRange { start: first.keys.end, ..last.keys }) else {
            return Ok(false);
        };
        // Until they were reserved, other jobs could change the siblings and split the parent.
        let (tree, keys) = (timeline.pin_tree(), KeyRange { end: last.keys.end, ..first.keys });
        let stacks: Vec<_> = Stack::all(&tree, 0, keys).collect();
        if !stacks.iter().all(|stack| keys.covers(&stack.keys)) || !tree.levels[1].get(&keys.start).0.covers(&keys) {
            return Ok(false);
        }
        let old_bytes = stacks.iter().map(Stack::data_bytes).sum();
        self.write_bases(&stacks, old_bytes, Reason::Join).map(|()| true)
    }

    fn write_bases(&mut self, stacks: &[Stack<'_>], old_bytes: u64, reason: Reason) -> anyhow::Result<()> {
        let (Some(first), Some(last)) = (stacks.first(), stacks.last()) else { return Ok(()) };
        let limits = &self.timeline.environment.compaction.levels;
        let inputs: Vec<Layer> = stacks.iter().flat_map(|stack| stack.layers).cloned().collect();
        let lsn = stacks
            .iter()
            .map(|stack| stack.since)
            .chain(lsns_of(&inputs).map(|lsns| lsns.end))
            .fold(first.since, Ord::max);
        let lsns = LsnRange { start: lsns_of(&inputs).map_or(lsn, |lsns| lsns.start), end: lsn };
        let ceiling = self.timeline.ceiling();
        let recipe = Recipe {
            // If the new epochs serve the ceiling, nobody reads the new bases.
            ceiling: if lsn > ceiling { Lsn::INVALID } else { ceiling },
            max_file_bytes: max_base_bytes(old_bytes, limits),
            min_file_bytes: min_base_bytes(limits),
            ..self.base_recipe(stacks.iter().map(|stack| (stack.keys, stack.layers)).collect(), lsns)
        };
        let files = recipe.run(self.timeline, self.stop)?;
        let (keys, names) = (KeyRange { end: last.keys.end, ..first.keys }, inputs.iter().map(|layer| layer.desc.name));
        let edit = Edit::Sealed { keys, lsn, inputs: names.collect(), bases: files.pieces.clone() };
        self.commit(first, reason, &edit, &inputs, files)
    }

    /// The merge that keeps only the state at the end of `lsns`. The inputs must reach the bottom of the tree.
    ///
    /// On a branch the result keeps its tombstones, and it copies a page from the ancestor only once the page's deltas
    /// are about as large as an image. So a branch's base never outgrows what the branch has written.
    pub fn base_recipe<'s>(&self, inputs: Vec<(KeyRange, &'s [Layer])>, lsns: LsnRange) -> Recipe<'s> {
        let environment = &self.timeline.environment;
        let rule = MergeRule {
            cutoff: lsns.end,
            retained: BTreeSet::new(),
            complete: self.timeline.ancestor().is_none(),
            max_chain: environment.compaction.levels.max_chain / 2,
            image_bytes: usize::MAX,
        };
        let (packing, below_io) = (Packing::fast(environment.compress).chunked(), Io::MayBlock);
        Recipe {
            inputs,
            lsns,
            rule,
            packing,
            ceiling: self.timeline.ceiling(),
            below: None,
            below_io,
            max_file_bytes: u64::MAX,
            min_file_bytes: u64::MAX,
        }
    }

    /// Drops the epochs that no readable LSN needs.
    pub fn drop_expired_epochs(&self) -> anyhow::Result<()> {
        let _one_at_a_time = self.timeline.schedule.dropping_epochs.lock();
        let (readable, tree) = (self.timeline.manifest.lock().readable(), self.timeline.pin_tree());
        let expired = tree.epochs.iter().filter(|epoch| !readable.intersects(epoch.keys, epoch.since..epoch.until));
        let epochs: Vec<_> = expired.map(|epoch| epoch.id()).collect();
        if !epochs.is_empty() {
            self.timeline.publish(&Edit::EpochsDropped { epochs }, &[], None)?;
        }
        Ok(())
    }
}
