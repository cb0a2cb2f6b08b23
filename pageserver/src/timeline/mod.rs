//! Timelines: one branch's history each.
//!
//! ```text
//! safekeeper ─▶ ingest/ ─▶ open layer ─▶ upkeep/flush ─▶ layer files ─▶ upkeep/compaction ─▶ fewer layer files
//!                              │                              │                                     │
//!                              └───────────── read/ ──────────┴─────────────────────────────────────┘ ─▶ page_service
//! ```
//!
//! [`Timeline`] has the layers, positions and state; it is opened from its manifest.
//!
//! - [`layer_map`]: which layers there are, as one snapshot.
//! - [`commit_index`]: which position of the WAL belongs to a time.
//! - [`clock_steps`]: the same, if a clock was wrong.
//! - `ancestors`: the chain of ancestors. `absorption`: how it becomes shorter.
//! - [`InUse`]: what keeps a timeline open.
//! - [`start_point`]: where a replica begins.
//!
//! Positions: `start_lsn ≤ disk_consistent_lsn ≤ last_record_lsn`. Readers read at or below `last_record_lsn`, which
//! advances only after everything of the record is in the open layer.
//!
//! Locks are taken in this order: `history`, `flush`, `dropping_epochs`, `manifest`, `schedule`, `layers`, then the
//! upload queue's. The others are held for a moment and take none.

mod absorption;
mod ancestors;
pub mod clock_steps;
pub mod commit_index;
mod in_use;
mod ingest;
pub mod layer_map;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod long_history;
mod read;
mod slots;
pub mod start_point;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod store_model;
mod upkeep;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use anyhow::bail;
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::item::Item;
use ogel_service::Shutdown;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

pub use in_use::InUse;
use ingest::SalvageRequests;
pub use ingest::{EffectWriter, FreezeLimits, IngestStatus, run as run_ingest};
use layer_map::LayerMap;
pub use read::{BudgetError, DamagedPages, Hit, PageBatch, PageCache, PageId, PageMaker, ReadError, WaitError};
use read::{Lineage, TimelinePages, Waiters};
pub(crate) use upkeep::remove_leftovers;
pub use upkeep::{
    CheckpointError, CompactionLimits, CompactionReport, EXPORT_LEASE, FlushHelper, GcReport, LayerInfo, LayerSummary,
    LevelLimits, MergeDemand, Moment, REPLICA_LEASE, Retention, SeenTime, WalTrimReport,
};
use upkeep::{CheckpointRequest, GcState, Schedule};

use crate::{
    continuity::ContinuityState,
    keyspace::{Key, RunningState},
    layer::{
        Io,
        arena::SpareRoom,
        file::{BlockCache, LayerError, RemoteReader},
        memory::MemoryLayer,
        stored::StoredLayer,
        tree::Tree,
    },
    manifest::{self, Edit, Lease, Manifest, TermStart, TimelineState},
    remote::{TimelineStore, at_rest},
};

/// Folder of the layer files within a timeline's folder.
pub const LAYERS_FOLDER: &str = "layers";
/// File with the WAL from the start of `start_lsn`'s segment up to `start_lsn`.
pub const WAL_PREFIX_FILE: &str = "wal_prefix";
/// File with the `pg_control` that the timeline was created with.
pub const CONTROL_FILE: &str = "pg_control";

/// What all timelines of a process share.
pub struct Environment {
    /// Blocks of layer files.
    pub block_cache: Arc<BlockCache>,
    /// The object store as layers read it.
    pub remote_reader: Arc<RemoteReader>,
    /// Rebuilt pages.
    pub page_cache: PageCache,
    /// When to freeze.
    pub freeze: FreezeLimits,
    /// When to merge.
    pub compaction: CompactionLimits,
    /// Whether blocks of layer files are compressed.
    pub compress: bool,
    /// Bytes of a timeline's layers that may wait for the object store.
    pub upload_queue_bytes: u64,
    /// Memory of all open and frozen layers.
    pub open_bytes: AtomicU64,
    /// Timelines that are open.
    pub open_timelines: AtomicUsize,
    /// Helps whoever writes a large layer file.
    pub flush_helper: FlushHelper,
    pub merge_demand: MergeDemand,
    pub spare_room: SpareRoom,
    pub wal_budget: crate::wal_budget::WalBudget,
    /// Since the process started.
    pub seen_time: SeenTime,
    /// WAL that comes in, of all timelines.
    pub inflow: ogel_service::Inflow,
    /// What is counted.
    pub metrics: crate::metrics::Metrics,
}

/// The newest record ingested.
#[derive(Debug, Clone)]
pub struct Head {
    /// Its end: `last_record_lsn`.
    pub lsn: Lsn,
    /// State there.
    pub state: RunningState,
}

/// Where a branch or an upgrade comes from: what its own layers do not say, the ancestor's say as of `lsn`.
#[derive(Clone)]
pub struct Ancestor {
    /// The timeline that it branched from.
    pub timeline: InUse,
    /// Where. A branch's own WAL begins here, that of an upgrade in a later segment.
    pub lsn: Lsn,
}

/// An open timeline.
pub struct Timeline {
    pub tenant: TenantId,
    pub id: TimelineId,
    /// PostgreSQL's `system_identifier`.
    pub system_identifier: u64,
    /// Such as 170011.
    pub pg_version_num: u32,
    /// The major version of that number.
    pub pg_version: wal_decoder::Version,
    /// Bytes of a WAL segment.
    pub wal_segment_size: u32,
    /// Where its WAL begins.
    pub start_lsn: Lsn,
    /// See [`Manifest::origin`].
    pub origin: Option<manifest::Ancestor>,
    /// How many hold an [`InUse`] of it.
    users: AtomicUsize,
    folder: PathBuf,
    environment: Arc<Environment>,
    /// Its pages in the page cache.
    pages: TimelinePages,
    checkpoint_request: CheckpointRequest,
    layers: RwLock<Arc<LayerMap>>,
    head: Mutex<Head>,
    last_record_lsn: AtomicU64,
    waiters: Waiters,
    terms: watch::Sender<Arc<[TermStart]>>,
    pub(crate) gc: GcState,
    /// The state of compaction.
    schedule: Schedule,
    /// A frozen layer is on disk.
    layer_flushed: Notify,
    /// As readers see it; the object store follows.
    manifest: Mutex<Manifest>,
    /// Its place in the object store.
    store: TimelineStore,
    disk_consistent_lsn: AtomicU64,
    logical_size_bytes: AtomicU64,
    /// Held while frozen layers are written, one at a time.
    flush: Mutex<()>,
    ingest: Mutex<IngestStatus>,
    salvage_requests: SalvageRequests,
    pub(crate) continuity: Mutex<ContinuityState>,
    damaged: Mutex<DamagedPages>,
    /// Set off when nothing of this process works on it any more: it is deleted, or the process stops.
    pub closing: Shutdown,
    /// Held by its ingest.
    pub(crate) ingest_running: tokio::sync::Mutex<()>,
}

impl Timeline {
    /// Opens the timeline that this manifest describes; `folder` is its cache on the local disk. Blocks.
    pub fn open(
        folder: &Path,
        manifest: Manifest,
        store: TimelineStore,
        ancestor: Option<Ancestor>,
        environment: Arc<Environment>,
    ) -> anyhow::Result<Arc<Timeline>> {
        let pg_version = wal_decoder::Version::from_num(manifest.pg_version_num)?;
        let at = manifest.disk_consistent_lsn;
        let tree = upkeep::open_layers(folder, &manifest, &store, &environment);
        let layers = LayerMap::new(MemoryLayer::new(at), tree).with_ancestor(ancestor.map(Arc::new));
        let start_state = manifest.start_state.clone().filter(|_| at == manifest.start_lsn);
        let state = match start_state {
            Some(state) => state,
            None => match newest_state(layers.lineage(), at)? {
                Some((lsn, state)) if lsn == at => state,
                _ => bail!(
                    "the checkpoint state at {at}, where the timeline's layers end, is missing: a layer file is \
                     corrupt"
                ),
            },
        };
        let gc = GcState::new(&manifest, state.newest_commit);
        let (terms, _) = watch::channel(manifest.term_history.clone().into());
        environment.open_timelines.fetch_add(1, Ordering::Relaxed);
        Ok(Arc::new(Timeline {
            tenant: manifest.tenant,
            id: manifest.timeline,
            system_identifier: manifest.system_identifier,
            pg_version_num: manifest.pg_version_num,
            pg_version,
            wal_segment_size: manifest.wal_segment_size,
            start_lsn: manifest.start_lsn,
            origin: manifest.origin(),
            users: AtomicUsize::new(0),
            folder: folder.to_owned(),
            pages: environment.page_cache.timeline(manifest.tenant),
            checkpoint_request: CheckpointRequest::default(),
            environment,
            layers: RwLock::new(Arc::new(layers)),
            head: Mutex::new(Head { lsn: at, state }),
            last_record_lsn: AtomicU64::new(at.0),
            waiters: Waiters::new(at),
            terms,
            disk_consistent_lsn: AtomicU64::new(at.0),
            logical_size_bytes: AtomicU64::new(manifest.logical_size_bytes),
            gc,
            schedule: Schedule::new(&manifest),
            layer_flushed: Notify::new(),
            manifest: Mutex::new(manifest),
            store,
            flush: Mutex::new(()),
            ingest: Mutex::default(),
            salvage_requests: SalvageRequests::default(),
            continuity: Mutex::default(),
            damaged: Mutex::default(),
            closing: Shutdown::new(),
            ingest_running: tokio::sync::Mutex::default(),
        }))
    }

    /// How far WAL has been ingested.
    pub fn last_record_lsn(&self) -> Lsn {
        Lsn(self.last_record_lsn.load(Ordering::Acquire))
    }

    /// How far it is in files; a restart resumes here.
    pub fn disk_consistent_lsn(&self) -> Lsn {
        Lsn(self.disk_consistent_lsn.load(Ordering::Acquire))
    }

    /// History below it is not kept, but for branch points and leases.
    pub fn cutoff(&self) -> Lsn {
        self.gc.cutoff()
    }

    /// How far it is in the object store; safekeepers may drop WAL below.
    pub fn remote_consistent_lsn(&self) -> Lsn {
        self.store.remote_consistent_lsn()
    }

    /// Its place in the object store.
    pub fn store(&self) -> &TimelineStore {
        &self.store
    }

    /// Sum of all relation sizes at `last_record_lsn`.
    pub fn logical_size_bytes(&self) -> u64 {
        self.logical_size_bytes.load(Ordering::Relaxed)
    }

    /// The newest record and the state after it.
    pub fn head(&self) -> Head {
        self.head.lock().clone()
    }

    /// The running state at the end of exactly this record, when it is known.
    pub fn state_at(&self, lsn: Lsn) -> anyhow::Result<RunningState> {
        match self.newest_state(lsn)? {
            Some((found, state)) if found == lsn => Ok(state),
            Some((found, _)) => bail!(
                "the cluster state at {lsn} is not known: it is recorded only after commits, and the preceding \
                 commit ends at {found}"
            ),
            None => bail!("the cluster state at {lsn} is not known: the retained history begins later"),
        }
    }

    /// The newest known running state at or below `at`, and the end of its record. Blocks.
    pub fn newest_state(&self, at: Lsn) -> anyhow::Result<Option<(Lsn, RunningState)>> {
        let head = self.head();
        if head.lsn <= at {
            return Ok(Some((head.lsn, head.state)));
        }
        newest_state(self.pin_layers().lineage(), at)
    }

    /// All known terms.
    pub fn term_history(&self) -> Arc<[TermStart]> {
        self.terms.borrow().clone()
    }

    /// What ingest is doing.
    pub fn ingest_status(&self) -> IngestStatus {
        self.ingest.lock().clone()
    }

    /// Says whether anybody can have written to it since it was made.
    pub(crate) fn note_unwritten(&self, unwritten: bool) {
        self.ingest.lock().unwritten = unwritten;
    }

    /// WAL from the start of `start_lsn`'s segment up to `start_lsn`, of a root or an upgrade. Blocks.
    pub fn wal_prefix(&self) -> std::io::Result<Vec<u8>> {
        self.creation_file(Item::WalPrefix, WAL_PREFIX_FILE)
    }

    fn creation_file(&self, item: Item, name: &str) -> std::io::Result<Vec<u8>> {
        // A corrupt copy must not outlast the repair of the stored object.
        let is_intact =
            |bytes: &[u8]| item != Item::ControlFile || wal_decoder::control_file::ControlFile::parse(bytes).is_ok();
        match std::fs::read(self.folder.join(name)) {
            Ok(bytes) if is_intact(&bytes) => return Ok(bytes),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let bytes = self.store.creation_file(item).map_err(std::io::Error::other)?;
        // Only a cache: whoever cannot write it asks again.
        if item != Item::WalPrefix || !self.store.store().is_encrypting() {
            let _ = ogel_service::durable_file::replace(&self.folder.join(name), &bytes);
        }
        Ok(bytes.into())
    }

    /// The `pg_control` that its founder was created with: see [`Timeline::with_founder`]. Blocks.
    pub fn original_control_file(&self) -> std::io::Result<Vec<u8>> {
        self.with_founder(|founder| founder.creation_file(Item::ControlFile, CONTROL_FILE))
    }

    /// Changes branches, leases or the lifecycle. Durable when this returns (H24). One lock orders this with whatever
    /// gives history up (H27).
    pub async fn record(&self, edit: &Edit) -> anyhow::Result<()> {
        let ticket = self.publish(edit, &[], None)?;
        Ok(ticket.durable().await?)
    }

    /// Has the next one who opens it on this node need no object store. Nobody changes it any more. Blocks.
    pub fn keep_manifest(&self) -> std::io::Result<()> {
        at_rest::keep(&self.folder, &self.store, &self.manifest.lock())
    }

    /// Its branches, and where each begins.
    pub fn branches(&self) -> BTreeMap<TimelineId, Lsn> {
        self.manifest.lock().branches.clone()
    }

    /// What is leased.
    pub fn leases(&self) -> BTreeMap<String, Lease> {
        self.manifest.lock().leases.clone()
    }

    /// What it is for now.
    pub fn lifecycle(&self) -> TimelineState {
        self.manifest.lock().state
    }

    /// Whether the timeline is being closed or deleted, which makes its background jobs fail.
    pub(crate) fn is_ending(&self) -> bool {
        self.closing.has_begun() || self.lifecycle() == TimelineState::Deleting
    }

    pub(crate) fn pin_tree(&self) -> Arc<Tree<Arc<StoredLayer>>> {
        self.layers.read().tree.clone()
    }

    fn pin_layers(&self) -> Arc<LayerMap> {
        self.layers.read().clone()
    }
}

/// The newest state that is stored for an LSN at or below `at`.
fn newest_state(lineage: Lineage<'_>, at: Lsn) -> anyhow::Result<Option<(Lsn, RunningState)>> {
    let (lsn, bytes) = match lineage.newest_image(&Key::checkpoint(), at, Io::MayBlock) {
        Ok(Some(found)) => found,
        Ok(None) | Err(ReadError::Layer(LayerError::Expired(_))) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    match RunningState::decode(&bytes) {
        Ok(state) => Ok(Some((lsn, state))),
        Err(error) => bail!("could not decode the checkpoint state that is stored at LSN {lsn}: {error}"),
    }
}
