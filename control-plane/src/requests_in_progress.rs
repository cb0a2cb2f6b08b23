//! Tracks the requests that a shutdown would interrupt.

use axum::{
    Router,
    body::{Body, HttpBody},
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use control_plane_catalog::problem::Problem;
use futures::StreamExt;
use tokio::sync::watch;

/// Each proxy always has these requests open, and repeats them at the next control plane.
const LONG_POLLS: [&str; 2] = ["/ogel/v1/states", "/ogel/v1/pauses"];

/// Each request holds a receiver, whose value says whether it is canceled.
#[derive(Clone, Default)]
pub struct RequestsInProgress(watch::Sender<bool>);

impl RequestsInProgress {
    pub fn track(&self, router: Router) -> Router {
        router.layer(from_fn_with_state(self.clone(), run_until_canceled))
    }

    pub async fn until_none(&self) {
        self.0.closed().await;
    }

    /// Fails all current and future requests, so that none reports a change that the next control plane lacks.
    pub fn cancel(&self) {
        self.0.send_replace(true);
    }
}

async fn run_until_canceled(State(requests): State<RequestsInProgress>, request: Request, next: Next) -> Response {
    if LONG_POLLS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let mut state = requests.0.subscribe();
    let response = tokio::select! {
        biased;
        _ = state.wait_for(|is_canceled| *is_canceled) => {
            let message = "the control plane shut down before the request completed; hint: check whether the request \
                           took effect, and try again";
            Problem::not_now(message).into_response()
        }
        response = next.run(request) => response,
    };
    // A streamed response, such as a diff, is in progress until its end.
    response.map(|body| match body.size_hint().exact() {
        Some(_) => body,
        None => Body::from_stream(body.into_data_stream().inspect(move |_| {
            let _held = &state;
        })),
    })
}
