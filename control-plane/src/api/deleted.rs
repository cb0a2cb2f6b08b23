//! What was deleted: listed, taken back, or let go. `/api/v2` has projects and branches as the clients of the Neon API
//! ask for them.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Branch, Endpoint, Project, Record, deleted::Deletion, find, problem::Problem};
use control_plane_core::access;
use control_plane_operations::Parts;
use fleet::catalog::deletions::Manner;
use jiff::Timestamp;
use ogel_api::{
    deleted::{AllDeleted, AskedDeleted, Deleted, DeletedKind, HowToDelete, Undeleted},
    v2::{
        self, Recovery, Right,
        answers::{RecoveredBranch, RecoveredProject},
    },
};
use ogel_service::http::described::{delete, get, post};
use rusqlite::Transaction;

use super::{Ids, QueryParams, Routes, Server, run_to_completion, view};

pub fn routes() -> Routes {
    Routes::default()
        .at("/projects/{project}/recover", post("Undeletes a project.", recover_project).needs(Right::All))
        .at(
            "/projects/{project}/branches/{branch}/recover",
            post("Undeletes a branch by its ID.", recover_branch).needs(Right::Branches),
        )
}

pub fn platform_routes() -> Routes {
    let back = "Undeletes a project, branch or snapshot. A snapshot requires the permission level `write`, and a \
         project requires `all`.";
    Routes::default()
        .at(
            "/deleted",
            get("Lists the projects, branches and snapshots that can be undeleted.", list).needs(Right::Read),
        )
        .at(
            "/projects/{project}/deleted/{deleted}",
            delete("Permanently deletes a soft-deleted project, branch or snapshot.", purge).needs(Right::All),
        )
        .at("/projects/{project}/deleted/{deleted}/undelete", post(back, undelete).needs(Right::Branches))
}

/// How somebody wants something deleted, if that key may.
pub fn manner(how: HowToDelete) -> Result<Manner, Problem> {
    match how.hard_delete {
        true => access::check(Right::All, "delete permanently").map(|()| Manner::ForGood),
        false => Ok(Manner::Asked),
    }
}

/// The deletions that the caller may know of, the last one first.
fn seen(tx: &Transaction<'_>, project: Option<&str>, kind: Option<DeletedKind>) -> Result<Vec<Deletion>, Problem> {
    let query = "SELECT * FROM deletion WHERE ?1 IS NULL OR project = ?1 ORDER BY deleted_at DESC";
    let mut all = Deletion::all(tx, query, [project])?;
    all.retain(|one| access::sees(&one.project) && kind.is_none_or(|kind| kind == one.kind));
    if access::has_only_own_branches() {
        let is_own = |branches: Vec<Branch>| branches.iter().all(|branch| access::check_creator(branch).is_ok());
        all.retain(|one| one.kind == DeletedKind::Branch && one.branches(tx).is_ok_and(is_own));
    }
    Ok(all)
}

fn shown(deletion: Deletion, kib: Option<u64>) -> Deleted {
    let Deletion { id, kind, project, name, deleted_at, kept_until, by, .. } = deletion;
    Deleted { id, kind, name, project, deleted_at, kept_until, by, size_bytes: kib.map(|kib| kib.saturating_mul(1024)) }
}

async fn list(
    State(parts): Server,
    QueryParams(asked): QueryParams<AskedDeleted>,
) -> Result<Json<AllDeleted>, Problem> {
    let found = parts.store.with(move |tx| {
        let all = seen(tx, asked.project.as_deref(), asked.kind)?.into_iter();
        all.map(|one| one.kib(tx).map(|kib| shown(one, kib))).collect()
    });
    Ok(Json(AllDeleted { deleted: found.await?, keep_s: parts.config.keep_deleted_s }))
}

/// All deleted projects, as `/api/v2` lists them.
pub async fn projects(parts: &Parts) -> Result<Vec<v2::Project>, Problem> {
    let found = parts.store.with(|tx| {
        let all = seen(tx, None, Some(DeletedKind::Project))?.into_iter();
        all.map(|one| Ok((one.hidden_project(tx)?, one))).collect::<Result<Vec<_>, Problem>>()
    });
    let listed =
        found.await?.into_iter().filter_map(|(project, deletion)| Some(hidden_project(parts, &project?, &deletion)));
    Ok(listed.collect())
}

/// A project with its deletion, unless that was for good.
pub fn hidden_project(parts: &Parts, project: &Project, deletion: &Deletion) -> v2::Project {
    let recoverable_until = deletion.is_kept().then_some(deletion.kept_until);
    v2::Project { deleted_at: Some(deletion.deleted_at), recoverable_until, ..view::project(parts, project) }
}

/// The deleted branches of a project, as `/api/v2` lists them.
pub fn branches(tx: &Transaction<'_>, project: &str) -> Result<Vec<v2::Branch>, Problem> {
    let mut listed = Vec::new();
    for deletion in seen(tx, Some(project), Some(DeletedKind::Branch))? {
        listed.extend(deletion.branches(tx)?.iter().map(|branch| hidden_branch(branch, &deletion)));
    }
    Ok(listed)
}

/// A branch with its deletion, unless that was for good.
pub fn hidden_branch(branch: &Branch, deletion: &Deletion) -> v2::Branch {
    let Deletion { deleted_at, kept_until: recoverable_until, .. } = *deletion;
    let deletion_method = if deletion.has_expired { "ttl" } else { "user" }.to_owned();
    let recovery = deletion.is_kept().then_some(Recovery { deleted_at, recoverable_until, deletion_method });
    v2::Branch { name: deletion.name.clone(), recovery, ..view::branch(branch) }
}

async fn undelete(State(parts): Server, Path((project, id)): Ids) -> Result<Json<Undeleted>, Problem> {
    run_to_completion(async move { parts.deletions.undelete(&project, &id).await }).await.map(Json)
}

async fn purge(State(parts): Server, Path((project, id)): Ids) -> Result<Json<Deleted>, Problem> {
    let gone = run_to_completion(async move { parts.deletions.purge(&project, &id).await }).await?;
    Ok(Json(shown(Deletion { kept_until: Timestamp::now(), ..gone }, None)))
}

async fn recover_project(State(parts): Server, Path(id): Path<String>) -> Result<Json<RecoveredProject>, Problem> {
    let asked = parts.clone();
    let id = run_to_completion(async move { asked.deletions.undelete(&id, &id).await }).await?.id;
    let found = parts.store.with(move |tx| {
        Ok((find::project(tx, &id)?, Branch::all(tx, "SELECT * FROM branch WHERE project = ? ORDER BY rowid", [&id])?))
    });
    let (project, branches) = found.await?;
    let branches = branches.iter().map(view::branch).collect();
    Ok(Json(RecoveredProject { project: view::project(&parts, &project), branches }))
}

async fn recover_branch(State(parts): Server, Path((project, id)): Ids) -> Result<Json<RecoveredBranch>, Problem> {
    let (asked, of) = (parts.clone(), (project.clone(), id));
    let found = run_to_completion(async move {
        let (project, id) = of.clone();
        let deletion = asked.store.with(move |tx| Deletion::find(tx, &project, &id)).await?;
        deletion
            .filter(|one| one.kind == DeletedKind::Branch)
            .ok_or_else(|| Problem::not_found("deleted branch", &of.1))?;
        asked.deletions.undelete(&of.0, &of.1).await?;
        let endpoints = "SELECT * FROM endpoint WHERE branch = ? ORDER BY rowid";
        asked.store.with(move |tx| Ok((find::branch(tx, &of.0, &of.1)?, Endpoint::all(tx, endpoints, [&of.1])?))).await
    });
    let (branch, endpoints) = found.await?;
    let endpoints = view::endpoints(&parts, &project, &endpoints).await?;
    Ok(Json(RecoveredBranch { branch: view::branch(&branch), endpoints }))
}
