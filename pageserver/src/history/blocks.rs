//! A set of block numbers that needs about one bit per block of the relation. Pure.

use std::collections::BTreeMap;

/// More ranges than this are joined across their smallest gaps. Comparing additional blocks is harmless.
const MAX_RANGES: usize = 1 << 16;
const WORDS_PER_CHUNK: usize = 16;
const BLOCKS_PER_CHUNK: u32 = WORDS_PER_CHUNK as u32 * u64::BITS;

#[derive(Default)]
pub struct BlockSet(BTreeMap<u32, [u64; WORDS_PER_CHUNK]>);

impl BlockSet {
    pub fn insert(&mut self, block: u32) {
        let chunk = self.0.entry(block / BLOCKS_PER_CHUNK).or_default();
        chunk[(block % BLOCKS_PER_CHUNK / u64::BITS) as usize] |= 1 << (block % u64::BITS);
    }

    /// Inclusive ranges that cover the set.
    pub fn ranges(&self) -> Vec<[u32; 2]> {
        (0..u32::BITS).find_map(|shift| self.ranges_within(1 << shift)).unwrap_or_else(|| vec![[0, u32::MAX - 1]])
    }

    /// Joins blocks that are at most `distance` apart. Returns `None` if too many ranges remain.
    fn ranges_within(&self, distance: u32) -> Option<Vec<[u32; 2]>> {
        let mut ranges: Vec<[u32; 2]> = Vec::new();
        for (chunk, words) in &self.0 {
            let is_set = |bit: &u32| words[(bit / u64::BITS) as usize] >> (bit % u64::BITS) & 1 != 0;
            for block in (0..BLOCKS_PER_CHUNK).filter(is_set).map(|bit| chunk * BLOCKS_PER_CHUNK + bit) {
                match ranges.last_mut() {
                    Some([_, last]) if block - *last <= distance => *last = block,
                    _ => ranges.push([block, block]),
                }
            }
            if ranges.len() > MAX_RANGES {
                return None;
            }
        }
        Some(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(blocks: impl IntoIterator<Item = u32>) -> Vec<[u32; 2]> {
        let mut set = BlockSet::default();
        blocks.into_iter().for_each(|block| set.insert(block));
        set.ranges()
    }

    #[test]
    fn ranges_are_exact_until_there_are_too_many() {
        assert_eq!(ranges([1024, 5, 1023, 7, 5, u32::MAX - 1]), [[5, 5], [7, 7], [1023, 1024], [u32::MAX - 1; 2]]);
        let scattered = (0..100_000).map(|step| step * 3).chain([9_000_000]);
        assert_eq!(ranges(scattered), [[0, 299_997], [9_000_000; 2]]);
    }
}
