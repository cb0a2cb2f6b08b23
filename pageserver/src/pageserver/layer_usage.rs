//! The disk space and memory that the layers of open timelines use. A large timeline has hundreds of thousands of
//! layers, so they are neither copied nor sorted for that.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use ogel_ids::{TenantId, TimelineId};
use parking_lot::Mutex;

use crate::{layer::stored::StoredLayer, timeline::Timeline};

/// A file that has not been read for this long may be displaced by a download or a local image.
const IDLE_S: u32 = 300;
/// With more layers, node reports use the figure of the last eviction round.
const LARGE_TIMELINE_LAYERS: usize = 1000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LayerUsage {
    pub local_bytes: u64,
    /// The part of `local_bytes` that has not been read recently.
    pub idle_bytes: u64,
    pub index_bytes: u64,
}

impl LayerUsage {
    pub fn add(&mut self, layer: &StoredLayer) {
        self.index_bytes += layer.file.index_memory_bytes();
        if layer.file.is_local() {
            self.local_bytes += layer.desc.size_bytes;
            self.idle_bytes += if layer.file.idle_s() >= IDLE_S { layer.desc.size_bytes } else { 0 };
        }
    }
}

/// Visits once each layer that is local or has its index in memory. Returns the number of entries in the tree.
pub(super) fn for_each_resident(timeline: &Timeline, mut visit: impl FnMut(&Arc<StoredLayer>)) -> usize {
    let (tree, mut seen, mut entries) = (timeline.pin_tree(), HashSet::new(), 0);
    for layer in tree.layers() {
        entries += 1;
        if (layer.file.is_local() || layer.file.has_index()) && seen.insert(Arc::as_ptr(layer)) {
            visit(layer);
        }
    }
    entries
}

/// The local bytes of large timelines, as last measured.
#[derive(Default)]
pub(super) struct LargeTimelines(Mutex<HashMap<(TenantId, TimelineId), u64>>);

impl LargeTimelines {
    /// Measures all open timelines, without their local images.
    pub fn measure<'a>(&self, open: impl Iterator<Item = &'a Timeline>) -> LayerUsage {
        let (mut usage, mut large) = (LayerUsage::default(), HashMap::new());
        for timeline in open {
            let before = usage.local_bytes;
            if for_each_resident(timeline, |layer| usage.add(layer)) > LARGE_TIMELINE_LAYERS {
                large.insert((timeline.tenant, timeline.id), usage.local_bytes - before);
            }
        }
        *self.0.lock() = large;
        usage
    }

    /// The size of a timeline's local layer files.
    pub fn local_bytes(&self, timeline: &Timeline) -> u64 {
        let measured = self.0.lock().get(&(timeline.tenant, timeline.id)).copied();
        measured.unwrap_or_else(|| {
            let mut usage = LayerUsage::default();
            for_each_resident(timeline, |layer| usage.add(layer));
            usage.local_bytes
        })
    }
}
