//! What the control plane of a follower (`ogel up --follow`) refuses. Its catalog is replaced with each copy, so a
//! change that it answered would vanish.

use axum::extract::{MatchedPath, Request};
use control_plane_catalog::problem::Problem;

/// The ends of the routes that are no `GET` and change nothing that the original has: those of proxies, ways to read,
/// and whether a compute runs here. A new route is refused until it is named.
const HARMLESS: &[&str] = &[
    "/ogel/v1/diagnostics",
    "/ogel/v1/logins",
    "/ogel/v1/activity",
    "/ogel/v1/states",
    "/ogel/v1/pauses",
    "/endpoints/{endpoint}/wake",
    "/endpoints/{endpoint}/start",
    "/endpoints/{endpoint}/suspend",
    "/endpoints/{endpoint}/restart",
    "/reach",
    "/branches/{branch}/look",
    "/projects/{project}/sql",
    "/sql/split",
    "/sql/{session}",
    "/sql/{session}/run",
    "/sql/{session}/cancel",
    "/sessions/{backend}/cancel",
    "/sessions/{backend}/terminate",
];

pub fn check(request: &Request) -> Result<(), Problem> {
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    if request.method().is_safe() || HARMLESS.iter().any(|end| route.ends_with(end)) {
        return Ok(());
    }
    Err(Problem::rule(
        "cannot change a read-only follower cluster; hint: make the change on the original cluster, or promote the \
         follower with `ogel takeover`",
    ))
}
