//! The control plane's HTTP routes, console, health model and failover. It builds on three crates, each of which
//! depends only on those below it:
//!
//! | Directory | Contents |
//! |---|---|
//! | `operations/` | Imports, major upgrades, row history, restore tests, SQL sessions and charts |
//! | `core/` | Projects, branches, endpoints, computes, usage, hosts and pageservers, with their background jobs |
//! | `catalog/` | The SQLite catalog and its copy in the object store |
//!
//! Storage and running computes do not depend on the control plane: commits continue while it is unavailable.

mod api;
mod audit;
mod authentication;
mod console;
mod health;
#[cfg(test)]
mod import_cycles;
mod request;
mod requests_in_progress;
mod restore;
mod seed_usage;
mod standby;
mod stopping;

use std::{process::ExitCode, sync::Arc, time::Duration};

use anyhow::Context;
use axum::middleware::from_fn_with_state;
use control_plane_catalog::{
    Store,
    copy::{self, Copies},
};
use control_plane_core::{config::Config, hosts::railway::Railway};
use control_plane_operations::{Parts, jobs, series::gauges};
use ogel_object_store::{ObjectStore, StoreMetrics};
use ogel_service::{
    DataFolder, Shutdown,
    config::parse_or_exit,
    freed_memory,
    handover::rollout_route,
    health::Job,
    http::{Readiness, base_routes, serve, version_route},
    listen,
    metrics::registry::Registry,
    privacy,
};
use tokio::{net::TcpListener, sync::Notify, time::timeout};

use self::{standby::Standby, stopping::Stopping};

/// What a fenced compute ends with, too: whoever supervises this process must not start it again by itself.
const EXIT_SUPERSEDED: i32 = 41;
/// The control plane counts as ready after this time, even when not all computes have been started.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

pub fn main() -> ExitCode {
    privacy::keep_private();
    freed_memory::share_an_arena();
    match std::env::args_os().nth(1) {
        Some(verb) if verb == "restore" => return restore::main(),
        Some(verb) if verb == "teach" => return seed_usage::main(),
        _ => {}
    }
    let config: Config = parse_or_exit();
    // A real start finds the same faults as it goes, and ends with a code that lets it be tried again.
    let checked = if config.service.check_config { config.check() } else { Ok(()) };
    ogel_service::run(config.service.clone(), checked, run(config))
}

/// Opens the catalog, after its copy in the object store has told whether it is the newest.
async fn open_catalog(
    config: &Config,
    objects: Option<ObjectStore>,
    standby: Option<Standby>,
) -> anyhow::Result<Store> {
    let path = config.data_dir.join("catalog.sqlite");
    let Some(objects) = objects else {
        tracing::warn!(
            "--remote is not set: the catalog exists only on the local disk, and is lost if that disk fails"
        );
        return Store::open(&path, None);
    };
    let backlog = standby.as_ref().map(Standby::backlog).unwrap_or_default();
    let mut copies = backlog.during(Copies::open(objects, &config.catalog, &path)).await?;
    copies.backlog = backlog;
    let (sender, changes) = tokio::sync::mpsc::unbounded_channel();
    copy::UPLOAD.spawn(async move {
        if let Err(superseded) = copies.run(changes).await {
            if let Some(standby) = standby {
                standby.step_down("another control plane has written the catalog");
            }
            tracing::error!("{superseded}");
            std::process::exit(EXIT_SUPERSEDED);
        }
    });
    Store::open(&path, Some(sender))
}

async fn open_parts(config: &Config, store: Store, objects: Option<ObjectStore>) -> anyhow::Result<Arc<Parts>> {
    let parts = Parts::open(config.clone(), store).await?;
    parts.notifications.reload().await.map_err(|problem| anyhow::anyhow!(problem.message))?;
    if let Some(objects) = objects {
        parts.hosts.bundles.objects.get_or_init(|| objects);
    }
    Ok(parts)
}

async fn run(config: Config) -> anyhow::Result<()> {
    // Each slow destination of notifications holds a connection.
    ogel_service::open_files::raise_limit();
    config.user.switch(&config.data_dir)?;
    let shutdown = Shutdown::on_signals().context("could not install signal handlers")?;
    let _held = DataFolder::take(&config.data_dir)?;
    let listener = listen::bind(&config.http_listen).await.context("OGEL_HTTP_LISTEN (--http-listen)")?;
    let mut registry = Registry::default();
    let platform = Railway::new(&config.railway)?;
    let requests = StoreMetrics::register(&mut registry);
    let objects = config.remote.remote.is_some().then(|| ObjectStore::open(&config.remote, &config.data_dir, requests));
    let objects = objects.transpose()?;
    let Some((other, store)) = config.standby.as_ref().zip(objects.clone()) else {
        let parts = open_parts(&config, open_catalog(&config, objects.clone(), None).await?, objects).await?;
        return work(parts, platform, listener, registry, None, shutdown).await;
    };
    let standby = Standby::new(&config, other, store, &shutdown)?;
    standby.register(&mut registry);
    let (standby_server, listener) = standby.answer_meanwhile(listener)?;
    // A term that is left here is not handed over: its fence may not have passed.
    let is_failover = tokio::select! {
        leads = standby.until_it_leads(&config) => leads?,
        () = shutdown.wait() => return shutdown.result(),
    };
    let worked = async {
        let store = open_catalog(&config, objects.clone(), Some(standby.clone())).await?;
        standby.check_passwords_key(&store).await?;
        let parts = open_parts(&config, store.clone(), objects).await?;
        if is_failover {
            parts.hosts.note_failover();
        }
        shutdown.spawn_lasting(Job::continuous("copy_watch"), standby.clone().watch_copy(parts.pending.clone()));
        standby.begin_to_serve(standby_server).await?;
        let worked = work(parts, platform, listener, registry, Some(&standby), shutdown.clone()).await;
        // The successor reads the copy, also for the changes that nobody has waited for.
        let _they_may_be_lost = store.until_copied().await;
        worked
    };
    tokio::select! {
        worked = worked => {
            standby.hand_over().await;
            worked
        }
        // The jobs of one that is cut off cannot end their rounds.
        () = async { shutdown.wait().await; standby.until_cut_off().await } => shutdown.result(),
    }
}

/// Answers requests and runs the jobs until shutdown.
async fn work(
    parts: Arc<Parts>,
    platform: Option<Railway>,
    listener: TcpListener,
    mut registry: Registry,
    standby: Option<&Standby>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let address = listen::bound(&listener)?;
    parts.metrics.register(&mut registry);
    parts.gauges.register(&mut registry);
    parts.pageservers.register(&mut registry);
    let health = health::metrics::HealthMetrics::register(&parts, &mut registry);
    ogel_diagnostics::health::watch_volume(parts.config.data_dir.clone());
    let readiness = Readiness::starting();
    let base = base_routes(readiness.clone(), Arc::new(registry))
        .wrap(|router| router.layer(from_fn_with_state(parts.gauges.clone(), gauges::read_before)))
        .wrap(|router| router.layer(from_fn_with_state(health, health::metrics::refresh_before)))
        .merge(standby.map_or_else(version_route, Standby::status_route))
        .merge(rollout_route(|| Ok(())))
        .merge(api::open_routes(parts.clone()));
    let routes = base
        .merge(api::routes(parts.clone()))
        .merge(console::routes(parts.clone()))
        .into_router("OgelBase control plane");
    let routes = match standby {
        Some(standby) => standby.guard(routes),
        None => routes,
    };
    let stopping = Stopping::new(parts.pauses.clone(), standby.cloned());
    let served = serve(listener, stopping.requests.track(routes), stopping.port.clone());
    let server = shutdown.spawn_lasting(Job::continuous("http"), async { served.await.expect("the port is served") });
    shutdown.hand_over_first(stopping.clone().prepare(parts.upgrades.under_way.clone()));
    let settled = Arc::new(Notify::new());
    let jobs = jobs::spawn(&parts, platform, settled.clone(), &shutdown);
    health::watch::WatchHealth::spawn(&parts, &shutdown);
    // Whoever waits for this finds the databases awake that were. Requests are answered before.
    tokio::select! {
        _late = timeout(SETTLE_TIMEOUT, settled.notified()) => {
            readiness.set_ready();
            tracing::info!(%address, "control plane is ready");
        }
        () = shutdown.wait() => {}
    }
    shutdown.wait().await;
    readiness.set_not_ready("shutting down");
    stopping.finish(server, jobs).await?;
    parts.audit_log.flush().await.map_err(|problem| anyhow::anyhow!(problem.message))?;
    shutdown.result()
}
