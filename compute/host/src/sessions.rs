//! The sessions of a compute, for the control plane.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Path, State},
};
use compute_http::sessions;
use ogel_api::sessions::{Backend, Backends, Signal};
use ogel_service::http::{
    ApiError,
    described::{Routes, get, post},
    uninterrupted,
};
use tokio::{sync::OwnedMutexGuard, time::timeout};

use crate::{computes::Host, socket::Socket};

/// Longer than a signal may take.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

type Server = State<Arc<Host>>;

pub fn routes() -> Routes<Arc<Host>> {
    let session = |verb: &str| format!("/v1/computes/{{id}}/sessions/{{backend}}/{verb}");
    Routes::default()
        .at("/v1/computes/{id}/sessions", get("Lists the sessions of a compute, with their lock waits.", list))
        .at(&session("cancel"), post("Cancels the statement of a client's session.", cancel))
        .at(&session("terminate"), post("Terminates a client's session.", terminate))
}

/// Requests run one at a time and to their end, so that together they use only one reserved connection.
async fn admit(host: &Host, id: &str) -> Result<(Socket, OwnedMutexGuard<()>), ApiError> {
    let guard = timeout(QUEUE_TIMEOUT, host.running(id)?.session_requests.clone().lock_owned()).await;
    let guard = guard.map_err(|_| ApiError::unavailable("PostgreSQL does not respond", "see `ogel status`"))?;
    Ok((host.socket(id)?, guard))
}

async fn list(State(host): Server, Path(id): Path<String>) -> Result<Json<Backends>, ApiError> {
    if host.running(&id).is_err() {
        return Ok(Json(Backends::default()));
    }
    let (socket, guard) = admit(&host, &id).await?;
    let listed = async move {
        let _guard = guard;
        sessions::list(&socket.path()).await
    };
    uninterrupted(listed).await?.map(Json)
}

async fn cancel(State(host): Server, Path(ids): Path<(String, String)>) -> Result<Json<Backend>, ApiError> {
    send(&host, ids, Signal::Cancel).await
}

async fn terminate(State(host): Server, Path(ids): Path<(String, String)>) -> Result<Json<Backend>, ApiError> {
    send(&host, ids, Signal::Terminate).await
}

async fn send(host: &Host, (id, backend): (String, String), signal: Signal) -> Result<Json<Backend>, ApiError> {
    let backend = backend.parse().map_err(|error: String| ApiError::bad_request(error, ""))?;
    let (socket, guard) = admit(host, &id).await?;
    let signalled = async move {
        let _guard = guard;
        sessions::signal(&socket.path(), backend, signal).await
    };
    uninterrupted(signalled).await?.map(Json)
}
