//! Unpacked blocks of layer files, in memory.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::{Weighter, sync::Cache};

use super::{PackedPage, chunk::Chunk};
use crate::{doorkeeper::Doorkeeper, metrics::Metrics};

/// (number of an opened file, offset of the block in it).
type BlockKey = (u64, u64);
/// In the offset: the entry is a page as it is stored, not an unpacked block. No file is that long.
const PACKED: u64 = 1 << 63;
/// Memory for places of blocks that is not worth a thought.
const SMALL_TABLE_BYTES: usize = 256 << 10;
/// The doorkeeper remembers about three times as many reads as the cache holds decoded chunks.
const BYTES_PER_REMEMBERED_READ: u64 = 4096;

type Blocks = Cache<BlockKey, Cached, ByLength>;

#[derive(Clone)]
pub(super) enum Cached {
    /// A decompressed block, or a page or a chunk as it is stored.
    Bytes(Bytes),
    Chunk(Arc<Chunk>),
}

#[derive(Clone)]
struct ByLength;

impl Weighter<BlockKey, Cached> for ByLength {
    fn weight(&self, _: &BlockKey, cached: &Cached) -> u64 {
        64 + match cached {
            Cached::Bytes(block) => block.len() as u64,
            Cached::Chunk(chunk) => chunk.memory_bytes() as u64,
        }
    }
}

/// Blocks that were read, checked and unpacked; bounded in bytes, shared by all files of a process.
pub struct BlockCache {
    /// Replaced when there are far fewer blocks than before: its places do not go with them.
    blocks: ArcSwap<Blocks>,
    /// Of blocks that scans read.
    doorkeeper: Doorkeeper,
    next_file: AtomicU64,
    /// Their blocks are never asked for again: a file that is opened once more has another number.
    closed_files: Mutex<HashSet<u64>>,
    metrics: Metrics,
}

fn empty(capacity_bytes: u64) -> Blocks {
    let estimated_blocks = (capacity_bytes / (16 << 10)).max(16) as usize;
    Cache::with_weighter(estimated_blocks, capacity_bytes, ByLength)
}

impl BlockCache {
    /// Holds at most this much.
    pub fn new(capacity_bytes: u64) -> Self {
        Self::counted(capacity_bytes, Metrics::default())
    }

    /// Holds at most this much, and counts what is read.
    pub fn counted(capacity_bytes: u64, metrics: Metrics) -> Self {
        let blocks = ArcSwap::from_pointee(empty(capacity_bytes));
        let (doorkeeper, next_file, closed_files) = (Doorkeeper::default(), AtomicU64::new(0), Mutex::default());
        doorkeeper.set_window(capacity_bytes / BYTES_PER_REMEMBERED_READ);
        Self { blocks, doorkeeper, next_file, closed_files, metrics }
    }

    /// What counts the reads of files through it.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Memory that it may take.
    pub fn capacity_bytes(&self) -> u64 {
        self.blocks.load().capacity()
    }

    /// Changes the memory that it may take.
    pub fn set_capacity(&self, capacity_bytes: u64) {
        self.blocks.load().set_capacity(capacity_bytes);
        self.doorkeeper.set_window(capacity_bytes / BYTES_PER_REMEMBERED_READ);
    }

    /// A number for a file that is opened.
    pub(super) fn file_number(&self) -> u64 {
        self.next_file.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn file_closed(&self, file: u64) {
        self.closed_files.lock().insert(file);
    }

    /// Gives up the blocks of files that were closed. Looks at every block, so it is for once in a while.
    pub fn forget_closed_files(&self) {
        let closed = std::mem::take(&mut *self.closed_files.lock());
        if closed.is_empty() {
            return;
        }
        let blocks = self.blocks.load();
        blocks.retain(|(file, _), _| !closed.contains(file));
        let table_bytes = blocks.memory_used().total();
        if table_bytes > SMALL_TABLE_BYTES && table_bytes as u64 > blocks.weight() {
            let smaller = empty(blocks.capacity());
            blocks.iter().for_each(|(key, block)| smaller.insert(key, block));
            // What comes into the old one meanwhile is read again.
            self.blocks.store(Arc::new(smaller));
        }
    }

    pub(super) fn get_any(&self, file: u64, offset: u64) -> Option<Cached> {
        self.blocks.load().get(&(file, offset))
    }

    pub(super) fn get(&self, file: u64, offset: u64) -> Option<Bytes> {
        match self.get_any(file, offset)? {
            Cached::Bytes(block) => Some(block),
            Cached::Chunk(_) => None,
        }
    }

    pub(super) fn insert(&self, file: u64, offset: u64, block: Bytes) {
        self.blocks.load().insert((file, offset), Cached::Bytes(block));
    }

    pub(super) fn insert_chunk(&self, file: u64, offset: u64, chunk: Arc<Chunk>) {
        self.blocks.load().insert((file, offset), Cached::Chunk(chunk));
    }

    /// A page as it is stored.
    pub(super) fn get_packed(&self, file: u64, offset: u64) -> Option<PackedPage> {
        self.get(file, offset | PACKED).map(PackedPage::cached)
    }

    pub(super) fn insert_packed(&self, file: u64, offset: u64, page: &PackedPage) {
        // A copy: what was read holds its neighbours too.
        self.insert(file, offset | PACKED, Bytes::copy_from_slice(page.frame()));
    }

    /// Notes that a scan reads this block, and says whether one did not long ago: then it is worth keeping.
    pub(super) fn note_scan(&self, file: u64, offset: u64) -> bool {
        self.doorkeeper.note(file, &offset.to_ne_bytes())
    }

    /// Bytes in it.
    pub fn used_bytes(&self) -> u64 {
        self.blocks.load().weight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_files_leave_nothing() {
        let cache = BlockCache::new(1 << 20);
        let (closed, open) = (cache.file_number(), cache.file_number());
        for file in [closed, open] {
            cache.insert(file, 0, Bytes::from_static(b"a block"));
        }
        let both_bytes = cache.used_bytes();
        cache.file_closed(closed);
        cache.forget_closed_files();
        assert_eq!((cache.used_bytes(), cache.get(open, 0).is_some()), (both_bytes / 2, true));
    }

    #[test]
    fn places_go_with_their_blocks() {
        let cache = BlockCache::new(64 << 20);
        let (closed, open) = (cache.file_number(), cache.file_number());
        (0..50_000).for_each(|offset| cache.insert(closed, offset, Bytes::from_static(b"a block")));
        cache.insert(open, 0, Bytes::from_static(b"another"));
        assert!(cache.blocks.load().memory_used().total() > SMALL_TABLE_BYTES);
        cache.file_closed(closed);
        cache.forget_closed_files();
        assert!(cache.blocks.load().memory_used().total() < SMALL_TABLE_BYTES);
        assert_eq!(cache.get(open, 0).as_deref(), Some(&b"another"[..]));
        assert_eq!(cache.capacity_bytes(), 64 << 20);
    }
}
