//! PostgreSQL's log. Logged statements can contain credentials that redaction does not recognize, so reading the log
//! requires the same right as reading passwords (H42).

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, problem::Problem};
use control_plane_core::{access, roles::own_passwords};
use ogel_api::{
    server_log::{ServerLog, ServerLogQuery},
    v2::Right,
};
use ogel_service::http::described::get;

use super::{Ids, QueryParams, Routes, Server};

pub fn routes() -> Routes {
    Routes::default().at(
        "/projects/{project}/endpoints/{endpoint}/server-log",
        get("Returns recent entries of PostgreSQL's log, without resuming the compute.", read).needs(Right::Write),
    )
}

async fn read(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(query): QueryParams<ServerLogQuery>,
) -> Result<Json<ServerLog>, Problem> {
    let (endpoint, branch) = parts.store.with(move |tx| find::endpoint(tx, &project, &id)).await?;
    if access::has_only_own_branches() {
        own_passwords::check_access(&parts.roles.superusers, &branch.id).await?;
    }
    parts.hosts.server_log(&endpoint.id, query).await.map(Json)
}
