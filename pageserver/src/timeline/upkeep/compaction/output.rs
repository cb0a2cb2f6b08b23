//! Runs the merge and writes its files.
//!
//! Memory is bounded by the read-ahead of each input, one key's chain of deltas, and the index of the current file.

use std::sync::Arc;

use bytes::Bytes;
use ogel_ids::Lsn;
use wal_decoder::key::{PAGE_SIZE, Page};

use super::{
    super::{file_ranges::without, flush::share, retirement::without_discarded},
    job::{Stop, Stopped},
    stack::Layer,
};
use crate::{
    failpoints,
    keyspace::{Key, KeyRange},
    layer::{
        Io, LsnRange, VersionKind,
        desc::{LayerDesc, LayerName},
        file::{LayerError, LayerFileWriter, LayerKind, Packing, fetch, load_indexes},
        memory::MemoryLayer,
        merge::{MergeContext, MergeRule, Older, Version, merge},
        reconstruct::Reconstruction,
        tombstone::{Tombstone, TombstoneSet},
        tree::{Piece, Tree},
    },
    timeline::{LayerMap, PageId, ReadError, Timeline},
};

/// Describes one merge.
pub struct Recipe<'a> {
    /// Consecutive key ranges, each with its layers, newest first.
    pub inputs: Vec<(KeyRange, &'a [Layer])>,
    /// The LSNs that the inputs cover.
    pub lsns: LsnRange,
    pub rule: MergeRule,
    /// Versions and tombstones after this LSN are discarded.
    pub ceiling: Lsn,
    pub packing: Packing,
    /// The pinned tree, if this timeline has older versions than the inputs on any level.
    pub below: Option<&'a Arc<Tree<Layer>>>,
    /// How those older versions, and an ancestor's, may be read.
    pub below_io: Io,
    /// A file ends at this size.
    pub max_file_bytes: u64,
    /// From this size on, a file also ends after the last page of a relation fork. Pages that are appended later then
    /// belong to the next partition, and do not cause a rewrite of this one.
    pub min_file_bytes: u64,
}

/// Files that no edit lists yet. They are removed when this is dropped.
#[derive(Default)]
pub struct NewFiles {
    pub pieces: Vec<Piece<LayerDesc>>,
    pub layers: Vec<Layer>,
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        self.layers.iter().for_each(|layer| layer.condemn());
    }
}

impl Recipe<'_> {
    /// Fails with [`Stopped`] if `stop` says so. A failure leaves no files. Blocks.
    pub fn run(&self, timeline: &Timeline, stop: Stop<'_>) -> anyhow::Result<NewFiles> {
        let (Some((first, _)), Some((last, _))) = (self.inputs.first(), self.inputs.last()) else {
            return Ok(NewFiles::default());
        };
        load_indexes(self.inputs.iter().flat_map(|(_, layers)| *layers).map(|layer| &layer.file))?;
        let mut tombstones = TombstoneSet::default();
        for (keys, layers) in &self.inputs {
            for layer in *layers {
                let all = layer.file.tombstones()?.into_iter().filter(|tombstone| tombstone.lsn <= self.ceiling);
                all.filter_map(|tombstone| tombstone.clipped(*keys)).for_each(|part| tombstones.insert(part));
            }
        }
        let mut output = Output {
            timeline,
            recipe: self,
            tombstones: self.rule.tombstones(tombstones.iter().copied()),
            below: LayerMap::new(
                MemoryLayer::new(Lsn::MAX),
                self.below.cloned().unwrap_or_else(|| Arc::new(Tree::single(Vec::new()))),
            )
            .with_ancestor(timeline.ancestor()),
            piece_start: first.start,
            open: None,
            unchecked_keys: 0,
            files: NewFiles::default(),
        };
        for (keys, layers) in &self.inputs {
            let versions = |layer: &Layer| {
                // Dropped relations are not read, so a corrupt block in one does not fail the job.
                let erased = self.rule.erased_in(&layer.desc, &tombstones);
                Ok(without_discarded(layer.file.versions_in(without(*keys, &erased))?, self.ceiling, self.lsns.end))
            };
            let oldest_first = layers.iter().rev().map(versions).collect::<Result<Vec<_>, LayerError>>()?;
            let mut is_stopped = false;
            merge(oldest_first, &tombstones, &self.rule, &mut output, |output, key| {
                is_stopped = output.is_check_due() && stop();
                output.start_key(key).map(|()| !is_stopped)
            })?;
            anyhow::ensure!(!is_stopped, Stopped);
        }
        output.end_piece(last.end)?;
        Ok(std::mem::take(&mut output.files))
    }
}

struct Output<'a> {
    timeline: &'a Timeline,
    recipe: &'a Recipe<'a>,
    tombstones: Vec<Tombstone>,
    below: LayerMap,
    piece_start: Key,
    open: Option<OpenFile>,
    /// The number of keys that may follow before the next check for cancellation.
    unchecked_keys: u64,
    files: NewFiles,
}

struct OpenFile {
    name: LayerName,
    writer: LayerFileWriter,
    history: HistoryCount,
}

/// Counts the bytes of versions that will be obsolete once the cutoff has passed the layer, and no LSN is retained.
#[derive(Default)]
struct HistoryCount {
    last: Option<(Key, u64)>,
    history_bytes: u64,
    all_bytes: u64,
}

impl HistoryCount {
    fn add(&mut self, version: &Version, rule: &MergeRule) {
        let bytes = version.value.len() as u64;
        self.all_bytes += bytes;
        // At or before the cutoff, an image follows another version only if a retained LSN needs that one.
        let follows_retained =
            || version.kind != VersionKind::Delta && rule.retained.first().is_some_and(|lsn| *lsn < version.lsn);
        if let Some((key, before)) = self.last.replace((version.key, bytes))
            && key == version.key
            && (version.lsn > rule.cutoff || follows_retained())
        {
            self.history_bytes += before;
        }
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        if let Some(open) = &self.open {
            _ = std::fs::remove_file(open.writer.path()); // otherwise removed when the timeline is next opened
        }
    }
}

impl Output<'_> {
    /// A check takes locks that all jobs share, and costs as much as merging a key.
    fn is_check_due(&mut self) -> bool {
        let left = self.unchecked_keys.checked_sub(1);
        self.unchecked_keys = left.unwrap_or_else(|| self.timeline.environment.compaction.keys_per_check() - 1);
        left.is_none()
    }

    /// Files end only between keys.
    fn start_key(&mut self, key: &Key) -> Result<(), ReadError> {
        let Some(open) = &self.open else { return Ok(()) };
        let bytes = open.writer.content.written_bytes();
        match open.history.last {
            Some((last, _))
                if bytes >= self.recipe.min_file_bytes
                    && key.blocks_after(&last).is_none()
                    && last.as_rel_page().is_some() =>
            {
                self.end_piece(last.next())
            }
            _ if bytes >= self.recipe.max_file_bytes => self.end_piece(*key),
            _ => Ok(()),
        }
    }

    fn create(&self) -> Result<OpenFile, LayerError> {
        let name = self.timeline.store.tenant().name_layer(self.recipe.lsns.end);
        let writer = self.timeline.create_layer(name, self.recipe.packing);
        let writer = writer.map_err(|source| LayerError::Io { path: self.timeline.layer_path(name), source })?;
        Ok(OpenFile { name, writer, history: HistoryCount::default() })
    }

    fn end_piece(&mut self, end: Key) -> Result<(), ReadError> {
        let keys = KeyRange { start: std::mem::replace(&mut self.piece_start, end), end };
        let tombstones: Vec<Tombstone> =
            self.tombstones.iter().filter_map(|tombstone| tombstone.clipped(keys)).collect();
        if self.open.is_none() && tombstones.is_empty() {
            self.files.pieces.push(Piece { start: keys.start, layer: None });
            return Ok(());
        }
        let OpenFile { name, mut writer, history } = self.open.take().map_or_else(|| self.create(), Ok)?;
        tombstones.into_iter().for_each(|tombstone| writer.content.tombstone(tombstone));
        let Recipe { rule, lsns, .. } = self.recipe;
        let (kind, lsns) = match rule.complete {
            true => (LayerKind::Image, LsnRange { start: rule.cutoff.clamp(lsns.start, lsns.end), ..*lsns }),
            false => (LayerKind::Delta, *lsns),
        };
        let history_bytes = |size_bytes| share(size_bytes, history.history_bytes, history.all_bytes);
        let layer = self.timeline.finish_layer(name, writer, (kind, lsns, keys), history_bytes);
        let layer = layer.inspect_err(|_| _ = std::fs::remove_file(self.timeline.layer_path(name)))?;
        self.files.pieces.push(Piece { start: keys.start, layer: Some(layer.desc.clone()) });
        self.files.layers.push(layer);
        failpoints::reach(failpoints::MERGE_FILE_DONE);
        Ok(())
    }
}

impl MergeContext for Output<'_> {
    type Error = ReadError;

    fn redo(&mut self, key: &Key, base: Option<&Bytes>, deltas: &[Version]) -> Option<Bytes> {
        redo(key, base, deltas.iter().map(|delta| (delta.lsn, &delta.value[..])))
    }

    fn older(&mut self, key: &Key) -> Result<Older, ReadError> {
        self.unchecked_keys = 0; // the read may wait for the object store
        stored_value(&self.below, key, self.recipe.lsns.start, self.recipe.below_io)
    }

    fn put(&mut self, version: &Version) -> Result<(), ReadError> {
        let open = match &mut self.open {
            Some(open) => open,
            None => self.open.insert(self.create()?),
        };
        open.history.add(version, &self.recipe.rule);
        let put = open.writer.content.copy(version);
        put.map_err(|source| LayerError::Io { path: open.writer.path().to_owned(), source }.into())
    }
}

/// Builds a page for a layer that will be uploaded, so it uses neither local images nor the page cache.
pub fn stored_value(layers: &LayerMap, key: &Key, at: Lsn, io: Io) -> Result<Older, ReadError> {
    let mut reads = [Reconstruction::new(*key, at).for_compaction()];
    match layers.lineage().locate(&mut reads, io).and_then(|()| Ok(fetch(&mut reads, io)?)) {
        // An evicted version is unknown, never absent. A base on top of absorbed layers starts in an expired epoch.
        Err(ReadError::AncestorBehind { .. } | ReadError::Layer(LayerError::WouldBlock | LayerError::Expired(_))) => {
            return Ok(Older::Unknown);
        }
        fetched => fetched?,
    }
    let [read] = reads;
    if read.delta_count() == 0 {
        return Ok(read.base().cloned().map_or(Older::Absent, Older::Value));
    }
    let deltas = read.deltas().map(|(lsn, value)| (lsn, &value[..]));
    Ok(redo(key, read.base(), deltas).map_or(Older::Unknown, Older::Value))
}

/// Applies deltas, oldest first.
fn redo<'d>(key: &Key, base: Option<&Bytes>, deltas: impl Iterator<Item = (Lsn, &'d [u8])>) -> Option<Bytes> {
    let id = PageId::of(key)?;
    let mut page: Page = match base {
        Some(image) => image[..].try_into().ok()?,
        None => [0; PAGE_SIZE],
    };
    for (lsn, delta) in deltas {
        id.apply(&mut page, delta, lsn).ok()?;
    }
    Some(Bytes::copy_from_slice(&page))
}
