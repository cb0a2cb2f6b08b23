//! Timelines whose safekeepers have lost committed WAL (H140).

use axum::{
    Json,
    extract::{Path, State},
};
use ogel_service::http::{
    ApiError,
    described::{get, post},
};
use ogel_storage_api::continuity::{Continuity, ROLLBACKS_PATH, Rollbacks, Salvage};

use super::{Routes, Server, find, ids, not_listed, unavailable};

pub(super) fn routes() -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}/{rest}");
    Routes::default()
        .at(ROLLBACKS_PATH, get("List the open timelines whose safekeepers were rolled back.", rollbacks))
        .at(
            &timeline("continuity"),
            get("Repair a rolled-back object store, and check that all committed WAL exists.", continuity),
        )
        .at(
            &timeline("salvage"),
            post("Ingest and flush all committed WAL of the archive and the safekeepers.", salvage),
        )
}

async fn rollbacks(State(pageserver): Server) -> Json<Rollbacks> {
    Json(pageserver.rollbacks())
}

async fn continuity(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Continuity>, ApiError> {
    let (tenant_id, timeline_id) = ids(&tenant, &timeline)?;
    pageserver.repair_store(tenant_id, timeline_id).await.map_err(|error| unavailable(&error))?;
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    timeline.examine(pageserver.safekeepers()).await.map(Json).map_err(not_listed)
}

async fn salvage(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Salvage>, ApiError> {
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    let failed = |error| {
        let message = format!("could not store the committed WAL: {error:#}");
        ApiError::unavailable(message, "repair the cause, and repeat the command; nothing was given up")
    };
    timeline.salvage(pageserver.safekeepers(), &pageserver.shutdown).await.map(Json).map_err(failed)
}
