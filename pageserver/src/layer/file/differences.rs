//! An index block as what each entry changes of the one before it. Pure. `docs/formats.md` has the bytes.
//!
//! Most entries have the key and the block of their neighbour, and a value right behind its value. zstd would have to
//! search for that, and cannot tell that one offset follows from another.

use std::cmp::Ordering;

use ogel_ids::Lsn;

use super::{block::IndexEntry, format::BlockRef};
use crate::{
    keyspace::{KEY_SIZE, Key},
    layer::VersionKind,
};

const KIND: u8 = 0b11;
const NEW_KEY: u8 = 1 << 2;
const NEW_PLACE: u8 = 1 << 3;
const NEW_LENGTH: u8 = 1 << 4;
/// Flags and LSN.
const MIN_ENTRY_BYTES: usize = 2;
/// Few keys have more versions in one chunk.
const USUAL_VERSIONS: usize = 16;

const BEFORE_THE_FIRST: IndexEntry = IndexEntry {
    key: Key::from_bytes([0; KEY_SIZE]),
    lsn: Lsn(0),
    kind: VersionKind::Image,
    block: BlockRef { offset: 0, len: 0 },
    offset: 0,
    len: 0,
};

pub(super) fn pack(entries: &[IndexEntry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * 8);
    let mut before = &BEFORE_THE_FIRST;
    for entry in entries {
        let flags = out.len();
        out.push(entry.kind as u8);
        put_difference(entry.lsn.0, before.lsn.0, &mut out);
        if entry.key != before.key {
            out[flags] |= NEW_KEY;
            let key = entry.key.as_bytes();
            let shared = shared_bytes(&entry.key, &before.key);
            out.push(shared as u8);
            out.extend_from_slice(&key[shared..]);
        }
        if entry.block != before.block || entry.offset != before.offset.wrapping_add(before.len) {
            out[flags] |= NEW_PLACE;
            put_difference(entry.block.offset, before.block.end(), &mut out);
            put_number(entry.block.len.into(), &mut out);
            put_number(entry.offset.into(), &mut out);
        }
        if entry.len != before.len {
            out[flags] |= NEW_LENGTH;
            put_number(entry.len.into(), &mut out);
        }
        before = entry;
    }
    out
}

/// The length of the common prefix of two different keys.
fn shared_bytes(a: &Key, b: &Key) -> usize {
    let ([a @ .., a_next, _], [b @ .., b_next, _]) = (*a.as_bytes(), *b.as_bytes());
    match u128::from_be_bytes(a) ^ u128::from_be_bytes(b) {
        0 => a.len() + usize::from(a_next == b_next),
        difference => difference.leading_zeros() as usize / 8,
    }
}

/// The entries in their fixed size, `raw_len` bytes of them. `None` when these bytes are something else.
pub(super) fn unpack(stored: &[u8], raw_len: usize) -> Option<Vec<u8>> {
    let mut raw = Vec::with_capacity(entry_count(stored, raw_len)? * IndexEntry::SIZE);
    visit(stored, raw_len, |entry| entry.encode(&mut raw))?;
    Some(raw)
}

/// The decoded entries. `None` when these bytes are something else.
pub(super) fn entries(stored: &[u8], raw_len: usize) -> Option<Vec<IndexEntry>> {
    let mut entries = Vec::with_capacity(entry_count(stored, raw_len)?);
    visit(stored, raw_len, |entry| entries.push(*entry))?;
    Some(entries)
}

/// The first entry, and the entries of `key`. Later ones are not decoded.
pub(super) fn entries_of(stored: &[u8], raw_len: usize, key: &Key) -> Option<(IndexEntry, Vec<IndexEntry>)> {
    let count = entry_count(stored, raw_len).filter(|count| *count > 0)?;
    let (mut rest, mut entry) = (Unread(stored), BEFORE_THE_FIRST);
    let (mut first, mut found) = (entry, Vec::with_capacity(count.min(USUAL_VERSIONS)));
    for number in 0..count {
        rest.change(&mut entry)?;
        if number == 0 {
            first = entry;
        }
        match entry.key.cmp(key) {
            Ordering::Less => {}
            Ordering::Equal => found.push(entry),
            Ordering::Greater => break,
        }
    }
    Some((first, found))
}

/// A wrong length must not cost memory.
fn entry_count(stored: &[u8], raw_len: usize) -> Option<usize> {
    let count = raw_len / IndexEntry::SIZE;
    (count <= stored.len() / MIN_ENTRY_BYTES && raw_len.is_multiple_of(IndexEntry::SIZE)).then_some(count)
}

fn visit(stored: &[u8], raw_len: usize, mut take: impl FnMut(&IndexEntry)) -> Option<()> {
    let (mut rest, mut entry) = (Unread(stored), BEFORE_THE_FIRST);
    for _ in 0..raw_len / IndexEntry::SIZE {
        rest.change(&mut entry)?;
        take(&entry);
    }
    rest.0.is_empty().then_some(())
}

#[inline]
pub(super) fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// With the sign in the lowest bit, so that a small step back is short, too.
#[inline]
fn put_difference(new: u64, old: u64, out: &mut Vec<u8>) {
    let step = new.wrapping_sub(old).cast_signed();
    put_number(((step << 1) ^ (step >> 63)).cast_unsigned(), out);
}

pub(super) struct Unread<'a>(pub &'a [u8]);

impl<'a> Unread<'a> {
    /// Makes an entry the next one.
    #[inline(always)]
    fn change(&mut self, entry: &mut IndexEntry) -> Option<()> {
        let flags = self.byte().filter(|flags| flags & !(KIND | NEW_KEY | NEW_PLACE | NEW_LENGTH) == 0)?;
        entry.kind = VersionKind::from_number(flags & KIND)?;
        entry.lsn = Lsn(self.moved(entry.lsn.0)?);
        if flags & NEW_KEY != 0 {
            let mut key = *entry.key.as_bytes();
            // Neighbors usually differ only in their last two bytes, which then need no call of `memcpy`.
            match (KEY_SIZE.checked_sub(self.byte()?.into())?, &mut key) {
                (1, [.., last]) => *last = self.byte()?,
                (2, [.., next, last]) => (*next, *last) = (self.byte()?, self.byte()?),
                (own, key) => key[KEY_SIZE - own..].copy_from_slice(self.bytes(own)?),
            }
            entry.key = Key::from_bytes(key);
        }
        entry.offset = entry.offset.wrapping_add(entry.len);
        if flags & NEW_PLACE != 0 {
            entry.block = BlockRef { offset: self.moved(entry.block.end())?, len: self.number()?.try_into().ok()? };
            entry.offset = self.number()?.try_into().ok()?;
        }
        if flags & NEW_LENGTH != 0 {
            entry.len = self.number()?.try_into().ok()?;
        }
        Some(())
    }

    #[inline(always)]
    fn byte(&mut self) -> Option<u8> {
        let [byte, rest @ ..] = self.0 else { return None };
        self.0 = rest;
        Some(*byte)
    }

    pub fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    #[inline(always)]
    pub fn number(&mut self) -> Option<u64> {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = self.byte()?;
            if shift == u64::BITS - 1 && byte > 1 {
                return None;
            }
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }

    #[inline(always)]
    fn moved(&mut self, old: u64) -> Option<u64> {
        self.number().map(|step| old.wrapping_add((step >> 1) ^ (step & 1).wrapping_neg()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Mostly of a few values, so that neighbours often share a field.
    fn entry() -> impl Strategy<Value = IndexEntry> {
        let field = || prop_oneof![6 => 0..2_u64, 1 => Just(u64::MAX), 1 => Just(1 << 63), 1 => any::<u64>()];
        (0..KEY_SIZE, 0..3_u8, [(); 6].map(|()| field())).prop_map(|(at, kind, [byte, lsn, a, b, offset, len])| {
            let mut key = [0; KEY_SIZE];
            key[at..].fill(byte as u8);
            IndexEntry {
                key: Key::from_bytes(key),
                lsn: Lsn(lsn),
                kind: VersionKind::from_number(kind).unwrap(),
                block: BlockRef { offset: a, len: b as u32 },
                offset: offset as u32,
                len: len as u32,
            }
        })
    }

    proptest! {
        #[test]
        fn entries_come_back_whole_or_not_at_all(entries in vec(entry(), 1..40)) {
            let (stored, mut raw) = (pack(&entries), Vec::new());
            entries.iter().for_each(|entry| entry.encode(&mut raw));
            for cut in 0..stored.len() {
                prop_assert_eq!(unpack(&stored[..cut], raw.len()), None);
            }
            for wrong in [raw.len() - IndexEntry::SIZE, raw.len() + 1, raw.len() + IndexEntry::SIZE, usize::MAX] {
                prop_assert_eq!(unpack(&stored, wrong), None);
            }
            prop_assert_eq!(unpack(&stored, raw.len()), Some(raw));
        }

        #[test]
        fn the_entries_of_one_key_are_found(mut entries in vec(entry(), 1..40), other in entry()) {
            entries.sort_by_key(|entry| entry.key);
            let (stored, raw_len) = (pack(&entries), entries.len() * IndexEntry::SIZE);
            for key in entries.iter().chain([&other]).map(|entry| entry.key) {
                let expected = entries.iter().filter(|entry| entry.key == key).copied().collect();
                prop_assert_eq!(entries_of(&stored, raw_len, &key), Some((entries[0], expected)));
            }
        }

        #[test]
        fn a_forged_byte_causes_no_panic(entries in vec(entry(), 1..40), at: prop::sample::Index, byte: u8) {
            let (mut stored, raw_len) = (pack(&entries), entries.len() * IndexEntry::SIZE);
            *at.get_mut(&mut stored) = byte;
            prop_assert!(unpack(&stored, raw_len).is_none_or(|raw| raw.len() == raw_len));
        }
    }

    /// Derived from `docs/formats.md`.
    #[test]
    fn stored_bytes_keep_their_meaning() {
        let mut key = [0; KEY_SIZE];
        key[KEY_SIZE - 2] = 7;
        let block = BlockRef { offset: 150, len: 20 };
        let first = IndexEntry { lsn: Lsn(64), block, len: 5, ..BEFORE_THE_FIRST };
        let behind = IndexEntry { lsn: Lsn(72), kind: VersionKind::Delta, offset: 5, ..first };
        let block = BlockRef { offset: 128, len: 22 };
        let back = IndexEntry { key: Key::from_bytes(key), lsn: Lsn(8), block, offset: 3, ..first };
        let stored: [&[u8]; 3] = [&[0x18, 0x80, 1, 0xac, 2, 20, 0, 5], &[0x01, 16], &[0x0c, 127, 16, 7, 0, 83, 22, 3]];
        assert_eq!(pack(&[first, behind, back]), stored.concat());
    }

    #[test]
    fn what_no_writer_makes_is_refused() {
        let is_entry = |stored: &[u8]| unpack(stored, IndexEntry::SIZE).is_some();
        let lsn_ending = |end: &[u8]| [&[0][..], &[0xff; 9], end].concat();
        assert!(is_entry(&[0, 0]) && is_entry(&lsn_ending(&[1])));
        assert!(!is_entry(&[3, 0]), "a fourth kind");
        assert!(!is_entry(&[1 << 5, 0]), "an unknown flag");
        assert!(!is_entry(&[NEW_KEY, 0, 19]), "more is shared than a key has");
        assert!(!is_entry(&[NEW_LENGTH, 0, 0x80, 0x80, 0x80, 0x80, 0x10]), "a length of 33 bits");
        assert!(!is_entry(&lsn_ending(&[2])) && !is_entry(&lsn_ending(&[0x81, 0])), "more than 64 bits");
    }
}
