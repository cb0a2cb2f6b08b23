//! The locator of a version 3 layer file: which keys the file contains, and in which chunk. Pure.

use ogel_ids::Lsn;

use super::{
    chunk_table::ChunkTable,
    differences::{Unread, put_number},
    format::{BlockRef, HEADER_SIZE},
    key_set::KeySet,
};
use crate::keyspace::{KEY_SIZE, Key, KeyRange};

/// One entry of the chunk table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChunkRef {
    /// The key of the chunk's first version.
    pub key: Key,
    /// The LSN of that version if the previous chunk ends with the same key, and [`Lsn::INVALID`] otherwise.
    pub continues_at: Lsn,
    pub place: BlockRef,
}

impl ChunkRef {
    const BEFORE_FIRST: Self =
        Self { key: Key::MIN, continues_at: Lsn::INVALID, place: BlockRef { offset: HEADER_SIZE as u64, len: 0 } };

    /// Whether the previous chunk has older versions of `key`.
    pub fn continues(&self, key: &Key) -> bool {
        self.continues_at != Lsn::INVALID && self.key == *key
    }

    /// All keys of the previous chunk are below this one.
    pub fn end_of_previous(&self) -> Key {
        if self.continues(&self.key) { self.key.next() } else { self.key }
    }

    pub fn position(&self) -> (Key, Lsn) {
        (self.key, self.continues_at)
    }

    /// The number of blocks by which this chunk starts after `previous`, or 0 if that does not describe its position.
    pub fn step_from(&self, previous: &Self) -> u32 {
        self.key.blocks_after(&previous.key).filter(|_| self.continues_at == Lsn::INVALID).unwrap_or(0)
    }

    fn encode(&self, previous: &Self, out: &mut Vec<u8>) {
        let step = self.step_from(previous);
        put_number(u64::from(self.place.len) << 1 | u64::from(step != 1), out);
        if step != 1 {
            put_number(step.into(), out);
        }
        if step == 0 {
            out.extend_from_slice(self.key.as_bytes());
            put_number(self.continues_at.0, out);
        }
    }

    /// Decodes the entry that follows this one.
    #[inline]
    fn decode_next(&self, input: &mut Unread<'_>) -> Option<Self> {
        let head = input.number()?;
        let place = BlockRef { offset: self.place.end(), len: (head >> 1).try_into().ok()? };
        let step = if head & 1 == 0 { 1 } else { input.number()?.try_into().ok()? };
        if step > 0 {
            return Some(Self { key: self.key.plus_blocks(step)?, continues_at: Lsn::INVALID, place });
        }
        let key = Key::from_bytes(input.bytes(KEY_SIZE)?.try_into().ok()?);
        Some(Self { key, continues_at: Lsn(input.number()?), place })
    }
}

pub(super) struct Locator {
    /// All keys that have a version in the file.
    pub present: KeySet,
    /// The keys with a version that does not depend on older ones.
    pub initialized: KeySet,
    table: ChunkTable,
}

impl Locator {
    /// Offsets are not stored: each chunk starts where the previous one ends.
    pub fn encode(chunks: &[ChunkRef], present: &KeySet, initialized: &KeySet) -> Vec<u8> {
        let mut out = Vec::new();
        present.encode(&mut out);
        initialized.encode(&mut out);
        let previous = std::iter::once(&ChunkRef::BEFORE_FIRST).chain(chunks);
        chunks.iter().zip(previous).for_each(|(chunk, previous)| chunk.encode(previous, &mut out));
        out
    }

    /// Returns `None` if the bytes are malformed, or if the chunks do not end at the offset `data_end`.
    pub fn decode(bytes: &[u8], data_end: u64) -> Option<Self> {
        let mut input = Unread(bytes);
        let (present, initialized) = (KeySet::decode(&mut input)?, KeySet::decode(&mut input)?);
        let (mut chunk, mut chunks) = (ChunkRef::BEFORE_FIRST, Vec::new());
        while !input.0.is_empty() {
            chunk = chunk.decode_next(&mut input).filter(|next| next.position() >= chunk.position())?;
            chunks.push(chunk);
        }
        (chunk.place.end() == data_end).then(|| Self { present, initialized, table: ChunkTable::new(&chunks) })
    }

    pub fn memory_bytes(&self) -> usize {
        self.present.memory_bytes() + self.initialized.memory_bytes() + self.table.memory_bytes()
    }

    /// The chunk with the newest version of `key` at or below `at`, if the file can have one.
    pub fn newest_chunk(&self, key: &Key, at: Lsn) -> Option<ChunkRef> {
        self.present.contains(key).then(|| self.table.find(*key, at))?
    }

    /// The chunk with the versions of `key` that precede those in `later`.
    pub fn older_chunk(&self, key: &Key, later: &ChunkRef) -> Option<ChunkRef> {
        later.continues(key).then(|| self.table.previous(later))?
    }

    /// The chunks that can contain versions of `keys`, in file order.
    pub fn chunks_in(&self, keys: KeyRange) -> Vec<ChunkRef> {
        if !self.present.intersects(keys) {
            return Vec::new();
        }
        self.table.starting_at(keys.start).take_while(|chunk| chunk.key < keys.end).collect()
    }

    /// The chunks that contain a key in one of these sorted, disjoint ranges, in file order.
    pub fn chunks_for(&self, wanted: &[KeyRange]) -> Vec<ChunkRef> {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { return Vec::new() };
        let all = self.chunks_in(KeyRange { start: first.start, end: last.end });
        let spans = all.iter().zip(all.iter().skip(1).map(ChunkRef::end_of_previous).chain([last.end]));
        let has_wanted = |keys: KeyRange| keys.parts_within(wanted).any(|part| self.present.intersects(part));
        spans
            .filter(|(chunk, end)| has_wanted(KeyRange { start: chunk.key, end: *end }))
            .map(|(chunk, _)| *chunk)
            .collect()
    }

    /// The size of the chunks that start within `keys`.
    pub fn bytes_in(&self, keys: KeyRange) -> u64 {
        let offset = |key: Key| {
            let chunk = self.table.find(key, Lsn::INVALID).unwrap_or(ChunkRef::BEFORE_FIRST);
            if chunk.key == key { chunk.place.offset } else { chunk.place.end() }
        };
        offset(keys.end).saturating_sub(offset(keys.start))
    }
}
