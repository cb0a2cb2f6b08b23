//! Endpoints: the computes of branches.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Endpoint, Record, find, problem::Problem};
use control_plane_core::{
    access,
    computes::quiesce,
    computes::start::Started,
    endpoints::SettingsOf,
    projects::restrictions::{self, Restricted},
};
use control_plane_operations::Parts;
use jiff::Timestamp;
use ogel_api::{
    host::StopOptions,
    reasons::ComputeReason,
    suspension::AcceptLoss,
    v2::{
        CreateEndpoint, Right, UpdateEndpoint,
        answers::{ChangedEndpoint, Endpoints, OneEndpoint},
        with_changes,
    },
};
use ogel_service::http::{
    New,
    described::{get, post},
};

use super::{Ids, QueryParams, Routes, Server, run_to_completion, view};
use crate::request::JsonBody;

pub fn routes() -> Routes {
    let endpoint = |rest: &str| format!("/projects/{{project}}/endpoints/{{endpoint}}{rest}");
    Routes::default()
        .at(
            "/projects/{project}/endpoints",
            get("Lists the endpoints of a project.", list)
                .needs(Right::Read)
                .post("Creates an endpoint.", create)
                .needs(Right::Write),
        )
        .at(
            &endpoint(""),
            get("Returns an endpoint.", show)
                .needs(Right::Read)
                .patch("Updates an endpoint.", update)
                .needs(Right::Write)
                .delete("Deletes an endpoint.", delete)
                .needs(Right::Write),
        )
        .at(&endpoint("/start"), post("Starts the compute of an endpoint.", start).needs(Right::Write))
        .at(&endpoint("/suspend"), post("Suspends the compute of an endpoint.", suspend).needs(Right::Write))
        .at(
            &endpoint("/restart"),
            post("Restarts the compute of an endpoint with its current settings.", restart).needs(Right::Write),
        )
        .at(
            "/projects/{project}/branches/{branch}/endpoints",
            get("Lists the endpoints of a branch.", list_of_branch).needs(Right::Read),
        )
}

async fn shown(parts: &Parts, project: &str, all: &[Endpoint]) -> Result<Json<Endpoints>, Problem> {
    Ok(Json(Endpoints { endpoints: view::endpoints(parts, project, all).await? }))
}

async fn done(
    parts: &Parts,
    project: &str,
    Started { endpoint, operation }: &Started,
) -> Result<ChangedEndpoint, Problem> {
    let operations = vec![view::operation(operation)];
    Ok(ChangedEndpoint { endpoint: view::endpoint(parts, project, endpoint).await?, operations, warning: None })
}

async fn list(State(parts): Server, Path(project): Path<String>) -> Result<Json<Endpoints>, Problem> {
    let id = project.clone();
    let found = parts.store.with(move |tx| {
        find::project(tx, &id)?;
        access::visible_endpoints(tx, &id)
    });
    shown(&parts, &project, &found.await?).await
}

async fn list_of_branch(State(parts): Server, Path((project, id)): Ids) -> Result<Json<Endpoints>, Problem> {
    let asked = project.clone();
    let found = parts.store.with(move |tx| {
        let branch = find::branch(tx, &asked, &id)?;
        Endpoint::all(tx, "SELECT * FROM endpoint WHERE branch = ? ORDER BY rowid", [&branch.id])
    });
    shown(&parts, &project, &found.await?).await
}

async fn show(State(parts): Server, Path((project, id)): Ids) -> Result<Json<OneEndpoint>, Problem> {
    let asked = project.clone();
    let (endpoint, _) = parts.store.with(move |tx| find::endpoint(tx, &asked, &id)).await?;
    Ok(Json(OneEndpoint { endpoint: view::endpoint(&parts, &project, &endpoint).await? }))
}

async fn create(
    State(parts): Server,
    Path(project): Path<String>,
    JsonBody(wanted): JsonBody<CreateEndpoint>,
) -> Result<New<ChangedEndpoint>, Problem> {
    let wanted = wanted.endpoint;
    let follows = control_plane_catalog::new::follows(&wanted.options);
    let branch = SettingsOf::Branch { project: project.clone(), branch: Some(wanted.branch_id.clone()), follows };
    parts.endpoints.check_settings(&wanted.options.settings.pg_settings, branch).await?;
    let (asked, of) = (parts.clone(), project.clone());
    let started =
        run_to_completion(async move { asked.endpoints.add(&of, &wanted.branch_id, &wanted.options).await }).await?;
    Ok(New(done(&parts, &project, &started).await?))
}

#[derive(serde::Deserialize, utoipa::ToSchema)]
struct UpdateOptions {
    /// Skip the rules for settings on a shared host. Counts only for a direct port, with an unlimited key.
    #[serde(default)]
    unchecked: bool,
}

/// The compute takes other settings when it is started the next time.
async fn update(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(UpdateOptions { unchecked }): QueryParams<UpdateOptions>,
    JsonBody(wanted): JsonBody<UpdateEndpoint>,
) -> Result<Json<ChangedEndpoint>, Problem> {
    let changes = wanted.endpoint;
    let is_trusted = unchecked && parts.hosts.is_door(&id) && access::is_unlimited();
    let (replaces, merges) =
        (changes.settings.as_ref().map(|all| &all.pg_settings), changes.pg_settings_changes.as_ref());
    if replaces.is_some() && merges.is_some() {
        return Err(Problem::bad_request("cannot combine settings with pg_settings_changes; hint: omit one"));
    }
    if !is_trusted {
        let of = SettingsOf::Endpoint { project: project.clone(), id: id.clone() };
        parts.endpoints.check_update(replaces, merges, of).await?;
    }
    let _guard = parts.locks.take(&project).await;
    let asked = project.clone();
    let updated = parts.store.with(move |tx| {
        let (mut endpoint, branch) = find::endpoint(tx, &asked, &id)?;
        if changes.branch_id.is_some_and(|wanted| wanted != branch.id && wanted != branch.name) {
            return Err(Problem::rule(format!(
                "cannot move endpoint {id} to another branch; hint: create an endpoint on that branch"
            )));
        }
        if !endpoint.is_read_only && changes.suspend_timeout_seconds.is_some_and(|s| Some(s) != endpoint.suspend_s) {
            restrictions::check(tx, &asked, Restricted::SetIdleTimeout)?;
        }
        endpoint.settings = changes.settings.unwrap_or(endpoint.settings);
        endpoint.settings.pg_settings =
            with_changes(endpoint.settings.pg_settings, &changes.pg_settings_changes.unwrap_or_default());
        endpoint.min_cu = changes.autoscaling_limit_min_cu.or(endpoint.min_cu);
        endpoint.max_cu = changes.autoscaling_limit_max_cu.or(endpoint.max_cu);
        endpoint.suspend_s = changes.suspend_timeout_seconds.or(endpoint.suspend_s);
        endpoint.updated_at = Timestamp::now();
        endpoint.save(tx)?;
        Ok(endpoint)
    });
    let endpoint = view::endpoint(&parts, &project, &updated.await?).await?;
    Ok(Json(ChangedEndpoint { endpoint, operations: Vec::new(), warning: None }))
}

async fn delete(State(parts): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (parts.clone(), project.clone());
    let (deleted, warning) = run_to_completion(async move { asked.endpoints.delete(&of, &id).await }).await?;
    Ok(Json(ChangedEndpoint { warning, ..done(&parts, &project, &deleted).await? }))
}

async fn start(State(parts): Server, Path((project, id)): Ids) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (parts.clone(), project.clone());
    let started = run_to_completion(async move {
        let mut guard = asked.locks.take(&of).await;
        asked.starter.start_in(&mut guard, &of, &id, ComputeReason::UserStarted.text()).await
    });
    Ok(Json(done(&parts, &project, &started.await?).await?))
}

async fn suspend(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(AcceptLoss { accept_loss }): QueryParams<AcceptLoss>,
) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (parts.clone(), project.clone());
    let suspended = run_to_completion(async move {
        let _guard = asked.locks.take(&of).await;
        let (project, named) = (of.clone(), id.clone());
        let checked = asked.store.with(move |tx| match find::endpoint(tx, &project, &named)? {
            (endpoint, branch) if branch.is_default && !endpoint.is_read_only => {
                restrictions::check(tx, &project, Restricted::SuspendDefaultBranch)
            }
            _ => Ok(()),
        });
        checked.await?;
        let stop = asked.hosts.permit_stop(&id, accept_loss).await?;
        let suspended = asked.stopper.suspend_with(&of, &id, StopOptions { keep_cache: true }).await?;
        Ok((suspended, asked.hosts.warn_of_loss(stop)))
    });
    let (suspended, warning) = suspended.await?;
    Ok(Json(ChangedEndpoint { warning, ..done(&parts, &project, &suspended).await? }))
}

async fn restart(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(AcceptLoss { accept_loss }): QueryParams<AcceptLoss>,
) -> Result<Json<ChangedEndpoint>, Problem> {
    let (asked, of) = (parts.clone(), project.clone());
    let started = run_to_completion(async move {
        let mut guard = asked.locks.take(&of).await;
        let (project, named) = (of.clone(), id.clone());
        let (endpoint, _) = asked.store.with(move |tx| find::endpoint(tx, &project, &named)).await?;
        let stop = asked.hosts.permit_stop(&id, accept_loss).await?;
        let drain = async {
            let _compute = asked.locks.take_part(&id).await;
            quiesce::for_restart(&asked.hosts, &asked.pauses, &endpoint).await
        };
        let pause = match endpoint.is_awake {
            true => Some(asked.locks.share_with_wakes(&of, drain).await?),
            false => None,
        };
        asked.stopper.suspend_with(&of, &id, StopOptions { keep_cache: true }).await?;
        let warning = asked.hosts.warn_of_loss(stop);
        // Clients now wait for the project's lock.
        drop(pause);
        Ok((asked.starter.start_in(&mut guard, &of, &id, ComputeReason::UserStarted.text()).await?, warning))
    });
    let (started, warning) = started.await?;
    Ok(Json(ChangedEndpoint { warning, ..done(&parts, &project, &started).await? }))
}
