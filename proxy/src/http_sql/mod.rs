//! What the serverless drivers of the Neon API speak, on the same port as everything else: `POST /sql`, and
//! PostgreSQL's protocol through a WebSocket.
//!
//! - [`request`]: what is asked.
//! - [`body`], [`budget`]: the memory for requests and responses.
//! - [`answer`]: what PostgreSQL says.
//! - [`json`]: values, both ways.
//! - [`websocket`], [`frames`]: PostgreSQL's protocol through a WebSocket.
//! - [`pass_on`]: the control plane's interface, and its console.

mod answer;
mod body;
mod budget;
mod caller;
mod frames;
mod json;
mod pass_on;
mod request;
mod websocket;

use std::{
    future::pending,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Json, Router,
    body::{Body, Bytes, HttpBody},
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use ogel_api::proxy::Awake;
use ogel_pgwire::{ServerMessage, prepare_link, sqlstate};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    activity::Mark,
    cancel::cancel,
    conversation::{Remains, Report},
    greeting::{self, Stream},
    identity::Identity,
    key::Key,
    login::{self, Failure},
    notices::not_now,
    shared::Proxy,
};
use answer::{Exchange, Limits};
pub use budget::Budget;
use budget::{Owner, Requester};
use caller::Caller;
use request::{Request, Where};

/// Bounds the headers of a request, and what is read ahead of a body that waits for memory.
const BUFFER_BYTES: usize = 64 << 10;
/// A connection that asks nothing for so long is closed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection whose memory was revoked has this long to finish its response.
const REVOKED_TIMEOUT: Duration = Duration::from_secs(3);

/// Answers requests until the client has gone.
pub async fn serve(proxy: Arc<Proxy>, stream: Stream, peer: SocketAddr) {
    // Who asks for something takes the answer. A WebSocket may be silent for longer.
    let prepared = greeting::tcp(&stream).map_or(Ok(()), prepare_link);
    if let Err(error) = prepared {
        tracing::debug!(%peer, %error, "HTTP connection failed during setup");
        return;
    }
    let revoked = CancellationToken::new();
    let caller = Caller { proxy, peer, is_encrypted: greeting::is_encrypted(&stream), revoked: revoked.clone() };
    let routes = Router::new()
        .route("/sql", post(answer_request).options(|| async { StatusCode::NO_CONTENT }))
        .route("/v2", get(websocket::open))
        .layer(axum::middleware::map_response(allow_browsers))
        .fallback(pass_on::pass_on)
        .with_state(caller);
    let mut server = http1::Builder::new();
    let connection = server
        .timer(TokioTimer::new())
        .max_buf_size(BUFFER_BYTES)
        .header_read_timeout(SILENCE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .with_upgrades();
    let mut connection = pin!(connection);
    let served = tokio::select! {
        biased;
        () = revoked.cancelled() => {
            connection.as_mut().graceful_shutdown();
            timeout(REVOKED_TIMEOUT, connection.as_mut()).await.unwrap_or(Ok(()))
        }
        served = connection.as_mut() => served,
    };
    if let Err(error) = served {
        tracing::debug!(%peer, %error, "HTTP connection closed with an error");
    }
}

/// Pages of any site may ask: they show the password that they have.
async fn allow_browsers(mut response: Response) -> Response {
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, OPTIONS"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, request::HEADERS),
        (header::ACCESS_CONTROL_MAX_AGE, "86400"),
    ] {
        response.headers_mut().insert(name, header::HeaderValue::from_static(value));
    }
    response
}

async fn answer_request(State(caller): State<Caller>, headers: HeaderMap, mut body: Body) -> Response {
    let (mut mark, is_committing) = (None, AtomicBool::new(false));
    let revoked = async {
        caller.revoked.cancelled().await;
        // Once the commit is sent, an error would be false.
        if is_committing.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    };
    let result = tokio::select! {
        biased;
        () = revoked => Err(answer::refusal(&budget::revoked())),
        result = ask(&caller, &headers, &mut body, &mut mark, &is_committing) => result,
    };
    let response = match result {
        Ok(answer) => ([(header::CONTENT_TYPE, "application/json")], answer).into_response(),
        Err(error) => {
            body::discard(&mut body).await;
            // The drivers look into an answer of this status only.
            (StatusCode::BAD_REQUEST, Json(error)).into_response()
        }
    };
    if let Some(mark) = mark {
        mark.hears(response.body().size_hint().lower());
    }
    response
}

/// Runs the SQL of a request. Errors have the form of PostgreSQL's, the proxy's own too.
async fn ask(
    caller: &Caller,
    headers: &HeaderMap,
    body: &mut Body,
    mark: &mut Option<Arc<Mark>>,
    is_committing: &AtomicBool,
) -> Result<Bytes, Value> {
    let refused = |message: ServerMessage| answer::refusal(&message);
    let wrong = |text: String| refused(ServerMessage::fatal(sqlstate::PROTOCOL_VIOLATION, text));
    let place = Where::parse(headers).map_err(wrong)?;
    greeting::check_encryption(caller.is_encrypted, caller.peer, caller.proxy.allow_plaintext).map_err(refused)?;
    let failed = |failure| match failure {
        Failure::Refused(message) => refused(message),
        Failure::Broken(error) => refused(not_now(error.to_string())),
    };
    let (identity, known) = identify(caller, place).await.map_err(refused)?;
    let _place = caller.proxy.place(&identity.target).map_err(refused)?;
    let requester =
        Requester { owner: Owner::Project(identity.target.project.clone()), revoked: caller.revoked.clone() };
    let body = body::read(body, &caller.proxy.request_memory, &requester, request::COPIES).await.map_err(refused)?;
    let (request, form) = (Request::parse(headers, body).map_err(refused)?, request::form(headers));
    *mark = Some(caller.proxy.activity.join(&identity.target.endpoint, &identity.key.parameters));
    let pool = caller.proxy.pools.of(&identity.target.endpoint);
    let mut server = identity.server(&caller.proxy, &pool, known, true, None).await.map_err(failed)?;
    let mut query = UnderWay(Some((server.address.clone(), server.welcome.key.clone())));
    let mut own_writes = None;
    identity.follow_own_writes(&caller.proxy, &server, &mut own_writes);
    let limits = Limits { places: pool.long_answers.clone(), budget: &caller.proxy.response_memory, requester };
    let mut exchange = Exchange::with(&mut server.stream, form, limits, is_committing);
    exchange.own_writes = own_writes;
    let defaults = server.welcome.defaults.clone();
    if server.remains.are_none() {
        exchange.report.session.clone_from(&server.remains.session);
    } else if let Some(cleaning) = server.remains.cleaning(b"", &defaults) {
        exchange.command(&cleaning).await?;
        exchange.report = Report::default();
    }
    let carried_out = exchange.carry_out(request).await;
    query.0 = None;
    let (answer, report, is_quiet) = exchange.end();
    if report.has_new_settings {
        pool.note_new_settings();
    }
    if carried_out.is_ok() && is_quiet && !report.is_tie() {
        let idle_after = identity.target.idle_after_s.map(Duration::from_secs);
        server.remains = Remains::of(report, defaults);
        pool.give(server, idle_after);
    }
    carried_out.map(|()| answer.into())
}

/// A query that is cancelled when this is dropped: its client has gone.
struct UnderWay(Option<(String, Bytes)>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some((address, key)) = self.0.take() {
            ogel_service::task::spawn(async move { cancel(&address, &key).await });
        }
    }
}

async fn identify(caller: &Caller, place: Where) -> Result<(Identity, Option<Awake>), ServerMessage> {
    let Where { host, password, mut parameters } = place;
    let (mut target, role) = caller.proxy.find(Some(&host), &mut parameters, caller.peer.ip()).await?;
    let keys = login::check(&role, &caller.proxy.verifier(&target, &role), &password)?;
    let known = target.take_place();
    Ok((Identity { target, key: Arc::new(Key { parameters, keys }) }, known))
}
