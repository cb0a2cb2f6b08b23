//! Reads layer files.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;

use super::{
    BlockCache, FORMAT_VERSION, LayerError, LayerHeader, PackedPage, RemoteLayer,
    block::{self, IndexEntry, RootEntry},
    format::{BlockRef, FOOTER_SIZE, Footer, FormatError, HEADER_SIZE},
    source::{Origin, Source},
};
use crate::{
    layer::{Io, desc::LayerDesc, tombstone::TombstoneSet},
    metrics::{CacheLevel, CacheMetrics},
};

/// A block that was read.
#[derive(Clone)]
pub(super) enum Block {
    Unpacked(Bytes),
    /// A page that has the block for itself, as it is stored.
    Page(PackedPage),
}

/// A block to read.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub place: BlockRef,
    /// If it holds nothing but a page, that is not to be unpacked.
    pub packed: bool,
}

/// A layer file in use. Root and tombstones come into memory with the first read, all else is read by position, through
/// the cache.
pub struct LayerFile {
    source: Arc<Source>,
    number: u64,
    header: LayerHeader,
    /// Where the separable index begins, when that is known without reading the file.
    index_offset: Option<u64>,
    index: OnceLock<Index>,
    cache: Arc<BlockCache>,
    counted: ReadCounts,
}

pub(super) struct Index {
    pub root: Vec<RootEntry>,
    pub tombstones: TombstoneSet,
}

/// The levels that reads of this file go through.
struct ReadCounts {
    blocks: CacheMetrics,
    local: CacheMetrics,
    remote: CacheMetrics,
}

/// A remote index up to this length comes in one request.
const WHOLE_INDEX_BYTES: u64 = 4 << 20;
/// So many of its blocks are unpacked into the cache: 36 MB. How well they are packed must not raise that.
const MAX_PREFILLED_BLOCKS: usize = 3000;

impl Drop for LayerFile {
    fn drop(&mut self) {
        self.cache.file_closed(self.number);
    }
}

impl LayerFile {
    /// Opens a local file and checks that it is whole and the one expected.
    pub fn open(path: &Path, expected: &LayerHeader, cache: Arc<BlockCache>) -> Result<Self, LayerError> {
        let source = Source::local(path).map_err(|source| LayerError::Io { path: path.to_owned(), source })?;
        let layer = Self::of(source, *expected, None, cache);
        layer.index(Io::MayBlock)?;
        Ok(layer)
    }

    /// A layer that the object store has, or will have; `path` is where it lies locally, if it does. Nothing is read
    /// yet.
    pub fn in_store(
        desc: &LayerDesc,
        header: LayerHeader,
        path: PathBuf,
        remote: RemoteLayer,
        cache: Arc<BlockCache>,
    ) -> Self {
        Self::of(Source::remote(path, desc.size_bytes, remote), header, Some(desc.index_offset), cache)
    }

    fn of(source: Source, header: LayerHeader, index_offset: Option<u64>, cache: Arc<BlockCache>) -> Self {
        let counted = ReadCounts {
            blocks: cache.metrics().cache(CacheLevel::Blocks, header.tenant),
            local: cache.metrics().cache(CacheLevel::Local, header.tenant),
            remote: cache.metrics().cache(CacheLevel::Remote, header.tenant),
        };
        let (source, number, index) = (Arc::new(source), cache.file_number(), OnceLock::new());
        Self { source, number, header, index_offset, index, cache, counted }
    }

    fn check_header(&self, head: &[u8]) -> Result<(), LayerError> {
        let head = head.try_into().map_err(|_| self.damaged("its header is cut"))?;
        let header = LayerHeader::decode(head).map_err(|error| self.bad_format(error))?;
        if header != self.header {
            let (path, what) = (self.source.path.clone(), difference(&header, &self.header));
            return Err(LayerError::Foreign { path, what });
        }
        Ok(())
    }

    fn bad_format(&self, error: FormatError) -> LayerError {
        match error {
            FormatError::Damaged(what) => self.damaged(what),
            FormatError::FutureVersion(found) => {
                LayerError::FutureVersion { path: self.source.path.clone(), found, known: FORMAT_VERSION }
            }
        }
    }

    pub(super) fn index(&self, io: Io) -> Result<&Index, LayerError> {
        if let Some(index) = self.index.get() {
            return Ok(index);
        }
        if io == Io::MemoryOnly {
            return Err(LayerError::WouldBlock);
        }
        let index = match self.load_index() {
            Err(LayerError::Remote(error)) => return Err(LayerError::Remote(error)),
            Err(_) if self.source.distrust_local() => self.load_index()?,
            other => other?,
        };
        Ok(self.index.get_or_init(|| index))
    }

    fn load_index(&self) -> Result<Index, LayerError> {
        let size = self.source.size_bytes;
        let footer_start = size.saturating_sub(FOOTER_SIZE as u64);
        // From far away everything comes at once, and the index blocks go into the cache; a local file is read as it is
        // needed.
        let start = match self.index_offset {
            Some(start) if !self.source.is_local() && size.saturating_sub(start) <= WHOLE_INDEX_BYTES => start,
            _ => footer_start,
        };
        if size < (HEADER_SIZE + FOOTER_SIZE) as u64 {
            return Err(self.damaged("it is shorter than the smallest layer file"));
        }
        let (head, tail) = self.read_ends(start.min(footer_start))?;
        self.check_header(&head)?;
        let footer = tail.get(tail.len().saturating_sub(FOOTER_SIZE)..).and_then(|end| end.try_into().ok());
        let footer = footer.ok_or_else(|| self.damaged("it is shorter than the smallest layer file"))?;
        let footer = Footer::decode(footer).map_err(|error| self.bad_format(error))?;
        let block = |place: BlockRef| {
            let within = place.offset.checked_sub(start).and_then(|from| {
                let from = usize::try_from(from).ok()?;
                tail.get(from..from.checked_add(place.len as usize)?)
            });
            match within {
                Some(stored) => self.unpack(stored, place.offset),
                None => self.read_block(place),
            }
        };
        let root = block(footer.root)?;
        if root.len() % RootEntry::SIZE != 0 {
            return Err(self.damaged("the root block has the wrong length"));
        }
        let root: Vec<RootEntry> = root.chunks_exact(RootEntry::SIZE).map(RootEntry::decode).collect();
        let mut tombstones = TombstoneSet::default();
        let raw = block(footer.tombstones)?;
        for tombstone in block::decode_tombstones(&raw).map_err(|what| self.damaged(what))? {
            if tombstone.range.start >= tombstone.range.end {
                return Err(self.damaged("a tombstone covers nothing"));
            }
            tombstones.insert(tombstone);
        }
        if start < footer_start {
            for entry in root.iter().take(MAX_PREFILLED_BLOCKS) {
                self.cache.insert(self.number, entry.block.offset, block(entry.block)?.into());
            }
        }
        Ok(Index { root, tombstones })
    }

    /// The object is there: the local file may go.
    pub fn mark_uploaded(&self) {
        self.source.mark_uploaded();
    }

    /// Gives the local file back, if the object store has it too. Says whether there was one. Blocks.
    pub fn evict(&self) -> bool {
        self.source.evict()
    }

    /// Seconds since the local file was last read, when it may be evicted.
    pub fn evictable_idle_s(&self) -> Option<u32> {
        self.source.evictable_idle_s()
    }

    /// Removes the local file for good: no manifest names the layer any more. Blocks.
    pub fn discard(&self) -> std::io::Result<()> {
        self.source.discard()
    }

    /// Whether it is on the local disk.
    pub fn is_local(&self) -> bool {
        self.source.is_local()
    }

    /// What it is.
    pub fn header(&self) -> &LayerHeader {
        &self.header
    }

    /// Its size on disk.
    pub fn size_bytes(&self) -> u64 {
        self.source.size_bytes
    }

    /// Its tombstones. Blocks.
    pub fn tombstones(&self) -> Result<&TombstoneSet, LayerError> {
        Ok(&self.index(Io::MayBlock)?.tombstones)
    }

    /// Its index blocks. Blocks.
    pub(super) fn root(&self) -> Result<&[RootEntry], LayerError> {
        Ok(&self.index(Io::MayBlock)?.root)
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.source.path
    }

    pub(super) fn index_block(&self, place: BlockRef, io: Io) -> Result<Bytes, LayerError> {
        let block = self.cached_block(place, io)?;
        if block.len() % IndexEntry::SIZE != 0 {
            return Err(self.damaged("an index block has the wrong length"));
        }
        Ok(block)
    }

    pub(super) fn value(&self, entry: &IndexEntry, io: Io) -> Result<Bytes, LayerError> {
        let block = self.cached_block(entry.block, io)?;
        let (start, len) = (entry.offset as usize, entry.len as usize);
        match start.checked_add(len) {
            Some(end) if end <= block.len() => Ok(block.slice(start..end)),
            _ => Err(self.damaged("a value lies outside its block")),
        }
    }

    fn cached_block(&self, place: BlockRef, io: Io) -> Result<Bytes, LayerError> {
        match self.cached(place) {
            Some(block) => Ok(block),
            None => match self.read_run(&[Wanted { place, packed: false }], false, io)?.remove(0) {
                Block::Unpacked(block) => Ok(block),
                Block::Page(_) => unreachable!("it was not asked for"),
            },
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// A block, when it is in the cache.
    pub(super) fn cached(&self, place: BlockRef) -> Option<Bytes> {
        let found = self.cache.get(self.number, place.offset);
        match &found {
            Some(block) => {
                self.counted.blocks.hits.inc();
                self.counted.blocks.read_bytes.inc_by(block.len() as u64);
            }
            None => _ = self.counted.blocks.misses.inc(),
        }
        found
    }

    /// A page as it is stored, when it is in the cache.
    pub(super) fn cached_page(&self, place: BlockRef) -> Option<PackedPage> {
        let page = self.cache.get_packed(self.number, place.offset)?;
        self.counted.blocks.hits.inc();
        self.counted.blocks.read_bytes.inc_by(page.frame().len() as u64);
        Some(page)
    }

    /// Reads blocks that lie near each other, in order of their offsets, by one call. They are in the cache afterwards;
    /// those of a scan only if scans read them before, and the last one, in which the scan goes on.
    pub(super) fn read_run(&self, run: &[Wanted], of_scan: bool, io: Io) -> Result<Vec<Block>, LayerError> {
        match self.try_run(run, of_scan, io) {
            // A local file that has rotted, or that the disk does not give, is worth nothing while the object store has
            // the same bytes.
            Err(LayerError::Damaged { .. } | LayerError::Io { .. }) if self.source.distrust_local() => {
                self.try_run(run, of_scan, io)
            }
            other => other,
        }
    }

    fn try_run(&self, run: &[Wanted], of_scan: bool, io: Io) -> Result<Vec<Block>, LayerError> {
        let (Some(Wanted { place: first, .. }), Some(Wanted { place: last, .. })) = (run.first(), run.last()) else {
            return Ok(Vec::new());
        };
        let raw = self.read_range(first.offset, last.end(), io)?;
        // Of what a scan reads in one go, the first block answers for all.
        let kept_all = !of_scan || self.cache.note_scan(self.number, first.offset);
        let mut blocks = Vec::with_capacity(run.len());
        for Wanted { place, packed } in run {
            let start = (place.offset - first.offset) as usize;
            let end = start + place.len as usize;
            if end > raw.len() {
                return Err(self.damaged("blocks overlap"));
            }
            let kept = kept_all || place == last;
            if *packed && let Some(page) = self.packed_page(&raw.slice(start..end), place.offset)? {
                if kept {
                    self.cache.insert_packed(self.number, place.offset, &page);
                }
                blocks.push(Block::Page(page));
                continue;
            }
            let block = Bytes::from(self.unpack(&raw[start..end], place.offset)?);
            if kept {
                self.cache.insert(self.number, place.offset, block.clone());
            }
            blocks.push(Block::Unpacked(block));
        }
        Ok(blocks)
    }

    fn packed_page(&self, stored: &Bytes, offset: u64) -> Result<Option<PackedPage>, LayerError> {
        PackedPage::of(stored).map_err(|what| self.damaged(&format!("{what} (offset {offset})")))
    }

    pub(super) fn read_block(&self, place: BlockRef) -> Result<Vec<u8>, LayerError> {
        self.unpack(&self.read_range(place.offset, place.end(), Io::MayBlock)?, place.offset)
    }

    fn unpack(&self, stored: &[u8], offset: u64) -> Result<Vec<u8>, LayerError> {
        block::decode(stored).map_err(|what| self.damaged(&format!("{what} (offset {offset})")))
    }

    /// The file's bytes from `start` up to `end`.
    fn read_range(&self, start: u64, end: u64, io: Io) -> Result<Bytes, LayerError> {
        if start > end || end > self.source.size_bytes {
            return Err(self.damaged("a block lies outside the file"));
        }
        let began = Instant::now();
        let (bytes, origin) = self.source.read(start, end, io)?;
        self.count(origin, bytes.len(), began);
        Ok(bytes)
    }

    /// The header, and everything from `start` on.
    fn read_ends(&self, start: u64) -> Result<(Bytes, Bytes), LayerError> {
        let began = Instant::now();
        let (head, tail, origin) = self.source.read_ends(HEADER_SIZE as u64, start)?;
        self.count(origin, head.len() + tail.len(), began);
        Ok((head, tail))
    }

    fn count(&self, origin: Origin, bytes: usize, began: Instant) {
        let level = match origin {
            Origin::Local => &self.counted.local,
            Origin::Remote => {
                self.counted.local.misses.inc();
                &self.counted.remote
            }
        };
        level.hits.inc();
        level.read_bytes.inc_by(bytes as u64);
        level.seconds.observe(began.elapsed().as_secs_f64());
    }

    pub(super) fn damaged(&self, what: &str) -> LayerError {
        LayerError::Damaged { path: self.source.path.clone(), what: what.to_owned() }
    }
}

fn difference(found: &LayerHeader, expected: &LayerHeader) -> String {
    if (found.tenant, found.timeline) != (expected.tenant, expected.timeline) {
        return format!(
            "it belongs to tenant {}, timeline {}, expected were {} and {}",
            found.tenant, found.timeline, expected.tenant, expected.timeline
        );
    }
    format!("it is {:?} {:?} {:?}, expected was {expected:?}", found.kind, found.lsns, found.keys)
}
