//! The PostgreSQL sessions of a branch (G10). These routes wake no compute, and do not wait for the object store.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Endpoint, find, problem::Problem};
use control_plane_core::access;
use control_plane_operations::Parts;
use ogel_api::{
    sessions::{Backend, BackendId, BackendQuery, Backends, Signal},
    v2::Right,
};
use ogel_service::http::described::{get, post};

use super::{Ids, QueryParams, Routes, Server};
use crate::audit;

/// A project, a branch and a session.
type SessionIds = Path<(String, String, String)>;

pub fn routes() -> Routes {
    let path = |rest: &str| format!("/projects/{{project}}/branches/{{branch}}/sessions{rest}");
    let lists = "Lists the sessions of a branch with their lock waits, without waking its compute. Statements contain \
        no literals or comments.";
    let cancels = "Cancels the statement of a client's session. Returns the session as it was.";
    let terminates = "Terminates a client's session. Returns the session as it was.";
    Routes::default()
        .at(&path(""), get(lists, list).needs(Right::Write))
        .at(&path("/{backend}/cancel"), post(cancels, cancel).needs(Right::Write))
        .at(&path("/{backend}/terminate"), post(terminates, terminate).needs(Right::Write))
}

/// Returns `None` if the compute is not running.
async fn running_endpoint(
    parts: &Parts,
    project: String,
    branch: String,
    query: BackendQuery,
) -> Result<Option<Endpoint>, Problem> {
    let found = parts.store.with_late_copy(move |tx| {
        let branch = find::meant(tx, &project, &branch)?;
        let Some(id) = query.endpoint_id else { return Ok((find::writer_of(tx, &branch.id)?, project)) };
        // The gate has checked only the branch.
        match find::endpoint(tx, &project, &id)? {
            (endpoint, owner) if owner.id == branch.id => Ok((Some(endpoint), project)),
            _ => Err(Problem::not_found("endpoint", &id)),
        }
    });
    let (endpoint, project) = found.await?;
    // Other keys get here only what they could do with SQL.
    if !access::is_on_call() && !access::is_unlimited() {
        parts.roles.superusers.check_sql(&project).await?;
    }
    // The catalog learns late that a client has woken a compute through its direct port.
    Ok(endpoint.filter(|endpoint| endpoint.is_awake || parts.hosts.is_door(&endpoint.id)))
}

async fn list(
    State(parts): Server,
    Path((project, branch)): Ids,
    QueryParams(query): QueryParams<BackendQuery>,
) -> Result<Json<Backends>, Problem> {
    match running_endpoint(&parts, project, branch, query).await? {
        Some(endpoint) => parts.hosts.sessions(&endpoint.id).await.map(Json),
        None => Ok(Json(Backends::default())),
    }
}

async fn cancel(
    State(parts): Server,
    Path(ids): SessionIds,
    QueryParams(query): QueryParams<BackendQuery>,
) -> Result<Json<Backend>, Problem> {
    send(&parts, ids, query, Signal::Cancel).await.map(Json)
}

async fn terminate(
    State(parts): Server,
    Path(ids): SessionIds,
    QueryParams(query): QueryParams<BackendQuery>,
) -> Result<Json<Backend>, Problem> {
    send(&parts, ids, query, Signal::Terminate).await.map(Json)
}

async fn send(
    parts: &Parts,
    (project, branch, backend): (String, String, String),
    query: BackendQuery,
    signal: Signal,
) -> Result<Backend, Problem> {
    let id: BackendId = backend.parse().map_err(Problem::bad_request)?;
    let endpoint = running_endpoint(parts, project, branch, query).await?;
    let endpoint = endpoint.ok_or_else(|| Problem::not_found("session", &backend))?;
    let session = parts.hosts.signal_session(&endpoint.id, id, signal).await?;
    audit::note_object("role", session.role.as_deref().unwrap_or_default());
    Ok(session)
}
