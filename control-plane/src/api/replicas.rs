//! `/ogel/v1`: replicas, with how far they are behind.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use control_plane_core::endpoints::replicas::FoundReplica;
use control_plane_operations::Parts;
use ogel_api::{
    replicas::{ReachedReplica, Replica, Replicas},
    v2::Right,
};
use ogel_service::http::described::{get, post};
use serde::Deserialize;
use utoipa::ToSchema;

use super::{Ids, QueryParams, Routes, Server, run_to_completion, view};

pub fn routes() -> Routes {
    let reach = "Returns the owner's connection details for a replica. In the local project, a password is generated \
         if the owner has none.";
    Routes::default()
        .at("/replicas", get("Lists the running replicas of all projects.", list_awake).needs(Right::Read))
        .at(
            "/projects/{project}/replicas",
            get("Lists the replicas of a project with their replication lag.", list).needs(Right::Read),
        )
        .at("/projects/{project}/replicas/{endpoint}/reach", post(reach, reach_replica).needs(Right::Write))
}

fn shown(parts: &Parts, all: Vec<FoundReplica>) -> Json<Replicas> {
    let replicas = all.into_iter().map(|FoundReplica { replica, endpoint, login }| {
        let connection_string = login.map(|login| view::address(parts, &endpoint, &login));
        Replica { connection_string, ..replica }
    });
    Json(Replicas { replicas: replicas.collect() })
}

async fn list_awake(State(parts): Server) -> Result<Json<Replicas>, Problem> {
    Ok(shown(&parts, parts.replicas.list(None).await?))
}

async fn list(State(parts): Server, Path(project): Path<String>) -> Result<Json<Replicas>, Problem> {
    Ok(shown(&parts, parts.replicas.list(Some(project)).await?))
}

#[derive(Deserialize, ToSchema)]
struct ReachReplicaOptions {
    /// Connect as the project's administrative role, instead of the owner of the database.
    #[serde(default)]
    admin: bool,
}

async fn reach_replica(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(ReachReplicaOptions { admin }): QueryParams<ReachReplicaOptions>,
) -> Result<Json<ReachedReplica>, Problem> {
    parts.roles.superusers.check_marked(&project, "read passwords").await?;
    let asked = parts.clone();
    let (endpoint, branch, database, role) =
        run_to_completion(async move { asked.replicas.reach(&project, &id, admin).await }).await?;
    let connection_string =
        match view::connection_as(&parts, (&branch.project, &endpoint), (&role, &database.name), true) {
            Ok(connection) => connection.connection_uri,
            // Whoever has set the password by SQL knows it.
            Err(_) => view::connection(&parts, &endpoint, (&role.name, ""), &database.name).connection_uri,
        };
    Ok(Json(ReachedReplica { replica: endpoint.id, branch: branch.name, connection_string }))
}
