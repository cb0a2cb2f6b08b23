//! `/ogel/v1`: a role on all branches of a project.

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{Branch, Record, find, problem::Problem};
use ogel_api::{
    roles::{ReplacePasswords, RevokedRole, RoleBranches},
    v2::Right,
};
use ogel_service::http::described::{get, post};

use super::{Routes, Server, roles::Name, run_to_completion};
use crate::{audit, request::JsonBody};

type Names = Path<(String, Name)>;

pub fn routes() -> Routes {
    let removes = "Removes a role from all branches, including deleted ones and any that are restored later.";
    let replaces = "Replaces a role's password on all branches. Branches with different passwords get different ones.";
    Routes::default()
        .at(
            "/projects/{project}/roles/{role}",
            get("Lists the branches that have a role.", list)
                .needs(Right::Read)
                .delete(removes, remove)
                .needs(Right::Write),
        )
        .at("/projects/{project}/roles/{role}/reset_password", post(replaces, replace_password).needs(Right::Write))
}

async fn list(State(parts): Server, Path((project, Name(role))): Names) -> Result<Json<RoleBranches>, Problem> {
    let query = "SELECT branch.* FROM branch JOIN role ON role.branch = branch.id
                 WHERE project = ? AND role.name = ? ORDER BY branch.rowid";
    let found = parts.store.with(move |tx| Branch::all(tx, query, [find::project(tx, &project)?.id, role])).await?;
    Ok(Json(RoleBranches { branches: found.into_iter().map(|branch| branch.name).collect() }))
}

async fn remove(State(parts): Server, Path((project, Name(role))): Names) -> Result<Json<RevokedRole>, Problem> {
    run_to_completion(async move { parts.roles.remove_everywhere(&project, &role).await }).await.map(Json)
}

async fn replace_password(
    State(parts): Server,
    Path((project, Name(role))): Names,
    JsonBody(ReplacePasswords { branch }): JsonBody<ReplacePasswords>,
) -> Result<Json<RevokedRole>, Problem> {
    let named = branch.unwrap_or_else(|| find::DEFAULT.into());
    let branch = parts.store.with(move |tx| find::meant(tx, &find::project(tx, &project)?.id, &named)).await?;
    let replaced = run_to_completion(async move {
        let id = branch.id.clone();
        let report = parts.roles.replace_password_everywhere(branch, &role).await?;
        Ok((report, parts.store.with(move |tx| find::role(tx, &id, &role)).await?))
    });
    let (report, role) = replaced.await?;
    audit::note_password(&role);
    Ok(Json(report))
}
