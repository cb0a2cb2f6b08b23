//! The control plane's interface and console, for those who reach the proxy only: requests go there and back as they
//! are. Whoever asks shows a key there. What it tells its own network without a key, such as its metrics, stays there.

use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use ogel_api::proxy::CLIENT_ADDRESS;
use ogel_pgwire::sqlstate;
use reqwest::Url;

use super::{
    body,
    budget::{self, Owner, Requester},
    caller::Caller,
};
use crate::greeting;

/// What concerns one connection only (RFC 9110, 7.6.1), and what is set anew. The name of the host stays: the control
/// plane compares it with the page that a browser's request comes from.
const OF_THE_CONNECTION: [HeaderName; 6] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::TE,
    header::TRAILER,
];

/// Screens of the console that are no project's. The browser finds out by itself which one a path shows.
const SCREENS: [&str; 5] = ["", "usage", "log", "audit", "operator"];

/// Whether a path belongs to the interface or to the console.
fn is_for_all(path: &str) -> bool {
    let path = path.strip_prefix('/').unwrap_or(path);
    match path.split_once('/') {
        Some(("api" | "ogel" | "projects" | "chunks", _)) => true,
        Some(_) => path == "v1/openapi.json", // describes the interface
        None => matches!(path, "projects" | "healthz" | "readyz") || SCREENS.contains(&path) || path.contains('.'),
    }
}

/// Asks the control plane.
pub async fn pass_on(
    State(caller): State<Caller>,
    method: Method,
    uri: Uri,
    mut headers: HeaderMap,
    mut body: Body,
) -> Response {
    if let Err(refusal) = greeting::check_encryption(caller.is_encrypted, caller.peer, caller.proxy.allow_plaintext) {
        return (StatusCode::FORBIDDEN, refusal.message).into_response();
    }
    OF_THE_CONNECTION.iter().for_each(|name| drop(headers.remove(name)));
    headers.insert(CLIENT_ADDRESS, caller.peer.ip().to_string().parse().expect("an IP address is ASCII"));
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    // The path is judged as it will be asked for: without `..`, for example.
    if !Url::parse(&format!("http://control-plane{path}")).is_ok_and(|url| is_for_all(url.path())) {
        return (StatusCode::NOT_FOUND, "not found: the API is at /api/v2, and the console at /").into_response();
    }
    let (owner, revoked) = (Owner::Address(caller.peer.ip().to_canonical()), caller.revoked.clone());
    let requester = Requester { owner, revoked };
    let read = caller.revoked.run_until_cancelled(body::read(&mut body, &caller.proxy.request_memory, &requester, 1));
    let read = read.await.unwrap_or_else(|| Err(budget::revoked()));
    let body = match read {
        Ok(buffered) => buffered.into_bytes(),
        Err(refusal) => {
            body::discard(&mut body).await;
            let status = match refusal.sqlstate.as_str() {
                sqlstate::PROGRAM_LIMIT_EXCEEDED => StatusCode::PAYLOAD_TOO_LARGE,
                sqlstate::INSUFFICIENT_RESOURCES => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::REQUEST_TIMEOUT,
            };
            return (status, refusal.message).into_response();
        }
    };
    let asked = caller.proxy.directory.forwarder.forward(method, path, headers, body).await;
    match asked {
        Ok(answer) => {
            let (status, mut headers) = (answer.status(), answer.headers().clone());
            OF_THE_CONNECTION.iter().for_each(|name| drop(headers.remove(name)));
            (status, headers, Body::from_stream(answer.bytes_stream())).into_response()
        }
        Err(error) => {
            tracing::warn!(error = error.reason, "could not forward a request to the control plane");
            let message = match error.may_have_taken_effect {
                true => "the control plane did not respond: check whether the request took effect before you repeat it",
                false => "the control plane does not respond: try again",
            };
            (StatusCode::BAD_GATEWAY, message).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_and_the_console_are_for_all() {
        for path in [
            "/",
            "/api/v2/projects",
            "/ogel/v1/session",
            "/v1/openapi.json",
            "/app.js",
            "/chunks/a.js",
            "/projects",
            "/healthz",
            "/readyz",
        ] {
            assert!(is_for_all(path), "{path}");
        }
        for path in ["/metrics", "/metrics/targets", "/v1/status", "//metrics", "/v1", "/%6detrics"] {
            assert!(!is_for_all(path), "{path}");
        }
    }

    #[test]
    fn all_screens_can_be_loaded() {
        let routes = include_str!("../../../console/web/routes.ts");
        let paths: Vec<_> = routes.split("{ path: \"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(paths.len() > 10);
        paths.iter().for_each(|path| assert!(is_for_all(path), "{path}"));
    }
}
