//! Starts Tokio tasks whose types are erased.
//!
//! Tokio compiles its task code four times for each type of future, and twice for each blocking closure. One
//! allocation for each task lets all callers share that code.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::task::{JoinError, JoinHandle};

type Erased = Box<dyn Any + Send>;

/// As [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(task))
}

// Without the attribute, every crate of an optimized build compiles its own copy.
#[inline(never)]
fn spawn_boxed<T: Send + 'static>(task: Pin<Box<dyn Future<Output = T> + Send>>) -> JoinHandle<T> {
    tokio::spawn(task)
}

/// As [`tokio::task::spawn_blocking`]: the work starts at once, and continues if the result is dropped.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { handle: spawn_erased(Box::new(|| Box::new(work()))), output: PhantomData }
}

#[inline(never)]
fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    tokio::task::spawn_blocking(work)
}

/// The result of [`spawn_blocking`].
#[derive(Debug)]
pub struct BlockingTask<T> {
    handle: JoinHandle<Erased>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.handle).poll(context).map_ok(|output| *output.downcast().expect("the work returns a T"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| vec![7_u8]).await.unwrap(), [7]);
        assert!(spawn_blocking(|| -> u8 { panic!("expected") }).await.unwrap_err().is_panic());
    }
}
