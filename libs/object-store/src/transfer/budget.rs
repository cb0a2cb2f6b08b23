//! The memory that all transfers of a process share.

use std::sync::LazyLock;

use ogel_service::memory;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{PART_BYTES, source::STREAM_PARTS};

/// What one object needs at most: its downloads, its uploads, and two parts in its check.
const OBJECT_BYTES: u64 = (2 * STREAM_PARTS as u64 + 2) * PART_BYTES;

/// One permit is 1 MiB.
static BUDGET: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new((budget_bytes(memory::total_bytes()) >> 20) as usize));

fn budget_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes / 16).clamp(OBJECT_BYTES, 1 << 30)
}

/// Waits until there is memory to read, check and upload an object of this size. A caller that holds a reservation
/// must not wait for another one.
pub async fn reserve_memory(size_bytes: u64) -> SemaphorePermit<'static> {
    let mib = (size_bytes.min(OBJECT_BYTES) >> 20) as u32;
    BUDGET.acquire_many(mib).await.expect("the semaphore is never closed")
}

/// Reserves up to `count` buffers without waiting.
pub(super) fn reserve_spare(buffer_bytes: u64, count: usize) -> Vec<SemaphorePermit<'static>> {
    (0..count).map_while(|_| BUDGET.try_acquire_many((buffer_bytes >> 20) as u32).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_follows_the_memory_and_always_admits_one_object() {
        assert_eq!([0, 1, 4, 256].map(|gib| budget_bytes(gib << 30) >> 20), [112, 112, 256, 1024]);
    }
}
