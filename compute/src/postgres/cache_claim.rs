//! What a compute and its host exchange to size a file cache within the host's budget.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The supervisor's route: GET returns a [`CacheClaim`] or null, and PUT takes a [`CacheGrant`].
pub const CLAIM_PATH: &str = "/v1/file_cache/claim";

/// The smallest size, and the step up to 2 GB.
pub const MIN_SIZE_MB: u64 = 64;

/// The state of a file cache that follows a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheClaim {
    /// The tier's size, scaled for the branch.
    pub tier_mb: u64,
    /// The largest size that the compute's limits allow.
    pub max_mb: u64,
    /// The disk space that its files occupy.
    pub used_mb: u64,
    /// The length of its files, which have holes.
    pub length_mb: u64,
    /// The size from the host's budget, once the host has set it.
    pub granted_mb: Option<u64>,
}

/// A share of the host's budget.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CacheGrant {
    /// The compute limits it to the claim's `max_mb`.
    pub size_mb: u64,
}

/// The next size that the extension does not round up, if the maximum size is a power of two
/// (`compute-ext/cache/file_cache_table.h`).
pub fn next_size_mb(size_mb: u64) -> u64 {
    let step = ((size_mb + 1).next_power_of_two() / 32).max(MIN_SIZE_MB);
    (size_mb + 1).next_multiple_of(step)
}
