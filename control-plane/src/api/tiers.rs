//! `/ogel/v1`: what computes may hold in memory, and how projects stand with their budgets.

use axum::{
    Json,
    extract::{Path, State},
};
use ogel_api::{
    platform::{Budget, Histories, SetTier, Tier},
    v2::Right,
};
use ogel_service::http::described::get;

use super::{Routes, Sent, Server, whole};
use crate::problem::Problem;

pub fn routes() -> Routes {
    Routes::default()
        .at(
            "/projects/{project}/tier",
            get("What its computes may hold, and why.", show)
                .needs(Right::Read)
                .put("Sets that.", set)
                .needs(Right::Write),
        )
        .at("/habits", get("When databases were used in the last four weeks.", habits))
        .at(
            "/projects/{project}/budget",
            get("How it stands with what it may use in a month.", budget).needs(Right::Read),
        )
}

async fn show(State(plane): Server, Path(id): Path<String>) -> Result<Json<Vec<Tier>>, Problem> {
    plane.tiers(&id).await.map(Json)
}

async fn set(
    State(plane): Server,
    Path(id): Path<String>,
    Sent(SetTier { level, branch }): Sent<SetTier>,
) -> Result<Json<Vec<Tier>>, Problem> {
    let set = whole(async move {
        plane.set_tier(&id, branch, level).await?;
        plane.tiers(&id).await
    });
    set.await.map(Json)
}

async fn budget(State(plane): Server, Path(id): Path<String>) -> Result<Json<Budget>, Problem> {
    plane.budget(&id).await.map(Json)
}

async fn habits(State(plane): Server) -> Result<Json<Histories>, Problem> {
    plane.histories().await.map(Json)
}
