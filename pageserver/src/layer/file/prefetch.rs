//! Reads the chunks that a batch needs from all layers in one round of I/O.
//!
//! Correctness does not depend on the prediction: a chunk that was not requested is read when it is needed.

use std::sync::Arc;

use bytes::Bytes;

use super::{LayerError, LayerFile, cache::Cached, chunk::Chunk, fetch::runs, locator::ChunkRef};
use crate::{keyspace::Key, layer::Io};

/// Indexes that one reader loads from the object store concurrently.
const CONCURRENT_LOADS: usize = 32;

/// A file's number, and the offset of a chunk in it.
type ChunkId = (u64, u64);

#[derive(Clone, Copy)]
struct Request<'a> {
    id: ChunkId,
    file: &'a LayerFile,
    chunk: ChunkRef,
    /// Set if only the versions of this key are needed.
    only: Option<Key>,
}

struct Decoded {
    id: ChunkId,
    /// Set if the chunk has only the versions of this key.
    only: Option<Key>,
    chunk: Arc<Chunk>,
}

/// The chunks of one batch of reads.
#[derive(Default)]
pub struct Prefetch<'a> {
    requested: Vec<Request<'a>>,
    /// Ordered by ID.
    chunks: Vec<Decoded>,
}

impl<'a> Prefetch<'a> {
    pub(super) fn request(&mut self, file: &'a LayerFile, chunk: ChunkRef, only: Option<Key>) {
        self.requested.push(Request { id: (file.number(), chunk.place.offset), file, chunk, only });
    }

    /// Reads all requested chunks concurrently. Adjacent chunks share a request.
    pub fn read(&mut self, io: Io) -> Result<(), LayerError> {
        let mut missing = std::mem::take(&mut self.requested);
        missing.sort_unstable_by_key(|request| request.id);
        missing.dedup_by(|request, kept| {
            if request.id == kept.id && request.only != kept.only {
                kept.only = None;
            }
            request.id == kept.id
        });
        missing.retain(|request| cached(request).map(|found| self.keep(found)).is_none());
        let (runs, ranges) = runs(&missing, |request| (request.file, request.chunk.place));
        let results = LayerFile::read_ranges(&ranges, io);
        // The caller will start over, so decoding the other chunks would be wasted.
        if results.iter().any(|result| matches!(result, Err(LayerError::WouldBlock))) {
            return Err(LayerError::WouldBlock);
        }
        for ((run, (file, range)), bytes) in runs.iter().zip(&ranges).zip(results) {
            file.decode_or_refetch(bytes, range.clone(), io, |bytes| self.accept(run, range.start, bytes))?;
        }
        Ok(())
    }

    /// Decodes a run of chunks of one file from `bytes`, which were read at the offset `start`.
    fn accept(&mut self, run: &[Request<'_>], start: u64, bytes: &Bytes) -> Result<(), LayerError> {
        let is_admitted = run.first().is_some_and(|request| request.file.admit(start));
        for &Request { id, file, chunk: chunk @ ChunkRef { place, .. }, only } in run {
            let mut stored = bytes.slice((place.offset - start) as usize..(place.end() - start) as usize);
            if is_admitted {
                // A slice would keep the whole run in memory.
                stored = Bytes::copy_from_slice(&stored);
            }
            // Only chunks that were verified completely enter the cache.
            let only = only.filter(|_| !is_admitted);
            let decoded = Chunk::decode_part(&stored, &chunk, only.as_ref());
            let chunk = Arc::new(decoded.map_err(|what| file.damaged_at(what, place.offset))?);
            if is_admitted {
                file.cache_chunk(place, stored, &chunk);
            }
            self.keep(Decoded { id, only, chunk });
        }
        Ok(())
    }

    fn position(&self, id: ChunkId) -> Result<usize, usize> {
        self.chunks.binary_search_by_key(&id, |decoded| decoded.id)
    }

    fn keep(&mut self, decoded: Decoded) {
        match self.position(decoded.id) {
            Ok(position) => self.chunks[position] = decoded,
            Err(position) => self.chunks.insert(position, decoded),
        }
    }

    /// With a key, the chunk may lack the versions of other keys.
    pub(super) fn get(
        &mut self,
        file: &'a LayerFile,
        chunk: ChunkRef,
        mut only: Option<Key>,
        io: Io,
    ) -> Result<&Chunk, LayerError> {
        loop {
            match self.position((file.number(), chunk.place.offset)) {
                Ok(position) if self.chunks[position].only.is_none_or(|key| Some(key) == only) => {
                    return Ok(&self.chunks[position].chunk);
                }
                // More keys are likely to follow.
                Ok(_) => only = None,
                Err(_) => {}
            }
            self.request(file, chunk, only);
            self.read(io)?;
        }
    }
}

fn cached(&Request { id, file, chunk, only }: &Request<'_>) -> Option<Decoded> {
    Some(match file.cached_chunk(chunk.place)? {
        Cached::Chunk(chunk) => Decoded { id, only: None, chunk },
        Cached::Bytes(stored) => {
            Decoded { id, only, chunk: Arc::new(Chunk::decode_part(&stored, &chunk, only.as_ref()).ok()?) }
        }
    })
}

/// Loads the missing indexes of files in the object store concurrently. Blocks.
///
/// Only an outage of the store is returned. A damaged file fails just the reads that need it.
pub fn load_indexes<'a>(files: impl Iterator<Item = &'a Arc<LayerFile>>) -> Result<(), LayerError> {
    let mut missing: Vec<_> = files.filter(|file| !file.has_index() && !file.is_local()).collect();
    missing.sort_unstable_by_key(|file| file.number());
    missing.dedup_by_key(|file| file.number());
    for group in missing.chunks(CONCURRENT_LOADS).filter(|group| group.len() > 1) {
        let errors: Vec<LayerError> = tokio::task::block_in_place(|| {
            std::thread::scope(|scope| {
                let spawn = |file: &&'a Arc<LayerFile>| {
                    let file = *file;
                    std::thread::Builder::new().spawn_scoped(scope, move || file.index(Io::MayBlock).err()).ok()
                };
                let threads: Vec<_> = group.iter().filter_map(spawn).collect();
                threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
            })
        });
        if let Some(error) = errors.into_iter().find(LayerError::is_store_outage) {
            return Err(error);
        }
    }
    Ok(())
}
