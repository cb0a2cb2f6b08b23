//! Projects, and what was done in them.

mod consumption;

use axum::{
    Json,
    extract::{Path, State},
};
use control_plane_catalog::{
    Database, Operation, Project, Record, Role, caller::seen_projects, default_roles, find, operation_log,
    problem::Problem,
};
use control_plane_core::{
    access,
    branches::Made,
    endpoints::SettingsOf,
    projects::{
        allowed_addresses,
        restrictions::{self, Restricted},
    },
    roles::own_passwords,
};
use control_plane_operations::Parts;
use fleet::catalog::names::check_project;
use jiff::Timestamp;
use ogel_api::{
    deleted::HowToDelete,
    v2::{
        CreateProject, Created, Right, UpdateProject,
        answers::{ChangedProject, OneOperation, OneProject, Operations, Pagination, Projects, SharedProjects, Uri},
        with_changes,
    },
};
use ogel_service::http::{New, described::get};
use rusqlite::{Transaction, params};
use serde::Deserialize;
use utoipa::ToSchema;

use super::{QueryParams, Routes, Server, deleted, pages::page, run_to_completion, view};
use crate::{audit, request::JsonBody};

/// A page of a list, unless somebody wants another.
const PAGE: u32 = 10;
const LONGEST_PAGE: u32 = 400;

pub fn routes() -> Routes {
    Routes::default()
        .at(
            "/projects",
            get("Lists projects, with pagination.", list)
                .needs(Right::Read)
                .post("Creates a project with a branch, a database and an owner role.", create)
                .needs(Right::Write),
        )
        .at(
            "/projects/shared",
            get("Lists projects shared by other users. The list is always empty.", async || {
                Json(SharedProjects { projects: Vec::new() })
            })
            .needs(Right::Read),
        )
        .at(
            "/projects/{project}",
            get("Returns a project.", show)
                .needs(Right::Read)
                .patch("Updates a project.", update)
                .needs(Right::Write)
                .delete("Deletes a project and all its data. By default, it can be undeleted for 7 days.", delete)
                .needs(Right::All),
        )
        .at(
            "/projects/{project}/operations",
            get("Lists the operations performed on a project.", list_operations).needs(Right::Read),
        )
        .at(
            "/projects/{project}/operations/{operation}",
            get("Returns an operation.", show_operation).needs(Right::Read),
        )
        .at(
            "/projects/{project}/connection_uri",
            get("Returns a connection string.", connection_uri).needs(Right::Branches),
        )
        .at(
            "/consumption_history/v2/projects",
            get("Returns the resource usage of projects.", consumption::history).needs(Right::Read),
        )
}

#[derive(Deserialize, ToSchema)]
struct Page {
    limit: Option<u32>,
    cursor: Option<String>,
    search: Option<String>,
    recoverable: Option<bool>,
}

async fn list(State(parts): Server, QueryParams(page): QueryParams<Page>) -> Result<Json<Projects>, Problem> {
    let (applications, integrations) = Default::default();
    let limit = page.limit.unwrap_or(PAGE).clamp(1, LONGEST_PAGE);
    if page.recoverable == Some(true) {
        let (mut projects, search) = (deleted::projects(&parts).await?, page.search.unwrap_or_default().to_lowercase());
        projects.retain(|one| one.name.to_lowercase().contains(&search) || one.id.contains(&search));
        let first = projects.iter().position(|one| Some(&one.id) == page.cursor.as_ref()).map_or(0, |place| place + 1);
        let projects: Vec<_> = projects.into_iter().skip(first).take(limit as usize).collect();
        let pagination = Pagination { cursor: projects.last().map(|last| last.id.clone()).unwrap_or_default() };
        return Ok(Json(Projects { projects, pagination, applications, integrations }));
    }
    let search = page.search.unwrap_or_default().replace('\\', "\\\\").replace('%', "\\%").replace('_', "\\_");
    let search = format!("%{search}%");
    // The built-in project comes last: programs that take the first one mean one that they have created.
    let query = "SELECT * FROM project
        WHERE (is_builtin, rowid) >
            (SELECT coalesce(max(is_builtin), 0), coalesce(max(rowid), 0) FROM project WHERE id = ?2)
        AND (name LIKE ?1 ESCAPE '\\' OR id LIKE ?1 ESCAPE '\\')
        AND (?4 IS NULL OR id IN (SELECT value FROM json_each(?4)))
        ORDER BY is_builtin, rowid LIMIT ?3";
    let projects =
        parts.store.with(move |tx| Project::all(tx, query, params![search, page.cursor, limit, seen_projects()]));
    let projects = projects.await?;
    // Without a cursor some clients ask for the first page for ever.
    let pagination = Pagination { cursor: projects.last().map(|last| last.id.clone()).unwrap_or_default() };
    let projects = projects.iter().map(|project| view::project(&parts, project)).collect();
    Ok(Json(Projects { projects, pagination, applications, integrations }))
}

async fn create(State(parts): Server, JsonBody(wanted): JsonBody<CreateProject>) -> Result<New<Created>, Problem> {
    if seen_projects().is_some() {
        return Err(Problem::forbidden(
            "a key that is restricted to specific projects cannot create a project; hint: use a key for all projects",
        ));
    }
    let of = SettingsOf::NewProject(parts.projects.new_pg_version(wanted.project.pg_version).await?);
    parts.endpoints.check_settings(&wanted.project.default_endpoint_settings.pg_settings, of).await?;
    let asked = parts.clone();
    let (project, made) = run_to_completion(async move { asked.projects.create(wanted.project).await }).await?;
    created(&parts, Some(&project), made).await.map(New)
}

/// The answer to whoever has made a project or a branch.
pub async fn created(parts: &Parts, project: Option<&Project>, made: Made) -> Result<Created, Problem> {
    audit::note_object("project", &made.branch.project);
    audit::note_object("branch", &made.branch.id);
    let id = made.branch.id.clone();
    let found = parts.store.with(move |tx| {
        let roles = Role::all(tx, "SELECT * FROM role WHERE branch = ? ORDER BY created_at", [&id])?;
        let databases = Database::all(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id", [&id])?;
        let users = Vec::from_iter(databases.iter().map(|database| default_roles::for_application(tx, database).ok()));
        Ok((roles, databases, users))
    });
    let (roles, databases, users) = found.await?;
    let password = |role: &Role| role.password.as_ref().and_then(|sealed| parts.vault.reveal(sealed));
    let mut connection_uris = Vec::new();
    let may_connect = own_passwords::check_access(&parts.roles.superusers, &made.branch.id).await.is_ok();
    for endpoint in made.endpoints.iter().filter(|_| may_connect) {
        for (database, user) in databases.iter().zip(&users) {
            connection_uris.extend(user.as_ref().and_then(|role| {
                let mut uri =
                    view::connection_as(parts, (&made.branch.project, endpoint), (role, &database.name), false).ok()?;
                let parameters = &mut uri.connection_parameters;
                (parameters.host, parameters.pooler_host) =
                    view::selecting_hosts(parts, endpoint, made.branch.is_default);
                Some(uri)
            }));
        }
    }
    Ok(Created {
        project: project.map(|project| view::project(parts, project)),
        branch: view::branch(&made.branch),
        endpoints: view::endpoints(parts, &made.branch.project, &made.endpoints).await?,
        roles: roles.iter().map(|role| view::role(role, project.and_then(|_| password(role)))).collect(),
        databases: databases.iter().map(view::database).collect(),
        operations: view::operations(&made.operations),
        connection_uris,
    })
}

async fn show(State(parts): Server, Path(id): Path<String>) -> Result<Json<OneProject>, Problem> {
    let project = parts.store.with(move |tx| find::project(tx, &id)).await?;
    Ok(Json(OneProject { project: view::project(&parts, &project) }))
}

async fn update(
    State(parts): Server,
    Path(id): Path<String>,
    JsonBody(wanted): JsonBody<UpdateProject>,
) -> Result<Json<ChangedProject>, Problem> {
    let mut changes = wanted.project;
    changes.name = changes.name.map(|name| name.trim().to_owned());
    if let Some(name) = &changes.name {
        check_project(name).map_err(Problem::bad_request)?;
    }
    let replaces = changes.default_endpoint_settings.as_ref().map(|defaults| &defaults.pg_settings);
    let merges = changes.pg_settings_changes.as_ref();
    if replaces.is_some() && merges.is_some() {
        return Err(Problem::bad_request(
            "cannot combine default_endpoint_settings with pg_settings_changes; hint: omit one",
        ));
    }
    parts.endpoints.check_update(replaces, merges, SettingsOf::Project(id.clone())).await?;
    if let Some(seconds) = changes.history_retention_seconds {
        parts.projects.storage.check_retains(seconds).await?;
    }
    let addresses = allowed_addresses(&changes.settings)?;
    if changes.settings.enable_logical_replication == Some(true) {
        // The switch cannot be taken back, so a request that is refused must not have set it.
        let (id, name, addresses) = (id.clone(), changes.name.clone(), addresses.clone());
        let checked = parts.store.with(move |tx| {
            let project = find::project(tx, &id)?;
            name.iter().try_for_each(|name| check_may_rename(&project.name, name))?;
            check_may_set_addresses(tx, &project, addresses.as_deref())
        });
        checked.await?;
    }
    if let Some(is_wanted) = changes.settings.enable_logical_replication {
        let (asked, id) = (parts.clone(), id.clone());
        run_to_completion(async move { asked.publishing.let_publish(&id, is_wanted).await }).await?;
    }
    let updated = parts.store.with(move |tx| {
        let mut project = find::project(tx, &id)?;
        changes.name.iter().try_for_each(|name| check_may_rename(&project.name, name))?;
        if changes.name.as_ref().is_some_and(|name| *name != project.name) {
            restrictions::check(tx, &id, Restricted::RenameProject)?;
        }
        if let Some(defaults) = &mut changes.default_endpoint_settings {
            if defaults.suspend_timeout_seconds.is_some_and(|seconds| seconds != 0) {
                restrictions::check(tx, &id, Restricted::SetIdleTimeout)?;
            }
            // A client that sends only other defaults does not mean to remove the settings of `ogel up --pg-setting`.
            if project.is_builtin && defaults.pg_settings.is_empty() {
                defaults.pg_settings = project.defaults.pg_settings.clone();
            }
        }
        check_may_set_addresses(tx, &project, addresses.as_deref())?;
        project.limits.addresses = addresses.unwrap_or(project.limits.addresses);
        project.name = changes.name.unwrap_or(project.name);
        project.history_retention_s = changes.history_retention_seconds.unwrap_or(project.history_retention_s);
        project.defaults = changes.default_endpoint_settings.unwrap_or(project.defaults);
        project.defaults.pg_settings =
            with_changes(project.defaults.pg_settings, &changes.pg_settings_changes.unwrap_or_default());
        project.bare_names = changes.bare_names.unwrap_or(project.bare_names);
        project.updated_at = Timestamp::now();
        project.save(tx)?;
        Ok(project)
    });
    let project = updated.await?;
    Ok(Json(ChangedProject { project: view::project(&parts, &project), operations: Vec::new() }))
}

/// The address list is one of the project's limits, and requires the same permission level.
fn check_may_set_addresses(tx: &Transaction<'_>, project: &Project, wanted: Option<&[String]>) -> Result<(), Problem> {
    if wanted.is_none_or(|wanted| wanted == project.limits.addresses) {
        return Ok(());
    }
    access::check(Right::All, "change allowed_ips")?;
    restrictions::check(tx, &project.id, Restricted::AllowIps)
}

fn check_may_rename(old: &str, new: &str) -> Result<(), Problem> {
    if seen_projects().is_some() && old != new {
        return Err(Problem::forbidden(
            "a key that is restricted to specific projects cannot rename a project; hint: use a key for all projects",
        ));
    }
    Ok(())
}

async fn delete(
    State(parts): Server,
    Path(id): Path<String>,
    QueryParams(how): QueryParams<HowToDelete>,
) -> Result<Json<OneProject>, Problem> {
    let (asked, manner) = (parts.clone(), deleted::manner(how)?);
    let (project, deletion) = run_to_completion(async move { asked.projects.delete(&id, manner).await }).await?;
    Ok(Json(OneProject { project: deleted::hidden_project(&parts, &project, &deletion) }))
}

#[derive(Deserialize, ToSchema)]
struct OperationsPage {
    limit: Option<u32>,
    /// The value of `pagination.cursor` in the previous response, which is empty on the last page.
    cursor: Option<String>,
}

async fn list_operations(
    State(parts): Server,
    Path(id): Path<String>,
    QueryParams(OperationsPage { limit, cursor }): QueryParams<OperationsPage>,
) -> Result<Json<Operations>, Problem> {
    let operations = parts.store.with(move |tx| {
        find::project(tx, &id)?;
        operation_log::of_project(tx, &id)
    });
    let (operations, next) = page(operations.await?, |operation| &operation.id, cursor.as_deref(), limit)?;
    let pagination = Pagination { cursor: next.unwrap_or_default() };
    Ok(Json(Operations { operations: view::operations(&operations), pagination }))
}

async fn show_operation(
    State(parts): Server,
    Path((project, id)): Path<(String, String)>,
) -> Result<Json<OneOperation>, Problem> {
    let found = parts.store.with(move |tx| {
        let found = Operation::one(tx, "SELECT * FROM operation WHERE project = ? AND id = ?", [&project, &id])?;
        found.ok_or_else(|| Problem::not_found("operation", &id))
    });
    Ok(Json(OneOperation { operation: view::operation(&found.await?) }))
}

#[derive(Deserialize, ToSchema)]
struct Wanted {
    branch_id: Option<String>,
    endpoint_id: Option<String>,
    database_name: String,
    role_name: String,
    #[serde(default)]
    pooled: bool,
    /// An OgelBase extension: if the role's password is not stored, return the string without it.
    #[serde(default)]
    optional_password: bool,
}

async fn connection_uri(
    State(parts): Server,
    Path(project): Path<String>,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Result<Json<Uri>, Problem> {
    let (role_name, database_name) = (wanted.role_name, wanted.database_name.clone());
    let found = parts.store.with(move |tx| {
        let endpoint = match &wanted.endpoint_id {
            Some(id) => find::endpoint(tx, &project, id)?.0,
            None => find::writer(tx, &project, wanted.branch_id.as_deref())?,
        };
        if let (Some(id), Some(branch)) = (&wanted.endpoint_id, &wanted.branch_id)
            && find::branch(tx, &project, branch)?.id != endpoint.branch
        {
            return Err(Problem::rule(format!("endpoint {id} does not belong to branch {branch}; hint: omit one")));
        }
        access::check_own(tx, &find::branch(tx, &project, &endpoint.branch)?)?;
        find::database(tx, &endpoint.branch, &database_name)?;
        let role = find::role(tx, &endpoint.branch, &role_name)?;
        Ok((project, endpoint, role))
    });
    let (project, endpoint, role) = found.await?;
    audit::note_object("branch", &role.branch);
    audit::note_object("role", &role.name);
    own_passwords::check_access(&parts.roles.superusers, &role.branch).await?;
    let connection = view::connection_string(
        &parts,
        (&project, &endpoint),
        (&role, &wanted.database_name),
        (wanted.pooled, wanted.optional_password),
    )?;
    let parameters = &connection.connection_parameters;
    let uri = match wanted.pooled {
        true => connection.connection_uri.replace(&parameters.host, &parameters.pooler_host),
        false => connection.connection_uri.clone(),
    };
    Ok(Json(Uri { uri }))
}
