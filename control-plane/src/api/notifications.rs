//! `/ogel/v1`: the destinations of notifications. No route names a permission level, so all of them require an
//! unrestricted key (G6).

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::problem::Problem;
use ogel_api::notifications::{AddedDestination, Destination, DestinationTest, Destinations, NewDestination};
use ogel_service::http::{
    New,
    described::{delete, get, post},
};

use super::{Routes, Server};
use crate::{
    audit,
    request::{JsonBody, NoBody},
};

type Id = Path<String>;

pub fn routes() -> Routes {
    let lists = "Lists the destinations of notifications, without their URLs.";
    let adds = "Adds a destination. A webhook's signing secret is returned only in this response.";
    let tests = "Sends a test message or a heartbeat, and reports whether the destination accepted it.";
    let enables = "Enables a destination after a restore or a takeover.";
    Routes::default()
        .at("/notifications/destinations", get(lists, list).post(adds, add))
        .at("/notifications/destinations/{destination}", delete("Removes a destination.", remove))
        .at("/notifications/destinations/{destination}/test", post(tests, test))
        .at("/notifications/destinations/{destination}/enable", post(enables, enable))
}

fn number(id: &str) -> Result<i64, Problem> {
    id.parse().map_err(|_| Problem::bad_request("the ID of a destination must be a number"))
}

async fn list(State(parts): Server) -> Result<Json<Destinations>, Problem> {
    Ok(Json(Destinations { destinations: parts.notifications.list().await? }))
}

async fn add(
    State(parts): Server,
    JsonBody(wanted): JsonBody<NewDestination>,
) -> Result<New<AddedDestination>, Problem> {
    let added = parts.notifications.add(wanted).await?;
    audit::note_object("destination", &added.destination.id.to_string());
    added.destination.project.iter().for_each(|project| audit::note_object("project", project));
    Ok(New(added))
}

async fn remove(State(parts): Server, Path(id): Id) -> Result<Json<Destination>, Problem> {
    parts.notifications.remove(number(&id)?).await.map(Json)
}

async fn test(State(parts): Server, Path(id): Id, _: NoBody) -> Result<Json<DestinationTest>, Problem> {
    parts.notifications.test(number(&id)?).await.map(Json)
}

async fn enable(State(parts): Server, Path(id): Id, _: NoBody) -> Result<Json<Destination>, Problem> {
    parts.notifications.enable(number(&id)?).await.map(Json)
}
