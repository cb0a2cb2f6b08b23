//! `/ogel/v1`: pageservers, and which one serves a project. Only keys that may do everything get here.

use axum::{
    Json,
    extract::{Path, State},
};
use ogel_api::pageservers::{NewMove, Pageserver, Pageservers, Served};
use ogel_ids::NodeId;
use ogel_service::http::described::{delete, get, post};

use super::{Routes, Server, whole};
use crate::{databases::rows::find, problem::Problem, sent::Sent};

pub fn routes() -> Routes {
    let moves = "Begins to move it to another, where it stays until that one is drained or lost.";
    Routes::default()
        .at("/pageservers", get("All pageservers, and the moves between them.", list))
        .at("/pageservers/{number}", delete("Forgets a pageserver that is drained and gone.", forget))
        .at("/pageservers/{number}/drain", post("Has its projects move away, and gives it no new ones.", drain))
        .at("/pageservers/{number}/fill", post("Ends a drain, and has its share of the projects move to it.", fill))
        .at(
            "/projects/{project}/pageserver",
            get("The pageserver that serves a project.", served).put(moves, begin_move),
        )
}

fn number(text: &str) -> Result<NodeId, Problem> {
    text.parse().map_err(|_| Problem::bad_request(format!("{text:?} is not the number of a pageserver")))
}

async fn list(State(parts): Server) -> Result<Json<Pageservers>, Problem> {
    parts.pageservers.list().await.map(Json)
}

async fn forget(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    whole(async move { parts.pageservers.forget(number(&named)?).await }).await.map(Json)
}

async fn drain(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    whole(async move { parts.pageservers.drain(number(&named)?).await }).await.map(Json)
}

async fn fill(State(parts): Server, Path(named): Path<String>) -> Result<Json<Pageserver>, Problem> {
    whole(async move { parts.pageservers.fill(number(&named)?).await }).await.map(Json)
}

async fn served(State(parts): Server, Path(id): Path<String>) -> Result<Json<Served>, Problem> {
    let project = parts.store.with_late_copy(move |tx| find::project(tx, &id)).await?;
    parts.pageservers.served(&project).await.map(Json)
}

async fn begin_move(
    State(parts): Server,
    Path(id): Path<String>,
    Sent(wanted): Sent<NewMove>,
) -> Result<Json<Served>, Problem> {
    let project = parts.store.with_late_copy(move |tx| find::project(tx, &id)).await?;
    whole(async move { parts.pageservers.begin_move(&project, wanted.pageserver).await }).await.map(Json)
}
