//! An exact, compact set of keys. Pure.
//!
//! Keys that differ only in their last two bytes (65,536 consecutive pages) share a *container*. A container is a range
//! without gaps, a bitmap or a sorted list, whichever is smallest.

use super::differences::{Unread, put_number};
use crate::keyspace::{KEY_SIZE, Key, KeyRange};

const HIGH_BYTES: usize = KEY_SIZE - 2;

fn split(key: &Key) -> ([u8; HIGH_BYTES], u16) {
    let [high @ .., a, b] = *key.as_bytes();
    (high, u16::from_be_bytes([a, b]))
}

fn join(high: [u8; HIGH_BYTES], low: u16) -> Key {
    let mut bytes = [0; KEY_SIZE];
    bytes[..HIGH_BYTES].copy_from_slice(&high);
    bytes[HIGH_BYTES..].copy_from_slice(&low.to_be_bytes());
    Key::from_bytes(bytes)
}

#[derive(Clone, Copy)]
struct Container {
    high: [u8; HIGH_BYTES],
    first: u16,
    last: u16,
    count: u32,
    /// Offset of the bitmap or list in [`KeySet::payload`].
    offset: u32,
}

enum Form {
    Range,
    Bitmap,
    List,
}

impl Container {
    /// The form follows from the span and the count, so it is not stored. Also returns the payload's length.
    fn form(&self) -> (Form, usize) {
        let (span, count) = (usize::from(self.last - self.first) + 1, self.count as usize);
        if span == count {
            (Form::Range, 0)
        } else if span.div_ceil(8) <= 2 * count {
            (Form::Bitmap, span.div_ceil(8))
        } else {
            (Form::List, 2 * count)
        }
    }
}

#[derive(Default)]
pub(super) struct KeySet {
    containers: Vec<Container>,
    payload: Vec<u8>,
}

/// Scans 128 bits at a time, because a sequential scan looks up every key of a gap.
fn first_set_bit(bits: &[u8], from: usize) -> Option<usize> {
    let (first, rest) = bits.get(from / 8..)?.split_first()?;
    if let remaining @ 1.. = first >> (from % 8) {
        return Some(from + remaining.trailing_zeros() as usize);
    }
    let skipped = 16 * rest.as_chunks::<16>().0.iter().take_while(|word| **word == [0; 16]).count();
    let index = skipped + rest[skipped..].iter().position(|byte| *byte != 0)?;
    Some(8 * (from / 8 + 1 + index) + rest[index].trailing_zeros() as usize)
}

impl KeySet {
    pub fn count(&self) -> u64 {
        self.containers.iter().map(|container| u64::from(container.count)).sum()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&self.containers[..]) + self.payload.len()
    }

    pub fn contains(&self, key: &Key) -> bool {
        let (high, low) = split(key);
        let Some(container) = self.containers_from(key).first() else { return false };
        if container.high != high || low < container.first {
            return false;
        }
        // The next member is not needed, and may be far away in a sparse bitmap.
        match (self.content(container), usize::from(low - container.first)) {
            ((Form::Bitmap, bits), bit) => bits[bit / 8] >> (bit % 8) & 1 == 1,
            _ => self.first_in(container, low) == Some(low),
        }
    }

    /// Whether `is_wanted` accepts a member within `keys`.
    pub fn any_in(&self, keys: KeyRange, is_wanted: impl Fn(&Key) -> bool) -> bool {
        let members = self.containers_from(&keys.start).iter().flat_map(|container| {
            let next = |low: &u16| (*low < container.last).then(|| self.first_in(container, low + 1))?;
            std::iter::successors(Some(container.first), next).map(|low| join(container.high, low))
        });
        members.take_while(|key| *key < keys.end).any(|key| key >= keys.start && is_wanted(&key))
    }

    pub fn intersects(&self, keys: KeyRange) -> bool {
        self.first_from(&keys.start).is_some_and(|key| key < keys.end)
    }

    pub fn iter(&self) -> impl Iterator<Item = Key> {
        std::iter::successors(self.first_from(&Key::MIN), |key| self.first_from(&key.next()).filter(|next| next > key))
    }

    /// At most `wanted` members, spread evenly over the set.
    pub fn sample(&self, wanted: u64) -> Vec<Key> {
        let step = self.count().div_ceil(wanted).max(1);
        let (mut sample, mut rank) = (Vec::new(), step / 2);
        for container in &self.containers {
            let count = u64::from(container.count);
            while rank < count {
                sample.extend(self.near_rank(container, rank as usize).map(|low| join(container.high, low)));
                rank += step;
            }
            rank -= count;
        }
        sample
    }

    /// The member of this rank; in a bitmap, the first member in the same byte.
    fn near_rank(&self, container: &Container, rank: usize) -> Option<u16> {
        match self.content(container) {
            (Form::Range, _) => Some(container.first + rank as u16),
            (Form::List, list) => list.as_chunks().0.get(rank).copied().map(u16::from_be_bytes),
            (Form::Bitmap, bits) => {
                let mut seen = 0;
                let byte = bits.iter().position(|byte| {
                    seen += byte.count_ones() as usize;
                    seen > rank
                })?;
                self.first_in(container, container.first + 8 * byte as u16)
            }
        }
    }

    /// The containers whose last member is at or above `key`.
    fn containers_from(&self, key: &Key) -> &[Container] {
        let (high, low) = split(key);
        let wanted = (u128::from_be_bytes(high), low);
        let place = self.containers.partition_point(|other| (u128::from_be_bytes(other.high), other.last) < wanted);
        &self.containers[place..]
    }

    /// The smallest member at or above `key`.
    fn first_from(&self, key: &Key) -> Option<Key> {
        let (high, low) = split(key);
        let container = self.containers_from(key).first()?;
        let from = if container.high == high { low.max(container.first) } else { container.first };
        Some(join(container.high, self.first_in(container, from)?))
    }

    /// `from` must lie between the container's first and last member.
    fn first_in(&self, container: &Container, from: u16) -> Option<u16> {
        match self.content(container) {
            (Form::Range, _) => Some(from),
            (Form::Bitmap, bits) => {
                let found = first_set_bit(bits, usize::from(from - container.first))?;
                u16::try_from(usize::from(container.first) + found).ok().filter(|low| *low <= container.last)
            }
            (Form::List, list) => {
                let list = list.as_chunks().0;
                list.get(list.partition_point(|low| u16::from_be_bytes(*low) < from)).copied().map(u16::from_be_bytes)
            }
        }
    }

    fn content(&self, container: &Container) -> (Form, &[u8]) {
        let (form, len) = container.form();
        (form, &self.payload[container.offset as usize..][..len])
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.containers.len() as u64, out);
        for container in &self.containers {
            out.extend_from_slice(&container.high);
            for number in [container.first.into(), container.last.into(), container.count] {
                put_number(number.into(), out);
            }
        }
        out.extend_from_slice(&self.payload);
    }

    /// Returns `None` if the input is malformed.
    pub fn decode(input: &mut Unread<'_>) -> Option<Self> {
        let (mut containers, mut offset) = (Vec::<Container>::new(), 0_u32);
        for _ in 0..input.number()? {
            let high = input.bytes(HIGH_BYTES)?.try_into().ok()?;
            let (first, last) = (input.number()?.try_into().ok()?, input.number()?.try_into().ok()?);
            let container = Container { high, first, last, count: input.number()?.try_into().ok()?, offset };
            let span = u32::from(container.last.checked_sub(first)?) + 1;
            if !(1..=span).contains(&container.count) || containers.last().is_some_and(|before| before.high >= high) {
                return None;
            }
            offset = offset.checked_add(container.form().1 as u32)?;
            containers.push(container);
        }
        containers.shrink_to_fit();
        Some(Self { containers, payload: input.bytes(offset as usize)?.to_vec() })
    }
}

/// Builds a set from keys in ascending order. A key may be repeated.
#[derive(Default)]
pub(super) struct KeySetBuilder {
    set: KeySet,
    high: [u8; HIGH_BYTES],
    lows: Vec<u16>,
}

impl KeySetBuilder {
    pub fn add(&mut self, key: &Key) {
        let (high, low) = split(key);
        if high != self.high {
            self.close_container();
            self.high = high;
        }
        if self.lows.last() != Some(&low) {
            self.lows.push(low);
        }
    }

    pub fn finish(mut self) -> KeySet {
        self.close_container();
        self.set
    }

    fn close_container(&mut self) {
        let (Some(&first), Some(&last)) = (self.lows.first(), self.lows.last()) else { return };
        let (offset, payload) = (self.set.payload.len(), &mut self.set.payload);
        let container =
            Container { high: self.high, first, last, count: self.lows.len() as u32, offset: offset as u32 };
        match container.form() {
            (Form::Range, _) => {}
            (Form::List, _) => payload.extend(self.lows.iter().flat_map(|low| low.to_be_bytes())),
            (Form::Bitmap, len) => {
                payload.resize(offset + len, 0);
                for bit in self.lows.iter().map(|low| usize::from(low - first)) {
                    payload[offset + bit / 8] |= 1 << (bit % 8);
                }
            }
        }
        self.set.containers.push(container);
        self.lows.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use wal_decoder::key::{Fork, Rel};

    use super::*;

    fn key(block: u32) -> Key {
        Key::rel_page(Rel { spc: 1663, db: 5, rel: 9 }.fork(Fork::Main), block)
    }

    #[test]
    fn a_bit_is_found_across_any_gap() {
        for set in 0..400 {
            let mut bits = [0; 50];
            bits[set / 8] = 1 << (set % 8);
            for from in 0..=400 {
                assert_eq!(first_set_bit(&bits, from), (from <= set).then_some(set));
            }
        }
    }

    proptest! {
        #[test]
        fn a_decoded_set_equals_a_btree_set(
            runs in prop::collection::vec(
                (prop_oneof![0..300_000_u32, 65_500..65_540_u32], prop_oneof![Just(1_u32), 1..9_u32, 9..900_u32], 1..50_u32),
                0..5,
            ),
        ) {
            let blocks = runs.iter().flat_map(|(first, step, count)| (0..*count).map(move |n| first + n * step));
            let expected: BTreeSet<Key> = blocks.clone().map(key).collect();
            let (mut builder, mut bytes) = (KeySetBuilder::default(), Vec::new());
            expected.iter().for_each(|key| builder.add(key));
            builder.finish().encode(&mut bytes);
            let set = KeySet::decode(&mut Unread(&bytes)).unwrap();
            prop_assert!(set.iter().eq(expected.iter().copied()));
            prop_assert_eq!(set.sample(8).is_empty(), expected.is_empty());
            prop_assert!(set.sample(8).iter().all(|key| expected.contains(key)));
            for block in blocks.flat_map(|block| [block.saturating_sub(1), block + 1]) {
                let (start, end) = (key(block), key(block + 5));
                prop_assert_eq!(set.contains(&start), expected.contains(&start));
                prop_assert_eq!(set.intersects(KeyRange { start, end }), expected.range(start..end).next().is_some());
                let is_odd = |key: &Key| key.as_bytes()[KEY_SIZE - 1] % 2 == 1;
                prop_assert_eq!(set.any_in(KeyRange { start, end }, is_odd), expected.range(start..end).any(is_odd));
            }
        }
    }
}
