//! Chooses the key ranges of the files that a flush or a push writes. Pure.

use wal_decoder::key::PAGE_SIZE;

use crate::keyspace::{Key, KeyRange};

/// The pages at each end of a bulk range that stay out of it, because the previous or next flush also writes to them.
const MARGIN_PAGES: u32 = 2;
/// PostgreSQL extends a table by up to this many pages, and the compute logs the last of them at once. So the previous
/// flush may have a page this far into the range.
const EXTENSION_PAGES: u32 = 64;

/// Joins adjacent ranges, given with their sizes, while both are smaller than `small_bytes`.
pub fn combine_small(mut sizes: Vec<(KeyRange, u64)>, small_bytes: u64) -> Vec<KeyRange> {
    sizes.dedup_by(|(next, next_bytes), (joined, joined_bytes)| {
        let joins = joined.end == next.start && *joined_bytes < small_bytes && *next_bytes < small_bytes;
        if joins {
            (joined.end, *joined_bytes) = (next.end, *joined_bytes + *next_bytes);
        }
        joins
    });
    sizes.into_iter().map(|(keys, _)| keys).collect()
}

/// Divides `keys` into ranges of similar size, close to `part_bytes`, and returns them with their sizes. `samples` are
/// keys with the bytes that follow them.
pub fn split_evenly(keys: KeyRange, mut samples: Vec<(Key, u64)>, part_bytes: u64) -> Vec<(KeyRange, u64)> {
    samples.sort_unstable();
    let total: u64 = samples.iter().map(|(_, bytes)| bytes).sum();
    let even_bytes = total / ((total + part_bytes / 2) / part_bytes.max(1)).max(1);
    let (mut parts, mut start, mut held) = (Vec::new(), keys.start, 0);
    for (key, bytes) in samples {
        if held >= even_bytes && start < key && key < keys.end {
            parts.push((KeyRange { start, end: key }, held));
            (start, held) = (key, 0);
        }
        held += bytes;
    }
    parts.push((KeyRange { start, ..keys }, held));
    parts
}

/// The parts of `keys` outside `holes`, which must be sorted.
pub fn without(keys: KeyRange, holes: &[KeyRange]) -> Vec<KeyRange> {
    let (mut parts, mut start) = (Vec::new(), keys.start);
    for hole in holes.iter().filter(|hole| hole.overlaps(&keys)) {
        parts.push(KeyRange { start, end: hole.start });
        start = start.max(hole.end);
    }
    parts.push(KeyRange { start, ..keys });
    parts.retain(|part| part.start < part.end);
    parts
}

/// Finds runs of consecutive pages that were each written at least in large part, as by a bulk load, and that have
/// `min_bytes` in total. In a file of their own they can move down the tree without being rewritten.
pub fn bulk_ranges<'a>(sizes: impl Iterator<Item = (&'a Key, u64)>, min_bytes: u64) -> Vec<KeyRange> {
    let mut runs: Vec<(Key, u32, u64)> = Vec::new();
    for (key, bytes) in sizes.filter(|(_, bytes)| *bytes >= PAGE_SIZE as u64 / 8) {
        match runs.last_mut() {
            Some((first, pages, total)) if key.blocks_after(first) == Some(*pages) => {
                (*pages, *total) = (*pages + 1, *total + bytes);
            }
            _ => {
                runs.pop_if(|(.., total)| *total < min_bytes);
                runs.push((*key, 1, bytes));
            }
        }
    }
    let large = runs.into_iter().filter(|(_, pages, total)| *total >= min_bytes && *pages > 4 * MARGIN_PAGES);
    let inner = |(first, pages, _): (Key, u32, u64)| {
        let skipped = MARGIN_PAGES + EXTENSION_PAGES.min(pages / 16);
        Some(KeyRange { start: first.plus_blocks(skipped)?, end: first.plus_blocks(pages - MARGIN_PAGES)? })
    };
    large.filter_map(inner).collect()
}

#[cfg(test)]
mod tests {
    use wal_decoder::key::{Fork, Rel};

    use super::*;

    #[test]
    fn a_range_is_split_by_bytes_and_never_within_a_key() {
        let keys = KeyRange { start: Key::origin(10), end: Key::origin(90) };
        let split = |samples: &[(u16, u64)]| {
            let parts = split_evenly(keys, samples.iter().map(|(at, bytes)| (Key::origin(*at), *bytes)).collect(), 100);
            assert!(parts.windows(2).all(|pair| pair[0].0.end == pair[1].0.start));
            assert_eq!(parts.last().map(|(part, _)| part.end), Some(keys.end));
            parts.into_iter().map(|(part, _)| part.start).collect::<Vec<_>>()
        };
        assert_eq!(split(&[(70, 100), (11, 50), (12, 50), (13, 100)]), [10, 13, 70].map(Key::origin));
        assert_eq!(split(&[(5, 100), (10, 100), (10, 100)]), [Key::origin(10)]);
        assert_eq!(split(&[(20, 70), (30, 70)]), [Key::origin(10)]);
    }

    #[test]
    fn a_bulk_range_has_no_page_of_the_flushes_before_and_after_it() {
        let page = |block| Key::rel_page(Rel { spc: 1663, db: 5, rel: 9 }.fork(Fork::Main), block);
        let pages: Vec<Key> = (5000..9000).map(page).collect();
        let ranges = bulk_ranges(pages.iter().map(|key| (key, 7000)), 16 << 20);
        let is_bulk = |block| ranges.iter().any(|range| range.contains(&page(block)));
        // The previous flush has filled block 5000 in part, and has extended the table to block 5063.
        assert_eq!([5000, 5063, 5100, 8990, 8999].map(is_bulk), [false, false, true, true, false]);
    }
}
