//! The local disk is a cache: what was read longest ago goes when it is crowded, and what belongs to a timeline that
//! nobody has opened for long goes in any case. A file stays unless the object store confirms that it has the layer.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap, HashMap},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use ogel_ids::{TenantId, TimelineId};
use ogel_service::disk_space;
use ogel_storage_api::ownership::Disk;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{Pageserver, layer_usage::for_each_resident};
use crate::{
    layer::{desc::LayerName, file::descriptors_are_scarce, stored::StoredLayer},
    remote::{AttachError, local::small_objects, missing_layers},
    timeline::{InUse, LAYERS_FOLDER, Timeline},
};

/// How often the disk is looked at.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often timelines that are not open are looked at, when there is disk enough.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(600);

/// The local layer files of a timeline that is not open.
struct ClosedFolder {
    tenant: TenantId,
    timeline: TimelineId,
    path: PathBuf,
    idle: Duration,
    bytes: u64,
}

type ClosedLayers = (TimelineId, Duration, Vec<(LayerName, u64)>);

/// How much the folders of closed timelines hold, so that their files are not looked at again and again.
#[derive(Default)]
pub(super) struct ClosedSizes {
    folders: Mutex<HashMap<PathBuf, (SystemTime, u64)>>,
    /// Their sum when it was last made, which is done only while somebody asks for it.
    total_bytes: AtomicU64,
    is_total_wanted: AtomicBool,
}

impl ClosedSizes {
    /// Bytes of the files in a folder that was changed last at `changed`; `None` when it cannot be read.
    fn get(&self, folder: &Path, changed: SystemTime) -> Option<u64> {
        let known = self.folders.lock().get(folder).copied();
        if let Some((_, bytes)) = known.filter(|(then, _)| *then == changed) {
            return Some(bytes);
        }
        let bytes = files(folder).ok()?.iter().map(|(_, bytes)| bytes).sum();
        self.folders.lock().insert(folder.to_owned(), (changed, bytes));
        Some(bytes)
    }

    fn forget(&self, folder: &Path) {
        self.folders.lock().remove(folder);
    }
}

/// What the local disk is to be left with.
#[derive(Debug, Clone, Copy)]
pub struct DiskLimits {
    /// Layer files of a timeline that was closed longer ago than this go.
    pub archive_after: Duration,
    /// Bytes that layer files may take; 0 = as many as there are.
    pub budget_bytes: u64,
    /// Bytes of the file system that stay free.
    pub free_bytes: u64,
}

/// Bytes that must go, given what layer files take and what is free.
pub fn excess(limits: DiskLimits, used_bytes: u64, free_bytes: Option<u64>) -> u64 {
    let over_budget = if limits.budget_bytes == 0 { 0 } else { used_bytes.saturating_sub(limits.budget_bytes) };
    over_budget.max(free_bytes.map_or(0, |free| limits.free_bytes.saturating_sub(free)))
}

/// The space that new files can take without displacing one in use. `idle_bytes` is a part of `used_bytes`.
fn room(limits: DiskLimits, used_bytes: u64, idle_bytes: u64, free_bytes: Option<u64>) -> u64 {
    let in_budget =
        if limits.budget_bytes == 0 { u64::MAX } else { limits.budget_bytes.saturating_sub(used_bytes - idle_bytes) };
    // Idle files go only at the next eviction; until then half of the reserve stands in for them.
    let reserve = limits.free_bytes - idle_bytes.min(limits.free_bytes / 2);
    in_budget.min(free_bytes.map_or(u64::MAX, |free| free.saturating_sub(reserve)))
}

/// Frees the locators and descriptors of the least recently read files, as far as their limits require.
fn release_idle(layers: &[Arc<StoredLayer>], locator_bytes: u64) {
    let loaded: Vec<(u32, u64)> =
        layers.iter().map(|layer| (layer.file.idle_s(), layer.file.index_memory_bytes())).collect();
    let excess = loaded.iter().map(|(_, bytes)| bytes).sum::<u64>().saturating_sub(locator_bytes);
    if excess > 0 {
        choose(&loaded, excess).for_each(|place| layers[place].file.unload_index());
    }
    if descriptors_are_scarce() {
        choose(&loaded, u64::MAX).take_while(|_| descriptors_are_scarce()).for_each(|place| layers[place].file.close());
    }
}

/// Which of the candidates (seconds since the last read, bytes) go, by their places: those read longest ago, until
/// `excess` is made up for. Only those that are taken are sorted.
fn choose(candidates: &[(u32, u64)], excess: u64) -> impl Iterator<Item = usize> + use<> {
    let mut heap: BinaryHeap<_> = candidates.iter().enumerate().map(|(place, one)| (*one, Reverse(place))).collect();
    let mut freed = 0_u64;
    std::iter::from_fn(move || {
        let ((_, bytes), Reverse(place)) = heap.pop().filter(|_| freed < excess)?;
        freed = freed.saturating_add(bytes);
        Some(place)
    })
}

/// The local images with their timelines, and those images followed by the layers that use disk space or memory.
fn resident_files(open: &[InUse]) -> (Vec<&InUse>, Vec<Arc<StoredLayer>>) {
    let images =
        open.iter().flat_map(|timeline| timeline.local_images().into_iter().map(move |image| (timeline, image)));
    let (image_owners, mut layers): (Vec<_>, Vec<_>) = images.unzip();
    for timeline in open {
        for_each_resident(timeline, |layer| layers.push(layer.clone()));
    }
    (image_owners, layers)
}

impl Pageserver {
    /// Keeps the local disk within its limits until shutdown begins.
    pub async fn run_eviction(self: Arc<Self>) {
        let mut archived = Instant::now();
        while !self.shutdown.has_begun() {
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.shutdown.wait() => return,
            }
            let (this, archive) = (self.clone(), archived.elapsed() >= ARCHIVE_INTERVAL);
            let work = move || {
                this.environment.page_cache.trim();
                this.evict_now();
                if archive {
                    this.archive_now();
                }
                if this.closed_sizes.is_total_wanted.swap(false, Ordering::Relaxed) {
                    let total_bytes = this.closed_folders().iter().map(|folder| folder.bytes).sum();
                    this.closed_sizes.total_bytes.store(total_bytes, Ordering::Relaxed);
                }
            };
            if archive {
                archived = Instant::now();
            }
            let _attempt = super::health::EVICTION.begin("");
            let result = ogel_service::task::spawn_blocking(work).await;
            super::health::EVICTION.report("", &result);
            if let Err(error) = result {
                tracing::error!(%error, "layer eviction failed; report this as a bug");
            }
        }
    }

    /// Evicts what is too much; returns the bytes that were freed. Blocks.
    pub fn evict_now(&self) -> u64 {
        let open = self.timeline_ids().into_iter().filter_map(|(tenant, id)| self.timeline(tenant, id).ok());
        let open: Vec<InUse> = open.collect();
        let mut usage = self.large_timelines.measure(open.iter().map(|timeline| -> &Timeline { timeline }));
        open.iter().flat_map(|timeline| timeline.local_images()).for_each(|image| usage.add(&image));
        if usage.index_bytes > self.locator_bytes || descriptors_are_scarce() {
            release_idle(&resident_files(&open).1, self.locator_bytes);
        }
        let (limits, free) = (self.disk_limits, disk_space::free_bytes(self.folder.path()).ok());
        // Those that are not open are looked at only where their size matters.
        let is_tight = limits.budget_bytes > 0 || free.is_some_and(|free| free < 2 * limits.free_bytes);
        let closed = if is_tight { self.closed_folders() } else { Vec::new() };
        let secondary_bytes = self.secondaries.held_bytes();
        let yielding_bytes = closed.iter().map(|folder| folder.bytes).sum::<u64>() + secondary_bytes;
        let (used, idle) = (usage.local_bytes + yielding_bytes, usage.idle_bytes + yielding_bytes);
        self.environment.remote_reader.set_room(room(limits, used, idle, free));
        let excess = excess(limits, used, free);
        let candidates: Vec<(u32, u64)> =
            closed.iter().map(|folder| (folder.idle.as_secs() as u32, folder.bytes)).collect();
        let given_up = self.clear_all(choose(&candidates, u64::MAX).map(|place| &closed[place]), excess);
        // Secondaries remove their own files when the space is needed.
        let excess = excess.saturating_sub(given_up + secondary_bytes);
        if excess == 0 {
            super::health::EVICTION.succeed("layers");
            return given_up;
        }
        let (image_owners, layers) = resident_files(&open);
        let evictable = layers
            .iter()
            .enumerate()
            .filter(|(place, layer)| *place < image_owners.len() || layer.file.evictable_idle_s().is_some());
        let (places, candidates): (Vec<_>, Vec<_>) =
            evictable.map(|(place, layer)| (place, (layer.file.idle_s(), layer.desc.size_bytes))).unzip();
        let (mut freed, mut is_store_available) = (given_up, true);
        // Other files are evicted in place of those that have to stay.
        for place in choose(&candidates, u64::MAX).map(|chosen| places[chosen]) {
            let layer = &layers[place];
            if freed - given_up >= excess {
                break;
            } else if let Some(owner) = image_owners.get(place) {
                owner.discard_local_image(layer);
                freed += layer.desc.size_bytes;
            } else if is_store_available {
                let result = self.evict_layer(layer);
                super::health::EVICTION.report("layers", &result);
                match result {
                    Ok(is_evicted) => freed += if is_evicted { layer.desc.size_bytes } else { 0 },
                    Err(error) => {
                        tracing::warn!(error = format!("{error:#}"), "could not evict layer files; retrying");
                        is_store_available = false;
                    }
                }
            }
        }
        self.metrics().evicted_bytes.inc_by(freed - given_up);
        tracing::info!(excess, freed, "evicted layer files from the local disk");
        freed
    }

    /// Returns whether the file was removed. The only copy of a layer stays, and is uploaded again. Blocks.
    fn evict_layer(&self, layer: &StoredLayer) -> anyhow::Result<bool> {
        if layer.file.evict_if_stored()? {
            return Ok(true);
        }
        let header = layer.file.header();
        let owner = self.timeline(header.tenant, header.timeline).ok();
        if let Some(owner) = owner.filter(|owner| !owner.store().tenant().standing().is_paused()) {
            let object = owner.store().layer_key(layer.desc.name);
            if let Err(error) = Handle::current().block_on(owner.repair_layer(&object)) {
                tracing::warn!(object, error = format!("{error:#}"), "could not upload the only copy of a layer again");
            }
        }
        Ok(false)
    }
}

impl Pageserver {
    /// Gives up the local layer files of timelines that were closed long ago; returns the bytes that were freed.
    /// Blocks.
    pub fn archive_now(&self) -> u64 {
        let closed = self.closed_folders();
        self.clear_all(closed.iter().filter(|folder| folder.idle >= self.disk_limits.archive_after), u64::MAX)
    }

    /// Evicts the layer files of a tenant's closed timelines. Blocks.
    pub(super) fn evict_closed_timelines_of(&self, tenant: TenantId) {
        self.clear_all(self.closed_folders_of(tenant).collect::<Vec<_>>().iter(), u64::MAX);
    }

    /// The folder of a timeline that was just closed, with the time.
    pub(super) fn note_closed(&self, tenant: TenantId, timeline: TimelineId) {
        let path = self.timelines_folder(tenant).join(timeline.to_string()).join(LAYERS_FOLDER);
        let noted = File::open(&path).and_then(|folder| folder.set_modified(SystemTime::now()));
        if let Err(error) = noted {
            tracing::debug!(folder = %path.display(), %error, "could not record when the timeline was closed");
        }
    }

    /// The disk, of which open timelines use so much. Files of closed timelines and of secondaries count as room.
    pub(super) fn disk(&self, used_bytes: u64) -> Disk {
        self.closed_sizes.is_total_wanted.store(true, Ordering::Relaxed);
        let held_bytes =
            used_bytes + self.closed_sizes.total_bytes.load(Ordering::Relaxed) + self.secondaries.held_bytes();
        let free_bytes = disk_space::free_bytes(self.folder.path()).unwrap_or(0);
        let room_bytes = held_bytes.saturating_add(free_bytes).saturating_sub(self.disk_limits.free_bytes);
        let budget_bytes = Some(self.disk_limits.budget_bytes).filter(|bytes| *bytes > 0);
        Disk { used_bytes, capacity_bytes: room_bytes.min(budget_bytes.unwrap_or(u64::MAX)) }
    }

    /// Whether a file of this size leaves half of the reserve. The next eviction restores the rest.
    pub(super) fn has_room_for(&self, size_bytes: u64) -> bool {
        let needed_bytes = size_bytes.saturating_add(self.disk_limits.free_bytes / 2);
        disk_space::free_bytes(self.folder.path()).is_ok_and(|free_bytes| free_bytes >= needed_bytes)
    }

    /// For each closed timeline of a tenant: since when it is closed, and its layer files with their lengths. Blocks.
    pub(super) fn closed_layers_of(&self, tenant: TenantId) -> impl Iterator<Item = ClosedLayers> {
        self.closed_folders_of(tenant).map(|folder| (folder.timeline, folder.idle, layer_files(&folder.path)))
    }

    fn closed_folders(&self) -> Vec<ClosedFolder> {
        let tenants = named_folders::<TenantId>(&self.folder.path().join(crate::remote::layout::TENANTS));
        let closed = tenants.into_iter().flat_map(|tenant| self.closed_folders_of(tenant));
        closed.filter(|folder| !self.secondaries.follows(folder.tenant, folder.timeline)).collect()
    }

    fn closed_folders_of(&self, tenant: TenantId) -> impl Iterator<Item = ClosedFolder> {
        let timelines = named_folders::<TimelineId>(&self.timelines_folder(tenant)).into_iter();
        let closed = timelines.filter(move |timeline| !self.timelines.read().contains_key(&(tenant, *timeline)));
        closed.filter_map(move |timeline| {
            let path = self.timelines_folder(tenant).join(timeline.to_string()).join(LAYERS_FOLDER);
            let since = path.metadata().and_then(|found| found.modified()).ok()?;
            let idle = since.elapsed().unwrap_or_default();
            let bytes = self.closed_sizes.get(&path, since).filter(|bytes| *bytes > 0)?;
            Some(ClosedFolder { tenant, timeline, path, idle, bytes })
        })
    }

    /// Clears folders in this order until `wanted_bytes` are freed, or the store fails. Returns the freed bytes.
    fn clear_all<'a>(&self, folders: impl Iterator<Item = &'a ClosedFolder>, wanted_bytes: u64) -> u64 {
        let mut freed = 0;
        for folder in folders {
            if freed >= wanted_bytes {
                break;
            }
            let (tenant, timeline, local) = (folder.tenant, folder.timeline, layer_files(&folder.path));
            let only_copies = async {
                match &self.local_records {
                    // An outdated manifest does not name the latest files (H143).
                    Some(records) if self.is_store_outdated(records, (tenant, timeline)).await? => {
                        Ok(local.iter().map(|(name, _)| *name).collect())
                    }
                    _ => missing_layers(&self.store, (tenant, timeline), &local).await,
                }
            };
            match Handle::current().block_on(only_copies) {
                Ok(missing) => {
                    if !missing.is_empty() {
                        tracing::error!(%tenant, %timeline, layers = ?missing, "layers are missing from the object store; keeping their local files");
                    }
                    freed += self.clear(folder, &missing);
                }
                Err(error) => {
                    tracing::warn!(%tenant, %timeline, %error, "could not evict the layer files of a closed timeline; retrying");
                    if matches!(error, AttachError::Store(_)) {
                        break;
                    }
                }
            }
        }
        freed
    }

    /// Removes all files but `kept`, unless the timeline has been opened meanwhile; returns their bytes.
    fn clear(&self, folder: &ClosedFolder, kept: &BTreeSet<LayerName>) -> u64 {
        let entry = self.tenants.get(folder.tenant);
        let freed = {
            let _nobody_attaches = entry.attaching.blocking_lock();
            if self.timelines.read().contains_key(&(folder.tenant, folder.timeline)) {
                return 0;
            }
            self.closed_sizes.forget(&folder.path);
            let removed = files(&folder.path).and_then(|mut files| {
                files.retain(|(path, _)| layer_name(path).is_none_or(|name| !kept.contains(&name)));
                files.iter().try_for_each(|(path, _)| fs::remove_file(path))?;
                if kept.is_empty() {
                    small_objects::remove(&self.timelines_folder(folder.tenant).join(folder.timeline.to_string()))?;
                }
                if entry.claim().is_none() && kept.is_empty() {
                    // A former owner never hears that the timeline was deleted. All of its folder is a cache.
                    fs::remove_dir_all(self.timelines_folder(folder.tenant).join(folder.timeline.to_string()))?;
                }
                Ok(files.iter().map(|(_, bytes)| bytes).sum())
            });
            removed.unwrap_or_else(|error| {
                tracing::warn!(folder = %folder.path.display(), %error, "could not remove local layer files of a closed timeline");
                0
            })
        };
        drop(entry);
        self.tenants.forget_unknown(folder.tenant);
        self.metrics().evicted_bytes.inc_by(freed);
        tracing::info!(tenant = %folder.tenant, timeline = %folder.timeline, freed, "evicted the local layer files of a closed timeline");
        freed
    }
}

/// Folders whose names are ids.
pub(super) fn named_folders<T: std::str::FromStr>(folder: &Path) -> Vec<T> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn layer_name(path: &Path) -> Option<LayerName> {
    path.file_name()?.to_str()?.parse().ok()
}

/// The layer files of a folder, and their lengths.
fn layer_files(folder: &Path) -> Vec<(LayerName, u64)> {
    let files = files(folder).unwrap_or_default().into_iter();
    files.filter_map(|(path, bytes)| Some((layer_name(&path)?, bytes))).collect()
}

/// Files of a folder, and their lengths.
fn files(folder: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    fs::read_dir(folder)?.map(|entry| entry.and_then(|entry| Ok((entry.path(), entry.metadata()?.len())))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layer::file::{BlockCache, LayerFile, Packing, write_file};

    #[test]
    fn locators_beyond_their_budget_are_unloaded() {
        let (manifest, file) = (crate::manifest::codec::tests::sample(), tempfile::NamedTempFile::new().unwrap());
        let desc = manifest.layers.values().next().unwrap();
        let (header, cache) = (desc.header(manifest.tenant, manifest.timeline), Arc::new(BlockCache::new(1 << 20)));
        let written = write_file(file.path(), &header, Packing::Dense.chunked(), |writer| {
            writer.version(
                crate::keyspace::Key::checkpoint(),
                desc.lsns.end,
                crate::layer::VersionKind::Image,
                b"value",
            )
        });
        written.unwrap();
        let open = || Arc::new(LayerFile::open(file.path(), &header, cache.clone()).unwrap());
        let layers: Vec<_> = (0..5).map(|_| StoredLayer::new(desc.clone(), open())).collect();
        release_idle(&layers, 2 * layers[0].file.index_memory_bytes());
        assert_eq!(layers.iter().filter(|layer| layer.file.has_index()).count(), 2);
    }

    #[test]
    fn what_was_read_longest_ago_goes_first_and_no_more_than_needed() {
        let candidates = [(5, 100), (900, 10), (60, 50), (900, 30)];
        let chosen = |excess| choose(&candidates, excess).collect::<Vec<_>>();
        assert!(chosen(0).is_empty());
        assert_eq!(chosen(35), [3, 1]);
        assert_eq!(chosen(41), [3, 1, 2]);
        assert_eq!(chosen(1_000_000).len(), 4);
    }

    #[test]
    fn downloads_displace_only_idle_files() {
        let limits = DiskLimits { archive_after: Duration::MAX, budget_bytes: 1000, free_bytes: 500 };
        assert_eq!([0, 300].map(|idle| room(limits, 1000, idle, Some(9000))), [0, 300]);
        assert_eq!([0, 100, 400].map(|idle| room(limits, 400, idle, Some(500))), [0, 100, 250]);
    }

    #[test]
    fn the_stricter_limit_counts() {
        let limits = DiskLimits { archive_after: Duration::MAX, budget_bytes: 1000, free_bytes: 500 };
        assert_eq!(excess(limits, 900, Some(600)), 0);
        assert_eq!(excess(limits, 1100, Some(600)), 100);
        assert_eq!(excess(limits, 1100, Some(300)), 200);
        assert_eq!(excess(DiskLimits { budget_bytes: 0, ..limits }, u64::MAX, None), 0);
    }
}
