//! `/ogel/v1`: what databases did of late, and where Prometheus finds the metrics of all services.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{find, problem::Problem};
use control_plane_operations::series::MAX_MINUTES;
use ogel_api::{
    series::{AskedSeries, Series},
    v2::Right,
};
use ogel_service::http::described::get;

use super::{Ids, QueryParams, Routes, Server, optional, prometheus};

const DEFAULT_MINUTES: u32 = 60;
const SAMPLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

pub fn routes() -> Routes {
    Routes::default()
        .at(
            "/projects/{project}/branches/{branch}/series",
            get("Returns recent metrics of a branch's compute as time series.", show).needs(Right::Read),
        )
        .at(
            "/prometheus/targets",
            get("Lists Prometheus scrape targets: services and running computes.", prometheus::list),
        )
}

async fn show(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(asked): QueryParams<AskedSeries>,
) -> Result<Json<Series>, Problem> {
    let minutes = asked.minutes.unwrap_or(DEFAULT_MINUTES);
    if !(1..=MAX_MINUTES).contains(&minutes) {
        return Err(Problem::bad_request(format!(
            "minutes must be between 1 and {MAX_MINUTES}, because metrics are kept for 14 days"
        )));
    }
    let found = parts.store.with(move |tx| {
        find::project(tx, &project)?;
        find::branch(tx, &project, &id)
    });
    let branch = found.await?;
    let (series, sampled) = (parts.series.clone(), branch.clone());
    let sample = async move { series.sample_branch(&sampled).await };
    if let Err(problem) = optional::from_primary(&parts, &branch, ("current metrics", SAMPLE_TIMEOUT), sample).await {
        tracing::debug!(
            branch = branch.id,
            reason = problem.message,
            "could not sample current metrics; the chart ends at the previous sample"
        );
    }
    parts.series.read(&branch.id, minutes).await.map(Json)
}
