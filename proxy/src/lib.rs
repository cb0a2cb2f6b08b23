//! The proxy: one port for all databases of a control plane.
//!
//! ```text
//! client ── greeting ──▶ login ──────▶ server ──────────▶ bytes both ways
//!           TLS, start-up  SCRAM, by     the compute, woken
//!           packet         the verifier  if it sleeps
//! ```
//!
//! - [`greeting`]: the first bytes.
//! - [`target`]: which compute a client means.
//! - [`directory`]: what the control plane knows of it.
//! - [`port`]: the listening socket, taken over from another proxy.
//! - [`login`]: checks the client's password.
//! - [`server`]: the compute's end.
//! - [`cancel`]: cancelling queries.
//! - [`certificate`]: the certificate that clients are shown.
//! - [`shared`]: what all connections have in common.
//! - [`connection`]: from the first byte to the start-up packet.
//! - [`entry`]: from the start-up packet to the login.
//! - [`session`]: from the login to the end, across servers.
//! - [`identity`]: how a client gets a server.
//! - [`wake`]: has a sleeping database woken for a client.
//! - [`pauses`]: clients wait between two transactions while their database is upgraded.
//! - [`closing`]: ends sessions between transactions at shutdown.
//! - [`vanished`]: nobody waits for a machine that is lost.
//! - [`notices`]: what the proxy itself tells clients.
//! - [`relay`], [`conversation`]: bytes both ways, and what they mean.
//! - [`pool`], [`slot`], [`key`]: the servers that clients share, and who may share one.
//! - [`states`]: which computes are awake, for those who keep something while they sleep.
//! - [`changes`]: clients that connect for replication.
//! - [`own_writes`]: a client reads on a replica what it has written.
//! - [`listeners`]: `LISTEN` without a server, also while the database sleeps.
//! - [`activity`]: which databases are used.
//! - [`admin`], [`clients`]: for people who look.
//! - [`http_sql`]: SQL for those who speak HTTP.
//! - [`admission`]: who may have how many connections.
//! - [`proxy_header`]: whose connection it is, behind a load balancer.
//!
//! A client that does nothing lets go of its server when another client needs one, or the database shall sleep, and
//! goes on with any server when it speaks again. Nobody who is not logged in wakes anything, but for a branch of `ogel
//! up`, which has to tell its roles. When the control plane is away, databases that are awake are still reached.

mod activity;
mod admin;
mod admission;
mod cancel;
mod certificate;
mod changes;
mod clients;
mod closing;
mod config;
mod connection;
mod conversation;
mod directory;
mod entry;
mod forwarder;
mod greeting;
mod http_sql;
mod identity;
mod key;
mod listeners;
mod login;
mod metrics;
mod notices;
mod own_writes;
mod pauses;
mod pool;
mod port;
mod proxy_header;
mod relay;
mod server;
mod server_stream;
mod session;
mod shared;
mod slot;
mod states;
mod target;
mod vanished;
mod waits;
mod wake;

use std::{process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context;
use ogel_service::{
    DataFolder, Shutdown,
    config::parse_or_exit,
    freed_memory::Kept,
    health::{Job, credentials::Watch},
    http::{Readiness, base_routes, serve, version_route},
    listen,
    metrics::registry::Registry,
    open_files, privacy,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
    time::timeout,
};

use config::Config;
use shared::Proxy;

/// Clients may have so many of every four descriptors. The rest is for servers, which they share when there are many.
const FILES_OF_CLIENTS: u64 = 3;
/// The pause when nothing can be accepted for a moment, mostly for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The time between two looks for servers that nobody uses.
const TIDY_INTERVAL: Duration = Duration::from_secs(1);

/// Most connections need little; answers over HTTP can have megabytes, which go back to the system at once.
const KEPT: Kept = Kept { large_bytes: 1 << 20, free_bytes: 4 << 20 };

pub fn main() -> ExitCode {
    privacy::keep_private();
    KEPT.bound();
    let config: Config = parse_or_exit();
    // A real start finds the same faults as it goes, and ends with a code that lets it be tried again.
    let checked = if config.service.check_config { config.check() } else { Ok(()) };
    ogel_service::run(config.service.clone(), checked, run(config))
}

async fn run(config: Config) -> anyhow::Result<()> {
    config.user.switch(&config.data_dir)?;
    let shutdown = Shutdown::on_signals().context("could not install signal handlers")?;
    let held = DataFolder::take(&config.data_dir)?;
    let sql = if config.drain_s == 0 {
        listen::bind(&config.sql_listen).await
    } else {
        port::share(&config.sql_listen).await
    };
    let sql = sql.context("OGEL_SQL_LISTEN (--sql-listen)")?;
    let http = listen::bind(&config.http_listen).await.context("OGEL_HTTP_LISTEN (--http-listen)")?;
    let address = listen::bound(&sql)?;
    let mut registry = Registry::default();
    let proxy = Arc::new(Proxy::new(&config, &mut registry)?);
    let readiness = Readiness::starting();
    let examined = proxy.clone();
    let routes = base_routes(readiness.clone(), Arc::new(registry))
        .merge(version_route())
        .merge(ogel_diagnostics::release::route())
        .merge(certificate::route(move || examined.certificates.current()))
        .into_router("OgelBase proxy");
    let served = serve(http, routes, shutdown.clone());
    let server = shutdown.spawn_lasting(Job::continuous("http"), async { served.await.expect("the port is served") });
    let files = open_files::raise_limit();
    let sessions = files / 4 * FILES_OF_CLIENTS;
    let places = Arc::new(Semaphore::new(usize::try_from(sessions)?.min(Semaphore::MAX_PERMITS)));
    let (renewer, hangups) =
        (proxy.clone(), signal(SignalKind::hangup()).context("could not install signal handlers")?);
    shutdown.spawn_lasting(certificate::RELOAD, async move { renewer.certificates.watch(hangups).await });
    let presenter = proxy.clone();
    let _expiry = Watch::new(move || presenter.certificates.current().expiry());
    let reporter = proxy.clone();
    shutdown.spawn_lasting(Job::continuous("activity"), async move { reporter.report().await });
    let follower = proxy.clone();
    shutdown.spawn_lasting(Job::continuous("states"), async move { follower.states.ask(&follower.directory).await });
    let prober = proxy.clone();
    shutdown.spawn_lasting(directory::CONNECTION, async move { prober.directory.probe().await });
    shutdown.spawn_lasting(Job::continuous("pools"), tidy(proxy.clone()));
    let (acceptor, all, stop) = (proxy.clone(), places.clone(), shutdown.clone());
    let accepting = shutdown.spawn_lasting(Job::continuous("accept"), async move {
        tokio::select! {
            () = accept(sql, acceptor, all) => {}
            () = stop.wait() => {} // the port is free then
        }
    });
    readiness.set_ready();
    tracing::info!(%address, sessions, "ready to accept connections");
    shutdown.wait().await;
    readiness.set_not_ready("shutting down");
    server.await?;
    accepting.await?;
    drop(held); // a new one can take over
    let clients = sessions.saturating_sub(places.available_permits() as u64);
    let drain = Duration::from_secs(config.drain_s);
    let grace = if drain.is_zero() { closing::GRACE } else { closing::GRACE.min(drain / 4) };
    if config.drain_s > 0 && clients > 0 {
        tracing::info!(clients, config.drain_s, "waiting for clients to disconnect before shutdown");
        let all = u32::try_from(sessions)?;
        let _whoever_is_left_is_cut = timeout(drain - grace, places.acquire_many(all)).await;
    }
    proxy.closing.close(grace, || proxy.pools.wake_holders()).await;
    shutdown.result()
}

async fn tidy(proxy: Arc<Proxy>) {
    let gauge = |value: usize| i64::try_from(value).unwrap_or_default();
    loop {
        tokio::time::sleep(TIDY_INTERVAL).await;
        proxy.pools.tidy();
        let (servers, waiting) = proxy.pools.count();
        proxy.metrics.servers.set(gauge(servers));
        proxy.metrics.waiting.set(gauge(waiting));
        proxy.metrics.request_memory.set(gauge(proxy.request_memory.reserved_bytes()));
    }
}

async fn accept(listener: TcpListener, proxy: Arc<Proxy>, places: Arc<Semaphore>) {
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection; retrying");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (proxy, place) = (proxy.clone(), places.clone().try_acquire_owned().ok());
        ogel_service::task::spawn(async move {
            connection::serve(&proxy, stream, peer, place.is_some()).await;
            drop(place);
        });
    }
}
