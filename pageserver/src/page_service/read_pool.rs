//! Threads that may wait for disks.

use std::time::Duration;

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

/// Reads of one line that wait for a disk at the same time, per processor, and at least and at most.
const PER_PROCESSOR: usize = 4;
const BOUNDS: (usize, usize) = (8, 128);
/// After the loss of a pageserver small reads wait for the object store, which takes no processor. Not as many as the
/// store's 64 requests, which claims and uploads need too.
const LEAST_SMALL_THREADS: usize = 32;
/// A read of more pages is taken for a scan.
pub const SMALL_PAGES: usize = 4;
/// A scan waits no longer for its turn: the one in front of it may hang on the object store.
const LONGEST_YIELD: Duration = Duration::from_secs(1);

/// A bounded number of threads for reads that may block; more reads wait in line, and the network threads never do.
///
/// Scans have a line of their own, so that a read of a few pages does not wait behind hundreds of them. While small
/// reads use as many threads as scans may, one scan goes on at a time: a step of it is as much work as many of those.
pub struct ReadPool {
    small: Semaphore,
    /// For streams of small reads that have a thread of their own.
    streams: Semaphore,
    /// Scans yield while `small` and `streams` together have at most this many permits left.
    crowded_permits: usize,
    scans: Semaphore,
    yielding_scan: Semaphore,
}

impl ReadPool {
    /// Sized for this machine.
    pub fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (processors * PER_PROCESSOR).clamp(BOUNDS.0, BOUNDS.1);
        let small_threads = threads.max(LEAST_SMALL_THREADS);
        Self {
            small: Semaphore::new(small_threads),
            streams: Semaphore::new(small_threads),
            crowded_permits: 2 * small_threads - threads,
            scans: Semaphore::new(threads),
            yielding_scan: Semaphore::new(1),
        }
    }

    /// Runs a `read` of so many pages on one of the threads.
    pub async fn run<T: Send + 'static>(&self, pages: usize, read: impl FnOnce() -> T + Send + 'static) -> T {
        if pages > SMALL_PAGES {
            return self.run_scan(read).await;
        }
        let _permit = self.small.acquire().await;
        Self::on_thread(read).await
    }

    /// The permission for a stream to occupy a thread, if one is free.
    pub fn reserve_thread(&self) -> Option<SemaphorePermit<'_>> {
        self.streams.try_acquire().ok()
    }

    /// Runs a part of a scan, however short that part is.
    pub async fn run_scan<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = self.scans.acquire().await;
        let _turn = match self.small.available_permits() + self.streams.available_permits() <= self.crowded_permits {
            true => timeout(LONGEST_YIELD, self.yielding_scan.acquire()).await.ok(),
            false => None,
        };
        Self::on_thread(read).await
    }

    async fn on_thread<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
        match ogel_service::task::spawn_blocking(read).await {
            Ok(result) => result,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic), // this connection's failure, as if it had run here
                Err(_) => std::future::pending().await,        // the runtime stops, and this task with it
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    async fn assert_passes(held_reads: usize, pages_of_held: usize, pages: usize) {
        let pool = ReadPool::new();
        let (_holds, held): (Vec<_>, Vec<_>) = (0..held_reads).map(|_| mpsc::channel::<()>()).unzip();
        let held = join_all(held.into_iter().map(|held| pool.run(pages_of_held, move || held.recv())));
        tokio::select! {
            biased;
            _ = held => panic!("they are held"),
            read = timeout(Duration::from_secs(60), pool.run(pages, || 7)) => assert_eq!(read, Ok(7)),
        }
    }

    #[tokio::test]
    async fn small_reads_and_scans_do_not_stop_each_other() {
        assert_passes(BOUNDS.1 + 1, 64, 1).await;
        assert_passes(BOUNDS.1 + 1, 1, 64).await;
    }

    #[tokio::test]
    async fn a_small_read_passes_dozens_that_wait_for_the_store() {
        assert_passes(30, 1, 1).await;
    }

    #[tokio::test]
    async fn beside_many_small_reads_a_scan_waits_for_another_but_not_for_ever() {
        let pool = ReadPool::new();
        let _many = pool.small.acquire_many(pool.scans.available_permits() as u32).await;
        let (_hold, held) = mpsc::channel::<()>();
        let began = Instant::now();
        tokio::select! {
            biased;
            _ = pool.run_scan(move || held.recv()) => panic!("it is held"),
            ran = timeout(30 * LONGEST_YIELD, pool.run_scan(Instant::now)) => {
                assert!(ran.expect("the second scan goes on") >= began + LONGEST_YIELD);
            }
        }
    }
}
