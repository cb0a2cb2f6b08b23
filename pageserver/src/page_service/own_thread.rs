//! A page stream whose reads mostly wait for the disk runs on a thread of its own.
//!
//! Otherwise each such read is tried on a network thread, repeated on a thread of the [`ReadPool`], and handed back.
//! In a database that is larger than memory, that would be the usual path.

use std::{
    cell::Cell,
    future::poll_fn,
    ops::ControlFlow,
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    task::Poll,
    time::{Duration, Instant},
};

use tokio::{runtime::Handle, task::block_in_place, time::timeout};

use super::ReadPool;

/// A stream gets a thread once this many more of its recent reads have waited than have not.
const MIN_WAITS: u32 = 8;
/// Then it returns to the network threads. Only there does its session notice that its token was revoked (hazard H150).
const TURN: Duration = Duration::from_millis(250);

thread_local! {
    /// Set while this thread runs a stream.
    static END_OF_TURN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Whether the calling thread belongs to one stream, whose turn has not ended.
pub fn may_block() -> bool {
    END_OF_TURN.get().is_some_and(|end| Instant::now() < end)
}

/// Marks this thread as a stream's own. The runtime reuses the thread, also after a panic.
struct Turn;

impl Turn {
    fn begin() -> Self {
        END_OF_TURN.set(Some(Instant::now() + TURN));
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        END_OF_TURN.set(None);
    }
}

#[derive(Default)]
pub struct OwnThread {
    waits: AtomicU32,
    is_active: AtomicBool,
}

impl OwnThread {
    /// Whether the stream may wait for the local disk now.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Records a small read that began on a network thread.
    pub fn note_read(&self, has_waited: bool) {
        let waits = self.waits.load(Ordering::Relaxed);
        self.waits.store(if has_waited { waits + 1 } else { waits.saturating_sub(1) }, Ordering::Relaxed);
    }

    /// Runs the stream to its end. Changing threads interrupts nothing, because the same future is polled on both.
    pub async fn run<T>(&self, pool: &ReadPool, stream: impl Future<Output = T>) -> T {
        let mut stream = pin!(stream);
        loop {
            let next = poll_fn(|context| match stream.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(ControlFlow::Break(result)),
                Poll::Pending if self.waits.load(Ordering::Relaxed) < MIN_WAITS => Poll::Pending,
                Poll::Pending => {
                    self.waits.store(0, Ordering::Relaxed);
                    pool.reserve_thread().map_or(Poll::Pending, |permit| Poll::Ready(ControlFlow::Continue(permit)))
                }
            });
            let permit = match next.await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(permit) => permit,
            };
            self.is_active.store(true, Ordering::Relaxed);
            let ended = block_in_place(|| {
                let _turn = Turn::begin();
                Handle::current().block_on(timeout(TURN, stream.as_mut()))
            });
            self.is_active.store(false, Ordering::Relaxed);
            drop(permit);
            if let Ok(result) = ended {
                return result;
            }
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use ogel_service::task::spawn;
    use tokio::{sync::oneshot, task::yield_now};

    use super::*;

    async fn wait_until_active(thread: &OwnThread) {
        while !thread.is_active() {
            thread.note_read(true);
            yield_now().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_stream_that_waits_for_the_disk_does_not_block_other_connections() {
        let ((disk, read), (began, has_begun)) = (mpsc::channel(), oneshot::channel());
        let stream = spawn(async move {
            let thread = OwnThread::default();
            let thread = &thread;
            let stream = async move {
                wait_until_active(thread).await;
                began.send(()).unwrap();
                read.recv_timeout(Duration::from_secs(60))
            };
            thread.run(&ReadPool::new(), stream).await
        });
        has_begun.await.unwrap();
        spawn(async move { disk.send(7) }).await.unwrap().unwrap();
        assert_eq!(stream.await.unwrap(), Ok(7));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_session_can_end_a_busy_stream() {
        let (pool, (revoke, revoked)) = (Arc::new(ReadPool::new()), oneshot::channel());
        let session = spawn(async move {
            let thread = OwnThread::default();
            let stream = async {
                wait_until_active(&thread).await;
                revoke.send(()).unwrap();
                for _ in 0..60_000 {
                    thread.note_read(true);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                () = thread.run(&pool, stream) => "the stream ended",
                _ = revoked => "revoked",
            }
        });
        assert_eq!(session.await.unwrap(), "revoked");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_stream_gets_no_thread_if_few_reads_wait_or_none_is_free() {
        let (pool, thread) = (ReadPool::new(), OwnThread::default());
        let stream = async |wait_every: u32| {
            for number in 0..100 {
                thread.note_read(number % wait_every == 0);
                yield_now().await;
                assert!(!thread.is_active());
            }
        };
        thread.run(&pool, stream(2)).await;
        let _all: Vec<_> = std::iter::from_fn(|| pool.reserve_thread()).collect();
        thread.run(&pool, stream(1)).await;
    }
}
