//! What a timeline is stored in, and merging it now instead of when it is due.

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use ogel_service::http::{
    ApiError, asked,
    described::{get, post},
};
use pageserver::timeline::{CompactionReport, GcReport, LayerInfo, LayerSummary, Moment};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Routes, Server, find};

pub(super) fn routes() -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}/{rest}");
    Routes::default()
        .at(&timeline("layers"), get("List all layers, newest first.", layers))
        .at(&timeline("compact"), post("Compact the layers and wait for completion.", compact))
        .at(&timeline("gc"), post("Run garbage collection of expired leases and history.", gc))
}

#[derive(Serialize, ToSchema)]
struct Layers {
    summary: LayerSummary,
    layers: Vec<LayerInfo>,
    /// Partitions that wait for a local image.
    images_wanted: usize,
}

async fn layers(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<Layers>, ApiError> {
    let timeline = find(&pageserver, &tenant, &timeline).await?;
    Ok(Json(Layers {
        summary: timeline.layer_summary(),
        layers: timeline.layer_list(),
        images_wanted: timeline.local_images_due(),
    }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CompactQuery {
    /// Compact all layers, even if that is not needed.
    #[serde(default)]
    full: bool,
}

/// Merges layers and answers when nothing is left to merge.
async fn compact(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
    query: Result<Query<CompactQuery>, QueryRejection>,
) -> Result<Json<CompactionReport>, ApiError> {
    let CompactQuery { full } = asked(query, "specify ?full=true, or omit the parameter")?;
    let (timeline, shutdown) = (find(&pageserver, &tenant, &timeline).await?, pageserver.shutdown.clone());
    let stop = move || shutdown.has_begun();
    work(move || if full { timeline.compact_fully(&stop) } else { timeline.compact(&stop) }).await
}

/// Lets go of expired leases and of history that is not kept any more.
async fn gc(
    State(pageserver): Server,
    Path((tenant, timeline)): Path<(String, String)>,
) -> Result<Json<GcReport>, ApiError> {
    let (timeline, retention) = (find(&pageserver, &tenant, &timeline).await?, pageserver.retention());
    work(move || timeline.collect_garbage(&retention, Moment::now())).await
}

async fn work<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<Json<T>, ApiError> {
    let done = ogel_service::task::spawn_blocking(work).await.map_err(anyhow::Error::from).and_then(|done| done);
    let failed =
        |error| ApiError::internal(format!("{error:#}"), "see the pageserver's log and its disk, then try again");
    done.map(Json).map_err(failed)
}
