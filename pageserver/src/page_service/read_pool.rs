//! Threads that may wait for disks.

use tokio::sync::Semaphore;

/// Reads of one line that wait for a disk at the same time, per processor, and at least and at most.
const PER_PROCESSOR: usize = 4;
const BOUNDS: (usize, usize) = (8, 128);
/// A read of more pages is taken for a scan.
const SMALL_PAGES: usize = 4;

/// A bounded number of threads for reads that may block; more reads wait in line, and the network threads never do.
///
/// Scans have a line of their own, so that a read of a few pages does not wait behind hundreds of them. While small
/// reads have all their threads, one scan goes on at a time: a step of it is as much work as many of those.
pub struct ReadPool {
    small: Semaphore,
    scans: Semaphore,
    yielding_scan: Semaphore,
}

impl ReadPool {
    /// Sized for this machine.
    pub fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (processors * PER_PROCESSOR).clamp(BOUNDS.0, BOUNDS.1);
        Self { small: Semaphore::new(threads), scans: Semaphore::new(threads), yielding_scan: Semaphore::new(1) }
    }

    /// Runs a `read` of so many pages on one of the threads.
    pub async fn run<T: Send + 'static>(&self, pages: usize, read: impl FnOnce() -> T + Send + 'static) -> T {
        if pages > SMALL_PAGES { self.run_scan(read).await } else { Self::run_in(&self.small, read).await }
    }

    /// Runs a part of a scan, however short that part is.
    pub async fn run_scan<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = self.scans.acquire().await;
        if self.small.available_permits() == 0 {
            return Self::run_in(&self.yielding_scan, read).await;
        }
        Self::on_thread(read).await
    }

    async fn run_in<T: Send + 'static>(line: &Semaphore, read: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = line.acquire().await;
        Self::on_thread(read).await
    }

    async fn on_thread<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(read).await {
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
    use std::{sync::mpsc, time::Duration};

    use futures::future::join_all;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn small_reads_and_scans_do_not_stop_each_other() {
        for (pages_of_held, pages) in [(64, 1), (1, 64)] {
            let pool = ReadPool::new();
            let (_holds, held): (Vec<_>, Vec<_>) = (0..=BOUNDS.1).map(|_| mpsc::channel::<()>()).unzip();
            let held = join_all(held.into_iter().map(|held| pool.run(pages_of_held, move || held.recv())));
            tokio::select! {
                biased;
                _ = held => panic!("they are held"),
                read = timeout(Duration::from_secs(60), pool.run(pages, || 7)) => assert_eq!(read, Ok(7)),
            }
        }
    }
}
