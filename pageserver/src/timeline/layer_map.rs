//! Which layers there are, and the order in which they are read.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{
    Ancestor,
    read::{LocalImage, ReadCosts, Route},
};
use crate::{
    keyspace::KeyRange,
    layer::{
        Io,
        desc::LayerDesc,
        file::{LayerError, Prefetch, load_indexes},
        memory::MemoryLayer,
        range_map::RangeMap,
        reconstruct::{Reconstruction, Scan},
        stored::StoredLayer,
        tree::Tree,
    },
    manifest::{
        Edit, EditError,
        tree_edit::{Edited, Layers, edit_tree},
    },
};

/// An immutable snapshot of a timeline's layers. Changing it means swapping in another one, so that readers are never blocked by
/// a flush or a rewrite: they keep the one they pinned. Clones share what did not change.
///
/// Invariants: `open.start` ≥ end of every frozen layer, those ≥ end of every file; `frozen` newest first.
/// A reader that took its LSN before it pinned the snapshot finds every version up to that LSN in it.
#[derive(Clone)]
pub struct LayerMap {
    /// Where ingest appends.
    pub open: Arc<MemoryLayer>,
    /// Waiting to be written.
    pub frozen: Vec<Arc<MemoryLayer>>,
    /// On disk: which files serve which keys.
    pub tree: Arc<Tree<Arc<StoredLayer>>>,
    /// Where reads continue. It is a part of the snapshot, because it changes together with the tree.
    pub ancestor: Option<Arc<Ancestor>>,
    pub(super) images: Arc<RangeMap<Option<Arc<LocalImage>>>>,
    /// Shared by all snapshots of the timeline.
    pub(super) read_costs: Arc<Mutex<ReadCosts>>,
}

/// The files that an edit adds.
struct Added<'a>(&'a [Arc<StoredLayer>]);

impl Layers<Arc<StoredLayer>> for Added<'_> {
    fn desc<'a>(&'a self, layer: &'a Arc<StoredLayer>) -> &'a LayerDesc {
        &layer.desc
    }

    fn entry(&self, desc: &LayerDesc) -> Arc<StoredLayer> {
        self.0.iter().find(|file| file.desc.name == desc.name).expect("an edit comes with its files").clone()
    }
}

impl LayerMap {
    /// Files only, and an empty open layer.
    pub fn new(open: MemoryLayer, tree: impl Into<Arc<Tree<Arc<StoredLayer>>>>) -> LayerMap {
        let (tree, images, read_costs) = (tree.into(), Arc::new(RangeMap::single(None)), Arc::default());
        LayerMap { open: Arc::new(open), frozen: Vec::new(), tree, ancestor: None, images, read_costs }
    }

    /// With this ancestor below its layers.
    pub fn with_ancestor(self, ancestor: Option<Arc<Ancestor>>) -> LayerMap {
        LayerMap { ancestor, ..self }
    }

    /// With the open layer frozen and a new one opened.
    pub fn freeze(&self, next: MemoryLayer) -> LayerMap {
        let mut frozen = Vec::with_capacity(self.frozen.len() + 1);
        frozen.push(self.open.clone());
        frozen.extend(self.frozen.iter().cloned());
        LayerMap { open: Arc::new(next), frozen, ..self.clone() }
    }

    /// Without a frozen layer that was written out.
    pub fn without_frozen(&self, layer: &Arc<MemoryLayer>) -> LayerMap {
        let frozen = self.frozen.iter().filter(|other| !Arc::ptr_eq(other, layer)).cloned().collect();
        LayerMap { frozen, ..self.clone() }
    }

    /// Applies an edit of the manifest. `files` has all layers that it adds.
    pub fn apply(
        &mut self,
        edit: &Edit,
        files: &[Arc<StoredLayer>],
    ) -> Result<Option<Edited<Arc<StoredLayer>>>, EditError> {
        let Some(edited) = edit_tree(&self.tree, edit, &Added(files))? else { return Ok(None) };
        self.tree = Arc::new(edited.tree.clone());
        if matches!(edit, Edit::Absorbed { .. }) {
            let next = self.ancestor.as_ref().and_then(|absorbed| absorbed.timeline.ancestor());
            self.ancestor = next.map(|next| Arc::new(Ancestor::clone(&next)));
        }
        // A new base may lack tombstones that are newer than the local image.
        if let Some(keys) = edited.rebased.filter(|_| self.tree.has_levels()) {
            Arc::make_mut(&mut self.images).set(keys, None);
            self.read_costs.lock().reset(keys);
        }
        Ok(Some(edited))
    }

    /// Locates the versions that the reads need, from the newest layer to the oldest, until each has enough.
    pub fn locate(&self, mut reads: &mut [Reconstruction], io: Io) -> Result<(), LayerError> {
        for layer in self.memory() {
            layer.locate(reads);
        }
        let mut groups = Vec::new();
        while let Some(first) = reads.iter().find(|read| !read.is_done()) {
            let at = first.at();
            let route = if first.uses_local_images { Route::shortest } else { Route::new }(self, first.key(), at)?;
            let shares_route =
                |read: &&Reconstruction| read.is_done() || read.at() == at && route.keys.contains(read.key());
            let (group, rest) = reads.split_at_mut(reads.iter().take_while(shares_route).count().max(1));
            groups.push((route, group));
            reads = rest;
        }
        self.locate_in_files(&mut groups, io).map_err(|error| {
            let images: Vec<_> = groups.iter().filter_map(|(route, _)| route.image).collect();
            if images.is_empty() || matches!(error, LayerError::WouldBlock) || error.is_store_outage() {
                return error;
            }
            tracing::warn!(%error, "a read failed; retrying without the local image layers");
            images.into_iter().for_each(LocalImage::distrust);
            LayerError::LocalImage
        })
    }

    fn locate_in_files(&self, groups: &mut [(Route<'_>, &mut [Reconstruction])], io: Io) -> Result<(), LayerError> {
        let mut prefetch = Prefetch::default();
        if !self.tree.has_levels() {
            return groups.iter_mut().try_for_each(|(route, reads)| route.locate(reads, &mut prefetch, io));
        }
        if io == Io::MayBlock {
            load_indexes(groups.iter().flat_map(|(route, _)| route.files.iter().copied()))?;
        }
        groups.iter_mut().try_for_each(|(route, reads)| route.predict(reads, &mut prefetch, io))?;
        prefetch.read(io)?;
        let files_end = self.frozen.last().unwrap_or(&self.open).start;
        let work = |reads: &[Reconstruction]| {
            reads.iter().fold((0, 0), |sum, read| (sum.0 + u64::from(read.layers()), sum.1 + read.delta_count() as u64))
        };
        for (route, reads) in groups {
            let current =
                reads.iter().filter(|read| !read.is_done() && read.uses_local_images && read.at() >= files_end);
            let (pages, before) = (current.count() as u64, work(reads));
            route.locate(reads, &mut prefetch, io)?;
            let (layers, deltas) = work(reads);
            // The costs are an estimate, so a read does not wait for another one to record its own.
            if pages > 0
                && deltas > before.1
                && let Some(mut costs) = self.read_costs.try_lock()
            {
                let extra_reads = (layers - before.0).saturating_sub(pages);
                costs.charge(route.keys.start, extra_reads, deltas - before.1, io);
            }
        }
        Ok(())
    }

    /// Collects the newest versions of a range of keys.
    pub fn scan(&self, scan: &mut Scan, io: Io) -> Result<(), LayerError> {
        self.memory().for_each(|layer| layer.scan(scan));
        let mut rest: KeyRange = scan.range;
        while rest.start < rest.end {
            let Route { keys, mut files, .. } = Route::new(self, &rest.start, scan.at)?;
            let (keys, mut prefetch) = (keys.intersection(&rest), Prefetch::default());
            files.retain(|file| file.header().keys.overlaps(&keys) && !scan.is_settled_in(keys));
            if self.tree.has_levels() && io == Io::MayBlock {
                load_indexes(files.iter().copied())?;
                files.iter().try_for_each(|file| file.predict_scan(scan, keys, &mut prefetch, io))?;
                prefetch.read(io)?;
            }
            files.iter().try_for_each(|file| file.scan(scan, keys, &mut prefetch, io))?;
            rest.start = keys.end;
        }
        Ok(())
    }

    fn memory(&self) -> impl Iterator<Item = &Arc<MemoryLayer>> {
        std::iter::once(&self.open).chain(&self.frozen)
    }

    /// Every file once.
    pub fn files(&self) -> Vec<Arc<StoredLayer>> {
        let mut files: Vec<_> = self.tree.layers().cloned().collect();
        files.sort_by_key(|file| std::cmp::Reverse(file.desc.name));
        files.dedup_by_key(|file| file.desc.name);
        files
    }
}
