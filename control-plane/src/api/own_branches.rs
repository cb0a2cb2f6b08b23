//! What a key can do that is limited to the branches that it created. A route is refused until it is listed here.
//!
//! Before you list a route, note that the gate checks only the objects in its path. The handler must filter its lists,
//! and [`check`] any branch that the query or the body names.

use axum::{extract::RawPathParams, http::Method};
use control_plane_catalog::{Branch, Record, Store, find, problem::Problem};
use control_plane_core::access;

use super::route_list::{self, RouteList};

const ROUTES: RouteList = &[
    ("GET", "/api/v2/auth"),
    ("GET", "/api/v2/users/me"),
    ("GET", "/api/v2/users/me/organizations"),
    ("GET", "/api/v2/organizations/{id}"),
    ("GET", "/api/v2/regions"),
    ("GET", "/api/v2/projects"),
    ("GET", "/api/v2/projects/shared"),
    ("GET", "/api/v2/P"),
    ("GET", "/api/v2/P/connection_uri"),
    ("GET", "/api/v2/P/operations/{operation}"),
    ("GET", "/api/v2/P/endpoints"),
    ("GET", "/api/v2/P/endpoints/{endpoint}"),
    ("GET POST", "/api/v2/P/branches"),
    ("GET PATCH DELETE", "/api/v2/B"),
    ("POST", "/api/v2/B/restore"),
    ("POST", "/api/v2/B/recover"),
    ("GET", "/api/v2/B/schema"),
    ("GET", "/api/v2/B/compare_schema"),
    ("GET", "/api/v2/B/endpoints"),
    ("GET", "/api/v2/B/databases"),
    ("GET", "/api/v2/B/databases/{database}"),
    ("GET", "/api/v2/B/roles"),
    ("GET", "/api/v2/B/roles/{role}"),
    ("GET POST", "/api/v2/B/roles/{role}/reveal_password"),
    ("GET", "/ogel/v1/overview"),
    ("GET", "/ogel/v1/health"),
    ("GET", "/ogel/v1/deleted"),
    ("POST", "/ogel/v1/P/deleted/{deleted}/undelete"),
    ("GET", "/ogel/v1/P/branches"),
    ("GET", "/ogel/v1/P/states"),
    ("GET", "/ogel/v1/P/why"),
    ("GET", "/ogel/v1/P/limits"),
    ("GET", "/ogel/v1/P/masking"),
    ("POST", "/ogel/v1/P/masking/check"),
    ("GET", "/ogel/v1/P/endpoints/{endpoint}/server-log"),
    ("GET", "/ogel/v1/P/endpoints/{endpoint}/server-log/download"),
    ("DELETE", "/ogel/v1/B"),
    ("POST", "/ogel/v1/B/reset"),
    ("POST", "/ogel/v1/B/reach"),
    ("POST", "/ogel/v1/B/look"),
    ("POST", "/ogel/v1/B/diff"),
    ("GET", "/ogel/v1/B/transactions"),
    ("GET", "/ogel/v1/B/advice"),
    ("GET", "/ogel/v1/B/wal"),
    ("GET", "/ogel/v1/B/series"),
    ("GET", "/ogel/v1/B/activity"),
    ("GET", "/ogel/v1/B/slots"),
    ("GET", "/ogel/v1/B/sessions"),
    ("POST", "/ogel/v1/B/sessions/{backend}/cancel"),
    ("POST", "/ogel/v1/B/sessions/{backend}/terminate"),
    ("POST", "/ogel/v1/P/sql"),
    ("POST", "/ogel/v1/P/sql/split"),
    ("DELETE", "/ogel/v1/sql/{session}"),
    ("POST", "/ogel/v1/sql/{session}/run"),
    ("POST", "/ogel/v1/sql/{session}/cancel"),
];

pub fn allows(method: &Method, route: &str) -> bool {
    route_list::contains(ROUTES, method, route)
}

/// Refuses such a key a path that names another branch, or an object of one.
pub async fn check_path(store: &Store, named: &RawPathParams) -> Result<(), Problem> {
    let Some((_, project)) = named.iter().find(|(kind, _)| *kind == "project") else { return Ok(()) };
    match named.iter().find(|(kind, _)| ["branch", "deleted", "endpoint", "operation"].contains(kind)) {
        Some((kind, id)) => check_object(store, project, kind, id).await,
        None => Ok(()),
    }
}

/// Refuses such a key a branch, by name or ID, that is not its own. `None` is the default branch.
pub async fn check(store: &Store, project: &str, branch: Option<&str>) -> Result<(), Problem> {
    check_object(store, project, "branch", branch.unwrap_or(find::DEFAULT)).await
}

async fn check_object(store: &Store, project: &str, kind: &str, id: &str) -> Result<(), Problem> {
    if !access::has_only_own_branches() {
        return Ok(());
    }
    let [project, kind, id] = [project, kind, id].map(str::to_owned);
    let checked = store.with(move |tx| {
        // All candidates are checked, because a key could name its branch after the ID of another object.
        let ids = "SELECT ?2 UNION SELECT branch FROM endpoint WHERE id = ?2 UNION SELECT branch FROM operation WHERE id = ?2";
        let query = format!("SELECT * FROM branch WHERE project = ?1 AND (id IN ({ids}) OR ?3 AND (name = ?2 OR is_default AND ?2 = ?4))");
        let live = Branch::all(tx, &query, (&project, &id, kind == "branch", find::DEFAULT))?;
        let query = format!("SELECT * FROM deleted_branch WHERE project = ?1 AND id IN ({ids})");
        let deleted = Branch::all(tx, &query, [&project, &id])?;
        if live.is_empty() && deleted.is_empty() {
            return Err(Problem::not_found(&kind, &id));
        }
        deleted.iter().try_for_each(access::check_creator)?;
        live.iter().try_for_each(|branch| access::check_own(tx, branch))
    });
    checked.await
}
