//! The JSON lines of a response.

use std::time::Duration;

use axum::body::Bytes;
use control_plane_catalog::{
    caller::{self, CALLER},
    problem::Problem,
};
use ogel_api::history::{HistoryError, HistoryLine};
use serde::Serialize;
use tokio::{sync::mpsc, time::sleep};

/// Empty lines keep proxies from closing the response, and detect a client that is gone.
const KEEPALIVE: Duration = Duration::from_secs(10);
const BUFFERED_CHUNKS: usize = 4;

#[derive(Clone)]
pub struct Output(mpsc::Sender<Bytes>);

impl Output {
    /// Runs `work`, whose result becomes the last line. It is cancelled when the client disconnects.
    pub fn stream<F, L>(work: impl FnOnce(Output) -> F) -> mpsc::Receiver<Bytes>
    where
        F: Future<Output = Result<L, Problem>> + Send + 'static,
        L: Serialize + From<HistoryError> + Send + Sync + 'static,
    {
        let (sender, lines) = mpsc::channel(BUFFERED_CHUNKS);
        let output = Output(sender);
        let work = Box::pin(CALLER.scope(caller::key(), work(output.clone())));
        ogel_service::task::spawn(async move {
            let keepalive = async {
                while output.0.send(Bytes::from_static(b"\n")).await.is_ok() {
                    sleep(KEEPALIVE).await;
                }
            };
            let result = tokio::select! {
                result = work => result,
                () = keepalive => return,
                () = output.0.closed() => return,
            };
            let error = |Problem { code, message, .. }| L::from(HistoryError { code: code.into(), message });
            output.line(&result.unwrap_or_else(error)).await;
        });
        lines
    }

    /// `bytes` must consist of complete lines.
    pub async fn send(&self, bytes: Vec<u8>) {
        let _the_work_ends_if_the_client_is_gone = self.0.send(bytes.into()).await;
    }

    pub async fn line(&self, line: &(impl Serialize + Sync)) {
        let mut bytes = serde_json::to_vec(line).expect("lines have only string keys");
        bytes.push(b'\n');
        self.send(bytes).await;
    }

    pub async fn progress(&self, step: String) {
        self.line(&HistoryLine::Progress(step)).await;
    }
}
