//! How a browser is known, which shows no key with each request: by a cookie that only this control plane can have
//! made.
//!
//! The cookie names the key that somebody has logged in with. A restart logs nobody out, and a key that is revoked
//! takes its sessions with it. The catalog lists the cookies that were logged out, until they expire. A request by
//! cookie must come from a page of ours, which other pages cannot feign: they can send neither the header nor their own
//! requests as ours.

use std::sync::Arc;

use axum::{
    Json,
    extract::{FromRequestParts, State},
    http::{HeaderMap, HeaderName, StatusCode, header, request},
    response::{AppendHeaders, IntoResponse, Response},
};
use control_plane_catalog::{ApiKey, problem::Problem, secrets};
use control_plane_operations::Parts;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    proxy::THROUGH,
    v2::{KeyScope, Right},
};
use ogel_diagnostics::release::Release;
use ogel_service::{
    http::described::{Answers, Operation, Takes},
    listen::is_loopback,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{audit, authentication, request::JsonBody};

const COOKIE: &str = "__Host-ogel";
/// Other pages cannot send it: their browser asks us first, and gets no leave.
const OURS: HeaderName = HeaderName::from_static("x-ogel-console");
const LASTS: SignedDuration = SignedDuration::from_hours(12);
/// Begins what is encrypted in a cookie: passwords are encrypted with the same key.
const PURPOSE: &str = "console";

/// The login state of a browser.
#[derive(Serialize, ToSchema)]
pub struct ConsoleSession {
    /// False if the console is open to all users of its machine.
    needs_login: bool,
    is_logged_in: bool,
    /// Version of the control plane.
    version: String,
    /// Commit of the control plane; null if the build did not record it.
    commit: Option<String>,
    /// The UTC offset of the times of day in reasons, such as those for a suspension. Only `GET` returns it.
    utc_offset_s: Option<i32>,
    /// The key of the login; null without one.
    key: Option<ConsoleKey>,
}

/// What the key of a login may do.
#[derive(Serialize, ToSchema)]
struct ConsoleKey {
    name: String,
    right: Right,
    /// The IDs of its projects; null for all.
    projects: Option<Vec<String>>,
    /// The key is limited to the branches that it created.
    own_branches: bool,
    /// The key has only the routes for diagnosis, whatever `right` says.
    on_call: bool,
    /// The on-call key may read the server log.
    server_log: bool,
    expires_at: Option<Timestamp>,
}

/// Credentials for the console.
#[derive(Deserialize, ToSchema)]
pub struct ConsoleLogin {
    /// An API key, other than that of a host or proxy.
    key: String,
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    // What is no text is something, and fits nowhere.
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

fn host(headers: &HeaderMap) -> &str {
    text(headers, header::HOST).unwrap_or_default()
}

/// Whether the address in the browser is one of this machine. Another name may belong to somebody else, who has it lead
/// here.
fn is_named_here(headers: &HeaderMap) -> bool {
    let host = host(headers);
    let port =
        host.rfind(':').filter(|at| host[*at..].len() > 1 && host[at + 1..].bytes().all(|byte| byte.is_ascii_digit()));
    is_loopback(&host[..port.unwrap_or(host.len())])
}

/// Whether a page of ours asks.
fn is_ours(headers: &HeaderMap) -> bool {
    let is_here =
        |origin: &str| origin.split_once("://").is_some_and(|(_, name)| name.eq_ignore_ascii_case(host(headers)));
    text(headers, OURS) == Some("1")
        && text(headers, HeaderName::from_static("sec-fetch-site")).is_none_or(|site| site == "same-origin")
        && text(headers, header::ORIGIN).is_none_or(is_here)
}

/// Whether a browser of this machine asks, and nobody in between. Who comes through the proxy may be anywhere, whatever
/// host name is sent.
fn is_from_here(headers: &HeaderMap) -> bool {
    is_named_here(headers) && !headers.contains_key(THROUGH)
}

fn needs_login(parts: &Parts, headers: &HeaderMap) -> bool {
    !(parts.config.console_open && is_from_here(headers))
}

fn cookie(value: &str, lasts: SignedDuration) -> String {
    format!("{COOKIE}={value}; Path=/; Secure; HttpOnly; SameSite=Strict; Max-Age={}", lasts.as_secs())
}

fn make_token(parts: &Parts, key: i64, now: Timestamp) -> String {
    let until = now.as_second() + LASTS.as_secs();
    hex::encode(parts.vault.close(&format!("{PURPOSE} {key} {until}")))
}

/// The contents of a cookie that has not expired.
struct Login {
    /// The ID of the key that the browser has logged in with.
    key: i64,
    expires_at_s: i64,
    /// Identifies the cookie, whatever the case of its hexadecimal digits.
    hash: String,
}

fn login_of(parts: &Parts, headers: &HeaderMap, now: Timestamp) -> Option<Login> {
    let all = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut all = all.flat_map(|value| value.split(';')).filter_map(|one| one.trim().split_once('='));
    let (_, token) = all.find(|(name, _)| *name == COOKIE)?;
    let text = parts.vault.reveal(&hex::decode(token).ok()?)?;
    let (key, until) = text.strip_prefix(PURPOSE)?.trim_start().split_once(' ')?;
    let expires_at_s = until.parse::<i64>().ok().filter(|until| *until > now.as_second())?;
    Some(Login { key: key.parse().ok()?, expires_at_s, hash: secrets::hash(&token.to_ascii_lowercase()) })
}

/// Revokes the cookie of a request, if it has a valid one.
async fn end_login(parts: &Parts, headers: &HeaderMap) -> Result<(), Problem> {
    let now = Timestamp::now();
    let Some(Login { hash, expires_at_s, .. }) = login_of(parts, headers, now) else { return Ok(()) };
    let ended = parts.store.with(move |tx| {
        tx.execute("DELETE FROM ended_login WHERE expires_at_s < ?", [now.as_second()])?;
        tx.execute("INSERT OR IGNORE INTO ended_login VALUES (?, ?)", (hash, expires_at_s))?;
        Ok(())
    });
    ended.await
}

/// Lets a request without a key pass when it comes from a browser that is logged in. Returns the key that it
/// has logged in with.
pub async fn check(parts: &Parts, headers: &HeaderMap) -> Result<Option<ApiKey>, Problem> {
    if !is_ours(headers) {
        return Err(Problem::unauthorized());
    }
    if !needs_login(parts, headers) {
        audit::note_caller(None);
        return Ok(None);
    }
    let Login { key, hash, .. } = login_of(parts, headers, Timestamp::now()).ok_or_else(Problem::unauthorized)?;
    let query = "SELECT 1 FROM ended_login WHERE hash = ?";
    if parts.store.with_late_copy(move |tx| Ok(tx.prepare_cached(query)?.exists([hash])?)).await? {
        return Err(Problem::unauthorized());
    }
    authentication::by_id(&parts.store, key).await.map(Some)
}

/// A session, and what the browser shall keep of it.
pub struct Kept(String, ConsoleSession);

impl IntoResponse for Kept {
    fn into_response(self) -> Response {
        (AppendHeaders([(header::SET_COOKIE, self.0)]), Json(self.1)).into_response()
    }
}

impl Answers for Kept {
    fn describe(operation: &mut Operation) {
        Json::<ConsoleSession>::describe(operation);
    }
}

/// What a browser says of itself.
pub struct Browser(HeaderMap);

impl<S: Send + Sync> FromRequestParts<S> for Browser {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut request::Parts, _: &S) -> Result<Self, Problem> {
        Ok(Self(head.headers.clone()))
    }
}

impl Takes for Browser {}

fn session(needs_login: bool, is_logged_in: bool, key: Option<ApiKey>) -> ConsoleSession {
    let key = key.map(|ApiKey { name, scope, right, projects, own_branches, server_log, expires_at, .. }| ConsoleKey {
        name,
        right,
        projects,
        own_branches,
        on_call: scope == KeyScope::OnCall,
        server_log,
        expires_at,
    });
    let Release { version, commit } = Release::current();
    ConsoleSession { needs_login, is_logged_in, version, commit, utc_offset_s: None, key }
}

pub async fn show(State(parts): State<Arc<Parts>>, Browser(headers): Browser) -> Result<Json<ConsoleSession>, Problem> {
    let (is_logged_in, key) = match check(&parts, &headers).await {
        Err(problem) if problem.status != StatusCode::UNAUTHORIZED => return Err(problem),
        checked => (checked.is_ok(), checked.ok().flatten()),
    };
    let utc_offset_s = Some(parts.zone.to_offset(Timestamp::now()).seconds());
    Ok(Json(ConsoleSession { utc_offset_s, ..session(needs_login(&parts, &headers), is_logged_in, key) }))
}

pub async fn log_in(
    State(parts): State<Arc<Parts>>,
    Browser(headers): Browser,
    JsonBody(wanted): JsonBody<ConsoleLogin>,
) -> Result<Kept, Problem> {
    check_page(&headers)?;
    let is_plain = text(&headers, header::ORIGIN).is_some_and(|origin| origin.starts_with("http://"));
    if is_plain && !is_named_here(&headers) {
        return Err(Problem::rule(
            "logging in to the console from another machine requires HTTPS; hint: put a TLS proxy in front of this \
             port, or connect through localhost, for example with `ssh -L`",
        ));
    }
    // A key cannot be guessed, so wrong ones cause no lockout, which would only affect legitimate users.
    match authentication::by_secret(&parts.store, &wanted.key).await? {
        Some(key) if !key.scope.is_service() => Ok(Kept(
            cookie(&make_token(&parts, key.id, Timestamp::now()), LASTS),
            session(needs_login(&parts, &headers), true, Some(key)),
        )),
        Some(key) => Err(Problem::forbidden(format!(
            "key {:?} is for hosts or proxies, and cannot use the console; hint: use a key for API clients",
            key.name
        ))),
        None => {
            let message = "invalid API key; hint: create one with `ogel key create NAME`";
            Err(Problem { message: message.into(), ..Problem::unauthorized() })
        }
    }
}

pub async fn log_out(State(parts): State<Arc<Parts>>, Browser(headers): Browser) -> Result<Kept, Problem> {
    check_page(&headers)?;
    let _names_the_key_in_the_audit_log = check(&parts, &headers).await;
    end_login(&parts, &headers).await?;
    let needs_login = needs_login(&parts, &headers);
    Ok(Kept(cookie("", SignedDuration::ZERO), session(needs_login, !needs_login, None)))
}

fn check_page(headers: &HeaderMap) -> Result<(), Problem> {
    match is_ours(headers) {
        true => Ok(()),
        false => Err(Problem::forbidden(
            "login and logout requests must come from the console; hint: API clients must send Authorization: Bearer \
             KEY",
        )),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        all.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_a_page_of_the_same_origin_is_ours() {
        let ours = ("x-ogel-console", "1");
        let host = ("host", "db.example.com:8443");
        for (sent, is_good) in [
            (&[ours, host][..], true),
            (&[ours, host, ("origin", "https://db.example.com:8443"), ("sec-fetch-site", "same-origin")], true),
            (&[host], false),
            (&[ours, host, ("origin", "https://db.example.com")], false),
            (&[ours, host, ("origin", "null")], false),
            (&[ours, host, ("origin", "https://evil.example")], false),
            (&[ours, host, ("sec-fetch-site", "same-site")], false),
            (&[ours, host, ("sec-fetch-site", "cross-site")], false),
        ] {
            assert_eq!(is_ours(&headers(sent)), is_good, "{sent:?}");
        }
    }

    #[test]
    fn names_of_this_machine_are_told_from_others() {
        for (host, is_here) in [
            ("127.0.0.1:55433", true),
            ("localhost", true),
            ("localhost:1", true),
            ("[::1]:55433", true),
            ("[::1]", true),
            ("localhost.evil.example:55433", false),
            ("127.0.0.1.evil.example", false),
            ("evil.example:80", false),
            ("localhost:", false),
            ("", false),
        ] {
            assert_eq!(is_from_here(&headers(&[("host", host)])), is_here, "{host}");
            assert!(!is_from_here(&headers(&[("host", host), (THROUGH, "proxy")])), "{host}, through the proxy");
        }
    }
}
