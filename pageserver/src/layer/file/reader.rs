//! Reads layer files.

use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;

use super::{
    BlockCache, FORMAT_VERSION, LayerError, LayerHeader, PackedPage, RemoteLayer,
    block::{self, IndexEntry, RootEntry},
    cache::Cached,
    chunk::Chunk,
    content::Content,
    fetch::FileRange,
    format::{BlockRef, FOOTER_SIZE, Footer, FormatError, HEADER_SIZE, is_chunked},
    locator::Locator,
    source::{Origin, Source},
};
use crate::{
    layer::{
        Io,
        desc::LayerDesc,
        tombstone::{Tombstone, TombstoneSet},
    },
    metrics::{CacheLevel, CacheMetrics},
};

/// A block that was read.
#[derive(Clone)]
pub(super) enum Block {
    Unpacked(Bytes),
    /// A page that has the block for itself, as it is stored.
    Page(PackedPage),
}

impl Block {
    /// Verifies a stored block. With `keep_page`, a block that holds only a page stays compressed.
    pub fn decode(stored: &Bytes, keep_page: bool) -> Result<Self, &'static str> {
        if keep_page && let Some(page) = PackedPage::of(stored)? {
            return Ok(Self::Page(page));
        }
        Ok(Self::Unpacked(block::decode(stored)?.into()))
    }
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
    content: Content,
    number: u64,
    header: LayerHeader,
    /// Where the separable index begins, when that is known without reading the file.
    index_offset: Option<u64>,
    index: ArcSwapOption<Index>,
    cache: Arc<BlockCache>,
    counted: ReadCounts,
}

pub(super) struct Index {
    /// Format versions 1 and 2; empty otherwise.
    pub root: Vec<RootEntry>,
    /// Format version 3.
    pub locator: Option<Locator>,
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
        let layer = Self::of(Content::new(source, false), *expected, None, cache);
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
        let content = Content::new(Source::remote(path, desc.size_bytes, remote), desc.key_number > 0);
        Self::of(content, header, Some(desc.index_offset), cache)
    }

    fn of(content: Content, header: LayerHeader, index_offset: Option<u64>, cache: Arc<BlockCache>) -> Self {
        let counted = ReadCounts {
            blocks: cache.metrics().cache(CacheLevel::Blocks, header.tenant),
            local: cache.metrics().cache(CacheLevel::Local, header.tenant),
            remote: cache.metrics().cache(CacheLevel::Remote, header.tenant),
        };
        let (number, index) = (cache.file_number(), ArcSwapOption::empty());
        Self { content, number, header, index_offset, index, cache, counted }
    }

    fn check_header(&self, head: &[u8]) -> Result<(), LayerError> {
        let head = head.try_into().map_err(|_| self.damaged("the header is truncated"))?;
        let header = LayerHeader::decode(head).map_err(|error| self.bad_format(error))?;
        if header != self.header {
            let (path, what) = (self.content.source.path.clone(), difference(&header, &self.header));
            return Err(LayerError::Foreign { path, what });
        }
        Ok(())
    }

    fn bad_format(&self, error: FormatError) -> LayerError {
        match error {
            FormatError::Damaged(what) => self.damaged(what),
            FormatError::FutureVersion(found) => {
                LayerError::FutureVersion { path: self.content.source.path.clone(), found, known: FORMAT_VERSION }
            }
        }
    }

    pub(super) fn index(&self, io: Io) -> Result<Arc<Index>, LayerError> {
        if let Some(index) = self.index.load_full() {
            return Ok(index);
        }
        if io == Io::MemoryOnly || io == Io::LocalOnly && !self.is_local() {
            return Err(LayerError::WouldBlock);
        }
        let index = match self.load_index() {
            Err(LayerError::Remote(error)) => return Err(LayerError::Remote(error)),
            Err(_) if self.content.source.distrust_local(io)? => self.load_index()?,
            other => other?,
        };
        let index = Arc::new(index);
        self.index.store(Some(index.clone()));
        Ok(index)
    }

    /// Unlike [`LayerFile::index`], this does not write to a reference count that all readers of the file share.
    pub(super) fn with_index<T>(&self, io: Io, work: impl FnOnce(&Index) -> T) -> Result<T, LayerError> {
        match &*self.index.load() {
            Some(index) => Ok(work(index)),
            None => self.index(io).map(|index| work(&index)),
        }
    }

    /// Loads the root or locator of a local file. An error is left to the first read. Blocks.
    pub fn preload_index(&self) {
        _ = self.index(Io::LocalOnly);
    }

    /// Whether the root or locator is in memory.
    pub fn has_index(&self) -> bool {
        self.index.load().is_some()
    }

    /// The memory that [`LayerFile::unload_index`] would free.
    pub fn index_memory_bytes(&self) -> u64 {
        self.index.load().as_ref().map_or(0, |index| {
            let locator_bytes = index.locator.as_ref().map_or(0, Locator::memory_bytes);
            (size_of_val(&index.root[..]) + locator_bytes + index.tombstones.len() * size_of::<Tombstone>()) as u64
        })
    }

    /// Frees the root or locator. The next read loads it again.
    pub fn unload_index(&self) {
        self.index.store(None);
    }

    /// Closes the file descriptor. The next read opens the file again.
    pub fn close(&self) {
        self.content.source.close();
    }

    /// Releases the file's memory and descriptor, and makes it the first to be evicted unless it is read again.
    pub fn retire(&self) {
        self.unload_index();
        self.close();
        self.content.source.mark_unused();
    }

    /// Seconds since the file was last read.
    pub fn idle_s(&self) -> u32 {
        self.content.source.idle_s()
    }

    fn load_index(&self) -> Result<Index, LayerError> {
        let size = self.content.size_bytes;
        let footer_start = size.saturating_sub(FOOTER_SIZE as u64);
        // From far away everything comes at once, and the index blocks go into the cache; a local file is read as it is
        // needed.
        let start = match self.index_offset {
            Some(start) if !self.content.source.is_local() && size.saturating_sub(start) <= WHOLE_INDEX_BYTES => start,
            _ => footer_start,
        };
        if size < (HEADER_SIZE + FOOTER_SIZE) as u64 {
            return Err(self.damaged("the file is too short to be a layer file"));
        }
        let (head, tail) = self.read_ends(start.min(footer_start))?;
        self.check_header(&head)?;
        let footer = tail.get(tail.len().saturating_sub(FOOTER_SIZE)..).and_then(|end| end.try_into().ok());
        let footer = footer.ok_or_else(|| self.damaged("the file is too short to be a layer file"))?;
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
        let (mut root, mut locator) = (block(footer.root)?, None);
        if is_chunked(&head) {
            let decoded = Locator::decode(&std::mem::take(&mut root), footer.index_offset);
            locator = Some(decoded.ok_or_else(|| self.damaged("the layer's key index (locator) is malformed"))?);
        }
        if root.len() % RootEntry::SIZE != 0 {
            return Err(self.damaged("the root block has the wrong length"));
        }
        let root: Vec<RootEntry> = root.as_chunks().0.iter().map(RootEntry::decode).collect();
        let mut tombstones = TombstoneSet::default();
        let raw = block(footer.tombstones)?;
        for tombstone in block::decode_tombstones(&raw).map_err(|what| self.damaged(what))? {
            if tombstone.range.start >= tombstone.range.end {
                return Err(self.damaged("a tombstone has an empty key range"));
            }
            tombstones.insert(tombstone);
        }
        if start < footer_start {
            for entry in root.iter().take(MAX_PREFILLED_BLOCKS) {
                self.cache.insert(self.number, entry.block.offset, block(entry.block)?.into());
            }
        }
        Ok(Index { root, locator, tombstones })
    }

    /// The object is there: the local file may go.
    pub fn mark_uploaded(&self) {
        self.content.source.mark_uploaded();
    }

    /// Removes the local file unless it is the only copy. Returns whether it was removed. Blocks.
    pub fn evict_if_stored(&self) -> Result<bool, LayerError> {
        self.content.source.evict_if_stored()
    }

    /// Like [`LayerFile::evict_if_stored`], for a caller that knows that an uploaded object still exists. Blocks.
    pub fn evict(&self) -> bool {
        self.content.source.evict()
    }

    /// Seconds since the local file was last read, when it may be evicted.
    pub fn evictable_idle_s(&self) -> Option<u32> {
        self.content.source.evictable_idle_s()
    }

    /// Removes the local file for good: no manifest names the layer any more. Blocks.
    pub fn discard(&self) -> std::io::Result<()> {
        self.content.source.discard()
    }

    /// Whether it is on the local disk.
    pub fn is_local(&self) -> bool {
        self.content.source.is_local()
    }

    /// What it is.
    pub fn header(&self) -> &LayerHeader {
        &self.header
    }

    /// Its size on disk.
    pub fn size_bytes(&self) -> u64 {
        self.content.source.size_bytes
    }

    /// The size of its content, which excludes the overhead of encryption.
    pub(super) fn content_bytes(&self) -> u64 {
        self.content.size_bytes
    }

    /// Its tombstones. Blocks.
    pub fn tombstones(&self) -> Result<Vec<Tombstone>, LayerError> {
        Ok(self.index(Io::MayBlock)?.tombstones.iter().copied().collect())
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.content.source.path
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
            _ => Err(self.damaged("a stored value extends beyond its block in the layer file")),
        }
    }

    fn cached_block(&self, place: BlockRef, io: Io) -> Result<Bytes, LayerError> {
        if let Some(block) = self.cached(place) {
            return Ok(block);
        }
        let bytes = self.read_range(place.offset..place.end(), io);
        let block =
            self.decode_or_refetch(bytes, place.offset..place.end(), io, |bytes| self.unpack(bytes, place.offset));
        let block = Bytes::from(block?);
        self.cache(place, block.clone());
        Ok(block)
    }

    /// Records a read at `offset`, and decides whether to cache its result. The kernel caches local files too, so their
    /// chunks are admitted only at the second read.
    pub(super) fn admit(&self, offset: u64) -> bool {
        !self.is_local() || self.cache.note_scan(self.number, offset)
    }

    pub(super) fn cache(&self, place: BlockRef, bytes: Bytes) {
        self.cache.insert(self.number, place.offset, bytes);
    }

    /// Caches a chunk of a local file decoded, which saves CPU time. A remote one stays as it is stored, so that more
    /// of them fit.
    pub(super) fn cache_chunk(&self, place: BlockRef, stored: Bytes, decoded: &Arc<Chunk>) {
        if self.is_local() {
            self.cache.insert_chunk(self.number, place.offset, decoded.clone());
        } else {
            self.cache(place, stored);
        }
    }

    pub(super) fn cached_chunk(&self, place: BlockRef) -> Option<Cached> {
        let found = self.cache.get_any(self.number, place.offset);
        self.count_lookup(found.as_ref().map(|_| place.len as usize));
        found
    }

    fn count_lookup(&self, found_bytes: Option<usize>) {
        match found_bytes {
            Some(bytes) => {
                self.counted.blocks.hits.inc();
                self.counted.blocks.read_bytes.inc_by(bytes as u64);
            }
            None => _ = self.counted.blocks.misses.inc(),
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// A block, when it is in the cache.
    pub(super) fn cached(&self, place: BlockRef) -> Option<Bytes> {
        let found = self.cache.get(self.number, place.offset);
        self.count_lookup(found.as_ref().map(Bytes::len));
        found
    }

    /// A page as it is stored, when it is in the cache.
    pub(super) fn cached_page(&self, place: BlockRef) -> Option<PackedPage> {
        let page = self.cache.get_packed(self.number, place.offset)?;
        self.count_lookup(Some(page.frame().len()));
        Some(page)
    }

    /// Decodes the result of reading `range`. A local file that is damaged or unreadable is replaced by its object.
    pub(super) fn decode_or_refetch<T>(
        &self,
        bytes: Result<Bytes, LayerError>,
        range: Range<u64>,
        io: Io,
        mut decode: impl FnMut(&Bytes) -> Result<T, LayerError>,
    ) -> Result<T, LayerError> {
        match bytes.and_then(|bytes| decode(&bytes)) {
            // Another range of the same batch, or another reader, may have evicted the file already.
            Err(LayerError::Damaged { .. } | LayerError::Io { .. })
                if self.content.source.distrust_local(io)? || !self.is_local() =>
            {
                decode(&self.read_range(range, io)?)
            }
            other => other,
        }
    }

    /// Decodes blocks that one call has read, in order of their offsets. They are in the cache afterwards; those of a
    /// scan only if scans read them before, and the last one, in which the scan goes on.
    pub(super) fn decode_run(&self, run: &[Wanted], raw: &Bytes, of_scan: bool) -> Result<Vec<Block>, LayerError> {
        let (Some(Wanted { place: first, .. }), Some(Wanted { place: last, .. })) = (run.first(), run.last()) else {
            return Ok(Vec::new());
        };
        // Of what a scan reads in one go, the first block answers for all.
        let kept_all = !of_scan || self.cache.note_scan(self.number, first.offset);
        let mut blocks = Vec::with_capacity(run.len());
        for Wanted { place, packed } in run {
            let start = (place.offset - first.offset) as usize;
            let end = start + place.len as usize;
            if end > raw.len() {
                return Err(self.damaged("blocks overlap"));
            }
            let block =
                Block::decode(&raw.slice(start..end), *packed).map_err(|what| self.damaged_at(what, place.offset))?;
            match &block {
                _ if !kept_all && place != last => {}
                Block::Page(page) => self.cache.insert_packed(self.number, place.offset, page),
                Block::Unpacked(bytes) => self.cache(*place, bytes.clone()),
            }
            blocks.push(block);
        }
        Ok(blocks)
    }

    fn read_block(&self, place: BlockRef) -> Result<Vec<u8>, LayerError> {
        self.unpack(&self.read_range(place.offset..place.end(), Io::MayBlock)?, place.offset)
    }

    fn unpack(&self, stored: &[u8], offset: u64) -> Result<Vec<u8>, LayerError> {
        block::decode(stored).map_err(|what| self.damaged_at(what, offset))
    }

    fn read_range(&self, range: Range<u64>, io: Io) -> Result<Bytes, LayerError> {
        Self::read_ranges(&[(self, range)], io).remove(0)
    }

    /// Reads ranges of any files concurrently: one round of I/O.
    pub(super) fn read_ranges(ranges: &[FileRange<'_>], io: Io) -> Vec<Result<Bytes, LayerError>> {
        let Some((first, _)) = ranges.first() else { return Vec::new() };
        let began = Instant::now();
        let requests = ranges.iter().map(|(file, range)| (&file.content, range));
        let reads = Content::read_all(requests, io);
        let seconds = began.elapsed().as_secs_f64();
        let mut results = Vec::with_capacity(ranges.len());
        for (read, (file, _)) in reads.zip(ranges) {
            results.push(read.map(|(bytes, origin)| {
                file.count(origin, bytes.len(), seconds);
                bytes
            }));
        }
        if results.iter().all(Result::is_ok) {
            first.cache.metrics().read_rounds.inc();
        }
        results
    }

    /// Reads for compaction. This neither counts as a use of the file nor triggers its download. Blocks.
    pub(super) fn read_once(&self, range: Range<u64>) -> Result<Bytes, LayerError> {
        let began = Instant::now();
        let (bytes, origin) = self.content.read_once(&range)?;
        self.count(origin, bytes.len(), began.elapsed().as_secs_f64());
        Ok(bytes)
    }

    /// The header, and everything from `start` on.
    fn read_ends(&self, start: u64) -> Result<(Bytes, Bytes), LayerError> {
        let began = Instant::now();
        let (head, tail, origin) = self.content.read_ends(HEADER_SIZE as u64, start)?;
        self.count(origin, head.len() + tail.len(), began.elapsed().as_secs_f64());
        Ok((head, tail))
    }

    fn count(&self, origin: Origin, bytes: usize, seconds: f64) {
        let level = match origin {
            Origin::Local => &self.counted.local,
            Origin::Remote => {
                self.counted.local.misses.inc();
                &self.counted.remote
            }
        };
        level.hits.inc();
        level.read_bytes.inc_by(bytes as u64);
        level.seconds.observe(seconds);
    }

    pub(super) fn damaged_at(&self, what: &str, offset: u64) -> LayerError {
        self.damaged(&format!("{what} (offset {offset})"))
    }

    pub(super) fn damaged(&self, what: &str) -> LayerError {
        LayerError::Damaged { path: self.content.source.path.clone(), what: what.to_owned() }
    }
}

fn difference(found: &LayerHeader, expected: &LayerHeader) -> String {
    if (found.tenant, found.timeline) != (expected.tenant, expected.timeline) {
        return format!(
            "the file belongs to tenant {}, timeline {}, expected {} and {}",
            found.tenant, found.timeline, expected.tenant, expected.timeline
        );
    }
    format!("the header describes {:?} {:?} {:?}, expected {expected:?}", found.kind, found.lsns, found.keys)
}
