//! Chunks, the unit of I/O in a version 3 layer file: a few versions together with their index. Pure.
//!
//! ```text
//! length of the index block u16 | index block | one block per page image | one block with all other values
//! ```
//!
//! Block offsets in the index count from the end of the index block.

use std::io::{self, Write};

use bytes::Bytes;
use ogel_ids::Lsn;
use wal_decoder::key::PAGE_SIZE;

use super::{
    PackedPage, Packing,
    block::{self, IndexEntry},
    format::BlockRef,
    key_set::KeySetBuilder,
    locator::{ChunkRef, Locator},
    reader::Block,
};
use crate::{
    keyspace::Key,
    layer::{VersionKind, reconstruct::Value},
};

/// A chunk ends before the next key once it has this many bytes of compressed page images. A page that compresses
/// poorly gets its own chunk.
const PAGE_BYTES: usize = 2 << 10;
const ENTRIES: usize = 256;
/// A chunk ends even in the middle of a key at these limits. They keep the index block below 64 KiB.
const MAX_BYTES: usize = 32 << 10;
const MAX_ENTRIES: usize = 1024;
/// Placeholder for the position of the data block until the chunk ends.
const DATA_BLOCK: BlockRef = BlockRef { offset: 0, len: 0 };

/// A chunk whose checksums and bounds have been verified.
pub(super) struct Chunk {
    pub entries: Vec<IndexEntry>,
    /// Ordered by offset.
    blocks: Vec<(u64, Block)>,
}

impl Chunk {
    pub fn decode(stored: &Bytes, expected: &ChunkRef) -> Result<Self, &'static str> {
        Self::decode_part(stored, expected, None)
    }

    /// With a key, the result has only that key's versions, and the blocks of other keys are not verified.
    pub fn decode_part(stored: &Bytes, expected: &ChunkRef, only: Option<&Key>) -> Result<Self, &'static str> {
        const TRUNCATED: &str = "a data chunk of the layer file is truncated";
        let (len, rest) = stored.split_first_chunk().ok_or(TRUNCATED)?;
        let (index, body) = rest.split_at_checked(u16::from_be_bytes(*len).into()).ok_or(TRUNCATED)?;
        let (first, entries) = match only {
            Some(key) => block::decode_index_of(index, key).map(|(first, entries)| (Some(first), entries))?,
            None => block::decode_index(index).map(|entries| (entries.first().copied(), entries))?,
        };
        let is_expected = |first: &IndexEntry| {
            first.key == expected.key && [Lsn::INVALID, first.lsn].contains(&expected.continues_at)
        };
        if !first.as_ref().is_some_and(is_expected) {
            return Err("a chunk does not match the layer's key index (locator)");
        }
        let mut blocks: Vec<(u64, Block)> = Vec::new();
        for entry in &entries {
            let place = place_of(&blocks, entry);
            if blocks.get(place).is_none_or(|(offset, _)| *offset != entry.block.offset) {
                let bytes = body.get(entry.block.offset as usize..entry.block.end() as usize).ok_or(TRUNCATED)?;
                blocks.insert(
                    place,
                    (entry.block.offset, Block::decode(&stored.slice_ref(bytes), entry.may_be_lone_page())?),
                );
            }
            let is_inside = match &blocks[place].1 {
                Block::Page(_) => entry.may_be_lone_page(),
                Block::Unpacked(block) => entry.offset as usize + entry.len as usize <= block.len(),
            };
            if !is_inside {
                return Err("a stored value extends beyond its block in the layer file");
            }
        }
        Ok(Self { entries, blocks })
    }

    /// The memory that it takes, approximately.
    pub fn memory_bytes(&self) -> usize {
        let bytes = self.blocks.iter().map(|(_, block)| match block {
            Block::Unpacked(bytes) => bytes.len(),
            Block::Page(page) => page.frame().len(),
        });
        size_of_val(&self.entries[..]) + size_of_val(&self.blocks[..]) + bytes.sum::<usize>()
    }

    /// The value of one of this chunk's entries. A page image may still be compressed.
    pub fn value(&self, entry: &IndexEntry) -> Value {
        self.find(entry).map_or_else(|page| Value::Packed(page.clone()), Value::Ready)
    }

    /// The decompressed value of one of this chunk's entries.
    pub fn bytes(&self, entry: &IndexEntry) -> Result<Bytes, &'static str> {
        self.find(entry).or_else(PackedPage::to_bytes)
    }

    fn find(&self, entry: &IndexEntry) -> Result<Bytes, &PackedPage> {
        match &self.blocks[place_of(&self.blocks, entry)].1 {
            Block::Unpacked(block) => {
                Ok(block.slice(entry.offset as usize..entry.offset as usize + entry.len as usize))
            }
            Block::Page(page) => Err(page),
        }
    }
}

/// The position that the entry's block has, or would have, among these. Deltas are all in the last one.
#[inline]
fn place_of(blocks: &[(u64, Block)], entry: &IndexEntry) -> usize {
    match blocks {
        [earlier @ .., (last, _)] if *last == entry.block.offset => earlier.len(),
        _ => blocks.partition_point(|(offset, _)| *offset < entry.block.offset),
    }
}

/// A value to write, and the frame from which it was decompressed, if any.
pub(super) type Input<'a> = (&'a [u8], Option<&'a PackedPage>);

/// Groups ordered versions into chunks, and builds their locator.
#[derive(Default)]
pub(super) struct ChunkWriter {
    entries: Vec<IndexEntry>,
    pages: Vec<u8>,
    data: Vec<u8>,
    chunks: Vec<ChunkRef>,
    first_lsn: Option<Lsn>,
    /// The last key of the last finished chunk.
    last_key: Option<Key>,
    present: KeySetBuilder,
    initialized: KeySetBuilder,
}

impl ChunkWriter {
    /// Whether the current chunk should end before a version of `key`.
    pub fn is_full(&self, key: &Key, packing: Packing) -> bool {
        match self.entries.last() {
            Some(last) if last.key == *key => {
                self.data.len() + self.pages.len() >= MAX_BYTES || self.entries.len() >= MAX_ENTRIES
            }
            _ => {
                self.data.len() >= packing.chunk_bytes()
                    || self.pages.len() >= PAGE_BYTES
                    || self.entries.len() >= ENTRIES
            }
        }
    }

    /// A lower bound for the size of the current chunk.
    pub fn pending_bytes(&self) -> u64 {
        self.pages.len() as u64
    }

    pub fn add(&mut self, key: Key, lsn: Lsn, kind: VersionKind, (value, frame): Input<'_>, packing: Packing) {
        self.first_lsn.get_or_insert(lsn);
        self.present.add(&key);
        if kind != VersionKind::Delta {
            self.initialized.add(&key);
        }
        let mut entry = IndexEntry { key, lsn, kind, block: DATA_BLOCK, offset: 0, len: value.len() as u32 };
        if kind == VersionKind::Image && value.len() == PAGE_SIZE {
            let encoded = block::encode_page(value, frame, packing);
            entry.block = BlockRef { offset: self.pages.len() as u64, len: encoded.len() as u32 };
            self.pages.extend_from_slice(&encoded);
        } else {
            entry.offset = self.data.len() as u32;
            self.data.extend_from_slice(value);
        }
        self.entries.push(entry);
    }

    /// Writes the current chunk, if there is one, and returns its length.
    pub fn end_chunk(&mut self, out: &mut impl Write, packing: Packing) -> io::Result<u64> {
        let Some(&IndexEntry { key, lsn, .. }) = self.entries.first() else { return Ok(0) };
        let has_data = self.entries.iter().any(|entry| entry.block == DATA_BLOCK);
        let data = if has_data { block::encode(&self.data, packing) } else { Vec::new() };
        for entry in self.entries.iter_mut().filter(|entry| entry.block == DATA_BLOCK) {
            entry.block = BlockRef { offset: self.pages.len() as u64, len: data.len() as u32 };
        }
        let index = block::encode_index(&self.entries, packing);
        let index_len = u16::try_from(index.len()).expect("the entries of a chunk are limited").to_be_bytes();
        let parts = [&index_len[..], &index, &self.pages, &data];
        parts.iter().try_for_each(|part| out.write_all(part))?;
        let len = parts.iter().map(|part| part.len() as u32).sum();
        let continues_at = if self.last_key == Some(key) { lsn } else { Lsn::INVALID };
        self.chunks.push(ChunkRef { key, continues_at, place: BlockRef { offset: 0, len } });
        self.last_key = self.entries.last().map(|entry| entry.key);
        self.entries.clear();
        self.pages.clear();
        self.data.clear();
        Ok(len.into())
    }

    /// Registers the chunks of `part`, which follow this writer's. Both must have ended their last chunk.
    pub fn append(&mut self, mut part: Self) {
        let (Some(first), Some(lsn)) = (part.chunks.first_mut(), part.first_lsn) else { return };
        assert!(self.last_key <= Some(first.key), "versions of a layer file are written in order");
        if self.last_key == Some(first.key) {
            first.continues_at = lsn;
        }
        self.chunks.append(&mut part.chunks);
        part.present.finish().iter().for_each(|key| self.present.add(&key));
        part.initialized.finish().iter().for_each(|key| self.initialized.add(&key));
        self.last_key = part.last_key;
    }

    /// The encoded locator.
    pub fn finish(self) -> Vec<u8> {
        Locator::encode(&self.chunks, &self.present.finish(), &self.initialized.finish())
    }
}
