//! `/v1/doors`, see `ogel_api::doors`.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{
    Json,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use ogel_api::doors::{Door, DoorOrder, Doors, WantedDoors};
use ogel_service::{
    Shutdown,
    http::{
        ApiError, Sent, asked,
        described::{Routes, get, put},
        uninterrupted,
    },
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::list::{check, with_ports};
use crate::computes::Host;

type Server = State<(Arc<Host>, Shutdown)>;

/// How long a request waits for a change.
const LONGEST_WAIT: Duration = Duration::from_secs(20);

/// For a host that was started with `--own`.
pub fn routes(host: Arc<Host>, shutdown: Shutdown) -> Routes {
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
        .with_state((host, shutdown))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct After {
    /// Wait until the change number differs from this one.
    after: Option<u64>,
}

async fn list(
    State((host, shutdown)): Server,
    query: Result<Query<After>, QueryRejection>,
) -> Result<Json<Doors>, ApiError> {
    let After { after } = asked(query, "use ?after=NUMBER, or omit the parameter")?;
    let mut changes = host.ports.change.subscribe();
    tokio::select! {
        _ = tokio::time::timeout(LONGEST_WAIT, changes.wait_for(|now| Some(*now) != after)) => {}
        () = shutdown.wait() => {}
    }
    if shutdown.has_begun() || host.ports.are_closed() {
        return Err(ApiError::unavailable("the host is shutting down", "try again after it has restarted"));
    }
    // The number is read first, so that the client misses no change.
    let change = *changes.borrow();
    let (is_told, all) = (host.ports.is_listed.load(Ordering::Relaxed), host.all());
    let doors = with_ports(&all).into_iter();
    let doors = doors.map(|(entry, port)| (entry.id.clone(), port.describe(entry.node.state(), entry.http_port())));
    Ok(Json(Doors { change, is_told, doors: doors.collect(), events: host.ports.events.lock().clone().into() }))
}

/// What is begun is carried out when the one who asked goes away, too.
async fn whole<T: Send + 'static>(
    work: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> Result<T, ApiError> {
    uninterrupted(work)
        .await?
        .map_err(|error| ApiError::unavailable(format!("{error:#}"), "fix the cause and try again"))
}

async fn want(State((host, shutdown)): Server, body: Sent<WantedDoors>) -> Result<Json<Doors>, ApiError> {
    let WantedDoors { doors: wanted } = body.read(r#"send {"doors": {"compute-main": …}}"#)?;
    check(&wanted).map_err(|error| ApiError::bad_request(error, "correct the request"))?;
    let changed = host.clone();
    whole(async move { changed.set_ports(wanted).await }).await?;
    list(State((host, shutdown)), Ok(Query(After { after: None }))).await
}

async fn order(
    State((host, _)): Server,
    Path(id): Path<String>,
    body: Sent<DoorOrder>,
) -> Result<Json<Door>, ApiError> {
    let order = body.read(r#"send {"action": "start", "because": "a user started it"}"#)?;
    let unknown = ApiError::not_found(format!("compute {id} does not exist on this host"), "see GET /v1/doors");
    let done = whole(async move { host.order(&id, &order).await }).await?;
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

async fn end(State((host, _)): Server, query: Result<Query<How>, QueryRejection>) -> Result<Json<Ended>, ApiError> {
    let How { immediate } = asked(query, "use ?immediate=true, or omit the parameter")?;
    let cut_short = whole(async move { Ok(host.close_ports(immediate).await) }).await?;
    Ok(Json(Ended { cut_short }))
}
