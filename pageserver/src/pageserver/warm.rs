//! Before a move, the new pageserver fetches the layer files of the old one's working set.
//!
//! It needs no claim and no manifest for that: a layer's name is never used for other bytes, and whoever opens the
//! timeline removes the files that its manifest does not name.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::StoreError;
use ogel_storage_api::ownership::{Cache, CachedLayer, Warmth};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Pageserver, tenants::Tenant};
use crate::{
    layer::desc::{LayerName, LayerNameError},
    remote::layout,
    tenant_config::TenantConfig,
    timeline::LAYERS_FOLDER,
};

/// Layers in one list, which must fit into a request.
pub const MAX_LAYERS: usize = 10_000;
/// Downloads of one tenant at once.
const PARALLEL_DOWNLOADS: usize = 4;
/// How long an order waits for the downloads before it answers.
const ANSWER_AFTER: Duration = Duration::from_secs(2);

/// Why a list of layers is not taken.
#[derive(Debug, thiserror::Error)]
pub enum WarmError {
    #[error(transparent)]
    Name(#[from] LayerNameError),
    #[error("the list has {0} layers, but at most {MAX_LAYERS} are allowed")]
    TooMany(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    timeline: TimelineId,
    name: LayerName,
    size_bytes: u64,
}

/// The downloads of one tenant.
#[derive(Default)]
pub(super) struct Warming {
    state: Mutex<State>,
    /// The last worker has ended.
    idle: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Wanted>,
    under_way: BTreeSet<Wanted>,
    /// Downloads that the next order tries again.
    failed: BTreeSet<Wanted>,
    error: Option<String>,
    workers: usize,
}

impl Warming {
    /// Begins no further download.
    pub(super) fn stop(&self) {
        self.state.lock().waiting.clear();
    }

    /// Replaces what waits, and returns how many more workers that needs.
    fn ask_for(&self, wanted: Vec<Wanted>) -> usize {
        let mut state = self.state.lock();
        state.waiting = wanted.into_iter().filter(|layer| !state.under_way.contains(layer)).collect();
        (state.failed, state.error) = (BTreeSet::new(), None);
        let more = state.waiting.len().min(PARALLEL_DOWNLOADS - state.workers);
        state.workers += more;
        more
    }

    /// A worker's next download. With `None` the worker has ended.
    fn next(&self) -> Option<Wanted> {
        let mut state = self.state.lock();
        while let Some(layer) = state.waiting.pop_front() {
            if state.under_way.insert(layer) {
                return Some(layer);
            }
        }
        state.workers -= 1;
        if state.workers == 0 {
            self.idle.notify_waiters();
        }
        None
    }

    fn note_end(&self, layer: Wanted, outcome: anyhow::Result<()>) {
        let mut state = self.state.lock();
        state.under_way.remove(&layer);
        if let Err(error) = outcome {
            state.failed.insert(layer);
            state.error = Some(format!("{error:#}"));
        }
    }

    async fn until_idle(&self) {
        let idle = self.idle.notified();
        if self.state.lock().workers > 0 {
            idle.await;
        }
    }

    /// What is not here yet and is still tried, and the last error.
    fn missing(&self) -> (BTreeSet<Wanted>, Option<String>) {
        let state = self.state.lock();
        (state.waiting.iter().chain(&state.under_way).chain(&state.failed).copied().collect(), state.error.clone())
    }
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
        Cache { layers: layers.into_iter().take(MAX_LAYERS).map(entry).collect(), page_cache_mb }
    }

    /// Fetches these layers in their order, as far as the disk has room. It goes on after the answer.
    pub async fn warm(self: &Arc<Self>, id: TenantId, cache: Cache) -> Result<Warmth, WarmError> {
        if cache.layers.len() > MAX_LAYERS {
            return Err(WarmError::TooMany(cache.layers.len()));
        }
        let parse = |layer: &CachedLayer| {
            Ok(Wanted { timeline: layer.timeline, name: layer.name.parse()?, size_bytes: layer.size_bytes })
        };
        let layers = cache.layers.iter().map(parse).collect::<Result<Vec<_>, WarmError>>()?;
        let tenant = self.tenants.get(id);
        let wanted = tokio::task::block_in_place(|| {
            self.copy_tenant_config(id, cache.page_cache_mb);
            self.worth_fetching(id, &layers)
        });
        for _ in 0..tenant.warming.ask_for(wanted) {
            ogel_service::task::spawn(self.clone().fetch_waiting(tenant.clone(), id));
        }
        let _it_goes_on = tokio::time::timeout(ANSWER_AFTER, tenant.warming.until_idle()).await;
        let (missing, error) = tenant.warming.missing();
        let mut warmth = Warmth { error, ..Warmth::default() };
        tokio::task::block_in_place(|| {
            for layer in &layers {
                let sum = match self.is_on_disk(id, layer) {
                    true => &mut warmth.present_bytes,
                    false if missing.contains(layer) => &mut warmth.missing_bytes,
                    false => &mut warmth.skipped_bytes,
                };
                *sum = sum.saturating_add(layer.size_bytes);
            }
        });
        Ok(warmth)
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

    /// The layers that are not here and fit. A timeline that is open here fetches what it reads by itself. Blocks.
    fn worth_fetching(&self, id: TenantId, layers: &[Wanted]) -> Vec<Wanted> {
        let open: BTreeSet<TimelineId> = self.open_timelines_of(id).iter().map(|timeline| timeline.id).collect();
        let disk = self.node().disk;
        let mut room_bytes = disk.capacity_bytes.saturating_sub(disk.used_bytes);
        let mut fits =
            |layer: &Wanted| room_bytes.checked_sub(layer.size_bytes).map(|left| room_bytes = left).is_some();
        let closed = layers.iter().filter(|layer| !open.contains(&layer.timeline));
        closed.filter(|layer| fits(layer) && !self.is_on_disk(id, layer)).copied().collect()
    }

    async fn fetch_waiting(self: Arc<Self>, tenant: Arc<Tenant>, id: TenantId) {
        while let Some(layer) = tenant.warming.next() {
            let outcome = tokio::select! {
                outcome = self.fetch(id, layer) => outcome,
                () = self.shutdown.wait() => Ok(()),
            };
            tenant.warming.note_end(layer, outcome);
        }
    }

    async fn fetch(&self, id: TenantId, layer: Wanted) -> anyhow::Result<()> {
        if !self.has_room_for(layer.size_bytes) {
            return Ok(());
        }
        let path = self.layer_path(id, &layer);
        let partial = path.with_extension("warm");
        tokio::fs::create_dir_all(path.parent().ok_or(io::Error::from(io::ErrorKind::InvalidInput))?).await?;
        match self.store.download(&layout::layer(id, layer.timeline, layer.name), layer.size_bytes, &partial).await {
            Ok(()) => {
                tokio::fs::rename(partial, path).await?;
                self.metrics().warmed_bytes.inc_by(layer.size_bytes);
                Ok(())
            }
            Err(error) => {
                let _at_the_latest_when_it_is_opened = tokio::fs::remove_file(partial).await;
                // A merge may have replaced the layer since it was listed.
                if matches!(error, StoreError::NotFound { .. }) { Ok(()) } else { Err(error.into()) }
            }
        }
    }

    fn is_on_disk(&self, id: TenantId, layer: &Wanted) -> bool {
        self.layer_path(id, layer).metadata().is_ok_and(|file| file.len() == layer.size_bytes)
    }

    fn layer_path(&self, id: TenantId, layer: &Wanted) -> PathBuf {
        self.timelines_folder(id).join(layer.timeline.to_string()).join(LAYERS_FOLDER).join(layer.name.to_string())
    }
}
