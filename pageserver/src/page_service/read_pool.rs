//! Threads that may wait for disks.

use tokio::sync::Semaphore;

/// Reads of one line that wait for a disk at the same time, per processor, and at least and at most.
const PER_PROCESSOR: usize = 4;
const BOUNDS: (usize, usize) = (8, 128);
/// A read of more pages is taken for a scan.
const SMALL_PAGES: usize = 4;

/// A bounded number of threads for reads that may block; more reads wait in line, and the network threads never do.
/// Scans have a line of their own, so that a read of a few pages does not wait behind hundreds of them.
pub struct ReadPool {
    small: Semaphore,
    scans: Semaphore,
}

impl ReadPool {
    /// Sized for this machine.
    pub fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (processors * PER_PROCESSOR).clamp(BOUNDS.0, BOUNDS.1);
        Self { small: Semaphore::new(threads), scans: Semaphore::new(threads) }
    }

    /// Runs a `read` of so many pages on one of the threads.
    pub async fn run<T: Send + 'static>(&self, pages: usize, read: impl FnOnce() -> T + Send + 'static) -> T {
        Self::run_in(if pages > SMALL_PAGES { &self.scans } else { &self.small }, read).await
    }

    /// Runs a part of a scan, however short that part is.
    pub async fn run_scan<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        Self::run_in(&self.scans, read).await
    }

    async fn run_in<T: Send + 'static>(line: &Semaphore, read: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = line.acquire().await.expect("the pool is never closed");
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
    async fn one_page_is_read_while_scans_have_all_their_threads() {
        let pool = ReadPool::new();
        let (_holds, held): (Vec<_>, Vec<_>) = (0..=BOUNDS.1).map(|_| mpsc::channel::<()>()).unzip();
        let scans = join_all(held.into_iter().map(|held| pool.run(64, move || held.recv())));
        tokio::select! {
            biased;
            _ = scans => panic!("they are held"),
            read = timeout(Duration::from_secs(60), pool.run(1, || 7)) => assert_eq!(read, Ok(7)),
        }
    }
}
