//! What compaction can learn about a file's contents from its index alone. These functions may block.

use super::{LayerError, LayerFile};
use crate::{
    keyspace::{KEY_SIZE, Key, KeyRange},
    layer::Io,
};

/// Keys per file from which the overlap of files is estimated.
const SAMPLE_KEYS: u64 = 24;
/// Points per file from which the distribution of its bytes is estimated.
const SIZE_SAMPLES: usize = 64;

impl LayerFile {
    /// The approximate number of the file's bytes that belong to `keys`.
    pub fn bytes_in(&self, keys: KeyRange) -> Result<u64, LayerError> {
        if !keys.overlaps(&self.header().keys) {
            return Ok(0);
        }
        if keys.covers(&self.header().keys) {
            return Ok(self.size_bytes());
        }
        let index = self.index(Io::MayBlock)?;
        if let Some(locator) = &index.locator {
            return Ok(locator.bytes_in(keys));
        }
        let before =
            |key: &Key| index.root.partition_point(|entry| entry.first[..KEY_SIZE] < key.as_bytes()[..]) as u64;
        Ok(self.size_bytes() / (index.root.len() as u64).max(1) * before(&keys.end).saturating_sub(before(&keys.start)))
    }

    /// Some keys, each with the number of bytes from there to the next. Empty if the file has no locator.
    pub fn size_samples(&self, keys: KeyRange) -> Result<Vec<(Key, u64)>, LayerError> {
        let chunks = self.index(Io::MayBlock)?.locator.as_ref().map_or_else(Vec::new, |it| it.chunks_in(keys));
        let groups = chunks.chunks(chunks.len().div_ceil(SIZE_SAMPLES).max(1));
        Ok(groups.map(|group| (group[0].key, group.iter().map(|chunk| u64::from(chunk.place.len)).sum())).collect())
    }

    /// Returns `false` only if the file has no version within `keys`.
    pub fn may_contain(&self, keys: KeyRange) -> Result<bool, LayerError> {
        if !keys.overlaps(&self.header().keys) {
            return Ok(false);
        }
        Ok(self.index(Io::MayBlock)?.locator.as_ref().is_none_or(|locator| locator.present.intersects(keys)))
    }

    /// Returns `false` only if the file has neither a version nor a tombstone within `keys`.
    pub fn may_affect(&self, keys: KeyRange) -> Result<bool, LayerError> {
        if !keys.overlaps(&self.header().keys) {
            return Ok(false);
        }
        Ok(self.may_contain(keys)?
            || self.index(Io::MayBlock)?.tombstones.iter().any(|tombstone| tombstone.range.overlaps(&keys)))
    }

    /// The number of distinct keys, if the file has a locator and that is in memory.
    pub fn key_count(&self) -> Option<u64> {
        Some(self.index(Io::MemoryOnly).ok()?.locator.as_ref()?.present.count())
    }
}

/// The mean number of these files that contain a key, over all keys that any of them contains. A merge reduces the
/// reads per page by this factor. Files without a locator are assumed to overlap completely.
pub fn overlap(files: &[&LayerFile]) -> Result<f64, LayerError> {
    let indexes = files.iter().map(|file| file.index(Io::MayBlock)).collect::<Result<Vec<_>, _>>()?;
    let sets: Option<Vec<_>> = indexes.iter().map(|index| Some(&index.locator.as_ref()?.present)).collect();
    let Some(sets) = sets else { return Ok(files.len() as f64) };
    let (mut total, mut union) = (0.0, 0.0);
    for set in &sets {
        let sample = set.sample(SAMPLE_KEYS);
        let share = |key| 1.0 / sets.iter().filter(|other| other.contains(key)).count().max(1) as f64;
        total += set.count() as f64;
        union += set.count() as f64 * sample.iter().map(share).sum::<f64>() / sample.len().max(1) as f64;
    }
    Ok(if union > 0.0 { total / union } else { 1.0 })
}
