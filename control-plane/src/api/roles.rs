//! Roles and databases of branches.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{
    Branch, Database, Operation, Record, Role, default_roles, find, problem::Problem, revocations,
};
use control_plane_core::roles::own_passwords;
use control_plane_operations::Parts;
use ogel_api::{
    catalog::Change,
    v2::{
        self, CreateDatabase, CreateRole, Right, UpdateDatabase,
        answers::{ChangedDatabase, ChangedRole, OneDatabase, OneRole, Password, Roles},
    },
};
use ogel_service::http::{
    New,
    described::{get, post},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Ids, Routes, Server, optional, run_to_completion, view};
use crate::{audit, request::JsonBody};

type Names = Path<(String, String, Name)>;

/// The name of a role or a database in a path. Clients remove the segments `.` and `..`, so a name may be followed by
/// `%00`, which no name contains.
#[derive(Deserialize)]
#[serde(from = "String")]
pub struct Name(pub String);

impl From<String> for Name {
    fn from(segment: String) -> Self {
        Self(segment.trim_end_matches('\0').to_owned())
    }
}

/// Shorter than the console's timeout.
const REFRESH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(25);

pub fn routes() -> Routes {
    let branch = |rest: &str| format!("/projects/{{project}}/branches/{{branch}}/{rest}");
    let reveal = "Returns the password of a role, if the control plane has stored it.";
    Routes::default()
        .at(
            &branch("roles"),
            get("Lists the roles of a branch.", list_roles)
                .needs(Right::Read)
                .post("Creates a role.", create_role)
                .needs(Right::Write),
        )
        .at(
            &branch("roles/{role}"),
            get("Returns a role.", show_role)
                .needs(Right::Read)
                .delete("Deletes a role that owns no objects.", delete_role)
                .needs(Right::Write),
        )
        // Some clients ask by POST.
        .at(
            &branch("roles/{role}/reveal_password"),
            get(reveal, reveal_password).needs(Right::Branches).post(reveal, reveal_password).needs(Right::Branches),
        )
        .at(
            &branch("roles/{role}/reset_password"),
            post("Generates a new password for a role.", reset_password).needs(Right::Write),
        )
        .at(
            &branch("databases"),
            get("Lists the databases of a branch.", list_databases)
                .needs(Right::Read)
                .post("Creates a database.", create_database)
                .needs(Right::Write),
        )
        .at(
            &branch("databases/{database}"),
            get("Returns a database.", show_database)
                .needs(Right::Read)
                .patch("Changes the name or owner of a database.", update_database)
                .needs(Right::Write)
                .delete("Deletes a database and all its data.", delete_database)
                .needs(Right::Write),
        )
}

/// Finds a branch, and reads what SQL has changed of its roles and databases, unless a service has failed.
async fn refreshed(parts: &Parts, project: String, id: String) -> Result<Branch, Problem> {
    let branch = parts.store.with(move |tx| find::branch(tx, &project, &id)).await?;
    let (known, project, id) = (parts.known_roles.clone(), branch.project.clone(), branch.id.clone());
    let refresh = async move { known.refresh(&project, &id).await.map(drop) };
    let what = "recent changes of roles";
    optional::from_primary(parts, &branch, (what, REFRESH_TIMEOUT), refresh).await.map(|()| branch)
}

async fn list_roles(State(parts): Server, Path((project, id)): Ids) -> Result<Json<Roles>, Problem> {
    let branch = refreshed(&parts, project, id).await?;
    let found = parts
        .store
        .with(move |tx| Role::all(tx, "SELECT * FROM role WHERE branch = ? ORDER BY created_at, name", [&branch.id]));
    Ok(Json(Roles { roles: found.await?.iter().map(|role| view::role(role, None)).collect() }))
}

async fn find_role(parts: &Parts, (project, id, name): (String, String, String)) -> Result<Role, Problem> {
    let branch = refreshed(parts, project, id).await?;
    parts.store.with(move |tx| find::role(tx, &branch.id, &name)).await
}

async fn show_role(State(parts): Server, Path((project, id, Name(name))): Names) -> Result<Json<OneRole>, Problem> {
    Ok(Json(OneRole { role: view::role(&find_role(&parts, (project, id, name)).await?, None) }))
}

async fn reveal_password(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
) -> Result<Json<Password>, Problem> {
    let role = find_role(&parts, (project.clone(), id, name)).await?;
    own_passwords::check_access(&parts.roles.superusers, &role.branch).await?;
    let password = role.password.as_ref().and_then(|sealed| parts.vault.reveal(sealed));
    let password = password.ok_or_else(|| Problem::no_password(&project, &role.branch, &role.name))?;
    audit::note_password(&role);
    Ok(Json(Password { password }))
}

fn changed(role: &Role, password: Option<String>, operation: &Operation) -> ChangedRole {
    ChangedRole { role: view::role(role, password), operations: vec![view::operation(operation)] }
}

async fn create_role(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<CreateRole>,
) -> Result<New<ChangedRole>, Problem> {
    let wanted = wanted.role;
    let name = wanted.name.clone();
    if wanted.no_login {
        let changes = vec![Change::create_role(name.clone(), None, wanted.access)];
        let asked = parts.clone();
        let (branch, operation) =
            run_to_completion(async move { asked.roles.change(&project, &id, changes).await }).await?;
        let role = parts.store.with(move |tx| find::role(tx, &branch.id, &name)).await?;
        return Ok(New(changed(&role, None, &operation)));
    }
    let made = run_to_completion(async move {
        let change = |verifier| Change::create_role(wanted.name, Some(verifier), wanted.access);
        parts.roles.change_with_password(&project, &id, &name, change).await
    });
    let (role, password, operation) = made.await?;
    Ok(New(changed(&role, Some(password), &operation)))
}

async fn reset_password(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
) -> Result<Json<ChangedRole>, Problem> {
    let (branch, role) = (parts.known_roles.refresh(&project, &id).await?, name.clone());
    parts.store.with(move |tx| revocations::check_not_disabled(tx, &branch.project, &branch.id, &role)).await?;
    let reset = run_to_completion(async move {
        let change = |verifier| Change::ReplacePassword { name: name.clone(), verifier: Some(verifier) };
        parts.roles.change_with_password(&project, &id, &name, change).await
    });
    let (role, password, operation) = reset.await?;
    Ok(Json(changed(&role, Some(password), &operation)))
}

async fn delete_role(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
) -> Result<Json<ChangedRole>, Problem> {
    let role = find_role(&parts, (project.clone(), id.clone(), name.clone())).await?;
    let dropped = role.clone();
    parts.store.with(move |tx| default_roles::check_removable(tx, &dropped.branch, &dropped.name)).await?;
    let changes = vec![Change::DropRole { name }];
    let (_, operation) = run_to_completion(async move { parts.roles.change(&project, &id, changes).await }).await?;
    Ok(Json(changed(&role, None, &operation)))
}

/// The databases of a branch.
#[derive(Serialize, ToSchema)]
struct BranchDatabases {
    databases: Vec<v2::Database>,
    /// An OgelBase extension: the project's administrative role, if it can log in on this branch.
    admin_role: Option<String>,
    /// An OgelBase extension: the role of an SQL session that names none, by database name.
    default_roles: BTreeMap<String, String>,
}

async fn list_databases(State(parts): Server, Path((project, id)): Ids) -> Result<Json<BranchDatabases>, Problem> {
    let branch = refreshed(&parts, project, id).await?;
    let found = parts.store.with(move |tx| {
        let all = Database::all(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id", [&branch.id])?;
        let role = |one: &Database| default_roles::for_session(tx, one).map_or(one.owner.clone(), |role| role.name);
        Ok(BranchDatabases {
            databases: all.iter().map(view::database).collect(),
            admin_role: default_roles::admin(tx, &branch.id)?.map(|role| role.name),
            default_roles: all.iter().map(|one| (one.name.clone(), role(one))).collect(),
        })
    });
    found.await.map(Json)
}

async fn find_database(parts: &Parts, (project, id, name): (String, String, String)) -> Result<Database, Problem> {
    let branch = refreshed(parts, project, id).await?;
    parts.store.with(move |tx| find::database(tx, &branch.id, &name)).await
}

async fn show_database(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
) -> Result<Json<OneDatabase>, Problem> {
    Ok(Json(OneDatabase { database: view::database(&find_database(&parts, (project, id, name)).await?) }))
}

/// Makes a change, and answers with the database that it was made to.
async fn change(
    parts: Arc<Parts>,
    (project, id, name): (String, String, String),
    change: Change,
) -> Result<ChangedDatabase, Problem> {
    let (asked, of) = (parts.clone(), (project.clone(), id.clone()));
    let (_, operation) = run_to_completion(async move { asked.roles.change(&of.0, &of.1, vec![change]).await }).await?;
    let database = find_database(&parts, (project, id, name)).await?;
    Ok(ChangedDatabase { database: view::database(&database), operations: vec![view::operation(&operation)] })
}

async fn create_database(
    State(parts): Server,
    Path((project, id)): Ids,
    JsonBody(wanted): JsonBody<CreateDatabase>,
) -> Result<New<ChangedDatabase>, Problem> {
    let wanted = wanted.database;
    let name = wanted.name.clone();
    let of = project.clone();
    let locale = wanted.locale.or(parts.store.with(move |tx| find::project(tx, &of)).await?.locale);
    let wanted = Change::CreateDatabase { name: wanted.name, owner: wanted.owner_name, locale };
    change(parts, (project, id, name), wanted).await.map(New)
}

async fn update_database(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
    JsonBody(wanted): JsonBody<UpdateDatabase>,
) -> Result<Json<ChangedDatabase>, Problem> {
    let changes = wanted.database;
    let new_name = changes.name.filter(|new| *new != name);
    let found = new_name.clone().unwrap_or_else(|| name.clone());
    let wanted = Change::AlterDatabase { name, new_name, owner: changes.owner_name };
    change(parts, (project, id, found), wanted).await.map(Json)
}

async fn delete_database(
    State(parts): Server,
    Path((project, id, Name(name))): Names,
) -> Result<Json<ChangedDatabase>, Problem> {
    let database = find_database(&parts, (project.clone(), id.clone(), name.clone())).await?;
    let changes = vec![Change::DropDatabase { name }];
    let (_, operation) = run_to_completion(async move { parts.roles.change(&project, &id, changes).await }).await?;
    Ok(Json(ChangedDatabase { database: view::database(&database), operations: vec![view::operation(&operation)] }))
}
