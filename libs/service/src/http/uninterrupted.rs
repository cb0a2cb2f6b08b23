//! Requests that run to completion when their client disconnects.
//!
//! The server drops a handler whose connection closes. That releases the handler's locks, but its blocking tasks and
//! its requests to other services continue, and can then overtake a later request.

use axum::{
    extract::Request,
    middleware::{Next, from_fn},
};

use super::{ApiError, described::Routes};

/// Runs `work` in its own task, which continues if the caller is dropped.
pub async fn uninterrupted<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T, ApiError> {
    crate::task::spawn(work).await.map_err(|error| ApiError::internal(error, "report this as a bug"))
}

impl Routes {
    /// Runs every request for these routes with [`uninterrupted`].
    pub fn uninterrupted(self) -> Self {
        self.wrap(|router| router.route_layer(from_fn(|request: Request, next: Next| uninterrupted(next.run(request)))))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::extract::State;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        sync::{Mutex, Notify},
    };

    use super::*;
    use crate::{
        Shutdown,
        http::{described::put, serve},
    };

    #[derive(Default)]
    struct Change {
        started: Notify,
        may_finish: Notify,
        is_done: Mutex<bool>,
    }

    async fn change(State(change): State<Arc<Change>>) -> &'static str {
        let mut is_done = change.is_done.lock().await;
        change.started.notify_one();
        change.may_finish.notified().await;
        *is_done = true;
        "done"
    }

    #[tokio::test]
    async fn only_an_uninterrupted_request_outlives_its_connection() {
        for is_uninterrupted in [false, true] {
            let state = Arc::new(Change::default());
            let routes = Routes::default().at("/", put("Change.", change)).with_state(state.clone());
            let routes = if is_uninterrupted { routes.uninterrupted() } else { routes };
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            crate::task::spawn(serve(listener, routes.into_router("test"), Shutdown::new()));

            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(b"PUT / HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
            state.started.notified().await;
            client.shutdown().await.unwrap();
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "the server closes the connection");
            state.may_finish.notify_one();
            assert_eq!(*state.is_done.lock().await, is_uninterrupted);
        }
    }
}
