//! The paths of a compute and their handlers.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::{Query, State as Shared, rejection::QueryRejection},
    middleware::from_fn_with_state,
};
use compute::{
    follow::Position,
    life::{
        board::{Board, Startup, State},
        gate::{Gate, Use},
        stop::{Stop, StopMode},
        suspension::Suspension,
        switch::Switch,
    },
    postgres::{
        cache_claim::{CLAIM_PATH, CacheClaim, CacheGrant},
        conf_file::ConfFile,
    },
    propose::Progress,
};
use ogel_api::{
    catalog::{Authority, Catalog, CatalogQuery, Changes},
    host::{FileCacheQuery, Lag, Switched, UsedExtensions},
    suspension::{Assessment, Obstacle},
};
use ogel_ids::{Lsn, Term};
use ogel_service::{
    Shutdown,
    http::{
        ApiError, Sent, asked, base_routes,
        described::{Routes, get, post, put},
        serve_each,
    },
    metrics::registry::Registry,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use utoipa::ToSchema;

use crate::{
    access::{Access, CATALOG, IsLocal},
    activity::Recording,
    authority, catalog,
    pg_metrics::{self, PgMetrics},
};

/// `LARGEST_FILE_CACHE_MB` in `compute-ext/guc.h`: what is above it Postgres would ignore.
const LARGEST_FILE_CACHE_MB: u32 = 16 << 20;

/// What the handlers see.
#[derive(Clone)]
pub struct Surface {
    /// What is shown.
    pub board: Board,
    /// How far the WAL is.
    pub progress: Progress,
    /// Of a replica: how far it has replayed.
    pub position: Option<Position>,
    /// Where a wish to stop goes.
    pub stop: Stop,
    /// Postgres' settings.
    pub conf_file: ConfFile,
    /// Gives Postgres another pageserver.
    pub switch: Switch,
    /// Stops accepting clients before a suspension.
    pub gate: Gate,
    /// Checks that a suspension loses nothing.
    pub suspension: Suspension,
    /// For clients.
    pub connection_string: String,
    /// The activity history, if it is recorded.
    pub activity: Option<Recording>,
}

#[derive(Serialize, ToSchema)]
struct Status {
    state: State,
    term: Option<Term>,
    start_lsn: Option<Lsn>,
    commit_lsn: Lsn,
    flush_lsn: Lsn,
    last_record_lsn: Lsn,
    disk_consistent_lsn: Lsn,
    remote_consistent_lsn: Lsn,
    waits_for: Option<String>,
    connection_string: String,
    pid: Option<i32>,
    safekeepers: Vec<SafekeeperStatus>,
    error: Option<String>,
    /// Seconds for which startup has been blocked by the cause in `error`.
    waiting_s: Option<u64>,
    /// Extensions that databases use but that are not installed, as `NAME (database NAME)`.
    missing_extensions: Vec<String>,
    /// Stored settings that are not in effect, because PostgreSQL cannot start with them.
    ignored_settings: Vec<ogel_api::ignored_settings::IgnoredSetting>,
    /// For a replica: the LSN up to which WAL has been replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    replay_lsn: Option<Lsn>,
    /// For a running replica: its replication lag.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<Lag>,
}

#[derive(Serialize, ToSchema)]
struct SafekeeperStatus {
    node_id: u64,
    state: &'static str,
    flush_lsn: Lsn,
    error: Option<String>,
}

#[derive(Deserialize, Default, ToSchema)]
#[serde(deny_unknown_fields)]
struct StopRequest {
    #[serde(default)]
    mode: StopKind,
    /// Stop only if no client is connected, and none has connected for this many seconds. Clients that connect during
    /// the shutdown get no session. On an inherited socket, they wait for the next start. A compute that could not save
    /// its state keeps running.
    unused_for_s: Option<u64>,
    /// Keep the file cache for the next start, if the host has provided a directory for it.
    #[serde(default)]
    keep_cache: bool,
}

/// Size of the file cache, in MiB.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FileCacheSize {
    size_mb: u32,
}

#[derive(Serialize, Deserialize, Default, Clone, Copy, ToSchema)]
#[serde(rename_all = "lowercase")]
enum StopKind {
    #[default]
    Fast,
    Immediate,
}

/// All paths, each for those who may use it.
pub fn routes(surface: Surface, registry: Arc<Registry>, access: Access) -> Router {
    let statistics = (PgMetrics::new(surface.board.clone(), surface.activity.clone()), access.clone());
    let base = base_routes(surface.board.readiness.clone(), registry)
        .wrap(|router| router.layer(from_fn_with_state(statistics, pg_metrics::add_to_answer)));
    let activity = surface.activity.clone().map(Recording::routes).unwrap_or_default();
    // Whoever may use it may read and change all data: only those who are known by a token do.
    let catalog = get("Lists roles and databases.", read_catalog)
        .post("Applies changes to roles and databases in order, stopping at the first failure.", change_catalog);
    let routes = Routes::default();
    let routes = if access.verifier.is_on() { routes.at(CATALOG, catalog) } else { routes };
    let routes = routes
        .at("/v1/status", get("Returns the state of the compute and its WAL positions.", status))
        .at("/v1/startup", get("Returns the duration of each phase of the last start.", startup))
        .at("/v1/extensions", get("Lists the extensions of each database.", extensions))
        .at("/v1/suspension", get("Reports whether a shutdown could save the compute's state now.", assess))
        .at("/v1/stop", post("Stops the compute.", stop))
        .at("/v1/file_cache", put("Resizes the local file cache; 0 turns it off.", resize_file_cache))
        .at(
            CLAIM_PATH,
            get("Returns the file cache's claim on the host's budget, or null if it follows no tier.", cache_claim)
                .put("Sets the file cache's share of the host's budget, and returns the size in effect.", grant_cache),
        )
        .at(
            "/v1/pageserver",
            post("Rereads the pageserver address file, and switches to that pageserver.", switch_pageserver),
        )
        .with_state(surface)
        .merge(activity)
        .merge(base);
    access.protect(routes.into_router("OgelBase compute"))
}

/// Serves them until shutdown begins and the requests under way are answered.
pub async fn serve(listener: TcpListener, routes: Router, shutdown: Shutdown) -> std::io::Result<()> {
    serve_each(listener, |stream| routes.clone().layer(Extension(IsLocal::of(stream))), shutdown).await
}

async fn status(Shared(surface): Shared<Surface>) -> Json<Status> {
    let shown = surface.board.shown();
    let nodes = match &shown.nodes {
        Some(query) => query.nodes().await,
        None => Vec::new(),
    };
    let safekeepers = nodes.into_iter().map(|node| SafekeeperStatus {
        node_id: node.node.0,
        state: node.state.as_str(),
        flush_lsn: node.flush_lsn,
        error: node.error,
    });
    let position = surface.position.as_ref();
    Json(Status {
        replay_lsn: position.map(Position::replayed),
        lag: position.filter(|_| shown.state == State::Running).map(Position::lag),
        state: shown.state,
        term: shown.term,
        start_lsn: shown.start_lsn,
        commit_lsn: position.map_or_else(|| surface.progress.commit_lsn(), Position::committed),
        flush_lsn: surface.progress.flush_lsn(),
        last_record_lsn: surface.progress.last_record_lsn(),
        disk_consistent_lsn: surface.progress.disk_consistent_lsn(),
        remote_consistent_lsn: surface.progress.remote_consistent_lsn(),
        waits_for: position.map_or_else(|| surface.progress.waits_for(), Position::trouble).or(shown.limited),
        connection_string: surface.connection_string,
        pid: shown.pid,
        safekeepers: safekeepers.collect(),
        error: shown.error,
        waiting_s: surface.board.waits_for().map(|waiting| waiting.as_secs()),
        missing_extensions: shown.missing_extensions,
        ignored_settings: shown.ignored_settings,
    })
}

async fn startup(Shared(surface): Shared<Surface>) -> Json<Startup> {
    Json(surface.board.startup())
}

async fn resize_file_cache(
    Shared(surface): Shared<Surface>,
    query: Result<Query<FileCacheQuery>, QueryRejection>,
    body: Sent<FileCacheSize>,
) -> Result<Json<FileCacheSize>, ApiError> {
    let size = body.read(r#"send {"size_mb":256}; 0 turns the file cache off"#)?;
    if size.size_mb > LARGEST_FILE_CACHE_MB {
        let error = format!("file cache size of {} MiB exceeds the maximum", size.size_mb);
        return Err(ApiError::bad_request(error, format!("send at most {LARGEST_FILE_CACHE_MB}")));
    }
    let postmaster = surface.board.shown().pid;
    let resized = if asked(query, "set tier to true or false")?.tier {
        if surface.conf_file.has_configured_cache() {
            let error = "the file cache has an explicit size, and does not follow a tier";
            return Err(ApiError::conflict(error, "remove the setting ogel.file_cache_size"));
        }
        surface.conf_file.resize_tier_cache(size.size_mb, postmaster)
    } else {
        surface.conf_file.resize_file_cache(size.size_mb, postmaster).map(|()| size.size_mb)
    };
    let size_mb = resized.map_err(|error| ApiError::unavailable(format!("{error:#}"), "try again"))?;
    tracing::info!(size_mb, "file cache resized");
    Ok(Json(FileCacheSize { size_mb }))
}

/// Only a running compute has a claim, because the SIGHUP of a grant would terminate a postmaster that is starting.
async fn cache_claim(Shared(surface): Shared<Surface>) -> Json<Option<CacheClaim>> {
    Json(surface.conf_file.cache_claim().filter(|_| surface.board.shown().state == State::Running))
}

async fn grant_cache(Shared(surface): Shared<Surface>, body: Sent<CacheGrant>) -> Result<Json<CacheGrant>, ApiError> {
    let CacheGrant { size_mb } = body.read(r#"send {"size_mb":256}"#)?;
    let granted = surface.conf_file.grant_cache(size_mb, surface.board.shown().pid);
    granted.map_err(|error| ApiError::unavailable(format!("{error:#}"), "try again"))?;
    Ok(Json(CacheGrant { size_mb: surface.conf_file.file_cache_bytes() >> 20 }))
}

/// The request has no address, so one that comes late cannot undo a newer one.
async fn switch_pageserver(Shared(surface): Shared<Surface>) -> Result<Json<Switched>, ApiError> {
    let pageserver = &surface.switch.pageserver;
    if pageserver.file().is_none() {
        let next = "start it with OGEL_PAGESERVER_FILE (--pageserver-file)";
        return Err(ApiError::conflict("cannot switch pageservers: this compute has no pageserver address file", next));
    }
    pageserver
        .read_file()
        .map_err(|error| ApiError::conflict(format!("{error:#}"), "write HOST:PORT into that file"))?;
    Ok(Json(surface.switch.outcome().await))
}

async fn extensions(Shared(surface): Shared<Surface>) -> Result<Json<UsedExtensions>, ApiError> {
    let unknown = || ApiError::unavailable("could not connect to every database", "allow connections and try again");
    let socket = surface.board.shown().socket.ok_or_else(unknown)?;
    let used = compute::life::missing_extensions::used(&socket).await.map_err(crate::sql::refused)?;
    Ok(Json(UsedExtensions { extensions: used.ok_or_else(unknown)? }))
}

async fn read_catalog(
    Shared(surface): Shared<Surface>,
    query: Result<Query<CatalogQuery>, QueryRejection>,
) -> Result<Json<Catalog>, ApiError> {
    let CatalogQuery { role } = asked(query, "use ?role=NAME, or omit the parameter")?;
    catalog::read(surface.board.shown().socket.as_deref(), catalog::First::WithPassword, role.as_deref())
        .await
        .map(Json)
}

async fn change_catalog(
    Shared(surface): Shared<Surface>,
    options: authority::Options,
    body: Sent<Changes>,
) -> Result<Json<Catalog>, ApiError> {
    let next = r#"send {"changes":[{"create_database":{"name":"shop","owner":"app"}}]}"#;
    let Changes { changes } = body.read(next)?;
    let authority = authority::requested(options)?.unwrap_or(Authority::Superuser);
    catalog::change(surface.board.shown().socket.as_deref(), &changes, catalog::First::WithPassword, authority)
        .await
        .map(Json)
}

async fn assess(Shared(surface): Shared<Surface>) -> Result<Json<Assessment>, ApiError> {
    let assessed = surface.suspension.assess().await;
    assessed.map(Json).map_err(|error| ApiError::unavailable(format!("{error:#}"), "try again"))
}

/// The state of the compute after a stop request.
#[derive(Default, Serialize, ToSchema)]
struct Stopping {
    /// `stopping`, or `running` if the compute is in use or would lose data.
    state: &'static str,
    /// If the compute is in use: seconds since the last client connected, or 0 if a client is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    unused_for_s: Option<u64>,
    /// Why an idle compute keeps running.
    #[serde(skip_serializing_if = "Option::is_none")]
    obstacle: Option<Obstacle>,
    /// If an idle compute is stopping: the size of its unlogged tables. The quorum has all of its commits.
    #[serde(skip_serializing_if = "Option::is_none")]
    unlogged_bytes: Option<u64>,
}

async fn stop(Shared(surface): Shared<Surface>, body: Sent<StopRequest>) -> Result<Json<Stopping>, ApiError> {
    let request = body.read_or_default(r#"send {"mode":"fast"} or {"mode":"immediate"}"#)?;
    let mut unlogged_bytes = None;
    if let Some(seconds) = request.unused_for_s {
        if seconds > 0 && !surface.conf_file.clients_wait() {
            return Err(ApiError::bad_request(
                "cannot measure the idle time of a compute without an inherited listening socket",
                "send 0, or pass the socket in OGEL_LISTEN_FD (--listen-fd)",
            ));
        }
        let closed = surface.gate.close_if_unused(Duration::from_secs(seconds), &surface.suspension).await;
        let running = Stopping { state: "running", ..Stopping::default() };
        match closed.map_err(|error| ApiError::unavailable(format!("{error:#}"), "try again"))? {
            Use::Recent(time) => return Ok(Json(Stopping { unused_for_s: Some(time.as_secs()), ..running })),
            Use::Obstructed(obstacle) => return Ok(Json(Stopping { obstacle: Some(obstacle), ..running })),
            Use::None(prepared) => unlogged_bytes = Some(prepared.proceed()),
        }
    }
    tracing::info!("received a stop request over HTTP");
    if request.keep_cache {
        surface.stop.keep_cache();
    }
    surface.stop.ask(match request.mode {
        StopKind::Fast => StopMode::Fast,
        StopKind::Immediate => StopMode::Immediate,
    });
    Ok(Json(Stopping { state: "stopping", unlogged_bytes, ..Stopping::default() }))
}
