//! Endpoints: the computes of branches.

use axum::{
    Json,
    extract::{Path, State},
};
use jiff::Timestamp;
use ogel_api::v2::{
    CreateEndpoint, Right, UpdateEndpoint,
    answers::{ChangedEndpoint, Endpoints, OneEndpoint},
};
use ogel_service::http::{
    New,
    described::{get, post},
};

use super::{Ids, Plane, Routes, Sent, Server, view, whole};
use crate::{
    plane::{self, Started},
    problem::Problem,
    store::{Endpoint, Record},
};

/// Why no request sets when a compute of the local project sleeps.
pub const SLEEP_OF_DOORS: &str =
    "its branches sleep as `ogel up --sleep-after SECONDS` says, all alike, and main does not";

pub fn routes() -> Routes {
    let endpoint = |rest: &str| format!("/projects/{{project}}/endpoints/{{endpoint}}{rest}");
    Routes::default()
        .at(
            "/projects/{project}/endpoints",
            get("All endpoints.", list).needs(Right::Read).post("Makes an endpoint.", create).needs(Right::Write),
        )
        .at(
            &endpoint(""),
            get("An endpoint.", show)
                .needs(Right::Read)
                .patch("Changes an endpoint.", update)
                .needs(Right::Write)
                .delete("Deletes an endpoint.", delete)
                .needs(Right::Write),
        )
        .at(&endpoint("/start"), post("Starts its compute.", start).needs(Right::Write))
        .at(&endpoint("/suspend"), post("Puts its compute to sleep.", suspend).needs(Right::Write))
        .at(
            &endpoint("/restart"),
            post("Starts its compute anew, with the settings that it has now.", restart).needs(Right::Write),
        )
        .at(
            "/projects/{project}/branches/{branch}/endpoints",
            get("The endpoints of a branch.", list_of_branch).needs(Right::Read),
        )
}

fn shown(plane: &Plane, project: &str, all: &[Endpoint]) -> Json<Endpoints> {
    Json(Endpoints { endpoints: all.iter().map(|one| view::endpoint(plane, project, one)).collect() })
}

fn done(plane: &Plane, project: &str, Started { endpoint, operation }: &Started) -> ChangedEndpoint {
    let operations = vec![view::operation(operation)];
    ChangedEndpoint { endpoint: view::endpoint(plane, project, endpoint), operations }
}

async fn list(State(plane): Server, Path(project): Path<String>) -> Result<Json<Endpoints>, Problem> {
    let id = project.clone();
    let found = plane.store.with(move |tx| {
        plane::project(tx, &id)?;
        let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?) ORDER BY rowid";
        Endpoint::all(tx, query, [&id])
    });
    Ok(shown(&plane, &project, &found.await?))
}

async fn list_of_branch(State(plane): Server, Path((project, id)): Ids) -> Result<Json<Endpoints>, Problem> {
    let asked = project.clone();
    let found = plane.store.with(move |tx| {
        let branch = plane::branch(tx, &asked, &id)?;
        Endpoint::all(tx, "SELECT * FROM endpoint WHERE branch = ? ORDER BY rowid", [&branch.id])
    });
    Ok(shown(&plane, &project, &found.await?))
}

async fn show(State(plane): Server, Path((project, id)): Ids) -> Result<Json<OneEndpoint>, Problem> {
    let asked = project.clone();
    let (endpoint, _) = plane.store.with(move |tx| plane::endpoint(tx, &asked, &id)).await?;
    Ok(Json(OneEndpoint { endpoint: view::endpoint(&plane, &project, &endpoint) }))
}

async fn create(
    State(plane): Server,
    Path(project): Path<String>,
    Sent(wanted): Sent<CreateEndpoint>,
) -> Result<New<ChangedEndpoint>, Problem> {
    let wanted = wanted.endpoint;
    plane.check_settings(&wanted.options.settings.pg_settings).await?;
    let (asked, of) = (plane.clone(), project.clone());
    let started = whole(async move { asked.add_endpoint(&of, &wanted.branch_id, &wanted.options).await }).await?;
    Ok(New(done(&plane, &project, &started)))
}

/// The compute takes other settings when it is started the next time.
async fn update(
    State(plane): Server,
    Path((project, id)): Ids,
    Sent(wanted): Sent<UpdateEndpoint>,
) -> Result<Json<ChangedEndpoint>, Problem> {
    let changes = wanted.endpoint;
    if let Some(settings) = &changes.settings {
        plane.check_settings(&settings.pg_settings).await?;
    }
    let _turn = plane.turn(&project).await;
    if plane.hosts.is_door(&id) {
        let (asked, id) = (project.clone(), id.clone());
        let (door, _) = plane.store.with(move |tx| plane::endpoint(tx, &asked, &id)).await?;
        if changes.suspend_timeout_seconds.is_some_and(|seconds| Some(seconds) != door.suspend_s) {
            plane.check_not_local(&project, SLEEP_OF_DOORS)?;
        }
        if let Some(settings) = &changes.settings {
            plane.configure_local(&project, Some(&door.branch), &settings.pg_settings).await?;
        }
    }
    let asked = project.clone();
    let updated = plane.store.with(move |tx| {
        let (mut endpoint, _) = plane::endpoint(tx, &asked, &id)?;
        endpoint.settings = changes.settings.unwrap_or(endpoint.settings);
        endpoint.min_cu = changes.autoscaling_limit_min_cu.or(endpoint.min_cu);
        endpoint.max_cu = changes.autoscaling_limit_max_cu.or(endpoint.max_cu);
        endpoint.suspend_s = changes.suspend_timeout_seconds.or(endpoint.suspend_s);
        endpoint.updated_at = Timestamp::now();
        endpoint.save(tx)?;
        Ok(endpoint)
    });
    let endpoint = view::endpoint(&plane, &project, &updated.await?);
    Ok(Json(ChangedEndpoint { endpoint, operations: Vec::new() }))
}

async fn delete(State(plane): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (plane.clone(), project.clone());
    let deleted = whole(async move { asked.delete_endpoint(&of, &id).await }).await?;
    Ok(Json(done(&plane, &project, &deleted)))
}

async fn start(State(plane): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (plane.clone(), project.clone());
    let started = whole(async move {
        let _turn = asked.turn(&of).await;
        asked.start(&of, &id, "somebody has started it").await
    });
    Ok(Json(done(&plane, &project, &started.await?)))
}

async fn suspend(State(plane): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (plane.clone(), project.clone());
    let suspended = whole(async move {
        let _turn = asked.turn(&of).await;
        let (project, named) = (of.clone(), id.clone());
        let (endpoint, branch) = asked.store.with(move |tx| plane::endpoint(tx, &project, &named)).await?;
        if branch.is_default && !endpoint.is_read_only {
            asked.check_not_local(&of, "its branch main does not sleep; `ogel compute stop main` stops it")?;
        }
        asked.suspend(&of, &id).await
    });
    Ok(Json(done(&plane, &project, &suspended.await?)))
}

async fn restart(State(plane): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (plane.clone(), project.clone());
    let started = whole(async move {
        let _turn = asked.turn(&of).await;
        asked.suspend(&of, &id).await?;
        asked.start(&of, &id, "somebody has started it").await
    });
    Ok(Json(done(&plane, &project, &started.await?)))
}
