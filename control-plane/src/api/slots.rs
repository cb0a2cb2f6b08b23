//! Replication slots of branches.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::{slots::Slots, v2::Right};
use ogel_service::http::described::{delete, get};

use super::{Ids, Routes, Server, run_to_completion};

pub fn routes() -> Routes {
    Routes::default()
        .at(
            "/projects/{project}/branches/{branch}/slots",
            get("Lists the replication slots of a branch without waking its compute.", list).needs(Right::Read),
        )
        .at(
            "/projects/{project}/branches/{branch}/slots/{slot}",
            delete("Drops a replication slot and disconnects its consumer. Returns the remaining slots.", drop_one)
                .needs(Right::Write),
        )
}

async fn list(State(parts): Server, Path((project, id)): Ids) -> Result<Json<Slots>, Problem> {
    parts.slots.of_branch(&parts.storage, &project, &id).await.map(Json)
}

async fn drop_one(
    State(parts): Server,
    Path((project, id, slot)): Path<(String, String, String)>,
) -> Result<Json<Slots>, Problem> {
    run_to_completion(async move { parts.publishing.drop_slot(&project, &id, &slot).await }).await.map(Json)
}
