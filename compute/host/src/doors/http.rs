//! `/v1/doors`, see `ogel_api::doors`.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use ogel_api::doors::{Door, DoorOrder, Doors as AllDoors, WantedDoors};
use ogel_service::http::{
    ApiError, Sent, asked,
    described::{Routes, get, put},
    uninterrupted,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Doors;

type Server = State<Arc<Doors>>;

/// For a host that has branches of its machine's own.
pub fn routes(doors: Arc<Doors>) -> Routes {
    Routes::default()
        .at(
            "/v1/doors",
            get("Lists the computes that have a direct port.", list)
                .put(
                    "Replaces the set of computes that have a direct port, and responds when the change is applied.",
                    want,
                )
                .delete(
                    "Stops all computes that have a direct port and releases the ports, before the host shuts down.",
                    end,
                ),
        )
        .at("/v1/doors/{id}", put("Starts, suspends, stops or kills a compute that has a direct port.", order))
        .with_state(doors)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct After {
    /// Wait until the change number differs from this one.
    after: Option<u64>,
}

async fn list(State(doors): Server, query: Result<Query<After>, QueryRejection>) -> Result<Json<AllDoors>, ApiError> {
    let After { after } = asked(query, "use ?after=NUMBER, or omit the parameter")?;
    let ends = || ApiError::unavailable("the host is shutting down", "try again after it has restarted");
    doors.after(after).await.map(Json).ok_or_else(ends)
}

/// What is begun is carried out when the one who asked goes away, too.
async fn whole<T: Send + 'static>(
    work: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> Result<T, ApiError> {
    uninterrupted(work)
        .await?
        .map_err(|error| ApiError::unavailable(format!("{error:#}"), "fix the cause and try again"))
}

async fn want(State(doors): Server, body: Sent<WantedDoors>) -> Result<Json<AllDoors>, ApiError> {
    let WantedDoors { doors: wanted } = body.read(r#"send {"doors": {"compute-main": …}}"#)?;
    super::check(&wanted).map_err(|error| ApiError::bad_request(error, "correct the request"))?;
    let changed = doors.clone();
    whole(async move { changed.want(wanted).await }).await?;
    list(State(doors), Ok(Query(After { after: None }))).await
}

async fn order(State(doors): Server, Path(id): Path<String>, body: Sent<DoorOrder>) -> Result<Json<Door>, ApiError> {
    let order = body.read(r#"send {"action": "start", "because": "a user started it"}"#)?;
    let unknown = ApiError::not_found(format!("compute {id} does not exist on this host"), "see GET /v1/doors");
    let done = whole(async move { doors.order(&id, &order).await }).await?;
    done.map(Json).ok_or(unknown)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct How {
    /// Kill the computes instead of shutting them down cleanly.
    #[serde(default)]
    immediate: bool,
}

#[derive(Serialize, ToSchema)]
struct Ended {
    /// Computes that took too long to stop, and were killed.
    cut_short: Vec<String>,
}

async fn end(State(doors): Server, query: Result<Query<How>, QueryRejection>) -> Result<Json<Ended>, ApiError> {
    let How { immediate } = asked(query, "use ?immediate=true, or omit the parameter")?;
    let cut_short = whole(async move { Ok(doors.end(immediate).await) }).await?;
    Ok(Json(Ended { cut_short }))
}
