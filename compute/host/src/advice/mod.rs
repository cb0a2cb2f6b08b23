//! Advice on the databases of a compute, see `ogel_api::advice`.
//!
//! - `read`: reads the `facts` from catalogs and statistics.
//! - `rules`, with `index_rules`: turns facts into findings. Pure.
//! - `workload`: reads the recorded statements and writes.
//! - `measure`: builds and measures indexes on a temporary compute.

mod facts;
mod index_rules;
mod measure;
mod read;
mod rules;
mod workload;

use std::sync::Arc;

use axum::{
    Json,
    extract::{DefaultBodyLimit, Path, State},
};
use ogel_api::advice::{Advice, AdviceSpec, IndexUse, MeasureSpec, Measurement, Workload};
use ogel_service::http::{
    ApiError, Sent,
    described::{Routes, get, post},
};

use super::computes::Host;

type Server = State<Arc<Host>>;

const MAX_WORKLOAD_BYTES: usize = 64 << 20;

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default()
        .at("/v1/computes/{id}/advice", post("Applies the rules of the advice, and changes nothing.", advise))
        .at("/v1/computes/{id}/advice/index_use", get("Returns the time of each index's last scan.", index_use))
        .at("/v1/computes/{id}/advice/workload", get("Returns the recorded statements and writes.", workload))
        .at(
            "/v1/computes/{id}/advice/measure",
            post("Builds and measures indexes for statements, on a temporary compute.", measure)
                .get("Returns the current step of a measurement, or null.", step),
        )
        .wrap(|router| router.layer(DefaultBodyLimit::max(MAX_WORKLOAD_BYTES)))
}

async fn advise(State(host): Server, Path(id): Path<String>, body: Sent<AdviceSpec>) -> Result<Json<Advice>, ApiError> {
    let spec = body.read(r#"send {"unused_days": 7, "branch_age_s": SECONDS, "replicas": []}"#)?;
    let socket = host.socket(&id)?;
    Ok(Json(rules::advise(&read::facts(&socket.path()).await?, &spec)))
}

async fn index_use(State(host): Server, Path(id): Path<String>) -> Result<Json<IndexUse>, ApiError> {
    let socket = host.socket(&id)?;
    Ok(Json(index_rules::index_use(&read::facts(&socket.path()).await?)))
}

async fn workload(State(host): Server, Path(id): Path<String>) -> Result<Json<Workload>, ApiError> {
    let socket = host.socket(&id)?;
    workload::read(&socket.path()).await.map(Json)
}

async fn measure(
    State(host): Server,
    Path(id): Path<String>,
    body: Sent<MeasureSpec>,
) -> Result<Json<Measurement>, ApiError> {
    let spec = body.read(r#"send {"workload": {…}, "time_limit_s": 600, "disk_limit_mb": 10240}"#)?;
    let socket = host.socket(&id)?;
    measure::run(&id, &socket.path(), &spec).await.map(Json)
}

async fn step(Path(id): Path<String>) -> Json<Option<String>> {
    Json(measure::progress::step(&id))
}
