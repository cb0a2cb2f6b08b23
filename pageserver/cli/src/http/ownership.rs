//! The orders by which a tenant changes its pageserver. `ogel_storage_api::ownership` has their sequence.

use axum::{
    Json,
    extract::{DefaultBodyLimit, Path, Query, State, rejection::QueryRejection},
};
use ogel_service::{
    handover::HandoverAdvice,
    http::{
        ApiError, Sent,
        described::{get, put},
        uninterrupted,
    },
};
use ogel_storage_api::{
    ownership::{
        Cache, CatchUp, ClaimAnswer, ClaimOrder, EARLIER_MAX_LAYERS, FollowTimelines, Node, Owner, Positions,
        SecondaryReport, Warmth,
    },
    retention::RetentionStatus,
};
use pageserver::{pageserver::OrderError, remote::AttachError};
use serde::Deserialize;
use utoipa::ToSchema;

use super::{Routes, Server, tenant_id, unavailable};

/// A list of two million layers fits.
const MAX_LIST_BYTES: usize = 256 << 20;

#[derive(Deserialize, ToSchema)]
struct CacheQuery {
    /// Lists more than the 10,000 layers that earlier releases accept.
    #[serde(default)]
    all: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EndSecondaryQuery {
    /// Also removes the local layer files.
    #[serde(default)]
    evict: bool,
}

pub(super) fn routes() -> Routes {
    let cache = get("List the tenant's local layer files, most recently read first.", cache)
        .put("Prefetch layer files from the object store without acquiring ownership.", warm);
    Routes::default()
        .at("/v1/tenant/{tenant}/cache", cache)
        .wrap(|router| router.layer(DefaultBodyLimit::max(MAX_LIST_BYTES)))
        .at("/v1/node", get("Get the pageserver's identity, disk usage and open tenants.", node))
        .at("/v1/retention", get("Get the retention period, and the retired timelines without branches.", retention))
        .at(
            "/v1/tenant/{tenant}/owner",
            get("Get the newest ownership record from the object store.", owner)
                .put("Acquire ownership with the next generation, fencing the current owner. Idempotent.", claim)
                .delete("Detach a tenant that another pageserver now owns.", let_go),
        )
        .at(
            "/v1/tenant/{tenant}/secondary",
            put("Keep the live layers of timelines on the local disk, without acquiring ownership.", begin_secondary)
                .delete("Stop being the tenant's secondary.", end_secondary),
        )
        .at(
            "/v1/tenant/{tenant}/pause",
            put("Upload in-memory data, then pause uploads. WAL ingestion and reads continue.", pause)
                .delete("Resume uploads.", resume),
        )
        .at(
            "/v1/tenant/{tenant}/positions",
            get("Get the last ingested LSN of each open timeline.", positions)
                .put("Open timelines, and wait up to two seconds for them to reach the given LSNs.", catch_up),
        )
}

fn refused(error: OrderError) -> ApiError {
    match error {
        OrderError::Unknown(_) => {
            ApiError::not_found(error, "correct the tenant id, or create a timeline in the tenant first")
        }
        OrderError::Elsewhere(_) => {
            ApiError::conflict(error, "send the request to the pageserver that owns the tenant")
        }
        OrderError::StillOurs(..) => ApiError::conflict(error, "move the tenant to another pageserver first"),
        OrderError::Store(AttachError::Damaged { .. }) => {
            ApiError::conflict(error, "restore that object from a backup")
        }
        OrderError::Store(_) => ApiError::unavailable(error, "check the object store, then repeat the request"),
        OrderError::Timeline(error) => unavailable(&error),
    }
}

/// Runs an order to its end even if its sender stops waiting.
async fn carry_out<T: Send + 'static>(
    order: impl Future<Output = Result<T, OrderError>> + Send + 'static,
) -> Result<Json<T>, ApiError> {
    uninterrupted(order).await?.map(Json).map_err(refused)
}

async fn retention(State(pageserver): Server) -> Json<RetentionStatus> {
    Json(pageserver.retention_status())
}

async fn node(
    State(pageserver): Server,
    query: Result<Query<HandoverAdvice>, QueryRejection>,
) -> Result<Json<Node>, ApiError> {
    pageserver.handover.advise(ogel_service::http::asked(query, "omit the query")?);
    Ok(Json(pageserver.node()))
}

async fn owner(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Owner>, ApiError> {
    pageserver.owner(tenant_id(&tenant)?).await.map(Json).map_err(refused)
}

async fn claim(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    body: Sent<ClaimOrder>,
) -> Result<Json<ClaimAnswer>, ApiError> {
    let tenant = tenant_id(&tenant)?;
    let order = body.read(r#"send {"after": GENERATION}; GET of this address tells the newest"#)?;
    carry_out(async move { pageserver.claim_on_order(tenant, order).await }).await
}

async fn let_go(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Owner>, ApiError> {
    let tenant = tenant_id(&tenant)?;
    carry_out(async move { pageserver.let_go(tenant).await }).await
}

async fn cache(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    query: Result<Query<CacheQuery>, QueryRejection>,
) -> Result<Json<Cache>, ApiError> {
    let (tenant, query) = (tenant_id(&tenant)?, ogel_service::http::asked(query, "use all=true, or omit the query")?);
    let listed = ogel_service::task::spawn_blocking(move || pageserver.cache_of(tenant)).await;
    let mut cache = listed.map_err(|error| ApiError::internal(error, "report this as a bug"))?;
    if !query.all {
        cache.layers.truncate(EARLIER_MAX_LAYERS);
    }
    Ok(Json(cache))
}

async fn begin_secondary(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    body: Sent<FollowTimelines>,
) -> Result<Json<SecondaryReport>, ApiError> {
    let (tenant, FollowTimelines { timelines }) = (tenant_id(&tenant)?, body.read(r#"send {"timelines": [ID]}"#)?);
    carry_out(async move { pageserver.begin_secondary(tenant, timelines).await }).await
}

async fn end_secondary(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    query: Result<Query<EndSecondaryQuery>, QueryRejection>,
) -> Result<Json<Node>, ApiError> {
    let (tenant, query) = (tenant_id(&tenant)?, ogel_service::http::asked(query, "use evict=true, or omit the query")?);
    carry_out(async move {
        pageserver.end_secondary(tenant, query.evict).await;
        Ok(pageserver.node())
    })
    .await
}

async fn warm(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    body: Sent<Cache>,
) -> Result<Json<Warmth>, ApiError> {
    let next =
        "use as the request body the layer list that a GET of this path returns on the tenant's current pageserver";
    let warmth = pageserver.warm(tenant_id(&tenant)?, body.read(next)?).await;
    warmth.map(Json).map_err(|error| ApiError::bad_request(error, next))
}

/// A sender that has stopped waiting may have given the move up, so this order ends with its request.
async fn pause(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Positions>, ApiError> {
    pageserver.pause(tenant_id(&tenant)?).await.map(Json).map_err(refused)
}

async fn resume(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Positions>, ApiError> {
    pageserver.resume(tenant_id(&tenant)?).await.map(Json).map_err(refused)
}

async fn positions(State(pageserver): Server, Path(tenant): Path<String>) -> Result<Json<Positions>, ApiError> {
    pageserver.positions(tenant_id(&tenant)?).await.map(Json).map_err(refused)
}

async fn catch_up(
    State(pageserver): Server,
    Path(tenant): Path<String>,
    body: Sent<CatchUp>,
) -> Result<Json<Positions>, ApiError> {
    let tenant = tenant_id(&tenant)?;
    let wanted = body.read(r#"send {"timelines": {ID: LSN}}, as GET of this address answers on the old owner"#)?;
    carry_out(async move { pageserver.catch_up(tenant, wanted).await }).await
}
