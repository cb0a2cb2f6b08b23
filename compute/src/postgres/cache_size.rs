//! Default sizes of the file cache and of shared buffers. Pure.
//!
//! The file cache is the large one: it costs nothing until it fills, it can shrink, and the kernel keeps it in whatever
//! memory is free. Shared buffers cannot shrink, and each start initializes their descriptors, so only a large database
//! gets more than the minimum.

/// PostgreSQL's own default.
pub const MIN_SHARED_BUFFERS_MB: u64 = 128;

/// The file cache of a compute with a tier until the control plane sets it, before scaling.
pub const INITIAL_TIER_CACHE_MB: u64 = 512;
/// The file cache of the highest tier, before scaling.
pub const MAX_TIER_CACHE_MB: u64 = 2048;

/// The cache of a small branch can grow to this size without a restart. Its index reserves 80 MB of address space.
const GROWTH_RESERVE_MB: u64 = 16 << 10;
/// Disk space that does not count towards a large file cache.
const DISK_RESERVE_MB: u64 = 8 << 10;
/// The index of a full file cache takes up to 0.9% of its size in shared memory, so at most 3.7% of the memory.
const FILE_CACHE_PER_MEMORY: u64 = 4;
/// For a large database. The index takes 0.46% of a size that is a power of two, so at most 15% of the memory.
const LARGE_FILE_CACHE_PER_MEMORY: u64 = 32;
/// Lets a large database grow until its compute restarts.
const FILE_CACHE_PER_DATABASE: u64 = 2;
/// The default cache is resized in steps of this fraction of its initial size.
const RESIZE_STEPS: u64 = 8;
/// Half of `LARGEST_FILE_CACHE_MB` in `compute-ext/guc.h`: the extension reserves twice the initial size.
const MAX_FILE_CACHE_MB: u64 = 8 << 20;

/// The file cache on a small host.
pub fn min_file_cache_mb(disk_bytes: u64) -> u64 {
    ((disk_bytes / 10) >> 20).clamp(64, 4096)
}

/// `disk_bytes` is the free space plus the compute's own files, of which `other_bytes` are not in the cache.
///
/// A large database gets nearly half of that. The compute drops its whole cache when its files take 60%
/// (`limits/disk.rs`), so the cache yields to its other files before, despite the steps and the rounding of its size.
fn file_cache_mb((disk_bytes, other_bytes): (u64, u64), memory_bytes: u64, database_bytes: u64) -> u64 {
    let (disk_mb, memory_mb) = ((disk_bytes >> 20).saturating_sub(DISK_RESERVE_MB), memory_bytes >> 20);
    let usual = (disk_mb / 4).min(memory_mb * FILE_CACHE_PER_MEMORY);
    let by_disk = (disk_mb * 15 / 32).min((disk_mb / 2).saturating_sub(other_bytes >> 20));
    let by_memory = 1 << (memory_mb * LARGE_FILE_CACHE_PER_MEMORY).max(1).ilog2();
    let large = ((database_bytes >> 20) * FILE_CACHE_PER_DATABASE).min(by_disk).min(by_memory);
    usual.max(large).clamp(min_file_cache_mb(disk_bytes), MAX_FILE_CACHE_MB)
}

/// The default file cache of a running compute, which yields disk space to other computes and to storage.
///
/// `min_mb ≤ size_mb ≤ initial_mb`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileCache {
    min_mb: u64,
    size_mb: u64,
    initial_mb: u64,
    database_bytes: u64,
}

impl FileCache {
    /// The cache of a compute that is starting.
    pub fn new(disk_bytes: u64, memory_bytes: u64, database_bytes: u64) -> Self {
        let size_mb = file_cache_mb((disk_bytes, 0), memory_bytes, database_bytes);
        Self { min_mb: min_file_cache_mb(disk_bytes), size_mb, initial_mb: size_mb, database_bytes }
    }

    /// As large as an adopted cache that exceeds this one by at most a step, which a running compute would also keep.
    pub fn holding(self, adopted_mb: u64) -> Self {
        let tolerated = self.size_mb..=self.size_mb + self.size_mb / RESIZE_STEPS;
        if tolerated.contains(&adopted_mb) {
            Self { size_mb: adopted_mb, initial_mb: adopted_mb, ..self }
        } else {
            self
        }
    }

    /// The value for `ogel.file_cache_size`.
    pub fn size_mb(self) -> u64 {
        self.size_mb
    }

    /// The factor for the tiers' cache sizes with which the highest tier holds the database, as far as this cache does.
    pub fn tier_scale(self) -> u64 {
        (self.database_bytes >> 20).div_ceil(MAX_TIER_CACHE_MB).min(self.size_mb / MAX_TIER_CACHE_MB).max(1)
    }

    /// The value for `ogel.file_cache_max_size` of a cache that follows a tier. It leaves room for the branch to grow.
    pub fn max_tier_cache_mb(self) -> u64 {
        let wanted_mb = (4 * (self.database_bytes >> 20)).max(GROWTH_RESERVE_MB);
        wanted_mb.min(self.size_mb).max(MAX_TIER_CACHE_MB).next_power_of_two()
    }

    /// The cache for the current disk space. It shrinks only for a whole step, because shrinking discards pages.
    pub fn fitted(self, disk_bytes: u64, other_bytes: u64) -> Self {
        let target_mb = file_cache_mb((disk_bytes, other_bytes), u64::MAX, self.database_bytes);
        let target_mb = target_mb.clamp(self.min_mb, self.initial_mb);
        let step_mb = self.initial_mb.div_ceil(RESIZE_STEPS);
        let size_mb = if target_mb < self.size_mb {
            self.size_mb - (self.size_mb - target_mb) / step_mb * step_mb
        } else {
            self.size_mb + (target_mb - self.size_mb) / step_mb * step_mb
        };
        Self { size_mb, ..self }
    }
}

/// Shared buffers for a database of this size, if other computes leave enough memory.
pub fn wanted_shared_buffers_mb(database_bytes: u64, memory_bytes: u64) -> u64 {
    ((database_bytes / 16).min(memory_bytes / 8) >> 20).max(MIN_SHARED_BUFFERS_MB)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::disk::{allowed_bytes, near_bytes};

    const GB: u64 = 1 << 30;

    #[test]
    fn the_file_cache_follows_disk_and_memory() {
        for (disk, memory, size_mb) in
            [(0, 16, 64), (10, 16, 1024), (88, 16, 20 << 10), (5000, 16, 64 << 10), (5000, 0, 4096)]
        {
            let cache = FileCache::new(disk * GB, memory * GB, 0);
            assert_eq!(cache.size_mb(), size_mb, "{disk} GB of disk, {memory} GB of memory");
        }
    }

    #[test]
    fn the_file_cache_holds_a_large_database_if_disk_and_memory_allow() {
        let size_gb = |(disk, memory, database): (u64, u64, u64)| {
            FileCache::new(disk * GB, memory * GB, database * GB).size_mb() >> 10
        };
        let machines = [(9000, 64, 1000), (2408, 64, 1000), (9000, 24, 1000), (9000, 64, 10)];
        assert_eq!(machines.map(size_gb), [2000, 1125, 512, 256]);
    }

    #[test]
    fn a_large_file_cache_yields_before_the_disk_limit_drops_it() {
        let disk = 2400 * GB;
        let mut cache = FileCache::new(disk, 64 * GB, 2000 * GB);
        for other in (0..500).map(|gb| gb * GB) {
            cache = cache.fitted(disk, other);
            let used = (cache.size_mb() << 20) / 16 * 17 + other;
            assert!(used < near_bytes(allowed_bytes(None, disk - used, disk)), "{other} bytes of other files");
        }
    }

    #[test]
    fn computes_that_start_together_leave_disk_space() {
        let disk = 1000 * GB;
        let mut computes = [(FileCache::new(disk, 256 * GB, 0), 0); 10];
        let mut free = disk;
        for _ in 0..500 {
            for (cache, used) in &mut computes {
                let available = free + *used;
                *cache = cache.fitted(available, 0);
                *used = (*used + GB).min(cache.size_mb() << 20);
                free = available - *used;
                assert!(free > disk / 8, "{free}");
            }
        }
        assert!(computes.iter().all(|(_, used)| *used > 50 * GB), "{computes:?}");
    }

    #[test]
    fn the_file_cache_grows_back_and_does_not_oscillate() {
        let mut cache = FileCache::new(328 * GB, 64 * GB, 0);
        let sizes = [289, 288, 289, 327, 0, 9000].map(|disk| {
            cache = cache.fitted(disk * GB, 0);
            cache.size_mb() >> 10
        });
        assert_eq!(sizes, [80, 70, 70, 70, 10, 80]);
    }

    #[test]
    fn a_restart_with_slightly_less_disk_space_truncates_no_cache() {
        let size_gb = |adopted_gb: u64| FileCache::new(328 * GB, 64 * GB, 0).holding(adopted_gb << 10).size_mb() >> 10;
        assert_eq!([0, 88, 92].map(size_gb), [80, 88, 80]);
    }

    #[test]
    fn only_large_databases_get_more_shared_buffers() {
        let sizes = [(0, 64), (2, 64), (6, 64), (1000, 64), (1000, 0)];
        let sizes = sizes.map(|(database, memory)| wanted_shared_buffers_mb(database * GB, memory * GB));
        assert_eq!(sizes, [128, 128, 384, 8192, 128]);
    }
}
