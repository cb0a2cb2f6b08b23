//! The whole store of some timelines against a naive map.
//!
//! Random records (images, deltas, deltas that need nothing, tombstones, many keys), branches of branches, upgrades,
//! flushes, merges (whole, interrupted, concurrent), cutoffs, leases, evictions, crashes, and deaths between
//! any two requests to the object store. Then every key at every readable LSN of every timeline must be what the map
//! says, no stack may be longer than the bound, and the folders must hold exactly the files that the manifests name.
//!
//! WAL is archived and trimmed meanwhile, slots hold it, and other processes take over: [`deletions`] says what the
//! store must still have. At the end all history is released, and after one more kill the dropped data must be gone.
//!
//! Two tests, so that two processors work: on an object store that works, and on one that fails, answers late, loses
//! answers and lists late. In a third the tenant also moves between pageservers: see [`moves`].
//!
//! `proptest` prints the failing case and keeps its seed; `PROPTEST_CASES` says how many each test runs.

mod deletions;
mod levels;
mod line;
mod moves;
mod resets;
mod steps;
mod upgrades;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ogel_ids::{FolderId, Generation, Lsn, NodeId, TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, RemoteArgs, StoreMetrics,
    encryption::KeySettings,
    faults::{Fault, Faults},
};
use proptest::prelude::*;
use wal_decoder::{
    checkpoint_state::CheckpointState,
    delta,
    key::{Fork, PAGE_SIZE, Page, Rel, RelFork, SlruKind},
    redo,
};

use self::{
    line::{Line, NEVER, faults},
    steps::{Operation, Step, step},
};
use super::*;
use crate::{
    keyspace::{KeyRange, Timestamp},
    layer::{
        LsnRange, VersionKind,
        desc::{LayerDesc, LayerName},
        file::{BlockCache, LayerHeader, LayerKind, Packing, RemoteReader, write_file},
        memory::WriteBatch,
        tombstone::Tombstone,
    },
    manifest::{Ancestor as AncestorEntry, Lease, TimelineState},
    metrics::Metrics,
    remote::{
        TenantStore, TimelineStore,
        claim::{Claimant, Insistence},
        layout, manifest_log,
    },
};

const TENANT: TenantId = TenantId::from_bytes([7; 16]);
const FIRST_OWNER: Claimant = Claimant { node_id: NodeId(1), folder_id: FolderId::from_bytes([1; 16]) };
const KIND: SlruKind = SlruKind::MultixactOffsets;
/// Pages, in three segments: deltas apply to them.
const PAGES: u32 = 3 * 32;
/// Relations whose sizes are kept: keys that hold images only.
const RELATIONS: u32 = 12;
const START: Lsn = Lsn(0x1000);
/// Four records.
const SEGMENT_BYTES: u64 = 32;
const LIMITS: CompactionLimits = CompactionLimits {
    max_depth: 5,
    fan_in: 3,
    target_bytes: 1500,
    trim_percent: 25,
    min_trim_bytes: 1,
    small_bytes: 64,
    max_chain: 4,
    ..CompactionLimits::scaled(1)
};
pub(super) const NEVER_FREEZE: FreezeLimits =
    FreezeLimits { size_bytes: usize::MAX, wal_bytes: u64::MAX, age: Duration::MAX, all_open_bytes: usize::MAX };

fn page_key(page: u32) -> Key {
    Key::slru_page(KIND, page)
}

fn size_key(rel: u32) -> Key {
    Key::rel_size(relation(rel))
}

fn relation(rel: u32) -> RelFork {
    Rel { spc: 1663, db: 5, rel: 100 + rel }.fork(Fork::Main)
}

fn delta_bytes(index: u16, value: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    delta::encode_multixact_offsets(&mut bytes, &[(index, value)]);
    bytes
}

/// What a record leaves behind: values of the keys that it touched, `None` for gone.
type Effects = BTreeMap<Key, Option<Bytes>>;

/// A timeline as the naive map has it.
#[derive(Clone)]
struct Model {
    parent: Option<(usize, Lsn)>,
    history: BTreeMap<Key, Vec<(Lsn, Option<Bytes>)>>,
    records: Vec<(Lsn, Vec<Operation>)>,
    /// Numbers of the segments that were ever uploaded.
    archived: std::ops::Range<u64>,
    terms: Vec<TermStart>,
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

pub(super) struct World {
    others: moves::Others,
    folder: tempfile::TempDir,
    /// Of the process that lives: what it had under way ends with it.
    runtime: tokio::runtime::Runtime,
    seed: Option<u64>,
    line: Arc<Line>,
    owner: Claimant,
    /// As it is; the process sees it through its faults.
    remote: ObjectStore,
    tenant: Arc<TenantStore>,
    pub(super) environment: Arc<Environment>,
    pub(super) timelines: Vec<Arc<Timeline>>,
    models: Vec<Model>,
    leases: usize,
    segment_bytes: u64,
    /// How often everything in memory was lost.
    lives: usize,
}

pub(super) fn state(lsn: Lsn) -> RunningState {
    RunningState {
        prev_record_lsn: Lsn(lsn.0 - 8),
        clean_shutdown: false,
        is_undated: false,
        clock_stepped_at: None,
        newest_commit: Some(Timestamp(lsn.0 as i64)),
        logical_size_bytes: Some(0),
        checkpoint: CheckpointState::default(),
    }
}

/// In memory where the system has such a place, but not in this process.
fn quick_folder() -> tempfile::TempDir {
    let memory = std::path::Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap()
}

fn timeline_id(number: usize) -> TimelineId {
    TimelineId::from_bytes([number as u8 + 1; 16])
}

fn number_of(id: TimelineId) -> usize {
    (0..).find(|number| timeline_id(*number) == id).unwrap()
}

impl World {
    pub(super) fn new(seed: Option<u64>) -> World {
        Self::with_levels(seed, LIMITS.levels)
    }

    fn with_levels(seed: Option<u64>, levels: LevelLimits) -> World {
        Self::with_key(seed, levels, None)
    }

    /// The first layer of a timeline is unencrypted in any case.
    fn with_key(seed: Option<u64>, levels: LevelLimits, key: Option<String>) -> World {
        let limits = CompactionLimits { levels, ..LIMITS };
        Self::seeded(
            quick_folder(),
            ObjectStore::memory(StoreMetrics::default())
                .with_keys(&KeySettings { key, ..KeySettings::default() })
                .unwrap(),
            NEVER_FREEZE,
            limits,
            SEGMENT_BYTES,
            seed,
        )
    }

    /// Its object store is in memory, and works.
    pub(super) fn in_memory(freeze: FreezeLimits, compaction: CompactionLimits, segment_bytes: u64) -> World {
        Self::seeded(
            quick_folder(),
            ObjectStore::memory(StoreMetrics::default()),
            freeze,
            compaction,
            segment_bytes,
            None,
        )
    }

    /// Its object store is a folder: nothing of it is in this process.
    pub(super) fn in_folders(freeze: FreezeLimits, compaction: CompactionLimits) -> World {
        let folder = quick_folder();
        let remote = folder.path().join("remote");
        let remote = ObjectStore::open(&RemoteArgs::default(), &remote, StoreMetrics::default()).unwrap();
        Self::seeded(folder, remote, freeze, compaction, 16 << 20, None)
    }

    fn seeded(
        folder: tempfile::TempDir,
        remote: ObjectStore,
        freeze: FreezeLimits,
        compaction: CompactionLimits,
        segment_bytes: u64,
        seed: Option<u64>,
    ) -> World {
        let runtime = runtime();
        let line = Line::new();
        let seen = remote.with_faults_for_tests(faults(seed, line.clone()));
        let claim = TenantStore::attach(&seen, TENANT, FIRST_OWNER, Insistence::IfOurs);
        let tenant = runtime.block_on(claim).unwrap();
        let environment = Self::environment(&runtime, seen, freeze, compaction);
        let mut world = World {
            folder,
            runtime,
            seed,
            line,
            owner: FIRST_OWNER,
            others: moves::Others::new(),
            remote,
            tenant,
            environment,
            timelines: Vec::new(),
            models: Vec::new(),
            leases: 0,
            segment_bytes,
            lives: 0,
        };
        world.create(None);
        world
    }

    fn environment(
        runtime: &tokio::runtime::Runtime,
        store: ObjectStore,
        freeze: FreezeLimits,
        compaction: CompactionLimits,
    ) -> Arc<Environment> {
        let _guard = runtime.enter();
        let mut flush_helper = FlushHelper::default();
        flush_helper.part_bytes = flush_helper.part_bytes.min(compaction.target_bytes / 8); // layers can be tiny here
        let metrics = Metrics::default();
        Arc::new(Environment {
            remote_reader: RemoteReader::new(store),
            upload_queue_bytes: u64::MAX,
            block_cache: Arc::new(BlockCache::counted(1 << 20, metrics.clone())),
            page_cache: PageCache::new(1 << 20, Metrics::default()),
            freeze,
            compaction,
            compress: true,
            open_bytes: AtomicU64::new(0),
            open_timelines: AtomicUsize::new(0),
            flush_helper,
            merge_demand: MergeDemand::new(1),
            spare_room: Default::default(),
            wal_budget: crate::wal_budget::WalBudget::new(256 << 20, Default::default()),
            seen_time: SeenTime::begin(std::path::Path::new("/nonexistent")),
            inflow: ogel_service::Inflow::new(std::time::Instant::now()),
            metrics,
        })
    }

    /// The files of the process that lives.
    fn life_folder(&self) -> PathBuf {
        self.folder.path().join(self.lives.to_string())
    }

    fn path(&self, number: usize) -> PathBuf {
        self.life_folder().join(number.to_string())
    }

    /// Writes the files of a new root or branch and opens it.
    fn create(&mut self, parent: Option<(usize, Lsn)>) {
        let lsns = LsnRange { start: START, end: START };
        let layer = parent.is_none().then(|| self.first_layer(LayerKind::Image, lsns, &Effects::new(), &[]));
        self.register(parent, layer);
    }

    /// Writes and uploads the layer that the next timeline begins with.
    fn first_layer(&self, kind: LayerKind, lsns: LsnRange, values: &Effects, hidden: &[KeyRange]) -> LayerDesc {
        let number = self.timelines.len();
        let (folder, id, keys) = (self.path(number).join(LAYERS_FOLDER), timeline_id(number), KeyRange::ALL);
        std::fs::create_dir_all(&folder).unwrap();
        let name = LayerName { end_lsn: lsns.end, generation: Generation(0), sequence: 0 };
        let (file, header) =
            (folder.join(name.to_string()), LayerHeader { kind, tenant: TENANT, timeline: id, lsns, keys });
        let written = write_file(&file, &header, Packing::Dense, |writer| {
            hidden.iter().for_each(|range| writer.tombstone(Tombstone { range: *range, lsn: lsns.end }));
            for (key, value) in values.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
                writer.version(*key, lsns.end, VersionKind::Image, value)?;
            }
            writer.version(Key::checkpoint(), lsns.end, VersionKind::Image, &state(lsns.end).encode())
        });
        let (size_bytes, index_offset) = written.map(|written| (written.size_bytes, written.index_offset)).unwrap();
        let object = layout::layer(TENANT, id, name);
        self.runtime.block_on(self.remote.put_new(&object, std::fs::read(&file).unwrap())).unwrap();
        LayerDesc {
            name,
            kind,
            lsns,
            keys,
            size_bytes,
            index_offset,
            history_bytes: 0,
            tombstones: hidden.len() as u32,
            key_number: 0,
        }
    }

    /// Stores the first manifest of the next timeline and opens it.
    fn register(&mut self, parent: Option<(usize, Lsn)>, layer: Option<LayerDesc>) {
        let number = self.timelines.len();
        let id = timeline_id(number);
        let start_lsn = layer.as_ref().map(|layer| layer.lsns.end).or(parent.map(|(_, lsn)| lsn)).unwrap();
        let layers: BTreeMap<_, _> = layer.into_iter().map(|layer| (layer.name, layer)).collect();
        let stack = layers.keys().copied().collect();
        let ancestor = parent.map(|(parent, lsn)| AncestorEntry { timeline: timeline_id(parent), lsn });
        let manifest = Manifest {
            tenant: TENANT,
            timeline: id,
            system_identifier: 1,
            pg_version_num: 180_006,
            wal_segment_size: self.segment_bytes as u32,
            start_lsn,
            prev_record_lsn: Lsn(start_lsn.0 - 8),
            ancestor,
            start_state: Some(state(start_lsn)),
            disk_consistent_lsn: start_lsn,
            logical_size_bytes: 0,
            absorbed: None,
            term_history: Vec::new(),
            gc_cutoff: start_lsn,
            branches: BTreeMap::new(),
            leases: BTreeMap::new(),
            state: TimelineState::Active,
            tree: crate::layer::tree::Tree::single(stack),
            layers,
        };
        let first = start_lsn.segment_number(self.segment_bytes);
        let (history, records, terms) = Default::default();
        self.models.push(Model { parent, history, records, archived: first..first, terms });
        let made = self.runtime.block_on(TimelineStore::create(&self.tenant, manifest)).unwrap();
        let timeline = self.open(number, made);
        self.timelines.push(timeline);
    }

    fn open(&self, number: usize, (store, manifest): (TimelineStore, Manifest)) -> Arc<Timeline> {
        let _guard = self.runtime.enter();
        let ancestor = manifest
            .ancestor
            .map(|entry| Ancestor { timeline: self.timelines[number_of(entry.timeline)].in_use(), lsn: entry.lsn });
        std::fs::create_dir_all(self.path(number).join(LAYERS_FOLDER)).unwrap();
        remove_leftovers(&self.path(number), &manifest).unwrap();
        Timeline::open(&self.path(number), manifest, store, ancestor, self.environment.clone()).unwrap()
    }

    /// Publishes an edit; durable when this returns.
    pub(super) fn record_edit(&self, timeline: &Timeline, edit: &Edit) {
        let ticket = timeline.publish(edit, &[], None).unwrap();
        self.runtime.block_on(ticket.durable()).unwrap();
    }

    /// What was in memory, and what the object store had not got yet, is gone; ingest brings it again.
    pub(super) fn crash(&mut self) {
        // A file that was being written.
        std::fs::write(self.path(0).join(LAYERS_FOLDER).join("0000000000001000-00000001-0fffffff.layer"), b"half")
            .unwrap();
        self.timelines.clear();
        let held = (&self.environment.open_bytes, &self.environment.open_timelines);
        assert_eq!((held.0.load(Ordering::Relaxed), held.1.load(Ordering::Relaxed)), (0, 0), "nobody holds memory");
        // Nothing of the process that died touches the files of the next one.
        let from = self.life_folder();
        self.lives += 1;
        std::fs::rename(from, self.life_folder()).unwrap();
        self.runtime = runtime(); // the old one's tasks end here
        self.begin_life(Insistence::IfOurs);
    }

    /// A new process claims the tenant, opens all timelines and ingests what they lack. Returns how far the store had
    /// each.
    fn begin_life(&mut self, insistence: Insistence) -> Vec<Lsn> {
        self.line = Line::new();
        let faults = faults(self.seed.map(|seed| seed ^ self.lives as u64), self.line.clone());
        if self.seed.is_some_and(|seed| (seed >> (self.lives % 64)) & 1 == 1) {
            // What the life before wrote last is not listed yet.
            let generation = self.tenant.generation.0;
            faults.list_late(&format!("generations/{generation:08x}"));
            faults.list_late(&format!("manifest/{generation:08x}-"));
        }
        let seen = self.remote.with_faults_for_tests(faults);
        let (freeze, compaction) = (self.environment.freeze, self.environment.compaction);
        self.environment = Self::environment(&self.runtime, seen.clone(), freeze, compaction);
        self.tenant = self.runtime.block_on(TenantStore::attach(&seen, TENANT, self.owner, insistence)).unwrap();
        let mut stored = Vec::new();
        for number in 0..self.models.len() {
            let found = self.runtime.block_on(TimelineStore::open(&self.tenant, timeline_id(number))).unwrap().unwrap();
            let timeline = self.open(number, found);
            stored.push(timeline.disk_consistent_lsn());
            self.catch_up(&timeline, number).unwrap();
            self.timelines.push(timeline);
        }
        stored
    }

    /// Ingests as from a safekeeper: the terms first, then the WAL that the timeline lacks.
    fn catch_up(&self, timeline: &Timeline, number: usize) -> anyhow::Result<()> {
        let (model, from) = (&self.models[number], timeline.last_record_lsn());
        timeline.store().failure().map_or(Ok(()), Err)?;
        timeline.learn_terms(model.terms.clone())?;
        for (lsn, operations) in model.records.iter().filter(|(lsn, _)| *lsn > from) {
            Self::ingest(timeline, *lsn, operations);
        }
        Ok(())
    }

    fn value(&self, number: usize, key: &Key, at: Lsn) -> Option<Bytes> {
        let model = &self.models[number];
        let own = model.history.get(key).and_then(|versions| versions.iter().rev().find(|(lsn, _)| *lsn <= at));
        match (own, model.parent) {
            (Some((_, value)), _) => value.clone(),
            (None, Some((parent, lsn))) => self.value(parent, key, at.min(lsn)),
            (None, None) => None,
        }
    }

    fn record(&mut self, number: usize, operations: Vec<Operation>) {
        let lsn = Lsn(self.timelines[number].last_record_lsn().0 + 8);
        let mut effects = Effects::new();
        for operation in &operations {
            self.model_operation(number, lsn, operation, &mut effects);
        }
        let model = &mut self.models[number];
        for (key, value) in effects {
            model.history.entry(key).or_default().push((lsn, value));
        }
        model.records.push((lsn, operations.clone()));
        Self::ingest(&self.timelines[number], lsn, &operations);
    }

    fn model_operation(&self, number: usize, lsn: Lsn, operation: &Operation, effects: &mut Effects) {
        let before = |effects: &Effects, key: &Key| match effects.get(key) {
            Some(value) => value.clone(),
            None => self.value(number, key, lsn),
        };
        match operation {
            Operation::Image { page, seed } => {
                effects.insert(page_key(*page), Some(image(*seed)));
            }
            Operation::Init { page } => {
                effects.insert(page_key(*page), Some(Bytes::from(vec![0; PAGE_SIZE])));
            }
            Operation::Delta { page, index, value } => {
                let key = page_key(*page);
                let mut content: Page =
                    before(effects, &key).map_or([0; PAGE_SIZE], |page| page[..].try_into().unwrap());
                redo::apply_slru(KIND, &mut content, &delta_bytes(*index, *value)).unwrap();
                effects.insert(key, Some(Bytes::copy_from_slice(&content)));
            }
            Operation::ErasePages { first, count } => {
                (*first..PAGES.min(first + count)).for_each(|page| _ = effects.insert(page_key(page), None));
            }
            Operation::Size { rel, blocks } => {
                effects.insert(size_key(*rel), Some(Bytes::copy_from_slice(&blocks.to_be_bytes())));
            }
            Operation::EraseSizes { first, count } => {
                (*first..RELATIONS.min(first + count)).for_each(|rel| _ = effects.insert(size_key(rel), None));
            }
            Operation::Slot { .. } => {}
        }
    }

    fn ingest(timeline: &Timeline, lsn: Lsn, operations: &[Operation]) {
        let mut batch = WriteBatch::default();
        for operation in operations {
            match operation {
                Operation::Image { page, seed } => batch.put(page_key(*page), lsn, VersionKind::Image, &image(*seed)),
                Operation::Delta { page, index, value } => {
                    batch.put(page_key(*page), lsn, VersionKind::Delta, &delta_bytes(*index, *value));
                }
                Operation::Init { page } => {
                    let mut bytes = Vec::new();
                    delta::encode_zero(&mut bytes);
                    batch.put(page_key(*page), lsn, VersionKind::InitDelta, &bytes);
                }
                Operation::ErasePages { first, count } => {
                    let range = KeyRange::inclusive(page_key(*first), page_key((first + count).min(PAGES) - 1));
                    batch.erase(range, lsn);
                }
                Operation::Size { rel, blocks } => {
                    batch.put(size_key(*rel), lsn, VersionKind::Image, &blocks.to_be_bytes());
                }
                Operation::EraseSizes { first, count } => {
                    let last = (first + count).min(RELATIONS) - 1;
                    batch.erase(KeyRange::inclusive(size_key(*first), size_key(last)), lsn);
                }
                Operation::Slot { name, restart_lsn } => {
                    let key = Key::aux_file(&deletions::slot_path(*name));
                    match restart_lsn {
                        Some(from) => {
                            batch.put(key, lsn, VersionKind::Image, &deletions::slot_value(*name, lsn, *from))
                        }
                        None => batch.erase(KeyRange::single(key), lsn),
                    }
                }
            }
        }
        batch.put(Key::checkpoint(), lsn, VersionKind::Image, &state(lsn).encode());
        timeline.append(&mut batch);
        timeline.advance(Head { lsn, state: state(lsn) });
    }

    /// A flush, merges and a trim, of which so many requests reach the object store.
    pub(super) fn die(&mut self, number: usize, requests: u64, cutoff: impl Fn(&Timeline) -> Lsn) {
        let timeline = self.timelines[number].clone();
        self.line.last_request.store(requests, Ordering::SeqCst);
        // It may need what it cannot read any more.
        let _ = timeline.flush_all().and_then(|_| timeline.move_cutoff(cutoff(&timeline)));
        let _ = timeline.compact(&|| false);
        self.trim(number);
        while self.line.last_request.load(Ordering::SeqCst) > 0 && timeline.store().status().queued > 0 {
            std::thread::yield_now();
        }
        drop(timeline);
        self.crash();
    }

    fn run(&mut self, step: Step, current: &mut usize) {
        if step.needs_uploads() {
            self.tenant.resume();
        }
        let timeline = self.timelines[*current].clone();
        let chosen = |share: u8, to: Lsn| between(timeline.cutoff(), to, share);
        match step {
            Step::Record(operations) => self.record(*current, operations),
            Step::Wide(value) => {
                let wide = (0..PAGES).map(|page| Operation::Delta { page, index: 9, value: value ^ page }).collect();
                self.record(*current, wide);
            }
            Step::Flush => _ = timeline.flush_all().unwrap(),
            Step::Freeze => timeline.freeze(),
            Step::Compact => _ = timeline.compact(&|| false).unwrap(),
            Step::CompactFully => _ = timeline.compact_fully(&|| false).unwrap(),
            Step::Interrupted(keys) => {
                let asked = AtomicUsize::new(0);
                timeline.compact_fully(&|| asked.fetch_add(1, Ordering::Relaxed) >= keys).unwrap();
            }
            Step::LocalImage(page) => levels::write_local_image(&timeline, page),
            Step::Job => _ = timeline.compact_once(&|| false).unwrap(),
            Step::Concurrent(keys) => levels::compact_concurrently(&timeline, keys),
            Step::Reencrypt(choice) => levels::reencrypt(&timeline, choice),
            Step::Cutoff(share) => timeline.move_cutoff(chosen(share, timeline.disk_consistent_lsn())).unwrap(),
            Step::Branch(share) if self.timelines.len() < 5 => {
                let lsn = chosen(share, timeline.last_record_lsn());
                let child = timeline_id(self.timelines.len());
                self.record_edit(&timeline, &Edit::BranchAdded { timeline: child, lsn });
                self.create(Some((*current, lsn)));
            }
            Step::Upgrade(share, operations) if self.timelines.len() < 5 => {
                self.upgrade(*current, chosen(share, timeline.last_record_lsn()), &operations);
            }
            Step::Branch(_) | Step::Upgrade(..) => {}
            Step::Lease(share) => {
                let lease = Lease { lsn: chosen(share, timeline.last_record_lsn()), expires_s: 1 };
                self.leases += 1;
                self.record_edit(&timeline, &Edit::LeaseAdded { id: self.leases.to_string(), lease });
            }
            Step::Release => {
                for id in timeline.manifest().leases.keys().take(1).cloned() {
                    self.record_edit(&timeline, &Edit::LeaseRemoved { id });
                }
            }
            Step::Evict => {
                self.runtime.block_on(timeline.store().drained().durable()).unwrap();
                timeline.pin_layers().files().iter().for_each(|layer| _ = layer.file.evict());
            }
            Step::Crash => {
                drop(timeline);
                self.crash();
            }
            Step::Die(requests) => {
                drop(timeline);
                self.die(*current, requests, |timeline| between(timeline.cutoff(), timeline.disk_consistent_lsn(), 50));
            }
            Step::Slot(name, share) => self.move_slot(*current, name, share),
            Step::Archive => self.archive(*current),
            Step::Trim => self.trim(*current),
            Step::Usurp(gives_up) => {
                drop(timeline);
                self.usurp(*current, gives_up);
            }
            Step::Move(step) => self.run_move(&step, *current),
            Step::Switch(number) => *current = usize::from(number) % self.timelines.len(),
        }
    }

    fn check(&self, number: usize) -> Result<(), TestCaseError> {
        let timeline = &self.timelines[number];
        let manifest = timeline.manifest();
        manifest.check().map_err(|error| TestCaseError::fail(error.to_string()))?;
        prop_assert!(
            manifest.tree.has_levels() || manifest.depth() <= LIMITS.max_depth,
            "{} layers on a stack",
            manifest.depth()
        );
        let head = timeline.last_record_lsn();
        let retained = manifest.retained();
        let history = (manifest.gc_cutoff.0..=head.0).step_by(8).map(Lsn);
        let readable: BTreeSet<Lsn> = history.chain(retained.iter().copied()).filter(|lsn| *lsn <= head).collect();
        for at in readable {
            self.compare_pages(timeline, number, at).unwrap();
            let sizes = timeline.scan(KeyRange::all_rel_sizes(), at, Io::MayBlock).unwrap();
            let expected: BTreeMap<Key, Bytes> = (0..RELATIONS)
                .filter_map(|rel| Some((size_key(rel), self.value(number, &size_key(rel), at)?)))
                .collect();
            prop_assert_eq!(&sizes, &expected, "sizes of timeline {} at {}", number, at);
            prop_assert_eq!(timeline.state_at(at).unwrap().newest_commit, Some(Timestamp(at.0 as i64)));
            for rel in 0..RELATIONS {
                let size = timeline.read_value(&size_key(rel), at, Io::MayBlock).unwrap();
                prop_assert_eq!(size.as_ref(), expected.get(&size_key(rel)), "size {} at {}", rel, at);
            }
        }
        let below = Lsn(manifest.gc_cutoff.0 - 8);
        if !retained.contains(&below) && manifest.ancestor.is_none_or(|ancestor| below > ancestor.lsn) {
            let refused = timeline.read_value(&size_key(0), below, Io::MayBlock);
            prop_assert!(matches!(refused, Err(ReadError::BelowCutoff { .. })), "{below} was not refused");
        }
        self.runtime.block_on(timeline.store().drained().durable()).unwrap();
        let stored = manifest_log::load(&self.remote, TENANT, timeline.id, self.tenant.generation);
        let stored = self.runtime.block_on(stored).unwrap().unwrap().manifest;
        prop_assert!(stored == timeline.manifest(), "the object store has another manifest than the readers");
        let images = timeline.local_images().into_iter().map(|image| image.desc.name);
        let named: BTreeSet<String> = manifest.layers.into_keys().chain(images).map(|name| name.to_string()).collect();
        let is_leftover = || {
            let files = std::fs::read_dir(self.path(number).join(LAYERS_FOLDER)).unwrap();
            files.map(|file| file.unwrap().file_name().into_string().unwrap()).find(|file| !named.contains(file))
        };
        // The upload queue lets go of a file a moment after its edit is durable.
        let give_up = std::time::Instant::now() + Duration::from_secs(20);
        while let Some(file) = is_leftover() {
            prop_assert!(std::time::Instant::now() < give_up, "{} is not removed", file);
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Every page at this position is what the map says, unless it cannot be read.
    fn compare_pages(&self, timeline: &Timeline, number: usize, at: Lsn) -> Result<(), ReadError> {
        let pages: Vec<PageId> = (0..PAGES).map(|page| PageId::Slru(KIND, page)).collect();
        let mut maker = timeline.make_pages(timeline.gather_pages(&pages, at, Io::MayBlock)?);
        for page in 0..PAGES {
            let mut content = [1; PAGE_SIZE];
            maker.next_into(&mut content)?;
            let expected = self.value(number, &page_key(page), at);
            let same = expected.map_or(content == [0; PAGE_SIZE], |expected| content == expected[..]);
            assert!(same, "page {page} of timeline {number} at {at}: {}", self.story(number, &page_key(page)));
        }
        Ok(())
    }

    /// Everything that happened to a key.
    fn story(&self, number: usize, key: &Key) -> String {
        let mut lines = format!("parent {:?}", self.models[number].parent);
        for (lsn, value) in self.models[number].history.get(key).into_iter().flatten() {
            lines += &format!("\n{lsn}: {:?}", value.as_ref().map(|value| value[..24].to_vec()));
        }
        for level in self.timelines[number].pin_tree().levels.iter().rev() {
            for layer in level.get(key).1.stack.iter() {
                lines += &format!("\n{:?} {:?}", layer.desc.kind, layer.desc.lsns);
                for version in layer.file.versions(KeyRange::single(*key)).unwrap() {
                    lines += &format!(
                        " {:?}",
                        version.map(|version| (version.lsn, version.kind, version.value.len())).unwrap()
                    );
                }
            }
        }
        lines
    }
}

/// The end of a record at this share of the way.
fn between(from: Lsn, to: Lsn, share: u8) -> Lsn {
    Lsn(from.0 + (to.0 - from.0) / 8 * u64::from(share) / 255 * 8)
}

fn image(seed: u8) -> Bytes {
    (0..PAGE_SIZE).map(|at| seed ^ (at / 64) as u8).collect()
}

fn config(cases: u32) -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(cases);
    ProptestConfig { cases, max_shrink_iters: 2000, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(350))]

    #[test]
    fn the_store_is_what_happened(steps in prop::collection::vec(step(), 1..90), limits in levels::limits()) {
        play(&steps, None, limits)?;
    }

    #[test]
    fn a_bad_object_store_changes_nothing(
        steps in prop::collection::vec(step(), 1..90), seed in any::<u64>(), limits in levels::limits(),
    ) {
        play(&steps, Some(seed), limits)?;
    }
}

proptest! {
    #![proptest_config(config(100))]

    #[test]
    fn whoever_may_answer_is_right(
        steps in prop::collection::vec(moves::step(), 1..70), seed in any::<Option<u64>>(), limits in levels::limits(),
    ) {
        play(&steps, seed, limits)?;
    }
}

fn play(steps: &[Step], seed: Option<u64>, limits: LevelLimits) -> Result<(), TestCaseError> {
    // Half of the histories are encrypted.
    let key = limits.stack_bytes.is_multiple_of(2).then(|| format!("{}=", "A".repeat(43)));
    let mut world = World::with_key(seed, limits, key);
    let mut current = 0;
    for step in steps {
        world.run(step.clone(), &mut current);
        if matches!(step, Step::Trim | Step::Die(_) | Step::Usurp(_) | Step::Move(moves::Move::Return)) {
            world.check_nothing_is_lost();
        }
    }
    world.end_moves();
    for number in 0..world.timelines.len() {
        world.check(number)?;
    }
    world.crash();
    world.tenant.pass(crate::remote::standing::PREDECESSOR_READS);
    world.check_nothing_is_left();
    world.check_nothing_is_lost();
    for number in 0..world.timelines.len() {
        world.timelines[number].flush_all().unwrap();
        world.timelines[number].compact(&|| false).unwrap();
        world.check(number)?;
    }
    world.check_freeing(current, steps.len() as u64 % 20)
}
