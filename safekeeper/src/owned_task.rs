//! A task that is canceled when its handle is dropped.

use std::io;

use tokio::task::JoinHandle;

pub struct OwnedTask<T>(JoinHandle<T>);

impl<T: Send + 'static> OwnedTask<T> {
    pub fn spawn(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(ogel_service::task::spawn(work))
    }

    /// Safe to cancel, but must not be called again after it has returned. Fails if the task has panicked.
    pub async fn result(&mut self) -> io::Result<T> {
        (&mut self.0).await.map_err(io::Error::other)
    }
}

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
