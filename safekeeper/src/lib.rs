//! The safekeeper: the quorum's acceptor as a service.
//!
//! ```text
//! main.rs        settings, logging, signals
//! lib.rs         puts the parts together: Safekeeper::start
//! config.rs      flags, environment, file
//! wire/          PostgreSQL-wire port: proposers, readers, peers
//! http/          HTTP port
//! rollout.rs     the readiness probe for rolling restarts
//! rejoin/        a node that lost its store takes its place again
//! restore/       new nodes from an object store alone
//! repair.rs      damaged WAL is repaired from a peer
//! registry.rs    all timelines; opening and creating them
//! node.rs        what a timeline needs of its node
//! peers/         connections to the other safekeepers: news of progress, catching up
//! offload/       finished WAL goes into the object store, what is not needed here is removed
//! timeline/      one timeline: the shell around quorum::Acceptor, its disk queue, recent WAL in memory
//! archive/       WAL in the object store
//! node_folder/   the data folder: the node's identity, its timelines' folders, what was deleted
//! disk/          a timeline's files: segments, control file, side file of acknowledged ends, recovery
//! metrics.rs     what is counted
//! ```
//!
//! Each imports those below it only.
//!
//! What must never be: an answer to a proposer about something that is not durable; a byte beyond commit_lsn to a reader that
//! is not a peer; a decision about terms, votes or commits outside `quorum`.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod archive;
mod backlog;
mod config;
mod disk;
mod health;
mod http;
mod metrics;
mod node;
mod node_folder;
mod offload;
mod owned_task;
mod peers;
mod registry;
mod rejoin;
mod repair;
mod restore;
mod rollout;
mod timeline;
mod timeline_key;
mod wire;
mod writes;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use futures::future::BoxFuture;
use ogel_diagnostics::measure::Targets;
use ogel_service::{
    Shutdown, auth,
    health::Job,
    http::{Readiness, base_routes, serve},
    metrics::registry::Registry as MetricsRegistry,
};
use quorum::Member;
use tokio::{net::TcpListener, task::JoinHandle, time::timeout};

use archive::{Archive, ArchiveMetrics, Home, HomeError};
pub use config::{Config, Peer};
use disk::space::SpaceLimits;
use metrics::Metrics;
use node::Node;
use node_folder::NodeFolder;
use offload::Offload;
use ogel_object_store::{ObjectStore, StoreMetrics};
use peers::{Peers, Told};
use registry::Registry;
use rejoin::Rejoin;
pub use restore::RestoreCommand;
use timeline::{
    Shared,
    wal_memory::{Supply, WalMemory},
};

/// Timelines must have gone to rest by then at a shutdown; what is missing is read from the WAL at the next start.
const REST_TIMEOUT: Duration = Duration::from_secs(10);

/// How often memory is looked at.
const MEMORY_INTERVAL: Duration = Duration::from_secs(1);
/// How often timelines at rest are looked for.
const CLOSING_INTERVAL: Duration = Duration::from_secs(5);

/// The connection to the object store, if one is configured.
async fn open_archive(
    config: &Config,
    metrics: &Metrics,
    registry: &mut MetricsRegistry,
) -> anyhow::Result<Option<Arc<Archive>>> {
    if config.remote.remote.is_none() {
        tracing::warn!("--remote is not set: WAL is not archived and stays on the local disk");
        return Ok(None);
    }
    let store = ObjectStore::open(&config.remote, &config.data_dir, StoreMetrics::register(registry))?;
    let (data_dir, limit) = (config.data_dir.clone(), ogel_object_store::START_LIMIT);
    let home = ogel_service::task::spawn_blocking(move || Home::open(&data_dir)).await??;
    let (probed, confirmed) = tokio::join!(store.probe_at_start(), timeout(limit, home.confirm(&store)));
    probed?;
    match confirmed {
        Ok(Err(error @ HomeError::Other { .. })) => return Err(error.into()),
        Ok(Err(HomeError::Store(error))) if error.is_retryable() => {} // said by the probe; it is asked again before it matters
        Ok(Err(error)) => {
            tracing::error!(%error, "could not use the object store; WAL stays on the local disk until this is corrected")
        }
        Ok(Ok(())) | Err(_) => {}
    }
    tracing::info!(url = store.url(), "archiving completed WAL segments to the object store");
    Ok(Some(Archive::new(store, home, Arc::new(ArchiveMetrics::register(registry, &metrics.stages)))?))
}

fn start_jobs(registry: &Arc<Registry>, shutdown: &Shutdown) {
    if registry.shared().archive.is_some() {
        health::ARCHIVE.register();
        health::STARTUP_SCAN.spawn(open_unarchived(registry.clone(), shutdown.clone()));
    }
    shutdown.spawn_lasting(health::REPAIR, repair::run(registry.clone(), shutdown.clone()));
    shutdown.spawn_lasting(Job::continuous("closing"), close_resting(registry.clone(), shutdown.clone()));
    shutdown.spawn_lasting(Job::continuous("memory"), keep_memory_in_bounds(registry.clone(), shutdown.clone()));
    shutdown.spawn_lasting(health::DISK_SPACE, health::watch_disk_space(registry.clone(), shutdown.clone()));
}

async fn open_unarchived(registry: Arc<Registry>, shutdown: Shutdown) {
    tokio::select! {
        () = shutdown.wait() => {}
        opened = registry.open_unarchived() => if let Err(error) = opened.inspect(|_| health::STARTUP_SCAN.succeed("")) {
            health::STARTUP_SCAN.fail("", &error);
            tracing::error!(%error, "could not list the data directory; pending WAL will be archived only when its timeline is next used");
        }
    }
}

/// Timelines that are written to keep to the budget by themselves; those that are not any more are told to here.
async fn keep_memory_in_bounds(registry: Arc<Registry>, shutdown: Shutdown) {
    while timeout(MEMORY_INTERVAL, shutdown.wait()).await.is_err() {
        if registry.shared().wal_memory.supply() != Supply::Ample {
            registry.open_timelines().iter().for_each(|timeline| timeline.shrink_tail());
        }
    }
}

/// A thousand timelines that sleep cost files, and no memory.
async fn close_resting(registry: Arc<Registry>, shutdown: Shutdown) {
    while timeout(CLOSING_INTERVAL, shutdown.wait()).await.is_err() {
        registry.close_resting();
    }
}

/// A running node.
pub struct Safekeeper {
    me: Member,
    registry: Arc<Registry>,
    node: Arc<Node>,
    shutdown: Shutdown,
    servers: Vec<JoinHandle<()>>,
}

impl Safekeeper {
    /// Opens the store and serves on both listeners until shutdown.
    ///
    /// The future is boxed, as is that of [`Safekeeper::run_to_end`]: so the node is compiled here, and not again in every program that awaits it.
    pub fn start(
        config: &Config,
        pg: TcpListener,
        http: TcpListener,
        shutdown: Shutdown,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(Self::open_and_serve(config, pg, http, shutdown))
    }

    async fn open_and_serve(
        config: &Config,
        pg: TcpListener,
        http: TcpListener,
        shutdown: Shutdown,
    ) -> anyhow::Result<Self> {
        let (path, node_id) = (config.data_dir.clone(), config.node_id);
        let open = move || -> anyhow::Result<NodeFolder> {
            let folder = NodeFolder::open(&path, node_id)?;
            folder.sweep().context("could not remove the files of interrupted timeline creations")?;
            Ok(folder)
        };
        let verifier = config.auth.verifier()?;
        let folder = ogel_service::task::spawn_blocking(open).await.context("could not open the data directory")??;
        let me = Member { node_id, store_uuid: folder.store_uuid() };
        tracing::info!(node_id = %me.node_id, store_uuid = %me.store_uuid, "data directory opened");
        if config.no_sync {
            tracing::warn!("--no-sync: nothing is flushed to disk, a crash of the machine loses commits");
        }
        let mut metrics_registry = MetricsRegistry::default();
        let metrics = Arc::new(Metrics::register(&mut metrics_registry));
        let archive = open_archive(config, &metrics, &mut metrics_registry).await?;
        let idle_after = Duration::from_secs(config.idle_after_s);
        let offload = archive.clone().map(|archive| Offload::new(archive, node_id, idle_after, shutdown.clone()));
        let peers = Peers::new(config.peers_by_id()?, &config.auth.token.source());
        let node = Arc::new(Node { peers, offload });
        let shared = Shared {
            me,
            node: node.clone(),
            metrics: metrics.clone(),
            sync: !config.no_sync,
            wal_tail_bytes: config.wal_tail_bytes,
            wal_memory: WalMemory::new(config.wal_memory_bytes),
            limits: SpaceLimits {
                quota_bytes: config.timeline_quota_bytes,
                floor_bytes: config.free_space_floor_bytes,
            },
            archive,
            writes: Arc::new(writes::WriteGate::open(&config.data_dir, config.follows_copies)?),
        };
        let folder = Arc::new(folder);
        let registry = Arc::new(Registry::new(folder.clone(), node.clone(), shared.clone()));
        let deleted = folder.tombstones().len();
        let timelines = registry.list().await.context("could not list the data directory")?.len();
        let opened = registry.clone();
        let told = Told { open_timelines: Box::new(move || opened.open_timelines()), shared: shared.clone() };
        node.peers.start(&Arc::new(told), &shutdown);
        start_jobs(&registry, &shutdown);

        let readiness = Readiness::starting();
        let rejoin = Rejoin::new(registry.clone(), shutdown.clone());
        let router = base_routes(readiness.clone(), Arc::new(metrics_registry))
            .merge(http::routes(registry.clone(), me, rejoin))
            .merge(Targets { volume: Some(config.data_dir.clone()), peers: Vec::new() }.routes())
            .merge(restore::tails::routes(registry.clone()))
            .merge(rollout::routes(me.store_uuid))
            .merge(writes::routes(shared.writes.clone()));
        let router = auth::protect(router.into_router("OgelBase safekeeper"), verifier.clone());
        let http_shutdown = shutdown.clone();
        let http_server = async move {
            if let Err(error) = serve(http, router, http_shutdown).await {
                tracing::error!(%error, "the HTTP server failed");
            }
        };
        let servers = vec![
            shutdown.spawn_lasting(Job::continuous("http"), http_server),
            shutdown.spawn_lasting(
                Job::continuous("wire"),
                wire::serve(pg, registry.clone(), metrics, verifier, shutdown.clone()),
            ),
        ];
        readiness.set_ready();
        tracing::info!(timelines, deleted, "serving");
        Ok(Self { me, registry, node, shutdown, servers })
    }

    /// Node number and store uuid.
    pub fn member(&self) -> Member {
        self.me
    }

    /// Waits for the shutdown, then brings all timelines to rest. [`Shutdown::result`] tells whether a fault was the reason.
    pub fn run_to_end(self) -> BoxFuture<'static, ()> {
        Box::pin(self.serve_and_rest())
    }

    async fn serve_and_rest(self) {
        self.shutdown.wait().await;
        let rest = async {
            for server in self.servers {
                let _ended = server.await; // a server that panicked has been logged
            }
            if let Some(offload) = &self.node.offload {
                offload.ended().await;
            }
            for timeline in self.registry.open_timelines() {
                timeline.end_fetches().await;
                timeline.rest();
                timeline.settled().await;
            }
        };
        if timeout(REST_TIMEOUT, rest).await.is_err() {
            tracing::warn!("timed out shutting down timelines; the next start will scan the end of their WAL");
        } else if self.shutdown.result().is_ok() {
            let registry = self.registry.clone();
            let unpacked = ogel_service::task::spawn_blocking(move || registry.unpack_beginnings()).await;
            if let Ok(Err(error)) = unpacked {
                tracing::warn!(%error, "could not decompress the WAL of branches that were never written to; earlier releases cannot \
                     open them");
            }
        }
        tracing::info!("stopped");
    }
}
