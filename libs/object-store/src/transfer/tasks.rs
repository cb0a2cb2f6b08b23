//! Runs large requests as tasks, so that their signing, TLS and copying use several CPUs.

use std::{
    pin::Pin,
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

use crate::StoreError;

/// A smaller request takes a few milliseconds of CPU time, which is no reason to start threads.
const TASK_BYTES: u64 = 2 << 20;
const MAX_THREADS: usize = 16;

static USES_OWN_THREADS: AtomicBool = AtomicBool::new(false);
/// `None` if the system refuses to start threads. The caller's runtime does the work then.
static OWN_THREADS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(2, usize::from).min(MAX_THREADS);
    Builder::new_multi_thread().worker_threads(threads).thread_name("transfer").enable_all().build().ok()
});

/// For a process whose runtime has one thread: its first large transfer starts a thread for each CPU.
pub fn use_own_threads() {
    USES_OWN_THREADS.store(true, Ordering::Relaxed);
}

/// A request that runs whether or not it is polled, and is canceled when this is dropped.
pub(super) struct Task<T>(JoinHandle<Result<T, StoreError>>);

pub(super) fn spawn<T: Send + 'static>(request: BoxFuture<'static, Result<T, StoreError>>) -> Task<T> {
    let own = USES_OWN_THREADS.load(Ordering::Relaxed).then(|| OWN_THREADS.as_ref()).flatten();
    let _entered = own.map(Runtime::enter);
    Task(ogel_service::task::spawn(request))
}

/// Runs a request of this size, as a task if it is large.
pub(super) async fn run<T: Send + 'static>(
    size_bytes: u64,
    request: BoxFuture<'static, Result<T, StoreError>>,
) -> Result<T, StoreError> {
    if size_bytes < TASK_BYTES { request.await } else { spawn(request).await }
}

/// The error of a task that has panicked, or whose runtime has stopped.
pub(super) fn failed(cause: impl ToString) -> StoreError {
    StoreError::Unavailable { operation: "copy", key: "an object".into(), cause: cause.to_string(), retryable: true }
}

impl<T> Future for Task<T> {
    type Output = Result<T, StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|joined| joined.map_err(failed)?)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
