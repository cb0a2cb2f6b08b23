//! The upload queue of a timeline.

use std::{
    collections::VecDeque,
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use ogel_ids::{Lsn, TimelineId};
use ogel_object_store::{ObjectStore, StoreError, item};
use ogel_util::Backoff;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    AttachError, CorruptLayer, Fenced, LayerUploadError, TenantStore, deletion,
    differential::RecentEdits,
    layer_upload::upload_layer,
    layout::{self, LogPlace},
    local::recorder::{Entry, Recorder},
    manifest_log::{self, GENERATIONS_ASKED, GENERATIONS_ASKED_OF_MOVABLE, Loaded, UnreadableBase},
    orphans,
    tenant::ConfirmError,
};
use crate::{
    failpoints,
    layer::{desc::LayerName, stored::StoredLayer},
    manifest::{Edit, Manifest, TimelineState},
    pageserver::health::{Subject, UPLOAD},
};

/// Layers of one timeline that are uploaded at once.
const PARALLEL_UPLOADS: usize = 4;
/// Edits that share one look at the newest generation.
const MAX_BATCH: usize = 32;
/// A WAL prefix is shorter than a segment, which has at most 1 GiB.
const MAX_CREATION_FILE_BYTES: u64 = 1 << 30;
/// How often a layer that is no longer needed is checked for readers.
const READERS_POLL: Duration = Duration::from_millis(200);
const BACK_OFF: Backoff = Backoff::from_millis(500, 30_000);

/// Why something will never be durable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UploadError {
    /// Taken over.
    #[error(transparent)]
    Fenced(#[from] Fenced),
    /// An object of our generation was written by somebody else.
    #[error("{0}: two pageservers are using the same generation; stop one of them and restart the other")]
    Foreign(StoreError),
    /// The process stops.
    #[error("the server is shutting down; the change may or may not be durable")]
    Stopped,
    /// The tenant was closed, to be claimed anew.
    #[error("the tenant is moving to another pageserver; the change may or may not be durable")]
    Closed,
    /// A fault of ours, which the log has.
    #[error("the upload task has panicked (a bug: please report it with the log); restart the pageserver")]
    Panicked,
    /// The stored log stays as it is, and the safekeepers keep the WAL after it.
    #[error("refusing to upload a manifest that could not be loaded again: {0}; report this as a bug")]
    Unreadable(#[from] UnreadableBase),
    /// No manifest names the layer, and the safekeepers keep the WAL after the stored log.
    #[error("{0}; the timeline is being rebuilt from the object store and the WAL; check the pageserver's disk")]
    Corrupt(CorruptLayer),
}

/// A layer file that an edit adds.
pub struct NewLayer {
    /// Its name.
    pub name: LayerName,
    /// Its length.
    pub size_bytes: u64,
    /// Keeps the local file in place until it is uploaded, and is told when it is.
    pub layer: Arc<StoredLayer>,
}

/// A layer that no manifest will name again.
#[derive(Clone)]
pub struct GoneLayer {
    /// Its name.
    pub name: LayerName,
    /// Those who still read it, in an older snapshot.
    pub readers: Weak<StoredLayer>,
    /// The earliest time for its deletion.
    pub not_before: Option<std::time::Instant>,
}

/// How the uploads of a timeline stand.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadStatus {
    /// Edits and bases that are not durable yet.
    pub queued: usize,
    /// Bytes of layers and manifests that are not durable yet.
    pub queued_bytes: u64,
    /// What the last attempt failed with.
    pub error: Option<String>,
}

/// A timeline in the object store, for its only writer. Clones share everything.
///
/// Invariants: objects of the log become durable in the order of their places, each after the layers that it adds;
/// `remote_consistent_lsn` is the `disk_consistent_lsn` of a durable edit behind which the newest generation was ours.
#[derive(Clone)]
pub struct TimelineStore(Arc<Shared>);

struct Shared {
    tenant: Arc<TenantStore>,
    timeline: TimelineId,
    queue: Mutex<Queue>,
    progress: watch::Sender<Progress>,
    queued_bytes: AtomicU64,
    remote_consistent: AtomicU64,
    /// Held during the search for orphans, which gives up if an inherited layer is missing.
    orphan_search: Arc<tokio::sync::Mutex<()>>,
    recorder: Option<Arc<Recorder>>,
    runtime: tokio::runtime::Handle,
}

struct Queue {
    last: LogPlace,
    /// The last object that is durable.
    settled: LogPlace,
    items: VecDeque<Arc<Item>>,
    recent: RecentEdits,
    pushed: u64,
    running: bool,
    error: Option<String>,
}

#[derive(Debug, Clone, Default)]
struct Progress {
    /// Items that are durable and confirmed.
    done: u64,
    failed: Option<UploadError>,
}

struct Item {
    place: LogPlace,
    /// An error ends the uploads when the item is reached.
    bytes: Result<Bytes, UnreadableBase>,
    layers: Vec<NewLayer>,
    /// Layers that no reader comes to any more; once this is durable, no restart either.
    gone: Vec<GoneLayer>,
    disk_consistent: Lsn,
    entry: Option<Arc<Entry>>,
}

impl Item {
    fn size_bytes(&self) -> u64 {
        self.bytes.as_ref().map_or(0, Bytes::len) as u64 + self.layers.iter().map(|layer| layer.size_bytes).sum::<u64>()
    }
}

/// Waits for an edit to be durable. Dropping it changes nothing.
#[derive(Debug)]
pub struct Ticket {
    number: u64,
    progress: watch::Receiver<Progress>,
}

impl Ticket {
    /// Returns when the edit is durable and the tenant was still ours after that: now it may be acknowledged. During an
    /// outage of the store this waits.
    pub async fn durable(mut self) -> Result<(), UploadError> {
        let number = self.number;
        match self.progress.wait_for(|progress| progress.done >= number || progress.failed.is_some()).await {
            Ok(progress) if progress.done >= number => Ok(()),
            Ok(progress) => Err(progress.failed.clone().unwrap_or(UploadError::Stopped)),
            Err(_) => Err(UploadError::Stopped),
        }
    }
}

impl fmt::Debug for TimelineStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TimelineStore").field("timeline", &self.0.timeline).finish_non_exhaustive()
    }
}

impl TimelineStore {
    /// Takes over a timeline: what the log of an earlier generation ended with becomes the base of ours. `None`: it
    /// does not exist.
    pub async fn open(
        tenant: &Arc<TenantStore>,
        timeline: TimelineId,
    ) -> Result<Option<(Self, Manifest)>, AttachError> {
        let Some(loaded) = Self::load(tenant, timeline).await? else { return Ok(None) };
        Self::continue_log(tenant, loaded).await.map(Some)
    }

    /// [`TimelineStore::open`] with the result of [`TimelineStore::load`].
    pub async fn continue_log(tenant: &Arc<TenantStore>, loaded: Loaded) -> Result<(Self, Manifest), AttachError> {
        let Loaded { manifest, last, .. } = loaded;
        if last.generation != tenant.generation {
            return Self::begin_log(tenant, manifest).await;
        }
        if last.sequence == 0 {
            tenant.confirm().await?; // the attempt that wrote the base may have ended before it knew
        }
        Ok((Self::new(tenant, manifest.timeline, last, manifest.disk_consistent_lsn), manifest))
    }

    /// Makes a manifest the first base of this generation, and deletes what earlier ones have left.
    pub async fn begin_log(tenant: &Arc<TenantStore>, manifest: Manifest) -> Result<(Self, Manifest), AttachError> {
        let timeline = manifest.timeline;
        let (this, place) = Self::write_first_base(tenant, &manifest).await?;
        if tenant.is_movable() {
            // After the loss of a pageserver many computes wait for this at once.
            let this = this.clone();
            ogel_service::task::spawn(async move {
                this.store().rush().give_way().await;
                this.clear_log(place).await;
            });
        } else {
            this.clear_log(place).await;
        }
        let (tenant, first_base) = (tenant.clone(), manifest.clone());
        let searching = this.0.orphan_search.clone().lock_owned().await;
        // Whoever wakes the timeline does not wait for it.
        ogel_service::task::spawn(async move {
            let _searching = searching;
            tenant.store.rush().give_way().await;
            deletion::retry(&tenant, timeline, || orphans::clear(&tenant, &first_base)).await;
        });
        Ok((this, manifest))
    }

    /// A successor clears our logs away. To an owner that does not know of it, the timeline would seem to be missing or
    /// damaged.
    pub async fn load(tenant: &TenantStore, timeline: TimelineId) -> Result<Option<Loaded>, AttachError> {
        let (store, ours) = (&tenant.store, tenant.generation);
        let listed = manifest_log::list(store, tenant.tenant, timeline).await?;
        let asked = if tenant.is_movable() { GENERATIONS_ASKED_OF_MOVABLE } else { GENERATIONS_ASKED };
        let loaded = manifest_log::load_listed(store, (tenant.tenant, timeline), &listed, ours, asked).await;
        let has_newer_log = listed.iter().any(|place| place.generation > ours);
        let is_suspect = match &loaded {
            Ok(Some(_)) => has_newer_log,
            Ok(None) => has_newer_log || tenant.is_movable(),
            Err(error) => matches!(error, AttachError::Damaged { .. }),
        };
        if is_suspect {
            tenant.confirm().await?;
        }
        loaded
    }

    /// A timeline of which this process knows the end of the log, and what it says: it has closed it.
    pub fn reopen(tenant: &Arc<TenantStore>, last: LogPlace, manifest: &Manifest) -> Self {
        Self::new(tenant, manifest.timeline, last, manifest.disk_consistent_lsn)
    }

    /// The end of the log, including what is not durable yet.
    pub fn last_queued(&self) -> LogPlace {
        self.0.queue.lock().last
    }

    /// The end of the log, if nothing waits to be stored.
    pub fn last_durable(&self) -> Option<LogPlace> {
        let queue = self.0.queue.lock();
        (queue.items.is_empty() && !queue.running && self.failure().is_none()).then_some(queue.last)
    }

    /// Makes a new timeline of what was uploaded for it: durable, and the tenant confirmed to be ours, when this
    /// returns.
    pub async fn create(tenant: &Arc<TenantStore>, manifest: Manifest) -> Result<(Self, Manifest), AttachError> {
        let (this, place) = Self::write_first_base(tenant, &manifest).await?;
        this.clear_log(place).await;
        Ok((this, manifest))
    }

    async fn write_first_base(tenant: &Arc<TenantStore>, manifest: &Manifest) -> Result<(Self, LogPlace), AttachError> {
        let (timeline, place) = (manifest.timeline, LogPlace { generation: tenant.generation, sequence: 0 });
        let key = layout::manifest(tenant.tenant, timeline, place);
        let refused =
            |error| AttachError::Damaged { key: key.clone(), what: UploadError::Unreadable(error).to_string() };
        let bytes = manifest_log::encode_full_base(manifest).map_err(refused)?;
        tenant.store.put_new(&key, bytes).await?;
        failpoints::reach(failpoints::ATTACH_BASE_WRITTEN);
        tenant.confirm().await?;
        Ok((Self::new(tenant, timeline, place, manifest.disk_consistent_lsn), place))
    }

    fn new(tenant: &Arc<TenantStore>, timeline: TimelineId, last: LogPlace, remote_consistent: Lsn) -> Self {
        let queue = Queue {
            last,
            settled: last,
            items: VecDeque::new(),
            recent: RecentEdits::default(),
            pushed: 0,
            running: false,
            error: None,
        };
        Self(Arc::new(Shared {
            tenant: tenant.clone(),
            timeline,
            queue: Mutex::new(queue),
            progress: watch::Sender::new(Progress::default()),
            queued_bytes: AtomicU64::new(0),
            remote_consistent: AtomicU64::new(remote_consistent.0),
            orphan_search: Arc::default(),
            recorder: Recorder::new(tenant, timeline),
            runtime: tokio::runtime::Handle::current(),
        }))
    }

    /// Records the manifest in the timeline's directory, which must exist. Call it before the first edit. Blocks.
    pub fn record_locally(&self, manifest: &Manifest) {
        if let Some(recorder) = &self.0.recorder {
            recorder.begin(self.last_queued(), manifest);
        }
    }

    /// The claimed tenant.
    pub fn tenant(&self) -> &Arc<TenantStore> {
        &self.0.tenant
    }

    /// The store itself.
    pub fn store(&self) -> &ObjectStore {
        &self.0.tenant.store
    }

    pub(super) fn runtime(&self) -> &tokio::runtime::Handle {
        &self.0.runtime
    }

    /// Safekeepers may drop WAL below.
    pub fn remote_consistent_lsn(&self) -> Lsn {
        Lsn(self.0.remote_consistent.load(Ordering::Acquire))
    }

    /// A file that the timeline was created with. Blocks.
    pub fn creation_file(&self, file: item::Item) -> Result<Bytes, StoreError> {
        let key = file.of_timeline(self.0.tenant.tenant, self.0.timeline);
        let get = async {
            match file {
                item::Item::WalPrefix => self.store().get_decrypted(&key, MAX_CREATION_FILE_BYTES).await,
                _ => self.store().get(&key, MAX_CREATION_FILE_BYTES).await,
            }
        };
        tokio::task::block_in_place(|| self.0.runtime.block_on(get))
    }

    /// Deletes, in the background, objects that no edit names.
    pub(super) fn discard(&self, keys: Vec<String>) {
        let (tenant, timeline) = (self.0.tenant.clone(), self.0.timeline);
        let delete = async move { deletion::retry(&tenant, timeline, || tenant.store.delete_all(keys.clone())).await };
        self.0.runtime.spawn(delete);
    }

    /// Name of a layer's object.
    pub fn layer_key(&self, name: LayerName) -> String {
        layout::layer(self.0.tenant.tenant, self.0.timeline, name)
    }

    /// Bytes of layers and manifests that are not durable yet.
    pub fn queued_bytes(&self) -> u64 {
        self.0.queued_bytes.load(Ordering::Relaxed)
    }

    /// How the uploads stand.
    pub fn status(&self) -> UploadStatus {
        let queue = self.0.queue.lock();
        let queued_bytes = self.0.queued_bytes.load(Ordering::Relaxed);
        UploadStatus { queued: queue.items.len(), queued_bytes, error: queue.error.clone() }
    }

    /// Why nothing will be durable any more, if that is so.
    pub fn failure(&self) -> Option<UploadError> {
        let failed = self.0.progress.borrow().failed.clone();
        failed.or_else(|| self.0.tenant.failure())
    }

    /// Queues an edit that has just been applied to the manifest in memory. `after`: that manifest; `gone`: the layers
    /// that it does not need any more. The caller holds the lock under which it applied the edit, so that the order is
    /// the same here.
    pub fn publish(&self, edit: &Edit, after: &Manifest, layers: Vec<NewLayer>, gone: Vec<GoneLayer>) -> Ticket {
        let mut queue = self.0.queue.lock();
        let (disk_consistent, before) = (after.disk_consistent_lsn, queue.items.len());
        let place = queue.last.next();
        queue.recent.add(place, edit);
        // Deletion removes the bases one by one, so the last one must not depend on the others (H111).
        let ends_log = after.state == TimelineState::Deleting && after.tree.has_levels();
        let before_base = LogPlace { sequence: place.base().sequence + layout::EDITS_PER_BASE - 1, ..place };
        if ends_log {
            queue.recent = RecentEdits::default();
        }
        let base =
            (ends_log || place == before_base).then(|| queue.recent.encode_base(before_base.next(), after)).transpose();
        // The edit fails with its base, because a log that ends directly before a base cannot be continued.
        let bytes = base.as_ref().map(|_| Bytes::from(edit.encode())).map_err(Clone::clone);
        let recorder = self.0.recorder.as_ref();
        let entry = recorder.zip(bytes.as_ref().ok()).map(|(recorder, bytes)| {
            let key_numbers = layers.iter().map(|layer| layer.layer.desc.key_number).collect();
            recorder.entry((place, bytes.clone()), after, key_numbers, &gone)
        });
        queue.push(|place| Item { place, bytes, layers, gone, disk_consistent, entry });
        let number = queue.pushed;
        if let Ok(Some(base)) = base {
            let (bytes, layers, gone) = (Ok(base.into()), Vec::new(), Vec::new());
            queue.last = before_base;
            let entry = recorder.map(|one| one.entry((before_base.next(), Bytes::new()), after, [].into(), &[]));
            queue.push(|place| Item { place, bytes, layers, gone, disk_consistent, entry });
        }
        self.0
            .queued_bytes
            .fetch_add(queue.items.range(before..).map(|item| item.size_bytes()).sum(), Ordering::Relaxed);
        if !std::mem::replace(&mut queue.running, true) {
            let uploads = self.clone();
            self.0.runtime.spawn(async move {
                if AssertUnwindSafe(uploads.upload_all()).catch_unwind().await.is_err() {
                    uploads.end(UploadError::Panicked);
                }
            });
        }
        Ticket { number, progress: self.0.progress.subscribe() }
    }

    /// A ticket for everything queued so far.
    pub fn drained(&self) -> Ticket {
        Ticket { number: self.0.queue.lock().pushed, progress: self.0.progress.subscribe() }
    }

    /// Works until the queue is empty, or for good: no task exists while there is nothing to do.
    async fn upload_all(&self) {
        let mut back_off = BACK_OFF.min;
        loop {
            let batch: Vec<Arc<Item>> = {
                let mut queue = self.0.queue.lock();
                if queue.items.is_empty() {
                    (queue.running, queue.error) = (false, None);
                    return;
                }
                queue.items.iter().take(MAX_BATCH).cloned().collect()
            };
            let was_held_up = back_off > BACK_OFF.min || self.0.tenant.standing().is_paused();
            self.0.tenant.until_uploads_may_run().await;
            if let Some(failure) = self.0.tenant.failure() {
                return self.end(failure);
            }
            match self.upload(&batch, was_held_up).await {
                Ok(()) => {
                    back_off = BACK_OFF.min;
                    self.settle(&batch).await;
                }
                // An upload that was under way when the pause began has met the claim that the pause was for.
                Err(Failure::Final(UploadError::Fenced(_))) if self.0.tenant.standing().is_paused() => {}
                Err(Failure::Final(error)) => return self.end(error),
                Err(Failure::Passing(error)) => {
                    if self.0.queue.lock().error.replace(error.clone()).is_none() {
                        tracing::warn!(
                            tenant = %self.0.tenant.tenant, timeline = %self.0.timeline, error, "an upload failed; retrying"
                        );
                    }
                    let random = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
                    tokio::time::sleep(back_off.mul_f64(0.5 + random / 2.0)).await;
                    back_off = BACK_OFF.after(back_off);
                }
            }
        }
    }

    /// For good: `running` stays set.
    fn end(&self, error: UploadError) {
        if !self.0.tenant.standing().is_closed() {
            tracing::error!(tenant = %self.0.tenant.tenant, timeline = %self.0.timeline, %error, "uploads of the timeline have stopped");
        }
        let mut queue = self.0.queue.lock();
        queue.items.clear();
        queue.error = Some(error.to_string());
        self.0.queued_bytes.store(0, Ordering::Relaxed);
        self.0.progress.send_modify(|progress| progress.failed = Some(error));
    }

    async fn upload(&self, batch: &[Arc<Item>], was_held_up: bool) -> Result<(), Failure> {
        let _attempt = UPLOAD.begin(Subject(self.0.tenant.tenant, self.0.timeline));
        // A successor may have deleted the timeline. Layers would stay for ever, and a base would make it exist again.
        if was_held_up || self.0.tenant.is_movable() || batch.iter().any(|item| item.place.is_base()) {
            self.confirm_log(batch).await?;
        }
        let (store, tenant, timeline) = (self.store(), self.0.tenant.tenant, self.0.timeline);
        let folder = store.folder_identity();
        let mut layers = Vec::new();
        // After a failure the store may be another one, so early uploads are repeated.
        let is_there = |layer: &NewLayer| !was_held_up && layer.layer.uploaded_early.get() == Some(&folder);
        for layer in batch.iter().flat_map(|item| &item.layers).filter(|layer| !is_there(layer)) {
            layers.push((self.layer_key(layer.name), layer.layer.clone(), store.clone()));
        }
        let uploads =
            layers.into_iter().map(|(key, layer, store)| async move { upload_layer(&store, &key, &layer).await });
        stream::iter(uploads).buffer_unordered(PARALLEL_UPLOADS).try_collect::<()>().await?;
        failpoints::reach(failpoints::UPLOAD_LAYERS_DONE);
        for item in batch {
            let bytes = item.bytes.clone().map_err(|error| Failure::Final(error.into()))?;
            store.put_new(&layout::manifest(tenant, timeline, item.place), bytes).await?;
        }
        failpoints::reach(failpoints::UPLOAD_EDITS_DONE);
        let confirmed = self.confirm_log(batch).await;
        if let Err(ConfirmError::Unknown(AttachError::RolledBack { .. })) = confirmed {
            // They follow a gap, which would make the older log unreadable.
            store.delete_all(batch.iter().map(|item| layout::manifest(tenant, timeline, item.place))).await?;
        }
        confirmed?;
        if store.folder_identity() != folder {
            // The first objects may be in the other one.
            return Err(Failure::Passing(format!("the directory of {} was replaced during an upload", store.url())));
        }
        Ok(())
    }

    /// Confirms that the tenant is ours, and that the store still has the object before the batch (H143).
    async fn confirm_log(&self, batch: &[Arc<Item>]) -> Result<(), ConfirmError> {
        let tenant = &self.0.tenant;
        if batch.first().and_then(|item| item.entry.as_ref()).is_none_or(|entry| entry.is_deleting()) {
            return tenant.confirm().await;
        }
        let key = layout::manifest(tenant.tenant, self.0.timeline, self.0.queue.lock().settled);
        let (confirmed, found) = tokio::join!(tenant.confirm(), self.store().head(&key));
        confirmed?;
        match found {
            Ok(_) => Ok(()),
            Err(StoreError::NotFound { .. }) => {
                tenant.confirm().await?; // a successor deletes our log
                Err(ConfirmError::Unknown(tenant.note_lost(key).await))
            }
            Err(error) => Err(ConfirmError::Unknown(error.into())),
        }
    }

    /// What a durable and confirmed batch allows.
    async fn settle(&self, batch: &[Arc<Item>]) {
        let Some(last) = batch.last() else { return };
        failpoints::reach(failpoints::UPLOAD_CONFIRMED);
        if let Some(recorder) = &self.0.recorder {
            recorder.record(batch.iter().filter_map(|item| item.entry.clone()).collect()).await;
        }
        self.0.remote_consistent.fetch_max(last.disk_consistent.0, Ordering::AcqRel);
        failpoints::reach(failpoints::UPLOAD_ADVERTISED);
        batch.iter().flat_map(|item| &item.layers).for_each(|layer| layer.layer.file.mark_uploaded());
        let bytes: u64 = batch.iter().map(|item| item.size_bytes()).sum();
        self.0.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        {
            let mut queue = self.0.queue.lock();
            queue.items.drain(..batch.len());
            (queue.settled, queue.error) = (last.place, None);
        }
        self.0.progress.send_modify(|progress| progress.done += batch.len() as u64);
        let gone = batch.iter().flat_map(|item| &item.gone).cloned();
        let (own, inherited): (Vec<_>, Vec<_>) =
            gone.partition(|gone| gone.name.generation == self.0.tenant.generation);
        let now = Some(std::time::Instant::now());
        let (young, old): (Vec<_>, Vec<_>) = own.into_iter().partition(|gone| gone.not_before > now);
        for group in [young, old].into_iter().filter(|group| !group.is_empty()) {
            self.0.runtime.spawn(delete_unread(self.0.tenant.clone(), self.0.timeline, group));
        }
        if !inherited.is_empty() {
            let (tenant, timeline, search) = (self.0.tenant.clone(), self.0.timeline, self.0.orphan_search.clone());
            self.0.runtime.spawn(async move {
                drop(search.lock().await);
                if tenant.outlast_predecessor().await {
                    delete_unread(tenant, timeline, inherited).await;
                }
            });
        }
        if let Some(base) = batch.iter().rev().find(|item| item.place.is_base()) {
            failpoints::reach(failpoints::MANIFEST_BASE_DURABLE);
            let log = [layout::manifests(self.0.tenant.tenant, self.0.timeline)];
            if matches!(self.0.tenant.is_held_by_backup(self.0.timeline, &log).await, Ok(false)) {
                self.clear_log(base.place).await;
            }
        }
    }

    /// Removes what a durable base makes superfluous. What it misses, the next one removes.
    async fn clear_log(&self, base: LogPlace) {
        let (tenant, timeline) = (self.0.tenant.tenant, self.0.timeline);
        let cleared = async {
            let places = manifest_log::list(self.store(), tenant, timeline).await?;
            let keys = manifest_log::superfluous(places, base).into_iter();
            failpoints::reach(failpoints::MANIFEST_LOG_LISTED);
            self.store().delete_all(keys.map(|place| layout::manifest(tenant, timeline, place))).await
        };
        if let Err(error) = cleared.await {
            tracing::debug!(%timeline, %error, "could not delete old manifests; retrying after the next full manifest is written");
        }
    }
}

/// Deletes layers when the last reader of an older snapshot has let them go. What a crash or a move leaves goes with
/// the next generation.
async fn delete_unread(tenant: Arc<TenantStore>, timeline: TimelineId, gone: Vec<GoneLayer>) {
    if let Some(time) = gone.iter().filter_map(|gone| gone.not_before).max() {
        tokio::time::sleep_until(time.into()).await;
    }
    while gone.iter().any(|gone| gone.readers.strong_count() > 0) {
        tokio::time::sleep(READERS_POLL).await;
    }
    if tenant.fenced().is_some() {
        return;
    }
    let keys: Vec<_> = gone.iter().map(|gone| layout::layer(tenant.tenant, timeline, gone.name)).collect();
    failpoints::reach(failpoints::LAYERS_BEFORE_DELETION);
    deletion::retry(&tenant, timeline, || tenant.delete_after_backups(timeline, &keys).map_ok(drop)).await;
    failpoints::reach(failpoints::LAYERS_DELETED);
}

impl Queue {
    fn push(&mut self, item: impl FnOnce(LogPlace) -> Item) {
        self.last = self.last.next();
        self.items.push_back(Arc::new(item(self.last)));
        self.pushed += 1;
    }
}

enum Failure {
    /// Worth another attempt, for as long as it takes.
    Passing(String),
    Final(UploadError),
}

impl From<ConfirmError> for Failure {
    fn from(error: ConfirmError) -> Self {
        match error {
            ConfirmError::Fenced(fenced) => Failure::Final(fenced.into()),
            ConfirmError::Unknown(error) => Failure::Passing(error.to_string()),
        }
    }
}

impl From<LayerUploadError> for Failure {
    fn from(error: LayerUploadError) -> Self {
        match error {
            LayerUploadError::Store(error) => error.into(),
            LayerUploadError::Corrupt(layer) => Failure::Final(UploadError::Corrupt(layer)),
            LayerUploadError::Unverified(_) => Failure::Passing(error.to_string()),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::AlreadyExists { .. } => Failure::Final(UploadError::Foreign(error)),
            other => Failure::Passing(other.to_string()),
        }
    }
}
