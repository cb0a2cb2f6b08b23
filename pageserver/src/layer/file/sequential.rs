//! Reading a layer file from end to end, past the cache: what is read once does not push out what is read often.

use std::{io::Write, path::Path, sync::Arc};

use bytes::Bytes;
use ogel_object_store::encryption::envelope::Encryptor;
use wal_decoder::key::PAGE_SIZE;

use super::{
    LayerError, LayerFile, LayerOutput, Written,
    block::{self, IndexEntry, RootEntry},
    chunk::Chunk,
    format::{BlockRef, HEADER_SIZE},
    locator::ChunkRef,
    read_ahead::ReadAhead,
    reader::Index,
};
use crate::{
    keyspace::{KEY_SIZE, Key, KeyRange},
    layer::{Io, merge::Version, reconstruct::Value},
};

/// Bytes that [`LayerFile::copy_to`] reads at once.
const COPY_BYTES: u64 = 4 << 20;

/// The versions of some keys, in the order of (key, LSN). It ends after the first error.
pub struct Versions(Option<Layout>);

enum Layout {
    Indexed(IndexedVersions),
    Chunked(ChunkedVersions),
}

/// Format versions 1 and 2.
struct IndexedVersions {
    file: Arc<LayerFile>,
    root: Arc<Index>,
    /// From the first to the last of `wanted`.
    keys: KeyRange,
    wanted: Vec<KeyRange>,
    next_index: usize,
    index: Vec<u8>,
    place: usize,
    /// Offset and content.
    block: Option<(u64, Bytes)>,
    /// One for each [`Stream`].
    ahead: [ReadAhead; 3],
}

/// Within each of these, blocks are read in file order.
enum Stream {
    Index,
    Pages,
    Data,
}

/// Format version 3.
struct ChunkedVersions {
    file: Arc<LayerFile>,
    wanted: Vec<KeyRange>,
    unread: std::vec::IntoIter<ChunkRef>,
    chunk: Option<Chunk>,
    place: usize,
    ahead: ReadAhead,
}

impl LayerFile {
    /// Reads all versions of these keys. Blocks.
    pub fn versions(self: &Arc<Self>, keys: KeyRange) -> Result<Versions, LayerError> {
        self.versions_in(vec![keys])
    }

    /// Reads all versions in these sorted, disjoint key ranges. It skips blocks with only other keys, so corruption
    /// there is no error. Blocks.
    pub fn versions_in(self: &Arc<Self>, wanted: Vec<KeyRange>) -> Result<Versions, LayerError> {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else { return Ok(Versions(None)) };
        let keys = KeyRange { start: first.start, end: last.end };
        let (file, root) = (self.clone(), self.index(Io::MayBlock)?);
        if let Some(locator) = &root.locator {
            let (unread, ahead) = (locator.chunks_for(&wanted).into_iter(), ReadAhead::default());
            let versions = ChunkedVersions { file, wanted, unread, chunk: None, place: 0, ahead };
            return Ok(Versions(Some(Layout::Chunked(versions))));
        }
        let next_index =
            root.root.partition_point(|entry| entry.first[..KEY_SIZE] < keys.start.as_bytes()[..]).saturating_sub(1);
        let (index, ahead) = Default::default();
        let versions = IndexedVersions { file, root, keys, wanted, next_index, index, place: 0, block: None, ahead };
        Ok(Versions(Some(Layout::Indexed(versions))))
    }

    /// Writes a file with the same content, without verifying its blocks. Returns `None` if `stop` says so. Blocks.
    pub fn copy_to(
        &self,
        path: &Path,
        encryptor: Option<Encryptor>,
        stop: &dyn Fn() -> bool,
    ) -> Result<Option<Written>, LayerError> {
        self.index(Io::MayBlock)?;
        let (size_bytes, failed) = (self.content_bytes(), |source| LayerError::Io { path: path.to_owned(), source });
        let read = |range: std::ops::Range<u64>| {
            self.decode_or_refetch(self.read_once(range.clone()), range, Io::MayBlock, |bytes| Ok(bytes.clone()))
        };
        let mut output = LayerOutput::create(path, encryptor).map_err(failed)?;
        for start in (HEADER_SIZE as u64..size_bytes).step_by(COPY_BYTES as usize) {
            if stop() {
                return Ok(None);
            }
            output.write_all(&read(start..size_bytes.min(start + COPY_BYTES))?).map_err(failed)?;
        }
        let content = Written { size_bytes, index_offset: 0, key_number: 0, checksum: 0 };
        output.finish(&read(0..HEADER_SIZE as u64)?, content).map(Some).map_err(failed)
    }
}

fn is_wanted(wanted: &[KeyRange], key: &Key) -> bool {
    wanted.get(wanted.partition_point(|range| range.end <= *key)).is_some_and(|range| range.start <= *key)
}

fn first_key(index_block: &RootEntry) -> Key {
    Key::from_bytes(std::array::from_fn(|at| index_block.first[at]))
}

impl ChunkedVersions {
    fn step(&mut self) -> Result<Option<Version>, LayerError> {
        loop {
            if let Some(chunk) = &self.chunk
                && let Some(entry) = chunk.entries.get(self.place)
            {
                self.place += 1;
                if !is_wanted(&self.wanted, &entry.key) {
                    continue;
                }
                let value = chunk.bytes(entry).map_err(|what| self.file.damaged(what))?;
                let frame = match entry.may_be_lone_page().then(|| chunk.value(entry)) {
                    Some(Value::Packed(page)) => Some(Box::new(page)),
                    _ => None,
                };
                return Ok(Some(Version { key: entry.key, lsn: entry.lsn, kind: entry.kind, value, frame }));
            }
            let limit = self.unread.as_slice().last().map_or(0, |last| last.place.end());
            let Some(next) = self.unread.next() else { return Ok(None) };
            let chunk = self.ahead.decode(&self.file, next.place, limit, |stored| Chunk::decode(stored, &next))?;
            (self.chunk, self.place) = (Some(chunk), 0);
        }
    }
}

impl IndexedVersions {
    fn read(&mut self, stream: Stream, place: BlockRef) -> Result<Vec<u8>, LayerError> {
        self.ahead[stream as usize].decode(&self.file, place, self.file.content_bytes(), |stored| block::decode(stored))
    }

    fn step(&mut self) -> Result<Option<Version>, LayerError> {
        loop {
            if self.place * IndexEntry::SIZE >= self.index.len() {
                let Some(next) = self.root.root.get(self.next_index).copied() else { return Ok(None) };
                if next.first[..KEY_SIZE] >= self.keys.end.as_bytes()[..] {
                    return Ok(None);
                }
                let following = self.root.root.get(self.next_index + 1);
                let span = KeyRange::inclusive(first_key(&next), following.map_or(Key::MAX, first_key));
                if span.parts_within(&self.wanted).next().is_none() {
                    self.next_index += 1;
                    continue;
                }
                self.index = self.read(Stream::Index, next.block)?;
                if !self.index.len().is_multiple_of(IndexEntry::SIZE) {
                    return Err(self.file.damaged("an index block has the wrong length"));
                }
                (self.next_index, self.place) = (self.next_index + 1, 0);
                continue;
            }
            let entry = IndexEntry::decode(&self.index, self.place).map_err(|what| self.file.damaged(what))?;
            self.place += 1;
            if entry.key >= self.keys.end {
                return Ok(None);
            }
            if is_wanted(&self.wanted, &entry.key) {
                let value = self.value(&entry)?;
                return Ok(Some(Version { key: entry.key, lsn: entry.lsn, kind: entry.kind, value, frame: None }));
            }
        }
    }

    fn value(&mut self, entry: &IndexEntry) -> Result<Bytes, LayerError> {
        if entry.may_be_lone_page() && self.block.as_ref().is_none_or(|(offset, _)| *offset != entry.block.offset) {
            let block = Bytes::from(self.read(Stream::Pages, entry.block)?);
            if block.len() == PAGE_SIZE {
                return Ok(block); // what lies around it in the index is still in the block before
            }
            self.block = Some((entry.block.offset, block));
        }
        let block = match &self.block {
            Some((offset, block)) if *offset == entry.block.offset => block,
            _ => {
                let block = Bytes::from(self.read(Stream::Data, entry.block)?);
                &self.block.insert((entry.block.offset, block)).1
            }
        };
        let (start, len) = (entry.offset as usize, entry.len as usize);
        match start.checked_add(len) {
            Some(end) if end <= block.len() => Ok(block.slice(start..end)),
            _ => Err(self.file.damaged("a stored value extends beyond its block in the layer file")),
        }
    }
}

impl Iterator for Versions {
    type Item = Result<Version, LayerError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = match self.0.as_mut()? {
            Layout::Indexed(versions) => versions.step(),
            Layout::Chunked(versions) => versions.step(),
        };
        if !matches!(next, Ok(Some(_))) {
            self.0 = None;
        }
        next.transpose()
    }
}
