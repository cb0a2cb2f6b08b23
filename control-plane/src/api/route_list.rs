//! The notation for the routes that one kind of key may use.

use axum::http::Method;

/// Methods, separated by spaces, and their route. `P` stands for `projects/{project}`, and `B` for
/// `P/branches/{branch}`.
pub type RouteList = &'static [(&'static str, &'static str)];

pub fn contains(list: RouteList, method: &Method, route: &str) -> bool {
    let short = route.replace("projects/{project}", "P").replace("P/branches/{branch}", "B");
    list.iter().any(|(methods, listed)| *listed == short && methods.split(' ').any(|listed| listed == method))
}
