//! `/ogel/v1`: replicas, with how far they are behind.

use axum::{
    Json,
    extract::{Path, State},
};
use ogel_api::{
    replicas::{ReachedReplica, Replica, Replicas},
    v2::Right,
};
use ogel_service::http::described::{get, post};

use super::{Ids, Routes, Server, view, whole};
use crate::{
    plane::{FoundReplica, Plane},
    problem::Problem,
};

pub fn routes() -> Routes {
    let reach =
        "How the owner connects to a replica. In the database of `ogel up`, an owner without a password gets one.";
    Routes::default()
        .at("/replicas", get("The replicas of all projects that are awake.", list_awake).needs(Right::Read))
        .at("/projects/{project}/replicas", get("Its replicas, with their lag.", list).needs(Right::Read))
        .at("/projects/{project}/replicas/{endpoint}/reach", post(reach, reach_replica).needs(Right::Write))
}

fn shown(plane: &Plane, all: Vec<FoundReplica>) -> Json<Replicas> {
    let replicas = all.into_iter().map(|FoundReplica { replica, endpoint, database }| {
        let connection_string = database.map(|database| view::address(plane, &endpoint, &database));
        Replica { connection_string, ..replica }
    });
    Json(Replicas { replicas: replicas.collect() })
}

async fn list_awake(State(plane): Server) -> Result<Json<Replicas>, Problem> {
    Ok(shown(&plane, plane.replicas(None).await?))
}

async fn list(State(plane): Server, Path(project): Path<String>) -> Result<Json<Replicas>, Problem> {
    Ok(shown(&plane, plane.replicas(Some(project)).await?))
}

async fn reach_replica(State(plane): Server, Path((project, id)): Ids) -> Result<Json<ReachedReplica>, Problem> {
    let asked = plane.clone();
    let (endpoint, branch, database, role) = whole(async move { asked.reach_replica(&project, &id).await }).await?;
    let connection_string = match view::connection_as(&plane, &endpoint, (&role, &database.name), true) {
        Ok(connection) => connection.connection_uri,
        // Whoever has set the password by SQL knows it.
        Err(_) => view::address(&plane, &endpoint, &database),
    };
    Ok(Json(ReachedReplica { replica: endpoint.id, branch: branch.name, connection_string }))
}
