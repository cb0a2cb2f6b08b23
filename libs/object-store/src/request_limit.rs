//! Limits the concurrent requests of a process, and reserves some for page reads.

use tokio::sync::{Semaphore, SemaphorePermit};

const REQUESTS_PER_CPU: usize = 8;
const MIN_REQUESTS: usize = 64;
const MAX_REQUESTS: usize = 256;
/// Page reads request short ranges. Downloads request longer ones.
const MAX_PAGE_READ_BYTES: u64 = 1 << 20;

/// A page read needs a permit of `all`. Any other request first needs one of `others`, which has fewer.
pub(crate) struct RequestLimit {
    all: Semaphore,
    others: Semaphore,
}

impl RequestLimit {
    pub fn of_this_machine() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, usize::from))
    }

    fn new(cpus: usize) -> Self {
        let others = (cpus * REQUESTS_PER_CPU).clamp(MIN_REQUESTS, MAX_REQUESTS);
        Self { all: Semaphore::new(others + others / 2), others: Semaphore::new(others) }
    }

    /// Waits until a request may begin. `size_bytes` is 0 for a read of a whole object.
    pub async fn admit(&self, operation: &str, size_bytes: u64) -> [Option<SemaphorePermit<'_>>; 2] {
        let is_page_read = operation == "get" && (1..=MAX_PAGE_READ_BYTES).contains(&size_bytes);
        // The semaphores are never closed.
        let other = if is_page_read { None } else { self.others.acquire().await.ok() };
        [other, self.all.acquire().await.ok()]
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn transfers_cannot_take_the_requests_of_page_reads() {
        for (cpus, transfers, reserved) in [(2, 64, 32), (16, 128, 64), (192, 256, 128)] {
            let limit = RequestLimit::new(cpus);
            let admit_all = |operation, size_bytes| {
                Vec::from_iter(std::iter::from_fn(|| limit.admit(operation, size_bytes).now_or_never()))
            };
            let downloads = admit_all("get", 8 << 20);
            assert_eq!(downloads.len(), transfers);
            assert!(admit_all("put", 100).is_empty() && admit_all("get", 0).is_empty());
            assert_eq!(admit_all("get", 8192).len(), reserved);
            drop(downloads);
            assert_eq!(admit_all("get", 8192).len(), transfers + reserved);
        }
    }
}
