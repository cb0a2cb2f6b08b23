//! The thresholds of compaction.

use std::time::Duration;

/// Thresholds for small timelines, and those that large ones share with them.
#[derive(Debug, Clone, Copy)]
pub struct CompactionLimits {
    /// The maximum number of layers in a stack.
    pub max_depth: usize,
    /// The number of similarly sized layers that triggers a merge.
    pub fan_in: usize,
    /// A merge splits a partition at this size.
    pub target_bytes: u64,
    /// The share of a partition that must have expired before it is trimmed.
    pub trim_percent: u64,
    /// A trim must free at least this much.
    pub min_trim_bytes: u64,
    /// All layers below this size count as similarly sized.
    pub small_bytes: u64,
    /// A merge writes an image after this many deltas of a page.
    pub max_chain: usize,
    /// The delay before a failed job is first retried.
    pub retry_delay: Duration,
    pub levels: LevelLimits,
}

/// Thresholds for large timelines.
#[derive(Debug, Clone, Copy)]
pub struct LevelLimits {
    /// A timeline gets levels once its layers exceed this size.
    pub from_bytes: u64,
    /// The mean size of deltas at which a node is pushed down or sealed, and the size at which a base is split.
    pub stack_bytes: u64,
    /// Smaller layers are merged even if they have no pages in common.
    pub file_bytes: u64,
    /// A push splits a child's share into files of this size, which threads write in parallel.
    pub part_bytes: u64,
    /// A node with more children is split.
    pub max_children: usize,
    /// A stack with this many sorted runs is merged or emptied.
    pub max_depth: usize,
    /// A merge writes an image after this many deltas of a page.
    pub max_chain: usize,
    /// The write budget for local images.
    pub image_bytes_per_s: u64,
    /// A replaced layer stays in the object store until it has this age, so that a running backup can copy it.
    pub min_layer_age: Duration,
}

impl Default for CompactionLimits {
    fn default() -> Self {
        Self::scaled(1)
    }
}

impl CompactionLimits {
    /// A merge checks for cancellation once per this many keys: 64 by default, and fewer with smaller limits.
    pub(super) fn keys_per_check(&self) -> u64 {
        (self.target_bytes >> 20).clamp(1, 64)
    }

    /// The defaults with all sizes divided, so that a small database gets the tree of one `divisor` times its size.
    pub const fn scaled(divisor: u64) -> Self {
        Self {
            max_depth: 10,
            fan_in: 4,
            target_bytes: (64 << 20) / divisor,
            trim_percent: 30,
            min_trim_bytes: (256 << 10) / divisor,
            small_bytes: (64 << 10) / divisor,
            max_chain: 24,
            retry_delay: Duration::from_secs(10),
            levels: LevelLimits {
                from_bytes: (256 << 20) / divisor,
                stack_bytes: (256 << 20) / divisor,
                file_bytes: (4 << 20) / divisor,
                // Pages and the cost of syncing a file are not scaled, so smaller parts would only slow a push down.
                part_bytes: if divisor > 128 { 128 << 10 } else { (16 << 20) / divisor },
                // The databases of tests are too small for three levels of wide nodes.
                max_children: if divisor > 1024 { 4 } else { 32 },
                max_depth: 24,
                max_chain: 256,
                image_bytes_per_s: 100_000_000,
                min_layer_age: Duration::from_millis(600_000 / divisor),
            },
        }
    }
}
