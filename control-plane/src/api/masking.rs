//! `/ogel/v1`: masked projects.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::v2::Right;
use ogel_import_api::masking::{
    CheckMasking, Masking, MaskingCheck, MaskingSchedule, MaskingStatus, NewMasking, RefreshMasking,
};
use ogel_service::http::{
    New,
    described::{get, post, put},
};

use super::{Routes, Server, own_branches, run_to_completion};
use crate::request::JsonBody;

type Id = Path<String>;
type Shown = Result<Json<Masking>, Problem>;

pub fn routes() -> Routes {
    let shows = "Returns the rules, the age and the last refresh of a masked project. Progress and errors require a \
        key that can also read the source.";
    let checks = "Checks masking rules against this project, or proposes rules for it.";
    let creates = "Creates a masked project from this project, and starts its first copy.";
    let refreshes = "Starts a refresh of a masked project. New rules and approvals require a key for the source too.";
    let cancels = "Cancels the running refresh. Requires a key for the source too.";
    let schedules = "Sets the interval of refreshes. Requires a key for the source too.";
    Routes::default()
        .at("/projects/{project}/masking", get(shows, show).needs(Right::Read))
        .at("/projects/{project}/masking/check", post(checks, check).needs(Right::Read))
        .at("/projects/{project}/masking/copies", post(creates, create).needs(Right::Write))
        .at("/projects/{project}/masking/refresh", post(refreshes, refresh).needs(Right::Write))
        .at("/projects/{project}/masking/cancel", post(cancels, cancel).needs(Right::Write))
        .at("/projects/{project}/masking/schedule", put(schedules, schedule).needs(Right::Write))
}

async fn show(State(parts): Server, Path(id): Id) -> Result<Json<MaskingStatus>, Problem> {
    Ok(Json(MaskingStatus { masking: parts.masked.show(id).await? }))
}

async fn check(
    State(parts): Server,
    Path(id): Id,
    JsonBody(wanted): JsonBody<CheckMasking>,
) -> Result<Json<MaskingCheck>, Problem> {
    own_branches::check(&parts.store, &id, wanted.branch.as_deref()).await?;
    run_to_completion(async move { parts.masked.check(id, wanted).await }).await.map(Json)
}

async fn create(
    State(parts): Server,
    Path(id): Id,
    JsonBody(wanted): JsonBody<NewMasking>,
) -> Result<New<Masking>, Problem> {
    run_to_completion(async move { parts.masked.create(id, wanted).await }).await.map(New)
}

async fn refresh(State(parts): Server, Path(id): Id, JsonBody(wanted): JsonBody<RefreshMasking>) -> Shown {
    run_to_completion(async move { parts.masked.refresh(id, wanted).await }).await.map(Json)
}

async fn cancel(State(parts): Server, Path(id): Id) -> Shown {
    parts.masked.cancel(id).await.map(Json)
}

async fn schedule(State(parts): Server, Path(id): Id, JsonBody(wanted): JsonBody<MaskingSchedule>) -> Shown {
    parts.masked.set_schedule(id, wanted.every_s).await.map(Json)
}
