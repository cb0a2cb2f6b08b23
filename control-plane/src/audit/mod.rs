//! Writes the audit log. [`record`] surrounds every route that takes an API key, so a new route needs no code here.
//!
//! | Request | Entry |
//! |---|---|
//! | A change: any method but `GET`, except on [`ACCESS_ROUTES`] | Stored before it runs, and completed afterwards |
//! | An access to passwords or data, an on-call read, or a refusal | Stored before the response; equal ones share one |
//! | Without a valid key | Counted by address |
//!
//! A change does not run, and a password is not returned, if its entry cannot be stored.

mod details;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use axum::{
    RequestExt,
    extract::{ConnectInfo, MatchedPath, Query, RawPathParams, Request, State},
    http::StatusCode,
    middleware::Next,
    response::Response,
};
use control_plane_catalog::{ApiKey, Role, audit::Entry, password_reads, problem::Problem};
use control_plane_operations::Parts;
use jiff::Timestamp;
use ogel_api::{audit::AUTHENTICATE, proxy::CLIENT_ADDRESS, v2::KeyScope};
use parking_lot::Mutex;
use serde_json::Value;

/// The ends of the routes that return credentials or data, or that clients repeat often.
const ACCESS_ROUTES: &[&str] = &[
    "/reveal_password",
    "/connection_uri",
    "/reach",
    "/server-log",
    "/server-log/download",
    // A schema contains the passwords of user mappings and subscriptions.
    "/{branch}/schema",
    "/compare_schema",
    "/{branch}/look",
    "/{branch}/sessions",
    "/{project}/sql",
    "/sql/split",
    "/sql/{session}",
    "/{session}/run",
    "/{session}/cancel",
    "/{session}/csv",
    "/{session}/csv/import",
    "/{import}/file",
    "/v1/session",
    "/v1/diagnostics",
    "/v1/logins",
    "/v1/activity",
    "/v1/states",
    "/v1/pauses",
    "/{endpoint}/wake",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Change,
    Access,
    /// Recorded only if it is refused.
    Routine,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unauthenticated,
    Authenticated,
    /// The entry is in the catalog, without an outcome.
    Begun,
    /// The outcome follows the response's header: see [`streamed`].
    Streaming,
}

#[derive(Clone)]
struct Draft {
    parts: Arc<Parts>,
    entry: Entry,
    kind: Kind,
    stage: Stage,
    started: Instant,
    /// The roles whose passwords are in the response.
    revealed: Vec<Role>,
}

tokio::task_local! {
    static DRAFT: Mutex<Draft>;
}

fn with_draft<T>(change: impl FnOnce(&mut Draft) -> T) -> Option<T> {
    DRAFT.try_with(|draft| change(&mut draft.lock())).ok()
}

impl Draft {
    async fn new(parts: Arc<Parts>, request: &mut Request) -> Self {
        let named = request.extract_parts::<RawPathParams>().await;
        // The ID of an SQL session is a credential.
        let named = named.iter().flatten().filter(|(kind, _)| *kind != "session");
        let object = named.map(|(kind, name)| (kind.to_owned(), details::name(name))).collect();
        let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
        let kind = match route {
            Some("/ogel/v1/session") if request.method().is_safe() => Kind::Routine,
            Some(route) if ACCESS_ROUTES.iter().any(|end| route.ends_with(end)) => Kind::Access,
            // Hosts repeat their registration.
            Some("/ogel/v1/hosts") if !request.method().is_safe() => Kind::Access,
            Some(_) if !request.method().is_safe() => Kind::Change,
            _ => Kind::Routine,
        };
        let method = Some(request.method().as_str())
            .filter(|method| ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"].contains(method));
        let action = method.zip(route).map_or("unknown route".into(), |(method, route)| format!("{method} {route}"));
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|peer| peer.ip());
        // Any client of this port can send the header, so the entry keeps both addresses.
        let client =
            request.headers().get(CLIENT_ADDRESS).and_then(|value| value.to_str().ok()?.parse::<IpAddr>().ok());
        let [address, via] = [client.or(peer), client.and(peer)].map(|ip| Some(ip?.to_canonical().to_string()));
        let at = Timestamp::now();
        let mut entry = Entry { at, last_at: at, count: 1, address, via, action, object, ..Entry::default() };
        if let Ok(Query(query)) = Query::<BTreeMap<String, String>>::try_from_uri(request.uri()) {
            details::add(&mut entry.details, &details::typed(query), &[]);
        }
        Self { parts, entry, kind, stage: Stage::Unauthenticated, started: Instant::now(), revealed: Vec::new() }
    }

    async fn finish(self, status: StatusCode) -> Result<(), Problem> {
        let Self { parts, mut entry, kind, stage, started, revealed } = self;
        if let Some(key) = entry.key_id.filter(|_| status.is_success() && !revealed.is_empty()) {
            entry.details.insert("returned".into(), "password".into());
            let at = entry.at;
            let recorded = parts
                .store
                .with_late_copy(move |tx| revealed.iter().try_for_each(|one| password_reads::record(tx, key, one, at)));
            recorded.await?;
        }
        entry.status = Some(status.as_u16().into());
        entry.ms = u32::try_from(started.elapsed().as_millis()).unwrap_or(u32::MAX);
        match (stage, status) {
            (Stage::Begun, _) => parts.audit_log.finish(entry).await,
            (_, StatusCode::UNAUTHORIZED) | (Stage::Unauthenticated, StatusCode::FORBIDDEN) => {
                let (object, details) = Default::default();
                parts.audit_log.count_unauthenticated(Entry { action: AUTHENTICATE.into(), object, details, ..entry });
            }
            (Stage::Authenticated, _) if kind != Kind::Routine || status == StatusCode::FORBIDDEN => {
                parts.store.with_deferred_copy(move |tx| entry.aggregate(tx)).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// The middleware that records a request.
pub async fn record(State(parts): State<Arc<Parts>>, mut request: Request, next: Next) -> Result<Response, Problem> {
    let draft = Draft::new(parts, &mut request).await;
    let kind = draft.kind;
    let recorded = DRAFT.scope(Mutex::new(draft), async move {
        let response = next.run(request).await;
        DRAFT.with(|draft| draft.lock().clone()).finish(response.status()).await?;
        Ok(response)
    });
    // A change continues when its client disconnects, and must still get its outcome.
    if kind == Kind::Change {
        ogel_service::task::spawn(recorded).await.map_err(Problem::internal)?
    } else {
        recorded.await
    }
}

/// Names the key of the current request. A console without a login has none.
pub fn note_caller(key: Option<&ApiKey>) {
    with_draft(|draft| {
        (draft.entry.key_id, draft.entry.key) = key.map(|key| (key.id, key.name.clone())).unzip();
        draft.stage = Stage::Authenticated;
        match key.map(|key| key.scope) {
            Some(scope) if scope.is_service() => draft.kind = Kind::Routine,
            Some(KeyScope::OnCall) if draft.kind == Kind::Routine => draft.kind = Kind::Access,
            _ => {}
        }
    });
}

/// Names an object that the path of the current request does not contain.
pub fn note_object(kind: &str, name: &str) {
    with_draft(|draft| draft.entry.object.insert(kind.to_owned(), details::name(name)));
}

/// Notes that the response to the current request contains the password of this role. Must be called in the request's
/// own task.
pub fn note_password(role: &Role) {
    with_draft(|draft| draft.revealed.extend(role.verifier.is_some().then(|| role.clone())));
}

/// Adds the fields of the current request's body.
pub fn note_body(body: &Value) {
    with_draft(|draft| details::add(&mut draft.entry.details, body, &[]));
}

/// Stores the entry of a permitted change. It reaches the object store no later than the change to the catalog.
pub async fn begin() -> Result<(), Problem> {
    let change = with_draft(|draft| (draft.kind == Kind::Change).then(|| draft.clone()));
    let Some(Draft { parts, entry, .. }) = change.flatten() else { return Ok(()) };
    let entry = parts.store.with_deferred_copy(move |tx| entry.begin(tx)).await?;
    with_draft(|draft| (draft.entry, draft.stage) = (entry, Stage::Begun));
    Ok(())
}

/// For a change that continues after its status 200: the result of `work` becomes the outcome.
pub fn streamed<T>(
    work: impl Future<Output = Result<T, Problem>>,
    status_of: fn(&T) -> StatusCode,
) -> impl Future<Output = Result<T, Problem>> {
    let draft =
        with_draft(|draft| Draft { stage: std::mem::replace(&mut draft.stage, Stage::Streaming), ..draft.clone() });
    async move {
        let Some(draft) = draft else { return work.await };
        // Stores the details, in case the work is cancelled.
        let entry = draft.entry.clone();
        draft.parts.store.with_deferred_copy(move |tx| entry.finish(tx)).await?;
        let result = work.await;
        let status = result.as_ref().map_or_else(|problem| problem.status, status_of);
        draft.finish(status).await.and(result)
    }
}
