//! Branches, snapshots and schemas.

mod platform;

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Record, Snapshot, find, problem::Problem};
use control_plane_core::{
    access,
    branches::{Removed, lineage},
    endpoints::SettingsOf,
    projects::restrictions::{self, Restricted},
};
use control_plane_operations::history::schema_diff;
use jiff::Timestamp;
use ogel_api::{
    deleted::HowToDelete,
    v2::{
        self, CreateBranch, Created, RestoreBranch, Right, UpdateBranch,
        answers::{
            Annotated, Annotation, Branches, ChangedBranch, Done, MadeSnapshot, OneBranch, Schema, SchemaDiff,
            Snapshots,
        },
    },
};
use ogel_service::http::{
    New,
    described::{self, get, post},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Ids, QueryParams, Routes, Server, deleted, own_branches, pages::page, projects::created, run_to_completion, view,
};
use crate::request::{JsonBody, NoBody};

pub use self::platform::routes as platform_routes;

pub fn routes() -> Routes {
    let branch = |rest: &str| format!("/projects/{{project}}/branches/{{branch}}{rest}");
    Routes::default()
        .at(
            "/projects/{project}/branches",
            get("Lists the branches of a project.", list)
                .needs(Right::Read)
                .post("Creates a branch from the current state, a point in time or an LSN.", create)
                .needs(Right::Branches),
        )
        .at(
            &branch(""),
            get("Returns a branch.", show)
                .needs(Right::Read)
                .patch("Updates a branch.", update)
                .needs(Right::Branches)
                .delete("Deletes a branch. By default, it can be undeleted for 7 days.", delete)
                .needs(Right::Branches),
        )
        .at(
            &branch("/restore"),
            post("Restores a branch to a point in its own history or in that of another branch.", restore)
                .needs(Right::Branches),
        )
        .at(&branch("/set_as_default"), post("Sets the project's default branch.", set_default).needs(Right::Write))
        .at(
            &branch("/schema"),
            get("Returns the schema of a database, optionally as of a point in time.", schema).needs(Right::Read),
        )
        .at(
            &branch("/compare_schema"),
            get("Returns the schema differences between two branches.", compare_schema).needs(Right::Read),
        )
        .at(&branch("/snapshot"), post("Creates a snapshot of a branch.", snapshot).needs(Right::Branches))
        .at(
            "/projects/{project}/snapshots",
            get("Lists the snapshots of a project.", list_snapshots).needs(Right::Read),
        )
        .at(
            "/projects/{project}/snapshots/{snapshot}",
            described::delete("Deletes a snapshot. By default, it can be undeleted for 7 days.", delete_snapshot)
                .needs(Right::Write),
        )
        .at(
            "/projects/{project}/snapshots/{snapshot}/restore",
            post("Creates a branch from a snapshot.", restore_snapshot).needs(Right::Branches),
        )
}

#[derive(Deserialize, ToSchema)]
struct Filter {
    search: Option<String>,
    /// Also list deleted branches that can be undeleted.
    include_deleted: Option<bool>,
    /// Without this and `sort_order`, branches are listed in order of creation.
    #[schema(inline)]
    sort_by: Option<SortBy>,
    /// Defaults to `desc`.
    #[schema(inline)]
    sort_order: Option<SortOrder>,
    limit: Option<u32>,
    /// The value of `pagination.next` in the previous response.
    cursor: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum SortBy {
    Name,
    CreatedAt,
    UpdatedAt,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum SortOrder {
    Asc,
    Desc,
}

fn sort(branches: &mut [v2::Branch], by: Option<SortBy>, order: Option<SortOrder>) {
    match (by, &order) {
        (None, None) => return,
        (Some(SortBy::Name), _) => branches.sort_by(|one, other| one.name.cmp(&other.name)),
        (Some(SortBy::CreatedAt), _) => branches.sort_by_key(|branch| branch.created_at),
        (Some(SortBy::UpdatedAt) | None, _) => branches.sort_by_key(|branch| branch.updated_at),
    }
    if !matches!(order, Some(SortOrder::Asc)) {
        branches.reverse();
    }
}

async fn list(
    State(parts): Server,
    Path(project): Path<String>,
    QueryParams(filter): QueryParams<Filter>,
) -> Result<Json<Branches>, Problem> {
    let branches = parts.store.with(move |tx| {
        find::project(tx, &project)?;
        let live = access::visible_branches(tx, &project)?;
        let hidden = if filter.include_deleted == Some(true) { deleted::branches(tx, &project)? } else { Vec::new() };
        Ok(live.iter().map(view::branch).chain(hidden).collect::<Vec<_>>())
    });
    let search = filter.search.unwrap_or_default();
    let is_wanted = |branch: &v2::Branch| branch.name.contains(&search) || branch.id.contains(&search);
    let mut branches: Vec<_> = branches.await?.into_iter().filter(is_wanted).collect();
    sort(&mut branches, filter.sort_by, filter.sort_order);
    let (branches, next) = page(branches, |branch| &branch.id, filter.cursor.as_deref(), filter.limit)?;
    let pagination = next.map(|next| ("next".to_owned(), next)).into_iter().collect();
    Ok(Json(Branches { branches, annotations: BTreeMap::new(), pagination }))
}

async fn create(
    State(parts): Server,
    Path(project): Path<String>,
    JsonBody(wanted): JsonBody<CreateBranch>,
) -> Result<New<Created>, Problem> {
    if wanted.branch.protected {
        access::check(Right::Write, "protect a branch")?;
    }
    for endpoint in &wanted.endpoints {
        if !endpoint.settings.pg_settings.is_empty() {
            access::check(Right::Write, "set PostgreSQL parameters")?;
        }
        let follows = control_plane_catalog::new::follows(endpoint);
        let of = SettingsOf::Branch { project: project.clone(), branch: wanted.branch.parent_id.clone(), follows };
        parts.endpoints.check_settings(&endpoint.settings.pg_settings, of).await?;
    }
    let asked = parts.clone();
    let made = run_to_completion(async move { asked.branches.create(&project, wanted).await }).await?;
    created(&parts, None, made).await.map(New)
}

async fn show(State(parts): Server, Path((project, id)): Ids) -> Result<Json<OneBranch>, Problem> {
    let branch = parts.store.with(move |tx| find::branch(tx, &project, &id)).await?;
    let object = Annotated { r#type: "console/branch".into(), id: branch.id.clone() };
    let annotation = Annotation { object, value: BTreeMap::new() };
    Ok(Json(OneBranch { branch: view::branch(&branch), annotation }))
}

async fn update(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<UpdateBranch>,
) -> Result<Json<ChangedBranch>, Problem> {
    let changes = wanted.branch;
    if changes.protected == Some(true) {
        access::check(Right::Write, "protect a branch")?;
    }
    let _guard = parts.locks.take(&project).await;
    let updated = parts.store.with(move |tx| {
        let mut branch = find::branch(tx, &project, &id)?;
        access::check_branch(tx, &branch)?;
        if let Some(name) = &changes.name {
            restrictions::check_branch_name(tx, &project, name)?;
            if branch.is_default && *name != branch.name {
                restrictions::check(tx, &project, Restricted::RenameDefaultBranch)?;
            }
        }
        if changes.own_passwords.is_some_and(|wanted| wanted != branch.has_own_passwords) {
            return Err(Problem::rule(format!(
                "cannot change own_passwords of branch {}; hint: set it when you create a branch",
                branch.name
            )));
        }
        let (end_before, was_protected) = (branch.expires_at, branch.is_protected);
        branch.name = changes.name.unwrap_or(branch.name);
        branch.is_protected = changes.protected.unwrap_or(branch.is_protected);
        branch.expires_at = changes.expires_at.unwrap_or(branch.expires_at);
        if branch.expires_at.is_some() && branch.is_default {
            return Err(Problem::rule(format!("branch {} is the default branch, which cannot expire", branch.name)));
        }
        branch.updated_at = Timestamp::now();
        let is_expired = branch.expires_at.is_some_and(|at| at <= branch.updated_at);
        if was_protected && !branch.is_protected && is_expired && branch.expires_at == end_before {
            return Err(Problem::rule(format!(
                "cannot unprotect branch {}: it has expired, and would be deleted at once; hint: first change or \
                 remove its expiration time with `ogel branch expire`",
                branch.name
            )));
        }
        branch.save(tx)?;
        lineage::move_end_of_states(tx, &branch, end_before)?;
        Ok(branch)
    });
    Ok(Json(ChangedBranch { branch: view::branch(&updated.await?), operations: Vec::new() }))
}

async fn delete(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(how): QueryParams<HowToDelete>,
) -> Result<Json<ChangedBranch>, Problem> {
    let manner = deleted::manner(how)?;
    let Removed { branch, deletion, operation } =
        run_to_completion(async move { parts.branches.delete(&project, &id, manner).await }).await?;
    let operations = vec![view::operation(&operation)];
    Ok(Json(ChangedBranch { branch: deleted::hidden_branch(&branch, &deletion), operations }))
}

async fn restore(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<RestoreBranch>,
) -> Result<Json<ChangedBranch>, Problem> {
    let made = run_to_completion(async move { parts.restorer.restore(&project, &id, wanted).await }).await?;
    Ok(Json(ChangedBranch { branch: view::branch(&made.branch), operations: view::operations(&made.operations) }))
}

async fn set_default(State(parts): Server, Path((project, id)): Ids) -> Result<Json<ChangedBranch>, Problem> {
    let _guard = parts.locks.take(&project).await;
    let updated = parts.store.with(move |tx| {
        restrictions::check(tx, &project, Restricted::ReplaceDefaultBranch)?;
        let mut branch = find::branch(tx, &project, &id)?;
        if branch.expires_at.is_some() {
            return Err(Problem::rule(format!(
                "cannot make branch {} the default, because it expires; hint: remove its expiration time first",
                branch.name
            )));
        }
        tx.execute("UPDATE branch SET is_default = 0 WHERE project = ?", [&project])?;
        (branch.is_default, branch.updated_at) = (true, Timestamp::now());
        branch.save(tx)?;
        Ok(branch)
    });
    Ok(Json(ChangedBranch { branch: view::branch(&updated.await?), operations: Vec::new() }))
}

#[derive(Deserialize, ToSchema)]
struct SchemaQuery {
    db_name: String,
    lsn: Option<String>,
    timestamp: Option<String>,
}

async fn schema(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(asked): QueryParams<SchemaQuery>,
) -> Result<Json<Schema>, Problem> {
    let SchemaQuery { db_name, lsn, timestamp } = asked;
    let sql =
        run_to_completion(async move { parts.point_in_time.schema(&project, &id, &db_name, (lsn, timestamp)).await })
            .await?;
    Ok(Json(Schema { sql }))
}

#[derive(Deserialize, ToSchema)]
struct CompareQuery {
    db_name: String,
    base_branch_id: Option<String>,
    lsn: Option<String>,
    timestamp: Option<String>,
    base_lsn: Option<String>,
    base_timestamp: Option<String>,
}

/// What a branch has changed beside another, its parent unless somebody names one.
async fn compare_schema(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(asked): QueryParams<CompareQuery>,
) -> Result<Json<SchemaDiff>, Problem> {
    let (of, name) = (project.clone(), id.clone());
    let parent = parts.store.with(move |tx| Ok(find::branch(tx, &of, &name)?.parent)).await?;
    let base = asked.base_branch_id.or(parent);
    let base = base.ok_or_else(|| {
        Problem::rule(format!("branch {id} has no parent to compare with; hint: specify base_branch_id"))
    })?;
    own_branches::check(&parts.store, &project, Some(&base)).await?;
    let (then, now) = ((asked.base_lsn, asked.base_timestamp), (asked.lsn, asked.timestamp));
    let diff = run_to_completion(async move {
        let before = parts.point_in_time.schema(&project, &base, &asked.db_name, then).await?;
        let after = parts.point_in_time.schema(&project, &id, &asked.db_name, now).await?;
        Ok(schema_diff::unified((&base, &before), (&id, &after)))
    });
    Ok(Json(SchemaDiff { diff: diff.await? }))
}

#[derive(Deserialize, ToSchema)]
struct SnapshotQuery {
    name: Option<String>,
    lsn: Option<String>,
    timestamp: Option<String>,
}

async fn snapshot(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(asked): QueryParams<SnapshotQuery>,
    _: NoBody,
) -> Result<Json<MadeSnapshot>, Problem> {
    let SnapshotQuery { name, lsn, timestamp } = asked;
    let made =
        run_to_completion(async move { parts.snapshots.create(&project, &id, name, (lsn, timestamp)).await }).await?;
    Ok(Json(MadeSnapshot { snapshot: view::snapshot(&made.0), operations: vec![view::operation(&made.1)] }))
}

async fn list_snapshots(State(parts): Server, Path(project): Path<String>) -> Result<Json<Snapshots>, Problem> {
    let snapshots = parts.store.with(move |tx| {
        find::project(tx, &project)?;
        Snapshot::all(tx, "SELECT * FROM snapshot WHERE project = ? ORDER BY created_at", [&project])
    });
    Ok(Json(Snapshots { snapshots: snapshots.await?.iter().map(view::snapshot).collect() }))
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct RestoreSnapshot {
    name: Option<String>,
    finalize_restore: bool,
}

#[derive(Deserialize, ToSchema)]
struct RestoreSnapshotQuery {
    /// Used if the body has no name.
    name: Option<String>,
}

async fn restore_snapshot(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(query): QueryParams<RestoreSnapshotQuery>,
    JsonBody(wanted): JsonBody<RestoreSnapshot>,
) -> Result<Json<Created>, Problem> {
    let RestoreSnapshot { name, finalize_restore } = wanted;
    if finalize_restore {
        let next =
            "restore it as a new branch, then restore the target from that branch with POST …/branches/ID/restore";
        return Err(Problem::rule(format!("cannot restore a snapshot directly onto an existing branch; hint: {next}")));
    }
    let asked = parts.clone();
    let made =
        run_to_completion(async move { asked.snapshots.restore(&project, &id, name.or(query.name)).await }).await?;
    created(&parts, None, made).await.map(Json)
}

async fn delete_snapshot(
    State(parts): Server,
    Path((project, id)): Ids,
    QueryParams(how): QueryParams<HowToDelete>,
) -> Result<Json<Done>, Problem> {
    let manner = deleted::manner(how)?;
    let operation = run_to_completion(async move { parts.snapshots.delete(&project, &id, manner).await }).await?;
    Ok(Json(Done { operations: vec![view::operation(&operation)] }))
}
