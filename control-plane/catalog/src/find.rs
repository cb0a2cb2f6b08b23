//! Rows by id or name. What is missing is refused in the words that clients know.

use ogel_ids::TenantId;
use rusqlite::Transaction;

use crate::{Branch, Database, Endpoint, Project, Record, Role, Store, problem::Problem};

/// The name that stands for the default branch. No branch can be called so.
pub const DEFAULT: &str = "-";

pub fn project(tx: &Transaction<'_>, id: &str) -> Result<Project, Problem> {
    Project::one(tx, "SELECT * FROM project WHERE id = ?", [id])?.ok_or_else(|| Problem::not_found("project", id))
}

pub fn project_of_tenant(tx: &Transaction<'_>, tenant: TenantId) -> Result<Option<Project>, Problem> {
    Project::one(tx, "SELECT * FROM project WHERE tenant = ?", [tenant.to_string()])
}

/// Whether the primaries of a project have direct ports.
pub async fn has_direct_ports(store: &Store, id: &str) -> Result<bool, Problem> {
    let id = id.to_owned();
    store.with(move |tx| Ok(project(tx, &id)?.direct_ports.is_some())).await
}

/// A branch by id or name.
pub fn branch(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Branch, Problem> {
    let query = "SELECT * FROM branch WHERE project = ?1 AND (id = ?2 OR name = ?2)";
    Branch::one(tx, query, [project, id])?.ok_or_else(|| Problem::not_found("branch", id))
}

pub fn default_branch(tx: &Transaction<'_>, project: &str) -> Result<Branch, Problem> {
    let found = Branch::one(tx, "SELECT * FROM branch WHERE project = ? AND is_default", [project])?;
    found.ok_or_else(|| Problem::internal(format!("project {project} has no default branch")))
}

/// A branch by id or name, or the default one for [`DEFAULT`].
pub fn meant(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Branch, Problem> {
    if id == DEFAULT { default_branch(tx, project) } else { branch(tx, project, id) }
}

pub fn endpoint(tx: &Transaction<'_>, project: &str, id: &str) -> Result<(Endpoint, Branch), Problem> {
    let missing = || Problem::not_found("endpoint", id);
    let endpoint = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [id])?.ok_or_else(missing)?;
    let branch = branch(tx, project, &endpoint.branch).map_err(|_| missing())?;
    Ok((endpoint, branch))
}

/// The endpoint that takes the writes of a branch, or of the default one.
pub fn writer(tx: &Transaction<'_>, project: &str, id: Option<&str>) -> Result<Endpoint, Problem> {
    let branch = match id {
        Some(id) => branch(tx, project, id)?,
        None => default_branch(tx, project)?,
    };
    let found = Endpoint::one(tx, "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only", [&branch.id])?;
    found.ok_or_else(|| Problem::not_found("endpoint of branch", &branch.name))
}

/// The endpoint that takes a branch's writes, if it has one.
pub fn writer_of(tx: &Transaction<'_>, branch: &str) -> Result<Option<Endpoint>, Problem> {
    Endpoint::one(tx, "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only", [branch])
}

pub fn branch_of(tx: &Transaction<'_>, endpoint: &Endpoint) -> Result<Option<Branch>, Problem> {
    Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])
}

/// An endpoint with the id of its project, in a transaction of its own.
pub async fn endpoint_and_project(store: &Store, id: &str) -> Result<Option<(Endpoint, String)>, Problem> {
    let id = id.to_owned();
    let found = store.with(move |tx| {
        let Some(endpoint) = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [&id])? else {
            return Ok(None);
        };
        Ok(branch_of(tx, &endpoint)?.map(|branch| (endpoint, branch.project)))
    });
    found.await
}

/// Whether a compute was stopped on purpose.
pub fn is_off(tx: &Transaction<'_>, endpoint: &str) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM endpoint WHERE id = ? AND is_off")?.exists([endpoint])?)
}

pub fn role(tx: &Transaction<'_>, branch: &str, name: &str) -> Result<Role, Problem> {
    let found = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, name])?;
    found.ok_or_else(|| Problem::not_found("role", name))
}

pub fn database(tx: &Transaction<'_>, branch: &str, name: &str) -> Result<Database, Problem> {
    let found = Database::one(tx, "SELECT * FROM database WHERE branch = ? AND name = ?", [branch, name])?;
    found.ok_or_else(|| Problem::not_found("database", name))
}

/// The database whose owner connection strings are for.
pub fn first_database(tx: &Transaction<'_>, branch: &str) -> Result<Option<Database>, Problem> {
    Database::one(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id LIMIT 1", [branch])
}
