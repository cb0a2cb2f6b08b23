//! `/ogel/v1`: recovery after safekeepers were rolled back or lost. It requires an unrestricted key.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::recover::{ProjectRecovery, RecoverProject};
use ogel_service::http::described::post;

use super::{Routes, Server, run_to_completion};
use crate::request::JsonBody;

pub fn routes() -> Routes {
    let summary = "Continues the branches and snapshots whose safekeepers were rolled back or have lost their quorum.";
    Routes::default().at("/projects/{project}/recover-storage", post(summary, recover))
}

async fn recover(
    State(parts): Server,
    Path(project): Path<String>,
    JsonBody(options): JsonBody<RecoverProject>,
) -> Result<Json<ProjectRecovery>, Problem> {
    run_to_completion(async move { parts.restorer.recover(&project, options).await }).await.map(Json)
}
