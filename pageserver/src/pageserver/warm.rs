//! Downloads the layer files of a tenant that another pageserver owns, for a move or for a [secondary].
//!
//! That needs no claim: a layer's name is never used for other bytes, and the pageserver that opens the timeline
//! removes the files that its manifest does not name.
//!
//! [secondary]: super::secondary

mod queue;

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::StoreError;
use ogel_storage_api::ownership::{Cache, CachedLayer, Warmth};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::block_in_place};

use self::queue::{Failure, Queue};
pub(super) use self::queue::{Purpose, Selection, Wanted};
use super::{Pageserver, tenants::Tenant};
use crate::{
    layer::{
        desc::LayerNameError,
        file::{LayerError, verify_download},
    },
    remote::layout,
    tenant_config::TenantConfig,
    timeline::LAYERS_FOLDER,
};

/// Concurrent downloads of one tenant.
static PARALLEL_DOWNLOADS: LazyLock<usize> =
    LazyLock::new(|| (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(4, 16));
/// How long a request waits for the downloads before it reports their state.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// The downloads of one tenant.
#[derive(Default)]
pub(super) struct Warming {
    queue: Mutex<Queue>,
    /// The last worker has ended.
    idle: Notify,
}

impl Warming {
    /// Begins no further download for this purpose, and discards those in progress.
    pub(super) fn cancel(&self, purpose: Purpose) {
        self.queue.lock().cancel(purpose);
    }

    /// The disk space that a move of the tenant to this pageserver needs, if there is one.
    pub(super) fn move_bytes(&self) -> Option<u64> {
        self.queue.lock().move_bytes(Instant::now())
    }

    fn next_download(&self) -> Option<Wanted> {
        let mut queue = self.queue.lock();
        let next = queue.next_download();
        if queue.workers == 0 {
            self.idle.notify_waiters();
        }
        next
    }

    async fn until_idle(&self) {
        let idle = self.idle.notified();
        if self.queue.lock().workers > 0 {
            idle.await;
        }
    }
}

type Fetched = Result<(), (Failure, String)>;

fn transient(error: impl ToString) -> (Failure, String) {
    (Failure::Transient, error.to_string())
}

impl Pageserver {
    /// The working sets of open timelines and the local files of closed ones, most recently read first. Blocks.
    pub fn cache_of(&self, id: TenantId) -> Cache {
        let mut layers = Vec::new();
        for timeline in self.open_timelines_of(id) {
            layers.extend(timeline.working_set().into_iter().map(|(idle_s, layer)| {
                let idle = Duration::from_secs(idle_s.into());
                (idle, Wanted { timeline: timeline.id, name: layer.desc.name, size_bytes: layer.desc.size_bytes })
            }));
        }
        for (timeline, idle, files) in self.closed_layers_of(id) {
            layers.extend(files.into_iter().map(|(name, size_bytes)| (idle, Wanted { timeline, name, size_bytes })));
        }
        layers.sort_unstable();
        let entry =
            |(_, Wanted { timeline, name, size_bytes })| CachedLayer { timeline, name: name.to_string(), size_bytes };
        let page_cache_mb = TenantConfig::load(&self.tenant_folder(id)).ok().and_then(|config| config.page_cache_mb);
        Cache { layers: layers.into_iter().map(entry).collect(), page_cache_mb }
    }

    /// Fetches these layers for a move, in their order, as far as the disk has space. It continues after the response.
    pub async fn warm(self: &Arc<Self>, id: TenantId, cache: Cache) -> Result<Warmth, LayerNameError> {
        let parse = |layer: &CachedLayer| {
            Ok(Wanted { timeline: layer.timeline, name: layer.name.parse()?, size_bytes: layer.size_bytes })
        };
        let layers = cache.layers.iter().map(parse).collect::<Result<Vec<_>, LayerNameError>>()?;
        let selection = block_in_place(|| {
            self.copy_tenant_config(id, cache.page_cache_mb);
            Selection::new(&layers, |layer| self.is_on_disk(id, layer), u64::MAX, self.unused_capacity_bytes())
        });
        Ok(self.prefetch(&self.tenants.get(id), id, Purpose::Move, &selection).await.0)
    }

    /// Replaces the layers that are downloaded for a purpose, and waits briefly for them. Returns their state, and when
    /// the oldest missing one was first requested.
    pub(super) async fn prefetch(
        self: &Arc<Self>,
        tenant: &Arc<Tenant>,
        id: TenantId,
        purpose: Purpose,
        selection: &Selection,
    ) -> (Warmth, Option<Instant>) {
        let queue = &tenant.warming.queue;
        let new_workers = queue.lock().request(purpose, selection, *PARALLEL_DOWNLOADS, Instant::now());
        for _ in 0..new_workers {
            ogel_service::task::spawn(self.clone().fetch_waiting(tenant.clone(), id));
        }
        let _they_continue = tokio::time::timeout(REPORT_AFTER, tenant.warming.until_idle()).await;
        let in_progress = queue.lock().in_progress();
        // A partial file is sparse.
        let received = |layer: Wanted| Some((layer, self.partial_path(id, &layer).metadata().ok()?.blocks() * 512));
        let received: BTreeMap<_, _> = in_progress.into_iter().filter_map(received).collect();
        queue.lock().warmth(purpose, &received, Instant::now())
    }

    /// The setting applies from the claim on. Blocks.
    fn copy_tenant_config(&self, id: TenantId, page_cache_mb: Option<u32>) {
        let (folder, config) = (self.tenant_folder(id), TenantConfig::new(page_cache_mb.filter(|mb| *mb > 0)));
        if TenantConfig::load(&folder).ok() != Some(config)
            && let Err(error) = config.store(&folder)
        {
            tracing::warn!(tenant = %id, error = format!("{error:#}"), "could not apply the settings of a tenant that is moving to this pageserver");
        }
    }

    async fn fetch_waiting(self: Arc<Self>, tenant: Arc<Tenant>, id: TenantId) {
        while let Some(layer) = tenant.warming.next_download() {
            let result = tokio::select! {
                biased;
                () = self.shutdown.wait() => Err(transient("the pageserver is shutting down")),
                result = self.fetch(&tenant, id, layer) => result,
            };
            tenant.warming.queue.lock().note_end(layer, result, Instant::now());
        }
    }

    async fn fetch(&self, tenant: &Tenant, id: TenantId, layer: Wanted) -> Fetched {
        if self.is_on_disk(id, &layer) {
            return Ok(());
        }
        self.check_wanted(tenant, id, &layer)?;
        if !self.has_room_for(layer.size_bytes) {
            return Err((Failure::Skipped, "the disk is full".into()));
        }
        let partial = self.partial_path(id, &layer);
        let fetched = async {
            self.download_verified(id, layer, &partial).await?;
            let _nobody_attaches = tenant.attaching.lock().await;
            self.check_wanted(tenant, id, &layer)?;
            tokio::fs::rename(&partial, self.layer_path(id, &layer)).await.map_err(transient)
        };
        let fetched = fetched.await;
        match fetched {
            Ok(()) => _ = self.metrics().warmed_bytes.inc_by(layer.size_bytes),
            // The next attach removes the file if this fails.
            Err(_) => _ = tokio::fs::remove_file(partial).await,
        }
        fetched
    }

    /// An open timeline manages its own files.
    fn check_wanted(&self, tenant: &Tenant, id: TenantId, layer: &Wanted) -> Fetched {
        let is_open = self.timelines.read().contains_key(&(id, layer.timeline));
        match !is_open && tenant.warming.queue.lock().is_wanted(layer) {
            true => Ok(()),
            false => Err((Failure::Skipped, format!("timeline {} is open on this pageserver", layer.timeline))),
        }
    }

    async fn download_verified(&self, id: TenantId, layer: Wanted, path: &Path) -> Fetched {
        tokio::fs::create_dir_all(self.layers_folder(id, layer.timeline)).await.map_err(transient)?;
        let object = layout::layer(id, layer.timeline, layer.name);
        self.store.download(&object, layer.size_bytes, path).await.map_err(|error| match error {
            // Compaction may have replaced the layer since it was listed.
            StoreError::NotFound { .. } => (Failure::Skipped, error.to_string()),
            error => transient(error),
        })?;
        let path = path.to_owned();
        let verified = ogel_service::task::spawn_blocking(move || verify_download(&path, id, layer.timeline)).await;
        let Err(error) = verified.map_err(transient)? else { return Ok(()) };
        // A move's source lists the sizes of its local files, which a crash may have truncated.
        if !self.is_stored(id, layer).await.map_err(transient)? {
            return Err((Failure::Skipped, format!("object {object} is missing, or has another size than expected")));
        }
        Err(match error {
            LayerError::Io { .. } => transient(error),
            LayerError::Damaged { what, .. } => (Failure::Corrupt, format!("object {object} is corrupt: {what}")),
            error => (Failure::Corrupt, format!("could not verify object {object}: {error}")),
        })
    }

    pub(super) async fn is_stored(&self, id: TenantId, layer: Wanted) -> Result<bool, StoreError> {
        match self.store.head(&layout::layer(id, layer.timeline, layer.name)).await {
            Ok(object) => Ok(object.size_bytes == layer.size_bytes),
            Err(StoreError::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn is_on_disk(&self, id: TenantId, layer: &Wanted) -> bool {
        self.layer_path(id, layer).metadata().is_ok_and(|file| file.len() == layer.size_bytes)
    }

    pub(super) fn layers_folder(&self, id: TenantId, timeline: TimelineId) -> PathBuf {
        self.timelines_folder(id).join(timeline.to_string()).join(LAYERS_FOLDER)
    }

    fn layer_path(&self, id: TenantId, layer: &Wanted) -> PathBuf {
        self.layers_folder(id, layer.timeline).join(layer.name.to_string())
    }

    fn partial_path(&self, id: TenantId, layer: &Wanted) -> PathBuf {
        self.layer_path(id, layer).with_extension("warm")
    }
}
