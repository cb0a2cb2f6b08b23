//! The chunks of a layer file, in about two bytes of memory each. Pure.
//!
//! Chunks with ascending blocks of one relation fork form *groups*. A group stores the position of its first chunk in
//! full, and each chunk's length and distance from its predecessor in as few bits as the group needs.

use ogel_ids::Lsn;

use super::{format::BlockRef, locator::ChunkRef};
use crate::keyspace::Key;

const GROUP_CHUNKS: usize = 128;

struct Group {
    key: Key,
    continues_at: Lsn,
    offset: u64,
    /// The index of its first element in [`ChunkTable::words`].
    start: u32,
    min_len: u32,
    count: u8,
    len_bits: u8,
    gap_bits: u8,
}

impl Group {
    /// The chunk that starts `blocks` after the first one.
    fn chunk(&self, (blocks, place): (u32, BlockRef)) -> ChunkRef {
        let key = self.key.plus_blocks(blocks).expect("the distance was computed from two keys");
        ChunkRef { key, continues_at: if blocks == 0 { self.continues_at } else { Lsn::INVALID }, place }
    }
}

/// Yields each chunk of a group: its distance in blocks from the first one, and its place.
struct Members<'a> {
    words: &'a [u64],
    /// The position of the next chunk's field in `words`.
    bit: usize,
    left: u8,
    /// The distance and the offset of the next chunk.
    next: (u64, u64),
    min_len: u32,
    len_bits: u8,
    gap_bits: u8,
}

impl Iterator for Members<'_> {
    type Item = (u32, BlockRef);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let (word, bit) = (self.bit / 64, self.bit % 64);
        let field = ((u128::from(self.words[word + 1]) << 64 | u128::from(self.words[word])) >> bit) as u64;
        let (len, gap) = (field & !(u64::MAX << self.len_bits), field >> self.len_bits & !(u64::MAX << self.gap_bits));
        let (blocks, place) = (self.next.0, BlockRef { offset: self.next.1, len: self.min_len + len as u32 });
        self.next = (blocks + 1 + gap, place.offset + u64::from(place.len));
        self.bit += usize::from(self.len_bits + self.gap_bits);
        Some((blocks as u32, place))
    }
}

pub(super) struct ChunkTable {
    groups: Box<[Group]>,
    /// Ends with padding, so that any field can be read from two words.
    words: Box<[u64]>,
}

impl ChunkTable {
    /// The chunks must be ordered, and adjacent in the file.
    pub fn new(chunks: &[ChunkRef]) -> Self {
        let (mut groups, mut words) = (Vec::new(), Vec::new());
        let runs = chunks.chunk_by(|previous, chunk| chunk.step_from(previous) > 0);
        for chunks in runs.flat_map(|run| run.chunks(GROUP_CHUNKS)) {
            let min_len = chunks.iter().map(|chunk| chunk.place.len).min().unwrap_or(0);
            let lens = chunks.iter().map(|chunk| chunk.place.len - min_len);
            let gaps = chunks.windows(2).map(|pair| pair[1].step_from(&pair[0]) - 1).chain([0]);
            let [len_bits, gap_bits] =
                [lens.clone().max(), gaps.clone().max()].map(|max| 32 - max.unwrap_or(0).leading_zeros() as u8);
            let ChunkRef { key, continues_at, place: BlockRef { offset, .. } } = chunks[0];
            let (start, count) = (words.len() as u32, chunks.len() as u8);
            groups.push(Group { key, continues_at, offset, start, min_len, count, len_bits, gap_bits });
            let (mut pending, mut bits) = (0_u128, 0);
            for (len, gap) in lens.zip(gaps) {
                pending |= (u128::from(gap) << len_bits | u128::from(len)) << bits;
                bits += len_bits + gap_bits;
                if bits >= 64 {
                    words.push(pending as u64);
                    (pending, bits) = (pending >> 64, bits - 64);
                }
            }
            words.extend((bits > 0).then_some(pending as u64));
        }
        words.extend([0, 0]);
        Self { groups: groups.into(), words: words.into() }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.groups) + size_of_val(&*self.words)
    }

    fn members(&self, group: &Group) -> Members<'_> {
        Members {
            words: &self.words[group.start as usize..],
            bit: 0,
            left: group.count,
            next: (0, group.offset),
            min_len: group.min_len,
            len_bits: group.len_bits,
            gap_bits: group.gap_bits,
        }
    }

    fn groups_up_to(&self, key: Key, lsn: Lsn) -> usize {
        self.groups.partition_point(|group| (group.key, group.continues_at) <= (key, lsn))
    }

    /// The last chunk that starts at or before this version.
    pub fn find(&self, key: Key, lsn: Lsn) -> Option<ChunkRef> {
        let group = self.groups[..self.groups_up_to(key, lsn)].last()?;
        let limit = key.blocks_after(&group.key).unwrap_or(u32::MAX);
        let mut members = self.members(group);
        let mut found = members.next()?;
        while members.next.0 <= u64::from(limit)
            && let Some(member) = members.next()
        {
            found = member;
        }
        Some(group.chunk(found))
    }

    pub fn previous(&self, chunk: &ChunkRef) -> Option<ChunkRef> {
        let group = self.groups[..self.groups.partition_point(|group| group.offset < chunk.place.offset)].last()?;
        Some(group.chunk(self.members(group).take_while(|(_, place)| place.offset < chunk.place.offset).last()?))
    }

    /// All chunks from the first one that can contain `key`.
    pub fn starting_at(&self, key: Key) -> impl Iterator<Item = ChunkRef> {
        let start = self.find(key, Lsn::INVALID).map_or(0, |chunk| chunk.place.offset);
        let groups = self.groups[self.groups_up_to(key, Lsn::INVALID).saturating_sub(1)..].iter();
        let chunks = groups.flat_map(|group| self.members(group).map(|member| group.chunk(member)));
        chunks.skip_while(move |chunk| chunk.place.offset < start)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wal_decoder::key::{Fork, Rel};

    use super::*;

    /// A step of 0 continues a key, and a step beyond the last block starts the next relation.
    fn chunks(steps_and_lens: impl IntoIterator<Item = (u32, u32)>) -> Vec<ChunkRef> {
        let (mut number, mut place) = (0_u64, BlockRef { offset: 1, len: 0 });
        let chunk = |(step, len)| {
            (number, place) = (number + u64::from(step), BlockRef { offset: place.end(), len });
            let rel = Rel { spc: 1, db: 1, rel: (number >> 32) as u32 }.fork(Fork::Main);
            let continues_at = if step == 0 { Lsn(place.offset) } else { Lsn::INVALID };
            ChunkRef { key: Key::rel_page(rel, number as u32), continues_at, place }
        };
        steps_and_lens.into_iter().map(chunk).collect()
    }

    fn number(usual: std::ops::Range<u32>, min: u32) -> impl Strategy<Value = u32> {
        prop_oneof![200 => usual, 2 => Just(min), 2 => min..]
    }

    proptest! {
        #[test]
        fn lookups_equal_those_in_a_list(input in prop::collection::vec((number(1..4, 0), number(90..99, 1)), 0..300)) {
            let list = chunks(input);
            let table = ChunkTable::new(&list);
            prop_assert_eq!(&table.starting_at(Key::MIN).collect::<Vec<_>>(), &list);
            for (index, chunk) in list.iter().enumerate() {
                prop_assert_eq!(table.previous(chunk), list[..index].last().copied());
                for (key, lsn) in [(chunk.key, Lsn::INVALID), chunk.position(), (chunk.key.next(), Lsn::MAX)] {
                    let count = list.partition_point(|other| other.position() <= (key, lsn));
                    prop_assert_eq!(table.find(key, lsn), list[..count].last().copied());
                }
            }
        }
    }

    #[test]
    fn a_page_of_a_base_takes_less_than_two_bytes() {
        let table = ChunkTable::new(&chunks((0..10_000).map(|number| (1, 5000 + number * 7919 % 2000))));
        assert!(table.memory_bytes() < 20_000, "{}", table.memory_bytes());
    }
}
