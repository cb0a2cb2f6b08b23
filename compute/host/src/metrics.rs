//! What a host counts, and what its computes do: nobody else reaches their ports.

use std::{fmt, sync::Arc};

use axum::{
    Json,
    extract::{Path, Query, Request, State, rejection::QueryRejection},
    http::{Method, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use compute_http::pg_metrics::{ASKS_ANEW, ASKS_FOR_WORK, text};
use nix::sys::statvfs::statvfs;
use ogel_api::busy::Busy;
use ogel_process::node::Phase;
use ogel_service::{
    http::{
        ApiError, asked,
        described::{Answers, Operation},
    },
    memory,
    metrics::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType},
};
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use super::computes::Host;

const TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics of a compute.
pub struct OpenMetrics(String);

impl IntoResponse for OpenMetrics {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, TYPE)], self.0).into_response()
    }
}

impl Answers for OpenMetrics {
    fn describe(operation: &mut Operation) {
        operation.answer("200", "Metrics.", TYPE, json!({ "type": "string" }));
    }
}

/// Options of a metrics request.
#[derive(Deserialize, ToSchema)]
pub struct Asked {
    /// Collect current values instead of returning cached ones.
    #[serde(default)]
    fresh: bool,
}

/// All that a compute tells.
pub async fn of_compute(
    State(host): State<Arc<Host>>,
    Path(id): Path<String>,
    query: Result<Query<Asked>, QueryRejection>,
) -> Result<OpenMetrics, ApiError> {
    let query: &[_] = if is_fresh(query)? { &[ASKS_ANEW] } else { &[] };
    ask(&host, &id, query).await.map(OpenMetrics)
}

pub async fn busy(
    State(host): State<Arc<Host>>,
    Path(id): Path<String>,
    query: Result<Query<Asked>, QueryRejection>,
) -> Result<Json<Busy>, ApiError> {
    // A compute that was started by the release before knows only the first.
    let query: &[_] = if is_fresh(query)? { &[ASKS_ANEW, ASKS_FOR_WORK] } else { &[] };
    Ok(Json(Busy::from_metrics(&ask(&host, &id, query).await?)))
}

fn is_fresh(query: Result<Query<Asked>, QueryRejection>) -> Result<bool, ApiError> {
    asked(query, "use ?fresh=true, or omit the parameter").map(|Asked { fresh }| fresh)
}

async fn ask(host: &Host, id: &str, query: &[(&str, &str)]) -> Result<String, ApiError> {
    host.http.get_text(&host.running(id)?.address(), "/metrics", query).await
}

/// Metrics are for everybody, also those of computes. Who shows no token is not told which roles and applications there are.
pub async fn open(State(host): State<Arc<Host>>, request: Request, next: Next) -> Response {
    let is_known = request.headers().contains_key(header::AUTHORIZATION);
    let id = request.uri().path().strip_prefix("/v1/computes/").and_then(|rest| rest.strip_suffix("/metrics"));
    let Some(id) = id.filter(|_| !is_known && request.method() == Method::GET) else {
        return next.run(request).await;
    };
    ask(&host, id, &[]).await.map(|all| OpenMetrics(text::without_people(&all))).into_response()
}

/// Numbers of the host itself, read when somebody asks.
pub struct HostMetrics(pub Arc<Host>);

impl fmt::Debug for HostMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostMetrics")
    }
}

impl Collector for HostMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut gauge = |name, help, value: &dyn Fn() -> u64| {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value())
        };
        gauge("ogel_host_memory_bytes", "Total memory of the machine or container", &memory::total_bytes)?;
        gauge("ogel_host_available_bytes", "Memory available for additional computes", &memory::available_bytes)?;
        if let Ok(disk) = statvfs(&self.0.folder("")) {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
            gauge("ogel_host_disk_bytes", "Size of the disk that computes use", &|| bytes(disk.blocks()))?;
            gauge("ogel_host_disk_free_bytes", "Free space on the disk that computes use", &|| {
                bytes(disk.blocks_available())
            })?;
        }
        let states = self.0.phases();
        let help = "Computes by state";
        let mut family = encoder.encode_descriptor("ogel_host_computes", help, None, MetricType::Gauge)?;
        for (state, phases) in [
            ("running", &[Phase::Running][..]),
            ("restarting", &[Phase::Restarting, Phase::Frozen]),
            ("failed", &[Phase::Failed, Phase::Fenced, Phase::Stopped]),
        ] {
            let count = states.iter().filter(|phase| phases.contains(phase)).count() as u64;
            family.encode_family(&[("state", state)])?.encode_gauge(&count)?;
        }
        Ok(())
    }
}
