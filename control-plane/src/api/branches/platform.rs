//! `/ogel/v1`: branches as `ogel` works with them. `-` stands for the default branch.

use std::{convert::Infallible, time::Duration};

use axum::{
    Json,
    body::{Body, Bytes},
    extract::{Path, State},
    http::header,
    response::{IntoResponse, Response},
};
use control_plane_catalog::{Endpoint, Record, default_roles, find, problem::Problem};
use control_plane_core::{branches::Removed, computes::temporary::TemporaryCompute, roles::own_passwords};
use control_plane_operations::sql::database_and_role;
use futures::stream;
use ogel_api::{
    branches::{
        AskedStates, BranchStates, DeletedBranch, LookAtBranch, ReachBranch, Reached, ResetBranch, SeenBranch,
        SwitchedOff, WasReset,
    },
    copies::StartedWorkers,
    deleted::HowToDelete,
    suspension::AcceptLoss,
    v2::Right,
};
use ogel_service::http::described::{Answers, Operation, delete, get, post};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::{
    api::{Ids, QueryParams, Routes, Server, deleted::manner, run_to_completion, view},
    audit,
    request::JsonBody,
};

const NDJSON: &str = "application/x-ndjson";
/// A client whose machine has gone is noticed when it is told something.
const STILL_THERE: Duration = Duration::from_secs(15);

pub fn routes() -> Routes {
    let branch = |rest: &str| format!("/projects/{{project}}/branches/{{branch}}{rest}");
    let reach = "Returns the owner's connection details for a branch, and creates an endpoint if the branch has none.";
    let look = "Starts a read-only compute for a point-in-time query. The first line of the response contains the \
         connection details. The compute runs until the client closes the request.";
    let gone = "Deletes a branch. A branch preserved by a reset can be deleted even if it has child branches.";
    Routes::default()
        .at(&branch(""), delete(gone, delete_branch).needs(Right::Branches))
        .at(
            "/projects/{project}/states",
            get("Lists the branches of a project, including those preserved by resets.", states).needs(Right::Read),
        )
        .at(
            &branch("/reset"),
            post("Resets a branch, optionally preserving its previous state as another branch.", reset)
                .needs(Right::Branches),
        )
        .at(
            &branch("/start-workers"),
            post("Starts the paused background workers of a branch's extensions.", start_workers).needs(Right::Write),
        )
        .at(&branch("/reach"), post(reach, reach_branch).needs(Right::Branches))
        .at(
            &branch("/stop"),
            post("Stops the compute of a branch. Connections do not wake a stopped compute.", stop).needs(Right::Write),
        )
        .at(&branch("/look"), post(look, look_at).needs(Right::Read))
}

async fn states(
    State(parts): Server,
    Path(project): Path<String>,
    QueryParams(AskedStates { branch, pooled }): QueryParams<AskedStates>,
) -> Result<Json<BranchStates>, Problem> {
    let found = parts.branches.states(&project, branch).await?;
    let branches = found.into_iter().map(|found| {
        let mut state = found.state;
        let place = found.endpoint.zip(found.login);
        let address = if pooled { view::pooled_address } else { view::address };
        state.connection_string = place.map(|(endpoint, login)| address(&parts, &endpoint, &login));
        state
    });
    let branches = branches.collect();
    let tenant = parts.store.with(move |tx| Ok(find::project(tx, &project)?.tenant)).await?;
    Ok(Json(BranchStates { branches, tenant: Some(tenant), local_cluster: parts.config.local_cluster.is_some() }))
}

async fn delete_branch(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(how): QueryParams<HowToDelete>,
) -> Result<Json<DeletedBranch>, Problem> {
    let manner = manner(how)?;
    let Removed { branch, deletion, .. } =
        run_to_completion(async move { parts.branches.delete_branch_or_state(&project, &id, manner).await }).await?;
    let kept_until = deletion.is_kept().then_some(deletion.kept_until);
    Ok(Json(DeletedBranch { branch: branch.name, deleted: branch.timeline, kept_until }))
}

async fn reset(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<ResetBranch>,
) -> Result<Json<WasReset>, Problem> {
    run_to_completion(async move { parts.restorer.reset(&project, &id, wanted).await }).await.map(Json)
}

async fn start_workers(State(parts): Server, Path((project, id)): Ids) -> Result<Json<StartedWorkers>, Problem> {
    run_to_completion(async move { parts.restorer.start_workers(&project, &id).await }).await.map(Json)
}

/// These are not part of the body, because earlier releases reject unknown fields there.
#[derive(Deserialize, ToSchema)]
struct ReachOptions {
    /// The default role is the project's administrative role, instead of the owner of the database.
    #[serde(default)]
    admin: bool,
    /// If the role's password is not stored, return the connection string without it.
    #[serde(default)]
    optional_password: bool,
}

async fn reach_branch(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(ReachOptions { admin, optional_password }): QueryParams<ReachOptions>,
    JsonBody(ReachBranch { start, pooled, role, database }): JsonBody<ReachBranch>,
) -> Result<Json<Reached>, Problem> {
    let project_id = project.clone();
    let id = parts.store.with(move |tx| find::meant(tx, &project_id, &id)).await?.id;
    own_passwords::check_access(&parts.roles.superusers, &id).await?;
    if role.is_some() || database.is_some() {
        parts.known_roles.refresh_if_stale(&project, &id, Duration::ZERO).await?;
    }
    // The client acts on the state of the compute next.
    parts.direct_ports.refresh(&project).await?;
    let asked = parts.clone();
    let (branch, endpoint) =
        run_to_completion(async move { asked.endpoints.reach(&project, &id, start).await }).await?;
    let (of, compute) = (branch.clone(), endpoint.id.clone());
    let found = parts.store.with(move |tx| {
        let default_role = if admin { default_roles::for_operator } else { default_roles::for_application };
        let (database, role) = database_and_role(tx, &of, (database.as_deref(), role.as_deref()), default_role)?;
        let query = "SELECT * FROM endpoint WHERE id = ? AND is_off";
        Ok((database, role, Endpoint::one(tx, query, [&compute])?.is_some()))
    });
    let (database, role, is_off) = found.await?;
    audit::note_object("role", &role.name);
    let connection = view::connection_string(
        &parts,
        (&branch.project, &endpoint),
        (&role, &database.name),
        (pooled, optional_password),
    )?;
    Ok(Json(Reached {
        waiting_clients: parts.activity.waiting_clients.of(&endpoint.id),
        branch: branch.name,
        endpoint: endpoint.id,
        is_off,
        connection_string: connection.connection_uri,
    }))
}

async fn stop(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(AcceptLoss { accept_loss }): QueryParams<AcceptLoss>,
) -> Result<Json<SwitchedOff>, Problem> {
    run_to_completion(async move { parts.endpoints.switch_off(&project, &id, accept_loss).await }).await.map(Json)
}

/// A look, and the line that tells of it.
struct Seen(Bytes, TemporaryCompute);

impl IntoResponse for Seen {
    fn into_response(self) -> Response {
        // The look ends when the stream is dropped.
        let lines = stream::unfold((Some(self.0), self.1), |(first, look)| async move {
            let line = match first {
                Some(line) => line,
                None => match timeout(STILL_THERE, look.until_ended()).await {
                    Ok(()) => return None,
                    Err(_still_open) => Bytes::from_static(b"\n"),
                },
            };
            Some((Ok::<_, Infallible>(line), (None, look)))
        });
        ([(header::CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response()
    }
}

impl Answers for Seen {
    fn describe(operation: &mut Operation) {
        operation.answer_json::<SeenBranch>("200", "The first line of the response. Empty keepalive lines follow.");
    }
}

async fn look_at(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(LookAtBranch { at, direct }): JsonBody<LookAtBranch>,
) -> Result<Seen, Problem> {
    let asked = parts.clone();
    if direct {
        let look = run_to_completion(async move { asked.point_in_time.show_directly(&project, &id, at).await }).await?;
        return seen(format!("postgresql://postgres@{}/postgres", look.address), look);
    }
    let shown = run_to_completion(async move { asked.point_in_time.show(&project, &id, at).await }).await?;
    let (place, user) = match &parts.config.proxy {
        Some(proxy) => (proxy, format!("{}.{}", shown.role, shown.look.compute)),
        None => (&shown.look.address, shown.role.clone()),
    };
    let options = view::tls_option(&parts, place);
    let parts = [&user, &shown.password, &shown.database].map(|text| utf8_percent_encode(text, view::ESCAPED));
    let [user, password, database] = parts;
    seen(format!("postgresql://{user}:{password}@{place}/{database}{options}"), shown.look)
}

fn seen(connection_string: String, look: TemporaryCompute) -> Result<Seen, Problem> {
    let told = SeenBranch { lsn: look.lsn, connection_string };
    let mut line = serde_json::to_vec(&told).map_err(Problem::internal)?;
    line.push(b'\n');
    Ok(Seen(line.into(), look))
}
