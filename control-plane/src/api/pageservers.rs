//! `/ogel/v1`: pageservers, and which one serves a project. Only keys that may do everything get here.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, problem::Problem};
use ogel_api::pageservers::{NewMove, Pageserver, Pageservers, Served};
use ogel_ids::NodeId;
use ogel_service::http::described::{delete, get, post, put};

use super::{Routes, Server, run_to_completion};
use crate::request::JsonBody;

pub fn routes() -> Routes {
    let moves =
        "Starts moving a project to another pageserver, where it stays until that pageserver is drained or fails.";
    Routes::default()
        .at("/pageservers", get("Lists pageservers and the project moves between them.", list))
        .at("/pageservers/{number}", delete("Unregisters a pageserver that is drained and shut down.", forget))
        .at(
            "/pageservers/{number}/drain",
            post("Moves all projects off a pageserver, and stops assigning new projects to it.", drain),
        )
        .at(
            "/pageservers/{number}/fill",
            post("Returns a drained pageserver to service, and rebalances projects onto it.", fill),
        )
        .at(
            "/projects/{project}/pageserver",
            get("Returns the pageserver that serves a project.", served).put(moves, begin_move),
        )
        .at(
            "/projects/{project}/secondary",
            put("Keeps a warm copy of a project's layers on a second pageserver, for failover.", enable_secondary)
                .delete("Stops keeping a secondary pageserver for a project.", disable_secondary),
        )
}

fn number(text: &str) -> Result<NodeId, Problem> {
    text.parse().map_err(|_| Problem::bad_request(format!("invalid pageserver number {text:?}")))
}

async fn list(State(parts): Server) -> Result<Json<Pageservers>, Problem> {
    parts.pageservers.list().await.map(Json)
}

async fn forget(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    run_to_completion(async move { parts.pageservers.forget(number(&named)?).await }).await.map(Json)
}

async fn drain(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    run_to_completion(async move { parts.pageservers.drain(number(&named)?).await }).await.map(Json)
}

async fn fill(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    run_to_completion(async move { parts.pageservers.fill(number(&named)?).await }).await.map(Json)
}

async fn served(State(parts): Server, Path(id): Path<String>) -> Result<Json<Served>, Problem> {
    let project = parts.store.with_late_copy(move |tx| find::project(tx, &id)).await?;
    parts.pageservers.served(&project).await.map(Json)
}

async fn begin_move(
    State(parts): Server,
    Path(id): Path<String>,
    JsonBody(wanted): JsonBody<NewMove>,
) -> Result<Json<Served>, Problem> {
    let project = parts.store.with_late_copy(move |tx| find::project(tx, &id)).await?;
    run_to_completion(async move { parts.pageservers.begin_move(&project, wanted.pageserver).await }).await.map(Json)
}

async fn enable_secondary(server: Server, Path(id): Path<String>) -> Result<Json<Served>, Problem> {
    set_secondary(server, id, true).await
}

async fn disable_secondary(server: Server, Path(id): Path<String>) -> Result<Json<Served>, Problem> {
    set_secondary(server, id, false).await
}

async fn set_secondary(State(parts): Server, id: String, is_enabled: bool) -> Result<Json<Served>, Problem> {
    let project = parts.store.with_late_copy(move |tx| find::project(tx, &id)).await?;
    run_to_completion(async move { parts.pageservers.set_secondary(&project, is_enabled).await }).await.map(Json)
}
