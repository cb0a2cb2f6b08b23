//! `/ogel/v1`: planned moves of a primary to another host. They need an unrestricted key.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::compute_moves::{ComputeMove, NewComputeMove};
use ogel_service::http::described::put;

use super::{Routes, Server};
use crate::request::JsonBody;

type Ids = Path<(String, String)>;

pub fn routes() -> Routes {
    Routes::default().at(
        "/projects/{project}/endpoints/{endpoint}/move",
        put("Starts moving a running primary to another host, which fills its file cache first.", begin)
            .get("Returns the running or the last move of a compute.", show)
            .delete("Cancels the move of a compute, unless it is already restarting.", cancel),
    )
}

async fn begin(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<NewComputeMove>,
) -> Result<Json<ComputeMove>, Problem> {
    parts.compute_moves.begin(&project, &id, wanted.host.as_deref()).await.map(Json)
}

async fn show(State(parts): Server, Path((project, id)): Ids) -> Result<Json<ComputeMove>, Problem> {
    parts.compute_moves.get(&project, &id).await.map(Json)
}

async fn cancel(State(parts): Server, Path((project, id)): Ids) -> Result<Json<ComputeMove>, Problem> {
    parts.compute_moves.cancel(&project, &id).await.map(Json)
}
