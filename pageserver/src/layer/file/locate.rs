//! Finds in a file's index the versions that reads and scans need.

use std::sync::Arc;

use ogel_ids::Lsn;

use super::{
    LayerError, LayerFile, LayerKind, Prefetch, StoredValue,
    block::{IndexEntry, RootEntry},
    cursor::Cursor,
    locator::ChunkRef,
    reader::Index,
};
use crate::{
    keyspace::{KEY_SIZE, Key, KeyRange},
    layer::{
        Io,
        reconstruct::{Reconstruction, Scan},
    },
};

/// What the index of a file says about one read.
#[derive(Clone, Copy)]
pub struct Probe {
    pub(super) tombstone: Option<Lsn>,
    pub(super) newest: Option<ChunkRef>,
}

impl Probe {
    pub(super) fn new(index: &Index, read: &Reconstruction) -> Self {
        // A tombstone applies even if the file has no version of the key.
        let tombstone = index.tombstones.newest_on(read.key(), read.at());
        Self {
            tombstone,
            newest: index.locator.as_ref().and_then(|locator| locator.newest_chunk(read.key(), read.at())),
        }
    }
}

impl LayerFile {
    /// Locates the versions that the reads of `keys` (those that this file serves) need and this file holds. Index
    /// blocks are read, values are not.
    pub fn locate(self: &Arc<Self>, reads: &mut [Reconstruction], keys: KeyRange, io: Io) -> Result<(), LayerError> {
        let mut prefetch = Prefetch::default();
        self.locate_after(reads.iter_mut().filter(|read| keys.contains(read.key())), None, &mut prefetch, io)
    }

    /// Like [`LayerFile::locate`], but ignores versions and tombstones at or below `after`, which a local image
    /// already reflects. A file can straddle that LSN, and redo must not apply a delta twice.
    pub fn locate_after<'a, 'r>(
        self: &'a Arc<Self>,
        reads: impl Iterator<Item = &'r mut Reconstruction>,
        after: Option<Lsn>,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        let mut reads = reads.filter(|read| !read.is_done() && self.concerns(read)).peekable();
        if reads.peek().is_none() {
            return Ok(());
        }
        let (index, mut cursor) = (self.index(io)?, None);
        for read in reads {
            let probe = Probe::new(&index, read);
            if index.locator.is_some() {
                self.locate_probed(probe, read, after, prefetch, io)?;
            } else {
                self.locate_with(probe, read, after, |read, oldest| {
                    self.locate_one(&index.root, read, oldest, &mut cursor, io)
                })?;
            }
        }
        Ok(())
    }

    /// [`LayerFile::locate_after`] for one read, with the result of [`LayerFile::predict`].
    pub fn locate_probed<'a>(
        self: &'a Arc<Self>,
        probe: Probe,
        read: &mut Reconstruction,
        after: Option<Lsn>,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        self.locate_with(probe, read, after, |read, oldest| {
            probe.newest.map_or(Ok(()), |newest| self.locate_in_chunks(newest, read, oldest, prefetch, io))
        })
    }

    /// `offer` takes the LSN of the oldest version that the read may get from this file.
    fn locate_with(
        &self,
        probe: Probe,
        read: &mut Reconstruction,
        after: Option<Lsn>,
        offer: impl FnOnce(&mut Reconstruction, Lsn) -> Result<(), LayerError>,
    ) -> Result<(), LayerError> {
        let first = after.map_or(Lsn::INVALID, |after| Lsn(after.0 + 1));
        let tombstone = probe.tombstone.filter(|lsn| *lsn >= first);
        offer(read, tombstone.unwrap_or(first))?;
        if tombstone.is_some() || self.header().kind == LayerKind::Image {
            read.finish();
        }
        Ok(())
    }

    pub(super) fn concerns(&self, read: &Reconstruction) -> bool {
        let reaches = self.header().kind == LayerKind::Image || self.header().lsns.start < read.at();
        reaches && self.header().keys.contains(read.key())
    }

    fn locate_one(
        self: &Arc<Self>,
        root: &[RootEntry],
        read: &mut Reconstruction,
        oldest: Lsn,
        cursor: &mut Option<Cursor>,
        io: Io,
    ) -> Result<(), LayerError> {
        read.enter_layer();
        let wanted = position(read.key(), read.at());
        let begins_before = |entry: &RootEntry| entry.first <= wanted;
        // A scan finds many pages in one block.
        let has_it = |number: &usize| begins_before(&root[*number]) && !root.get(number + 1).is_some_and(begins_before);
        let same = cursor.as_ref().map(|cursor| cursor.number).filter(has_it);
        let mut blocks = same.map_or_else(|| root.partition_point(begins_before), |number| number + 1);
        while let Some(number) = blocks.checked_sub(1) {
            blocks = number;
            if cursor.as_ref().is_none_or(|cursor| cursor.number != number) {
                *cursor = Some(Cursor::new(number, self.index_block(root[number].block, io)?));
            }
            let Some(cursor) = cursor else { unreachable!("the cursor was set") };
            let mut places = cursor.find(&wanted);
            while let Some(place) = places.checked_sub(1) {
                places = place;
                let entry = IndexEntry::decode(&cursor.index, place).map_err(|what| self.damaged(what))?;
                if entry.key != *read.key() || entry.lsn < oldest {
                    return Ok(());
                }
                let IndexEntry { lsn, kind, block, offset, len, .. } = entry;
                if read.offer_stored(lsn, kind, self, |file| StoredValue { file, block, offset, len }) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Collects the newest versions of the scan's keys, as far as they lie in `keys`: those that this file serves.
    pub fn scan<'a>(
        &'a self,
        scan: &mut Scan,
        keys: KeyRange,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        let keys = KeyRange { start: keys.start.max(scan.range.start), end: keys.end.min(scan.range.end) };
        let index = self.index(io)?;
        for tombstone in index.tombstones.iter().filter(|tombstone| tombstone.range.overlaps(&keys)) {
            scan.offer_tombstone(tombstone);
        }
        match &index.locator {
            Some(locator) => self.scan_chunks(locator, scan, keys, prefetch, io)?,
            None => self.scan_index(&index.root, scan, keys, io)?,
        }
        if self.header().kind == LayerKind::Image {
            scan.settle(keys);
        }
        Ok(())
    }

    fn scan_index(&self, root: &[RootEntry], scan: &mut Scan, keys: KeyRange, io: Io) -> Result<(), LayerError> {
        let wanted = position(&keys.start, Lsn(0));
        let first = root.partition_point(|entry| entry.first <= wanted).saturating_sub(1);
        // Entries are in order of key, then LSN. A relation that grew block by block has thousands of sizes: only the
        // last counts.
        let mut newest: Option<IndexEntry> = None;
        for (number, entry) in root.iter().enumerate().skip(first) {
            if entry.first[..KEY_SIZE] >= keys.end.as_bytes()[..] {
                break;
            }
            if root.get(number + 1).is_some_and(|next| lacks_newest(&entry.first, &next.first, scan.at)) {
                continue;
            }
            let index = self.index_block(entry.block, io)?;
            for place in 0..index.len() / IndexEntry::SIZE {
                let entry = IndexEntry::decode(&index, place).map_err(|what| self.damaged(what))?;
                if entry.lsn > scan.at || !keys.contains(&entry.key) || !scan.wants(&entry.key) {
                    continue;
                }
                if let Some(before) =
                    newest.replace(entry).filter(|before| Some(before.key) != newest.map(|now| now.key))
                {
                    self.offer(scan, &before, io)?;
                }
            }
        }
        if let Some(last) = newest {
            self.offer(scan, &last, io)?;
        }
        Ok(())
    }

    fn offer(&self, scan: &mut Scan, entry: &IndexEntry, io: Io) -> Result<(), LayerError> {
        let value = self.value(entry, io)?;
        scan.offer(entry.key, entry.lsn, || value);
        Ok(())
    }
}

/// Whether an index block that begins at `first`, before one that begins at `next`, has only versions of one key, none
/// of which is the newest at `at`. Without this a list of sizes would cost in proportion to the tables.
fn lacks_newest(first: &[u8; KEY_SIZE + 8], next: &[u8; KEY_SIZE + 8], at: Lsn) -> bool {
    let ((key, lsn), (next_key, next_lsn)) = (first.split_at(KEY_SIZE), next.split_at(KEY_SIZE));
    let at = &at.0.to_be_bytes()[..];
    key == next_key && (next_lsn <= at || lsn > at)
}

/// Key and LSN as bytes, which compare as they do.
fn position(key: &Key, lsn: Lsn) -> [u8; KEY_SIZE + 8] {
    let mut bytes = [0; KEY_SIZE + 8];
    bytes[..KEY_SIZE].copy_from_slice(key.as_bytes());
    bytes[KEY_SIZE..].copy_from_slice(&lsn.0.to_be_bytes());
    bytes
}
