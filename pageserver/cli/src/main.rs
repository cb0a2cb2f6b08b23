//! The pageserver's process, with its [`http`] interface and its [`tools`].

mod http;
#[cfg(test)]
#[path = "../../tests/support/mod.rs"]
#[allow(clippy::unwrap_used, reason = "a test that panics has failed")]
mod support;
mod tools;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use ogel_diagnostics::{measure::Targets, release::Release};
use ogel_service::{
    Shutdown, auth, config,
    health::Job,
    http::{Readiness, base_routes, serve},
    listen, names, open_files, privacy,
};
use pageserver::{
    config::Config,
    metrics::Metrics,
    page_service,
    pageserver::{Pageserver, health},
    shared_folder,
};
use pageserver_backup::PeriodicScrub;

/// Half of the shortest stop timeout of a deployment with several pageservers.
const HANDOVER_LIMIT: Duration = Duration::from_secs(15);

const SCRUB: Job = Job::critical("scrub", "could not verify or repair the object store");

fn main() -> std::process::ExitCode {
    ogel_diagnostics::release::identify("pageserver", ogel_build_info::commit!());
    privacy::keep_private();
    if let Some(done) = tools::run_named() {
        return done;
    }
    let config: Config = config::parse_or_exit();
    ogel_service::run(config.service.clone(), config.check(), run(config))
}

/// Only warns, because a container platform may start the safekeepers later and register their names only then.
async fn warn_of_unknown_names(safekeepers: Vec<String>) {
    let safekeepers: Vec<_> = safekeepers.iter().map(String::as_str).collect();
    if let Err(error) = names::check("OGEL_SAFEKEEPERS (--safekeepers)", &safekeepers, 1).await {
        tracing::warn!("{error}");
    }
}

async fn scrub_until_shutdown(mut scrub: PeriodicScrub, shutdown: Shutdown) {
    let known_damage = scrub.report_known_damage(SCRUB);
    let passes = async {
        loop {
            tokio::time::sleep(scrub.interval()).await;
            let result = scrub.pass().await;
            SCRUB.report("", &result);
            if let Err(error) = result {
                tracing::error!("the scrub of the object store failed: {error:#}");
            }
        }
    };
    tokio::select! {
        () = passes => {}
        () = known_damage => {}
        () = shutdown.wait() => {}
    }
}

async fn run(mut config: Config) -> anyhow::Result<()> {
    config.user.switch(&config.data_dir)?;
    let place =
        config.share_data_dir.then(|| shared_folder::take_place(&config.data_dir, config.node_id)).transpose()?;
    if let Some(place) = &place {
        (config.node_id, config.data_dir) = (place.node_id, place.data_dir.clone());
    }
    pageserver::layer::file::set_descriptor_limit(open_files::raise_limit());
    let shutdown = Shutdown::on_signals().context("could not install signal handlers")?;
    ogel_service::task::spawn(warn_of_unknown_names(config.safekeepers.clone()));
    let (pg, http) = config.listen_addresses()?;
    let (pg_listener, http_listener) = (listen::bind(&pg).await?, listen::bind(&http).await?);
    let (metrics, registry) = Metrics::registered();
    let readiness = Readiness::starting();
    let targets = Targets { volume: Some(config.data_dir.clone()), peers: config.safekeepers.clone() };
    let base = base_routes(readiness.clone(), Arc::new(registry)).merge(targets.routes());
    let pageserver = Pageserver::start(&config, metrics, shutdown.clone()).await?;
    let (base, handover) = (base.merge(pageserver.handover.route()), pageserver.handover.clone());
    shutdown.hand_over_first(async move { handover.leave(HANDOVER_LIMIT, || true).await });
    let router = auth::protect(http::routes(base, pageserver.clone()), pageserver.verifier.clone());
    let http_server = serve(http_listener, router, shutdown.clone());
    let http_server =
        shutdown.spawn_lasting(Job::continuous("http"), async { http_server.await.expect("the port is served") });
    let pages = shutdown.spawn_lasting(Job::continuous("pages"), page_service::serve(pg_listener, pageserver.clone()));
    shutdown.spawn_lasting(health::EVICTION, pageserver.clone().run_eviction());
    shutdown.spawn_lasting(health::COMPACTION, pageserver.clone().run_compaction());
    shutdown.spawn_lasting(health::ENCRYPTION, pageserver.clone().run_encryption());
    if config.kernel_cache_s > 0 {
        let release = pageserver.clone().run_kernel_cache_release(Duration::from_secs(config.kernel_cache_s.into()));
        shutdown.spawn_lasting(health::KERNEL_CACHE, release);
    }
    if config.scrub_every_s > 0 && !config.follows_copies {
        let period = Duration::from_secs(config.scrub_every_s.into());
        let scrub = PeriodicScrub::new(pageserver.store.clone(), pageserver.node_id, config.data_dir.clone(), period);
        shutdown.spawn_lasting(SCRUB, scrub_until_shutdown(scrub, shutdown.clone()));
    }
    let warm_up = pageserver.clone();
    ogel_service::task::spawn(async move { warm_up.warm_up().await });
    tracing::info!(
        node_id = config.node_id,
        pg,
        http,
        asks_for_tokens = pageserver.verifier.is_on(),
        version = %Release::current(),
        "pageserver started"
    );
    readiness.set_ready();
    shutdown.wait().await;
    readiness.set_not_ready("shutting down");
    pages.await?;
    pageserver.stop().await;
    http_server.await?;
    shutdown.result()
}
