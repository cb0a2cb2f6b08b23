//! `compute host`: many computes on one machine, each a `compute run` of its own, started and stopped by whoever knows
//! which are wanted.
//!
//! ```text
//! DATA_DIR/
//!   lock, host.key, host.pub     made anew at each start: the host's own way into its computes
//!   computes/ID/                 data folder of a compute
//!   ended/                       those of computes that have ended, until they are deleted
//!   caches/ID/                   the file cache of a suspended or restarting compute
//!   tokens/ID                    what it shows to the storage
//!   pageservers/ID               its pageserver, where it was given one
//!   tls-copy*                    the last valid files for TLS between services
//!   logs/ID.log                  what it printed
//!   logs/ID.postgres             the end of PostgreSQL's log from earlier runs
//!   activity/                    the last minutes of stopped computes, until the control plane has stored them
//!   architecture                 in a local cluster: the CPU architecture of its data
//!   bundles/, apt/               added extensions, and package lists
//!   extension/, ogel-postgresql* PostgreSQL with those extensions
//!   imports/ID/                  the uploaded file of an import
//!   upgrades/                    folders of the major upgrades that are under way
//! ```
//!
//! The file caches outlive the host on purpose. Its computes end with it, and the next host ends what is left before
//! it starts any: so there are never two for one branch on this machine, and terms fence those on others (H18).
//!
//! Where the host is root, the computes of each tenant run as a system user of their own: they cannot read each other's
//! files, and their ports ask for a password.

mod activity;
mod advice;
mod architecture;
mod bounds;
mod cache_budget;
mod cached_pages;
mod clients;
mod comparison;
mod computes;
pub mod config;
mod contention;
pub mod control_group;
mod counter;
mod cpu_share;
mod cron;
mod direct_port;
mod dump;
mod entry;
mod extensions;
mod folders;
mod http;
mod imports;
pub mod installations;
mod isolation;
mod launch;
mod masking_source;
mod memory_guard;
mod metrics;
mod own_address;
mod pageserver_http;
mod paused_jobs;
mod process_limit;
mod processors;
mod program;
mod reach;
mod readiness;
mod registration;
mod schema_entries;
mod server_log;
mod sessions;
mod settings;
mod shared_memory;
mod slots;
mod socket;
mod start_point;
mod suspension;
mod switch;
mod tls_files;
mod upgrade_http;
mod upgrades;
mod used;
mod users;

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use axum::middleware::from_fn_with_state;
use nix::sys::signal::Signal;
use ogel_api::{client::planes::ControlPlanes, copies::DISPOSABLE};
use ogel_diagnostics::measure::Targets;
use ogel_process::tree;
use ogel_service::{
    DataFolder, Shutdown,
    auth::{self, Access},
    health::Job,
    http::{Readiness, base_routes, serve},
    listen, memory,
    metrics::registry::Registry,
};

use computes::Host;
use config::Config;

/// Computes of a host that was killed end by themselves within this time, or are killed.
const LEFTOVERS_TIMEOUT: Duration = Duration::from_secs(30);
/// Leaves half of the usual stop timeout for the computes that have not moved.
const HANDOVER_LIMIT: Duration = Duration::from_secs(30);

/// For processes that were killed.
const DEATHS_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until it is stopped; its computes are stopped with it.
pub async fn run(mut config: Config) -> anyhow::Result<()> {
    ogel_service::tls::check()?;
    let shutdown = Shutdown::on_signals()?;
    let folder = DataFolder::take_passable(&config.data_dir)?;
    if let Some(tls) = ogel_tls::cluster()? {
        tls_files::copy(tls, &config.data_dir).context("could not copy the TLS files")?;
        shutdown.spawn_lasting(tls_files::JOB, tls_files::keep_current(tls, config.data_dir.clone()));
    }
    let listener = listen::bind(&config.listen).await.context("OGEL_HTTP_LISTEN (--http-listen)")?;
    let (verifier, mut registration) = (config.verifier.clone(), config.registration.clone());
    if let Some(registration) = &mut registration
        && let Some(own) = own_address::wait_for(registration, &listener, &shutdown).await?
    {
        config.sql_host.get_or_insert(own.to_string());
    }
    if shutdown.has_begun() {
        return shutdown.result();
    }
    let safekeepers = config.safekeeper_addresses.clone();
    let targets = Targets { volume: None, peers: [safekeepers.clone(), vec![config.pageserver.clone()]].concat() };
    let host = Arc::new(Host::new(config)?);
    if host.config.own.is_some() {
        architecture::check_directory(folder.path())?;
        host.open_ports().await?;
    }
    // This can take long, so direct ports do not wait for it.
    clean_up_earlier_run(&host, &folder.path().join("computes")).await?;
    let readiness = Readiness::starting();
    start_jobs(&host, &shutdown);
    let mut registry = Registry::default();
    registry.register_collector(Box::new(metrics::HostMetrics(host.clone())));
    let routes = base_routes(readiness.clone(), Arc::new(registry)).merge(http::routes(host.clone()));
    let routes = match host.config.own {
        Some(_) => routes.merge(direct_port::routes(host.clone(), shutdown.clone())),
        None => routes,
    };
    let routes = routes.merge(targets.routes()).merge(host.handover.route()).into_router("OgelBase compute host");
    let address = listen::bound(&listener)?;
    let asks_for_tokens = verifier.is_on();
    let mut routes = auth::protect_with(routes, verifier, |_, _| Access::RunComputes);
    if asks_for_tokens {
        routes = routes.layer(from_fn_with_state(host.clone(), metrics::open));
    }
    let served = serve(listener, routes, shutdown.clone());
    let server = shutdown.spawn_lasting(Job::continuous("http"), async { served.await.expect("the port is served") });
    readiness.set_ready();
    tracing::info!(%address, "compute host is ready");
    match &registration {
        Some(registration) => {
            let planes = ControlPlanes::follow(&registration.control_planes)?;
            if !planes.is_lone() {
                shutdown.spawn_lasting(
                    Job::continuous("isolation"),
                    isolation::watch(host.clone(), planes.clone(), safekeepers),
                );
            }
            registration.run(&planes, shutdown.clone()).await;
        }
        None => shutdown.wait().await,
    }
    readiness.set_not_ready("shutting down");
    let (lossy, ..) = tokio::join!(host.stop_all(), host.upgrades.cancel_all(), host.close_ports(false));
    if let Some(registration) = registration {
        registration.take_leave(lossy).await;
    }
    server.await?;
    shutdown.result()
}

async fn clean_up_earlier_run(host: &Host, computes: &Path) -> anyhow::Result<()> {
    end_leftovers(computes, |_| true).await;
    server_log::inherit(host, computes);
    host.ended.take_all(computes).context("could not remove the directories of an earlier host's computes")?;
    host.inherit_caches().await.context("could not check the kept caches of an earlier host")?;
    host.upgrades.remove_leftovers().await;
    Ok(())
}

fn start_jobs(host: &Arc<Host>, shutdown: &Shutdown) {
    shutdown.spawn_lasting(Job::continuous("used"), used::watch(host.clone()));
    shutdown.spawn_lasting(cache_budget::JOB, cache_budget::run(host.clone()));
    if !host.config.kernel_cache_for.is_zero() {
        shutdown.spawn_lasting(cache_budget::kernel_cache::JOB, cache_budget::kernel_cache::run(host.clone()));
    }
    server_log::PRUNE.spawn(server_log::prune(host.clone()));
    if let Some(limit) = memory::container_limit().filter(|_| !host.bounds.has_groups()) {
        shutdown.spawn_lasting(Job::continuous("memory_guard"), memory_guard::run(host.clone(), limit));
    }
    let host = host.clone();
    shutdown.hand_over_first(async move {
        let can_move =
            |entry: &Arc<entry::Entry>| entry.direct.is_none() && !entry.spec.settings.contains_key(DISPOSABLE);
        host.handover.leave(HANDOVER_LIMIT, || host.all().iter().any(can_move) || host.upgrades.is_any_running()).await;
    });
}

/// Ends what a killed host has left running.
async fn end_leftovers(computes: &Path, is_one: impl Fn(&str) -> bool) {
    let left = || tree::nodes_of(computes, &is_one);
    let ended = async {
        while !left().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(LEFTOVERS_TIMEOUT, ended).await.is_err() {
        let roots = left().into_iter().filter_map(|pid| pid.parse().ok());
        let all: Vec<i32> = roots.flat_map(tree::descendants).collect();
        tracing::warn!(processes = all.len(), "killing computes left over from a previous run of the host");
        tree::signal(&all, Signal::SIGKILL);
        let gone = async {
            while !tree::alive(&all).is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let _whoever_is_stuck_in_the_kernel_stays = tokio::time::timeout(DEATHS_TIMEOUT, gone).await;
    }
}
