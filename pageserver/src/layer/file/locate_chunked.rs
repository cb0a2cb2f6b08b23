//! Finds the versions that reads and scans need in a version 3 layer file.

use std::sync::Arc;

use ogel_ids::Lsn;

use super::{
    LayerError, LayerFile, LayerKind, Prefetch, Probe,
    locator::{ChunkRef, Locator},
    reader::Index,
};
use crate::{
    keyspace::{KeyKind, KeyRange},
    layer::{
        Io,
        reconstruct::{Reconstruction, Scan},
    },
};

/// The most chunks of one page that are prefetched from one file.
const MAX_CHAIN_CHUNKS: usize = 64;

/// What a read will need from a file.
pub struct Prediction {
    /// `None` if the file does not affect the read.
    pub probe: Option<Probe>,
    pub may_need_older_layers: bool,
}

impl LayerFile {
    /// Requests the chunks that `read` will need from this file. Returns `None` if the file has no locator.
    pub fn predict<'a>(
        &'a self,
        read: &Reconstruction,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<Option<Prediction>, LayerError> {
        if !self.concerns(read) {
            return Ok(Some(Prediction { probe: None, may_need_older_layers: true }));
        }
        self.with_index(io, |index| self.predict_from(index, read, prefetch))
    }

    fn predict_from<'a>(
        &'a self,
        index: &Index,
        read: &Reconstruction,
        prefetch: &mut Prefetch<'a>,
    ) -> Option<Prediction> {
        let (locator, probe) = (index.locator.as_ref()?, Probe::new(index, read));
        let (key, lsns) = (read.key(), self.header().lsns);
        let is_initialized = probe.newest.is_some() && locator.initialized.contains(key);
        let is_cached = read.kept_lsn().is_some_and(|kept| kept > lsns.start);
        if probe.newest.is_some() {
            let count = match key.is(KeyKind::RelPage) || key.is(KeyKind::SlruPage) {
                false => 1,
                true if is_initialized || is_cached => 2,
                true => MAX_CHAIN_CHUNKS,
            };
            let chunks = std::iter::successors(probe.newest, |later| locator.older_chunk(key, later));
            chunks.take(count).for_each(|chunk| prefetch.request(self, chunk, Some(*key)));
        }
        // Within the layer's LSN range, the image may be newer than the read.
        let ends_here = is_cached || is_initialized && read.at() >= lsns.end;
        let hides_older = probe.tombstone.is_some() || self.header().kind == LayerKind::Image;
        let probe = (hides_older || probe.newest.is_some()).then_some(probe);
        Some(Prediction { probe, may_need_older_layers: !ends_here && !hides_older })
    }

    /// Requests the chunks that a scan of `keys` will need from this file.
    pub fn predict_scan<'a>(
        &'a self,
        scan: &Scan,
        keys: KeyRange,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        if let Some(locator) = &self.index(io)?.locator {
            scanned_chunks(locator, scan, keys).into_iter().for_each(|chunk| prefetch.request(self, chunk, None));
        }
        Ok(())
    }

    /// Offers the read its versions at or above `oldest`, newest first, beginning in the chunk at `place`.
    pub(super) fn locate_in_chunks<'a>(
        self: &'a Arc<Self>,
        mut place: ChunkRef,
        read: &mut Reconstruction,
        oldest: Lsn,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        let (key, at) = (*read.key(), read.at());
        read.enter_layer();
        loop {
            let chunk = prefetch.get(self, place, Some(key), io)?;
            let visible = chunk.entries.partition_point(|entry| (entry.key, entry.lsn) <= (key, at));
            for entry in chunk.entries[..visible].iter().rev() {
                if entry.key != key || entry.lsn < oldest {
                    return Ok(());
                }
                if entry.may_be_lone_page() {
                    read.note_file(self);
                }
                if read.offer(entry.lsn, entry.kind, || chunk.value(entry)) {
                    return Ok(());
                }
            }
            if !place.continues(&key) {
                return Ok(());
            }
            let older = self.with_index(io, |index| index.locator.as_ref()?.older_chunk(&key, &place))?;
            let Some(older) = older else { return Ok(()) };
            place = older;
        }
    }

    pub(super) fn scan_chunks<'a>(
        &'a self,
        locator: &Locator,
        scan: &mut Scan,
        keys: KeyRange,
        prefetch: &mut Prefetch<'a>,
        io: Io,
    ) -> Result<(), LayerError> {
        for place in scanned_chunks(locator, scan, keys) {
            let chunk = prefetch.get(self, place, None, io)?;
            for versions in chunk.entries.chunk_by(|a, b| a.key == b.key) {
                if let Some(newest) = versions.iter().rfind(|entry| entry.lsn <= scan.at && keys.contains(&entry.key))
                    && scan.wants(&newest.key)
                {
                    let value = chunk.bytes(newest).map_err(|what| self.damaged(what))?;
                    scan.offer(newest.key, newest.lsn, || value);
                }
            }
        }
        Ok(())
    }
}

/// Leaves out the chunks that hold only superseded or future versions of a single key, such as the thousands of sizes
/// of a relation that grew block by block, and those without a key that the scan wants.
fn scanned_chunks(locator: &Locator, scan: &Scan, keys: KeyRange) -> Vec<ChunkRef> {
    let (chunks, at) = (locator.chunks_in(keys), scan.at);
    let is_needed = |(number, chunk): &(usize, &ChunkRef)| {
        let next = chunks.get(number + 1);
        let span = KeyRange { start: chunk.key, end: next.map_or(keys.end, ChunkRef::end_of_previous) };
        next.filter(|next| next.continues(&chunk.key))
            .is_none_or(|next| next.continues_at > at && chunk.continues_at <= at)
            && locator.present.any_in(span, |key| scan.wants(key))
    };
    chunks.iter().enumerate().filter(is_needed).map(|(_, chunk)| *chunk).collect()
}
