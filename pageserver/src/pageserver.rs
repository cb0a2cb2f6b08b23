//! The process: its data folder, its timelines, and what they share.
//!
//! The folder: `pageserver.json` (`identity`), `lock`, `tenants/TENANT/timelines/TIMELINE/`. What is below `tenants`
//! is a cache of the object store and may be thrown away while the process does not run.
//!
//! - `compactor`: merges and the giving up of history. `absorption`: timelines take over deleted ancestors.
//! - `activity`: which timelines are open; `news`: which of those have something to ingest.
//! - `attach`: timelines come from the object store and are made in it. `eviction`: the local disk stays within its
//!   limits. `kernel_cache`: idle timelines hold no page cache of the kernel.
//! - `tenants`: whose each tenant is. `handover`: a tenant changes its pageserver; `warm`: its files come ahead of it.
//!   `node`: what the control plane is told of this process. `secondary`: the layers of another pageserver's tenant.
//! - `rollback`: refuses a primary whose safekeepers have lost committed WAL.
//! - `store_rollback`: uploads again what a rollback of the object store has lost.
//! - `rebuild`: a tenant is reopened after such a rollback, or after a layer was corrupted before its upload.

mod absorption;
mod activity;
mod attach;
mod compaction_pool;
pub(crate) mod compaction_throttle;
mod compactor;
mod encryption;
mod eviction;
mod handover;
pub mod health;
mod identity;
mod kernel_cache;
mod key_copies;
mod layer_usage;
mod news;
mod node;
mod rebuild;
mod rollback;
mod secondary;
mod store_rollback;
mod stored;
mod tenants;
mod warm;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use futures::{FutureExt, future::BoxFuture};
use ogel_ids::{FolderId, NodeId, TenantId, TimelineId};
use ogel_object_store::ObjectStore;
use ogel_pgwire::Endpoint;
use ogel_service::{
    Background, DataFolder, Inflow, KeyedLock, Shutdown, StepBack, auth::Verifier, durable_file, handover::Handover,
    health::Job,
};
use parking_lot::RwLock;
use tokio::{sync::Mutex, task::JoinSet};

pub use self::handover::OrderError;
use self::{
    eviction::{ClosedSizes, DiskLimits},
    layer_usage::LargeTimelines,
    news::News,
    secondary::Secondaries,
    tenants::Tenants,
};
use crate::{
    basebackup::provenance::RestoreId,
    config::Config,
    layer::file::{BlockCache, Packing, RemoteReader},
    metrics::Metrics,
    remote::{claim::Claimant, layout, local::LocalRecords},
    template::Templates,
    tenant_config::TenantConfig,
    timeline::{
        Environment, FlushHelper, FreezeLimits, InUse, MergeDemand, PageCache, Retention, SeenTime, Timeline,
        run_ingest,
    },
    upgrade::STAGING_FOLDER,
    wal_budget::WalBudget,
};

/// How long a stop waits for uploads; what is not uploaded is ingested again.
const UPLOAD_ON_STOP: Duration = Duration::from_secs(6);

/// A timeline as this process has it.
#[derive(Clone)]
pub enum TimelineSlot<T = InUse> {
    Active(T),
    /// It could not be opened, and why; the others are not affected.
    Broken(Arc<str>),
}

impl<T> TimelineSlot<T> {
    fn active(&self) -> Option<&T> {
        match self {
            Self::Active(timeline) => Some(timeline),
            Self::Broken(_) => None,
        }
    }
}

/// To be in the table is no use of a timeline.
type TableSlot = TimelineSlot<Arc<Timeline>>;

/// A running pageserver.
pub struct Pageserver {
    /// Delays the shutdown until the tenants have moved.
    pub handover: Handover,
    pub node_id: NodeId,
    /// Who is let in.
    pub verifier: Verifier,
    /// How long requests wait for WAL.
    pub wait_lsn_timeout: Duration,
    /// Set off when the process stops.
    pub shutdown: Shutdown,
    folder: DataFolder,
    folder_id: FolderId,
    /// Where computes reach it: the host if it is not the one that the control plane uses, and the port.
    advertised_host: Option<String>,
    pg_port: u16,
    environment: Arc<Environment>,
    safekeepers: Arc<[Endpoint]>,
    news: Arc<News>,
    templates: Templates,
    /// Held while a timeline is created from a template.
    creating: Mutex<()>,
    /// Held by a request that creates or deletes the timeline, so that a deletion cannot overtake the creation.
    pub lifecycle_requests: KeyedLock<(TenantId, TimelineId)>,
    timelines: RwLock<BTreeMap<(TenantId, TimelineId), TableSlot>>,
    ingests: Mutex<JoinSet<()>>,
    pub store: ObjectStore,
    /// `None` on a follower, whose store is replaced with each backup.
    local_records: Option<Arc<LocalRecords>>,
    pub(crate) restore_id: RestoreId,
    pub(crate) tenants: Tenants,
    disk_limits: DiskLimits,
    closed_sizes: ClosedSizes,
    large_timelines: LargeTimelines,
    secondaries: Secondaries,
    failed_key_removals: key_copies::FailedRemovals,
    retention: Retention,
    /// How long archived WAL stays that nobody needs; `None`: for ever.
    pub wal_margin: Option<Duration>,
    /// No log grows here, so replicas begin at its end.
    pub(crate) follows_copies: bool,
    encryption: parking_lot::Mutex<ogel_storage_api::pageserver::EncryptionProgress>,
    /// Merges step back for reads and ingest.
    background: Background,
    /// Threads of the compaction pool.
    compaction_workers: usize,
    /// Memory for the locators of all layers.
    locator_bytes: u64,
    /// A timeline that nothing happens to is closed after this.
    idle_timeout: Duration,
}

/// Why a timeline cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TimelineUnavailable {
    #[error("there is no timeline {1} of tenant {0} on this pageserver")]
    Unknown(TenantId, TimelineId),
    /// Here, but it could not be opened.
    #[error("could not open timeline {0}: {1}")]
    Broken(TimelineId, Arc<str>),
    /// Another pageserver has it.
    #[error("timeline {0} is not served by this pageserver: {1}")]
    Elsewhere(TimelineId, Arc<str>),
    /// Perhaps later.
    #[error("timeline {0} is temporarily unavailable: {1}")]
    NotNow(TimelineId, Arc<str>),
}

fn freeze_limits(config: &Config) -> FreezeLimits {
    FreezeLimits {
        size_bytes: ((config.freeze_size_mb << 20) / config.compaction_scale) as usize,
        wal_bytes: (config.freeze_wal_mb << 20) / config.compaction_scale,
        age: Duration::from_secs(config.freeze_age_s),
        all_open_bytes: (config.open_layers_mb << 20) as usize,
    }
}

impl Pageserver {
    /// Takes the data folder, opens its timelines and starts their ingest.
    pub async fn start(config: &Config, metrics: Metrics, shutdown: Shutdown) -> anyhow::Result<Arc<Pageserver>> {
        let folder = DataFolder::take(&config.data_dir)?;
        let folder_id = identity::claim_folder(folder.path(), NodeId(config.node_id))?;
        let default_store = folder.path().join("remote");
        let store = ObjectStore::open(&config.remote, &default_store, metrics.object_store.clone())?;
        store.probe_at_start().await?;
        tracing::info!(store = store.url(), "opened the object store");
        Self::start_in((folder, folder_id), store, config, metrics, shutdown).await
    }

    /// Like [`Pageserver::start`], on a store that is open already.
    pub async fn start_on(
        store: ObjectStore,
        config: &Config,
        metrics: Metrics,
        shutdown: Shutdown,
    ) -> anyhow::Result<Arc<Pageserver>> {
        let folder = DataFolder::take(&config.data_dir)?;
        let folder_id = identity::claim_folder(folder.path(), NodeId(config.node_id))?;
        Self::start_in((folder, folder_id), store, config, metrics, shutdown).await
    }

    /// Boxed, like whatever else has all of a timeline's work in it: so that is compiled here, and not again in every
    /// program that awaits this.
    fn start_in(
        (folder, folder_id): (DataFolder, FolderId),
        store: ObjectStore,
        config: &Config,
        metrics: Metrics,
        shutdown: Shutdown,
    ) -> BoxFuture<'_, anyhow::Result<Arc<Pageserver>>> {
        async move {
            let mib = |count: u64| count << 20;
            let environment = Arc::new(Environment {
                block_cache: Arc::new(BlockCache::counted(mib(config.block_cache_mb), metrics.clone())),
                remote_reader: RemoteReader::new(store.clone()),
                page_cache: PageCache::new(mib(config.page_cache_mb), metrics.clone()),
                freeze: freeze_limits(config),
                compaction: config.compaction_limits(),
                compress: !config.no_compression,
                upload_queue_bytes: mib(config.upload_queue_mb),
                open_bytes: AtomicU64::new(0),
                open_timelines: AtomicUsize::new(0),
                flush_helper: FlushHelper::default(),
                merge_demand: MergeDemand::new(config.compaction_workers()),
                spare_room: Default::default(),
                wal_budget: WalBudget::new(mib(config.large_records_mb), metrics.wal_memory_waits.clone()),
                seen_time: SeenTime::begin(folder.path()),
                inflow: Inflow::new(Instant::now()),
                metrics,
            });
            let retention =
                Retention { window: Duration::from_secs(config.retention_s), wal_bytes: config.retention_bytes };
            let pageserver = Arc::new(Pageserver {
                node_id: NodeId(config.node_id),
                restore_id: RestoreId::new(store.clone()),
                local_records: (!config.follows_copies).then(|| LocalRecords::new(store.clone(), folder.path()).into()),
                verifier: config.auth.verifier()?,
                wait_lsn_timeout: config.wait_lsn_timeout(),
                shutdown,
                folder,
                folder_id,
                handover: Handover::default(),
                advertised_host: config.advertise.clone(),
                pg_port: config.pg_port()?,
                environment,
                safekeepers: config.safekeeper_endpoints().into(),
                news: News::new(config.safekeepers.len()),
                templates: Templates::new(&config.template),
                creating: Mutex::default(),
                lifecycle_requests: KeyedLock::default(),
                timelines: RwLock::default(),
                ingests: Mutex::default(),
                store,
                tenants: Tenants::default(),
                failed_key_removals: Default::default(),
                idle_timeout: Duration::from_secs(config.idle_timeout_s),
                disk_limits: DiskLimits {
                    archive_after: Duration::from_secs(config.archive_after_s),
                    budget_bytes: mib(config.disk_budget_mb),
                    free_bytes: mib(config.disk_free_mb),
                },
                closed_sizes: ClosedSizes::default(),
                large_timelines: LargeTimelines::default(),
                secondaries: Secondaries::default(),
                retention,
                wal_margin: (!config.keep_wal).then_some(Duration::from_secs(config.wal_margin_s)),
                compaction_workers: config.compaction_workers(),
                locator_bytes: mib(config.locator_cache_mb),
                follows_copies: config.follows_copies,
                encryption: Default::default(),
                background: Background::start("merges", StepBack::Far)
                    .context("could not start the compaction threads")?,
            });
            pageserver.prepare_directory()?;
            pageserver.start_jobs();
            Ok(pageserver)
        }
        .boxed()
    }

    fn prepare_directory(&self) -> std::io::Result<()> {
        let _mostly_not_there = std::fs::remove_dir_all(self.staging_folder());
        durable_file::create_folders(&self.folder.path().join(layout::TENANTS))
    }

    fn start_jobs(self: &Arc<Self>) {
        self.shutdown.spawn_lasting(health::ACTIVITY, self.clone().run_activity());
        self.shutdown.spawn_lasting(Job::continuous("claims"), self.clone().run_claims());
        self.shutdown.spawn_lasting(health::MONITOR, self.clone().run_monitor());
        self.shutdown.spawn_lasting(health::CONTINUITY, self.clone().run_surveys());
        self.shutdown.spawn_lasting(health::STORE_ROLLBACK, self.clone().run_store_checks());
    }

    fn claimant(&self) -> Claimant {
        Claimant { node_id: self.node_id, folder_id: self.folder_id }
    }

    pub fn metrics(&self) -> &Metrics {
        &self.environment.metrics
    }

    /// Where WAL comes from.
    pub fn safekeepers(&self) -> &[Endpoint] {
        &self.safekeepers
    }

    /// Pages already made.
    pub fn page_cache(&self) -> &PageCache {
        &self.environment.page_cache
    }

    /// Blocks of layer files.
    pub fn block_cache(&self) -> &BlockCache {
        &self.environment.block_cache
    }

    /// Sets a tenant's share of the page cache, for now and after a restart.
    pub async fn set_tenant_page_cache(&self, tenant: TenantId, page_cache_mb: Option<u32>) -> anyhow::Result<()> {
        self.page_cache().set_budget(tenant, page_cache_mb.map(|mb| u64::from(mb) << 20))?;
        let folder = self.tenant_folder(tenant);
        let config = TenantConfig::new(page_cache_mb);
        ogel_service::task::spawn_blocking(move || config.store(&folder)).await?
    }

    /// Applies a tenant's stored settings. What cannot be applied is said and left out: a cache is no reason not to
    /// serve.
    pub fn apply_tenant_config(&self, tenant: TenantId) {
        let applied = TenantConfig::load(&self.tenant_folder(tenant)).and_then(|config| {
            let budget_bytes = config.page_cache_mb.map(|mb| u64::from(mb) << 20);
            if budget_bytes.is_some() { Ok(self.page_cache().set_budget(tenant, budget_bytes)?) } else { Ok(()) }
        });
        if let Err(error) = applied {
            tracing::warn!(%tenant, error = format!("{error:#}"), "could not apply the tenant's settings");
        }
    }

    /// All timelines; the open ones are in use as long as the answer is held.
    pub fn timelines(&self) -> BTreeMap<(TenantId, TimelineId), TimelineSlot> {
        let in_use = |slot: &TableSlot| match slot {
            TimelineSlot::Active(timeline) => TimelineSlot::Active(timeline.in_use()),
            TimelineSlot::Broken(error) => TimelineSlot::Broken(error.clone()),
        };
        self.timelines.read().iter().map(|(id, slot)| (*id, in_use(slot))).collect()
    }

    /// Which timelines there are. Whoever goes through them for long takes one at a time: a timeline that somebody
    /// holds is in use.
    pub fn timeline_ids(&self) -> Vec<(TenantId, TimelineId)> {
        self.timelines.read().keys().copied().collect()
    }

    /// An open timeline.
    pub fn timeline(&self, tenant: TenantId, id: TimelineId) -> Result<InUse, TimelineUnavailable> {
        match self.timelines.read().get(&(tenant, id)) {
            Some(TimelineSlot::Active(timeline)) => Ok(timeline.in_use()),
            Some(TimelineSlot::Broken(error)) => Err(TimelineUnavailable::Broken(id, error.clone())),
            None => Err(TimelineUnavailable::Unknown(tenant, id)),
        }
    }

    /// A new pageserver reads a template ahead of its first use. One with tenants does not: that would take CPU time
    /// from their computes, which are starting.
    pub async fn warm_up(&self) {
        if std::fs::read_dir(self.folder.path().join(layout::TENANTS)).is_ok_and(|mut all| all.next().is_some()) {
            return;
        }
        if let Err(error) = self.templates.warm_up().await {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not load the template; no timelines can be created from it"
            );
        }
    }

    /// Waits for the ingests to end, then writes everything in memory to files. Call it after shutdown has begun.
    pub async fn stop(&self) {
        let mut ingests = std::mem::take(&mut *self.ingests.lock().await);
        while ingests.join_next().await.is_some() {}
        // A paused tenant may be another's by now. If it is not, the next start ingests its last WAL again.
        self.tenants.claims().iter().filter(|claim| claim.standing().is_paused()).for_each(|claim| claim.close());
        let timelines = self.timelines().into_values().filter_map(|slot| match slot {
            TimelineSlot::Active(timeline) => Some(close(timeline)),
            TimelineSlot::Broken(_) => None,
        });
        futures::future::join_all(timelines).await;
    }

    /// Lets an open timeline be used, and starts its ingest. That of a new one waits until there is WAL for it, or
    /// somebody who needs some. `false` if its tenant was closed while it was made.
    pub(crate) fn activate(&self, timeline: Arc<Timeline>, is_new: bool) -> BoxFuture<'_, bool> {
        async move {
            let mut ingests = self.ingests.lock().await;
            {
                let mut timelines = self.timelines.write();
                if timeline.store().tenant().standing().is_closed() {
                    return false;
                }
                timelines.insert((timeline.tenant, timeline.id), TimelineSlot::Active(timeline.clone()));
            }
            let (safekeepers, shutdown, news) = (self.safekeepers.clone(), self.shutdown.clone(), self.news.clone());
            timeline.continuity.lock().verified_epoch = news.epoch().filter(|_| is_new);
            while ingests.try_join_next().is_some() {}
            ingests.spawn(async move {
                let closing = timeline.closing.clone();
                let _running = timeline.ingest_running.lock().await;
                let ingest = async {
                    if is_new {
                        timeline.note_unwritten(true);
                        tokio::select! {
                            () = news.written((timeline.tenant, timeline.id)) => {}
                            () = timeline.until_awaited() => {}
                            () = shutdown.wait() => return,
                        }
                        timeline.note_unwritten(false);
                    }
                    run_ingest(timeline.clone(), safekeepers, shutdown).await;
                };
                tokio::select! {
                    biased;
                    () = closing.wait() => {}
                    () = ingest => {}
                }
            });
            true
        }
        .boxed()
    }

    /// Gives up the cached blocks of closed and replaced layers. For once in a while: it takes milliseconds.
    async fn forget_closed_files(&self) {
        let environment = self.environment.clone();
        let _ = ogel_service::task::spawn_blocking(move || environment.block_cache.forget_closed_files()).await;
    }

    /// Takes a timeline out of the table, so that nobody finds it any more. One that a later claim has opened stays.
    pub(crate) fn forget(&self, timeline: &Arc<Timeline>) {
        let (mut timelines, key) = (self.timelines.write(), (timeline.tenant, timeline.id));
        if timelines.get(&key).and_then(TimelineSlot::active).is_some_and(|open| Arc::ptr_eq(open, timeline)) {
            timelines.remove(&key);
        }
    }

    /// Where upgrades keep their files until their timelines exist.
    pub(crate) fn staging_folder(&self) -> PathBuf {
        self.folder.path().join(STAGING_FOLDER)
    }

    /// How a layer is packed that somebody waits for.
    pub(crate) fn packing_of_flushes(&self) -> Packing {
        Packing::fast(self.environment.compress)
    }

    fn tenant_folder(&self, tenant: TenantId) -> PathBuf {
        self.folder.path().join("tenants").join(tenant.to_string())
    }

    pub(crate) fn timelines_folder(&self, tenant: TenantId) -> PathBuf {
        self.tenant_folder(tenant).join("timelines")
    }
}

/// Writes what is in memory to files and uploads those.
async fn close(timeline: InUse) {
    let (tenant, id, store) = (timeline.tenant, timeline.id, timeline.store().clone());
    let flushed = ogel_service::task::spawn_blocking(move || timeline.flush_all()).await;
    let lsn = match flushed.map_err(anyhow::Error::from).and_then(|result| result) {
        Ok(lsn) => lsn,
        Err(error) => {
            let error = format!("{error:#}");
            tracing::warn!(%tenant, timeline = %id, error, "could not flush the in-memory layers; their WAL will be ingested again");
            return;
        }
    };
    match tokio::time::timeout(UPLOAD_ON_STOP, store.drained().durable()).await {
        Ok(Ok(())) => tracing::info!(%tenant, timeline = %id, %lsn, "timeline closed"),
        Ok(Err(error)) => {
            tracing::warn!(%tenant, timeline = %id, %error, "could not upload the latest changes to the object store")
        }
        Err(_) => {
            let lsn = store.remote_consistent_lsn();
            tracing::warn!(%tenant, timeline = %id, %lsn, "timed out uploading to the object store; WAL after this LSN will be ingested again");
        }
    }
}
