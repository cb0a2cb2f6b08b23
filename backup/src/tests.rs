//! The copier beside a store that changes, killed anywhere. Objects are tiny, with valid checksums but without real data: `test_restore.py` has that.

mod absorption;
mod corruption;
mod elsewhere;
mod growth;
mod holds;
mod large;
mod rollback;
mod scrub;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ogel_ids::{Generation, Lsn, NodeId, TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreMetrics,
    faults::{Fault, Faults},
    item::{Item, wal},
};
use ogel_storage_api::restore::{Plan, Tail, Tails};
use pageserver::{
    keyspace::{Key, KeyRange, Timestamp},
    layer::{
        LsnRange,
        desc::{LayerDesc, LayerName},
        file::LayerKind,
        tree::{Piece, Tree},
    },
    manifest::{Ancestor, Edit, Manifest},
    remote::{
        claim::Claim,
        layout::{self, LogPlace},
    },
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use wal_decoder::packed;

use super::{
    copier::Copier,
    inventory::{self, Inventory},
    prune::prune_by_clock as prune,
    restore::{Wanted, restore},
    safekeepers::{Ends, Safekeepers},
    service::Status,
};

const TENANT: TenantId = TenantId::from_bytes([1; 16]);
const MAIN: TimelineId = TimelineId::from_bytes([2; 16]);
const DEV: TimelineId = TimelineId::from_bytes([3; 16]);
const SIZE: u64 = 16 << 20;
const START: Lsn = Lsn(SIZE + 40);
const LAYER: &[u8] = include_bytes!("../../pageserver/tests/fixtures/delta-v2.layer");
const CONTROL_FILE: &[u8] = include_bytes!("../../wal-decoder/tests/data/pg_control.shutdown");

/// The first bytes of every WAL segment. They do not compress.
fn wal_bytes(length: u64) -> Vec<u8> {
    let states = std::iter::successors(Some(1_u32), |state| Some(state.wrapping_mul(1_664_525).wrapping_add(1)));
    states.map(|state| (state >> 24) as u8).take(length as usize).collect()
}

fn catalog_object() -> Vec<u8> {
    [vec![3; 16], zstd::bulk::compress(b"rows", 1).unwrap()].concat()
}

fn wanted<'a>(from: &'a ObjectStore, into: &'a ObjectStore) -> Wanted<'a> {
    Wanted {
        from,
        into,
        at: None,
        owner: NodeId(1),
        shows_progress: false,
        mirror: None,
        work_dir: None,
        borrows: false,
        without: &[],
    }
}

async fn keys_of(store: &ObjectStore, item: Item, timeline: TimelineId) -> Vec<String> {
    let keys = store.list_all("").await.unwrap().into_iter().map(|object| object.key);
    keys.filter(|key| {
        Item::of(key) == Some(item) && (key.contains(&timeline.to_string()) || !key.contains("timelines"))
    })
    .collect()
}

/// Changes a byte of an object, and returns its previous content.
async fn corrupt(store: &ObjectStore, key: &str) -> bytes::Bytes {
    let intact = store.get(key, SIZE).await.unwrap();
    let mut changed = intact.to_vec();
    changed[(intact.len() / 2).min(200)] ^= 0x80;
    store.delete(key).await.unwrap();
    store.put_new(key, changed).await.unwrap();
    intact
}

fn memory() -> ObjectStore {
    ObjectStore::memory(StoreMetrics::default())
}

/// Does something with a store in memory at once, also in the middle of another request.
fn at_once<T>(work: impl Future<Output = T>) -> T {
    futures::FutureExt::now_or_never(tokio::task::unconstrained(work)).unwrap()
}

/// A cluster as its store sees it.
struct World {
    store: ObjectStore,
    generation: u32,
    files: u32,
    /// Manifest, its last place, and the end of the log.
    timelines: BTreeMap<TimelineId, (Manifest, LogPlace, Lsn)>,
}

#[derive(Clone)]
struct Cluster(Arc<Mutex<World>>);

impl Safekeepers for Cluster {
    const DELETION_DELAYS_MS: &[u64] = &[0];

    async fn store_tails(&self) -> Ends {
        let world = self.0.lock();
        let tail = |(id, (.., end)): (&TimelineId, &(Manifest, LogPlace, Lsn))| Tail {
            tenant: TENANT,
            timeline: *id,
            stored_lsn: Some(*end),
            error: None,
            stopped_at: None,
        };
        Ends::of(vec![Ok(Tails { timelines: world.timelines.iter().map(tail).collect() })])
    }
}

impl World {
    fn put(&self, key: &str, bytes: Vec<u8>) {
        at_once(self.store.put_new(key, bytes)).unwrap();
    }

    fn remove_below(&self, folder: &str, goes: impl Fn(&str) -> bool) {
        let listed = at_once(self.store.list_all(folder)).unwrap().into_iter().map(|object| object.key);
        at_once(self.store.delete_all(listed.filter(|key| goes(key)))).unwrap();
    }

    fn layer(&mut self) -> LayerDesc {
        self.files += 1;
        let name = LayerName { end_lsn: START, generation: Generation(self.generation), sequence: self.files };
        self.put(&layout::layer(TENANT, MAIN, name), LAYER.to_vec());
        let (lsns, keys) = (LsnRange { start: START, end: START }, KeyRange::ALL);
        LayerDesc {
            name,
            kind: LayerKind::Image,
            lsns,
            keys,
            size_bytes: LAYER.len() as u64,
            index_offset: 0,
            history_bytes: 0,
            tombstones: 0,
            key_number: 0,
        }
    }

    fn begin(&mut self, manifest: Manifest, end: Lsn) {
        let place = LogPlace { generation: Generation(self.generation), sequence: 0 };
        self.put(&layout::manifest(TENANT, manifest.timeline, place), manifest.encode());
        self.timelines.insert(manifest.timeline, (manifest, place, end));
    }

    fn edit(&mut self, edit: &Edit) {
        let (manifest, place, _) = self.timelines.get_mut(&MAIN).unwrap();
        manifest.apply(edit).unwrap();
        *place = place.next();
        let key = layout::manifest(TENANT, MAIN, *place);
        self.put(&key, edit.encode());
    }

    fn merge(&mut self) {
        let (new, old) = (self.layer(), self.timelines[&MAIN].0.layers.keys().copied().collect());
        let name = new.name.to_string();
        self.edit(&Edit::Replaced {
            partition: Key::MIN,
            removed: old,
            added: vec![Piece { start: Key::MIN, layer: Some(new) }],
        });
        self.remove_below(&Item::Layer.of_timeline(TENANT, MAIN), |key| !key.ends_with(&name));
    }

    /// A segment is finished, which replaces its tail, and the next one is begun.
    fn write(&mut self) {
        let finished = self.timelines[&MAIN].2.segment_file_name(SIZE);
        let segment = packed::pack(&wal_bytes(10)).unwrap();
        self.put(&format!("{}/{finished}.zst", Item::Segment.of_timeline(TENANT, MAIN)), segment);
        self.append(SIZE);
    }

    /// A longer tail replaces the previous one.
    fn append(&mut self, length: u64) {
        let end = &mut self.timelines.get_mut(&MAIN).unwrap().2;
        end.0 += length;
        let (next, tail) = (*end, packed::pack(&wal_bytes(end.segment_offset(SIZE))).unwrap());
        let tails = Item::Tail.of_timeline(TENANT, MAIN);
        self.remove_below(&tails, |_| true);
        self.put(&format!("{tails}/{}-{:016X}-{:016X}.zst", next.segment_file_name(SIZE), 1, next.0), tail);
    }

    /// Pageserver and control plane start again, and remove the logs that they had.
    fn restart(&mut self) {
        self.generation += 1;
        let generation = self.generation;
        self.put(&layout::claim(TENANT, Generation(generation)), Claim::new(NodeId(1), "a".into(), 0).encode());
        for (timeline, (manifest, _, end)) in self.timelines.clone() {
            self.begin(manifest, end);
            self.remove_below(&layout::manifests(TENANT, timeline), |key| {
                !key.contains(&format!("/{generation:08x}-"))
            });
        }
        self.remove_below("control", |_| true);
        self.put(&format!("control/main/{:08}.base", 2 * generation), catalog_object());
        self.put(&format!("control/main/{:08}.wal", 2 * generation + 1), catalog_object());
    }

    fn branch(&mut self, lsn: Lsn) {
        self.edit(&Edit::BranchAdded { timeline: DEV, lsn });
        let ancestor = Some(Ancestor { timeline: MAIN, lsn });
        self.begin(Manifest { timeline: DEV, ancestor, ..bare(lsn) }, lsn);
    }

    fn delete_branch(&mut self) {
        self.remove_below(&layout::timeline(TENANT, DEV), |_| true);
        self.timelines.remove(&DEV);
        self.edit(&Edit::BranchRemoved { timeline: DEV });
    }
}

fn bare(lsn: Lsn) -> Manifest {
    let (tree, layers) = (Tree::single(Vec::new()), BTreeMap::new());
    let (branches, leases, term_history) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    Manifest {
        start_lsn: lsn,
        disk_consistent_lsn: lsn,
        gc_cutoff: lsn,
        branches,
        leases,
        term_history,
        tree,
        layers,
        ..Manifest::decode(include_bytes!("../../pageserver/src/manifest/fixtures/v1.base")).unwrap()
    }
}

impl Cluster {
    fn new() -> Self {
        let mut world = World { store: memory(), generation: 0, files: 0, timelines: BTreeMap::new() };
        at_once(world.store.identity_or_new()).unwrap();
        world.restart();
        [Item::ControlFile, Item::WalPrefix]
            .iter()
            .for_each(|item| world.put(&item.of_timeline(TENANT, MAIN), CONTROL_FILE.to_vec()));
        let layer = world.layer();
        let (tree, layers) = (Tree::single(vec![layer.name]), BTreeMap::from([(layer.name, layer)]));
        world.begin(Manifest { tree, layers, ..bare(START) }, START);
        world.write();
        world.merge();
        world.branch(Lsn(START.0 + 800));
        Self(Arc::new(Mutex::new(world)))
    }

    fn store(&self) -> ObjectStore {
        self.0.lock().store.clone()
    }

    fn copier(&self, second: &ObjectStore) -> Copier<Cluster> {
        Copier::new(self.store(), second.clone(), self.clone())
    }

    /// One whose requests to either store are shown to `before`, with their number.
    fn watched(
        &self,
        second: &ObjectStore,
        before: impl Fn(usize, &str, &str) -> Option<Fault> + Send + Sync + 'static,
    ) -> Copier<Cluster> {
        let count = AtomicUsize::new(0);
        let faults = Faults::new(move |operation, key| before(count.fetch_add(1, Ordering::Relaxed), operation, key));
        Copier::new(
            self.store().with_faults_for_tests(faults.clone()),
            second.with_faults_for_tests(faults),
            self.clone(),
        )
    }
}

async fn restored(from: &ObjectStore, at: Option<Timestamp>) -> anyhow::Result<Plan> {
    // Nothing may be written to the store that is read (H56).
    let faults = Faults::new(|operation, key| {
        assert!(["get", "head", "list"].contains(&operation), "{operation} {key}");
        None
    });
    let (from, into) = (&from.with_faults_for_tests(faults), &memory());
    let plan = restore(&Wanted { at, ..wanted(from, into) }).await?;
    assert!(pageserver::remote::check::check(into, None, false, 0, false).await?.problems.is_empty());
    assert_eq!(into.list_all("control").await?.len(), 2);
    Ok(plan)
}

/// Each finished copy can be restored, with WAL up to where the log ended. Returns how many there are.
async fn whole_copies(second: &ObjectStore) -> usize {
    let copies = inventory::copies(second).await.unwrap();
    for (time, file) in &copies {
        let (copy, plan) =
            (Inventory::read(second, &file.key).await.unwrap(), restored(second, Some(*time)).await.unwrap());
        assert_eq!((&plan.problems, &plan.orphans), (&Vec::new(), &Vec::new()));
        let told = copy.tenants[&TENANT].timelines[&MAIN].stored_lsn;
        assert!(told.is_some() && plan.timelines[0].archive_end >= told);
    }
    copies.len()
}

#[tokio::test]
async fn killed_between_any_two_requests_it_leaves_whole_copies_only() {
    for last in 0.. {
        let (cluster, second, killed) = (Cluster::new(), memory(), Arc::new(Notify::new()));
        let tell = killed.clone();
        let mut copier = cluster.watched(&second, move |number, _, _| {
            (number >= last).then(|| tell.notify_one()).map(|()| Fault::Delay(Duration::from_secs(3_600)))
        });
        let twice = async {
            copier.copy(false).await.unwrap();
            cluster.0.lock().write();
            cluster.0.lock().merge();
            copier.copy(false).await.unwrap();
        };
        let is_done = tokio::select! { () = twice => true, () = killed.notified() => false };
        let finished = whole_copies(&second).await;
        assert_eq!(restored(&second, None).await.is_ok(), finished > 0, "killed at request {last}");
        for manifest in second.list_all(&layout::manifests(TENANT, MAIN)).await.unwrap().iter().take(1) {
            let layers = second.list_all(&Item::Layer.of_timeline(TENANT, MAIN)).await.unwrap();
            assert!(!layers.is_empty(), "{} came before the layers", manifest.key);
        }
        cluster.0.lock().restart();
        cluster.copier(&second).copy(false).await.unwrap();
        assert_eq!(whole_copies(&second).await, finished + 1, "killed at request {last}");
        if is_done {
            return assert!(last > 100);
        }
    }
}

#[tokio::test]
async fn merges_restarts_and_deletions_between_any_two_requests_harm_no_copy() {
    let changes: [fn(&mut World); 4] = [World::merge, World::write, World::restart, World::delete_branch];
    for change in changes {
        for moment in 0.. {
            let (cluster, second, seen) = (Cluster::new(), memory(), Arc::new(AtomicUsize::new(0)));
            let (changed, count) = (cluster.clone(), seen.clone());
            let mut copier = cluster.watched(&second, move |number, _, _| {
                count.store(number, Ordering::Relaxed);
                (number == moment).then(|| change(&mut changed.0.lock()));
                None
            });
            copier.copy(false).await.unwrap();
            let is_past = seen.load(Ordering::Relaxed) < moment;
            copier.copy(false).await.unwrap();
            assert_eq!(whole_copies(&second).await, 2, "at request {moment}");
            if is_past {
                break;
            }
        }
    }
}

#[tokio::test]
async fn it_only_creates_and_asks_nothing_about_those_who_sleep() {
    let (cluster, second, asked) = (Cluster::new(), memory(), Arc::new(Mutex::new(Vec::new())));
    let noted = asked.clone();
    let mut copier = cluster.watched(&second, move |_, operation, key| {
        noted.lock().push(format!("{operation} {key}"));
        None
    });
    copier.copy(false).await.unwrap();
    cluster.0.lock().delete_branch();
    copier.copy(false).await.unwrap();
    let deletions = std::mem::take(&mut *asked.lock()).into_iter().filter(|request| request.starts_with("delete"));
    assert!(deletions.into_iter().all(|request| request.starts_with("delete probe/")));
    copier.copy(false).await.unwrap();
    // The two probes for lost objects do not depend on the number of tenants.
    let (probes, others): (Vec<_>, Vec<_>) = asked.lock().drain(..).partition(|one| one.starts_with("head tenants"));
    assert!(probes.len() <= 2, "{probes:?}");
    assert!(others.iter().all(|request| !request.contains("tenants") && request != "list "), "{others:?}");
}

#[tokio::test]
async fn a_branch_that_is_made_later_is_known_to_its_ancestor() {
    let (cluster, second) = (Cluster::new(), memory());
    cluster.0.lock().delete_branch();
    let mut copier = cluster.copier(&second);
    copier.copy(false).await.unwrap();
    cluster.0.lock().branch(START);
    copier.copy(false).await.unwrap();
    assert_eq!(restored(&second, None).await.unwrap().timelines.len(), 2);
}

#[tokio::test]
async fn an_upgrade_is_copied_and_restored_with_its_own_first_files() {
    let (cluster, second) = (Cluster::new(), memory());
    let files = [Item::ControlFile, Item::WalPrefix].map(|item| item.of_timeline(TENANT, DEV));
    {
        let (mut world, start_lsn) = (cluster.0.lock(), Lsn(START.0 + 5 * SIZE));
        world.delete_branch();
        world.edit(&Edit::BranchAdded { timeline: DEV, lsn: START });
        files.iter().for_each(|key| world.put(key, CONTROL_FILE.to_vec()));
        let ancestor = Some(Ancestor { timeline: MAIN, lsn: START });
        world.begin(Manifest { timeline: DEV, ancestor, pg_version_num: 180_006, ..bare(start_lsn) }, start_lsn);
    }
    cluster.copier(&second).copy(false).await.unwrap();
    assert!(files.iter().all(|key| at_once(second.head(key)).is_ok()));
    let planned = restored(&second, None).await.unwrap().timelines;
    let found: Vec<_> = planned.iter().map(|planned| (planned.ancestor, planned.is_upgrade)).collect();
    assert_eq!(found, [(None, false), (Some(MAIN), true)]);
}

#[tokio::test]
async fn a_branch_behind_the_end_of_its_ancestor_is_an_orphan() {
    let cluster = Cluster::new();
    cluster.0.lock().delete_branch();
    cluster.0.lock().branch(Lsn(START.0 + SIZE + 8));
    let plan = restored(&cluster.store(), None).await.unwrap();
    assert_eq!((plan.timelines.len(), plan.orphans[0].timeline), (1, DEV));
}

#[tokio::test]
async fn what_the_first_store_has_lost_stays_in_the_next_copy_and_is_told() {
    let (cluster, second) = (Cluster::new(), memory());
    cluster.copier(&second).copy(false).await.unwrap();
    cluster.0.lock().remove_below("tenants", |_| true);
    let made = cluster.copier(&second).copy(false).await.unwrap();
    assert!(made.problems.len() == 2 && made.problems[0].contains("has lost"), "{made:?}");
    assert_eq!(restored(&second, None).await.unwrap().timelines.len(), 2);
}

#[tokio::test]
async fn a_deletion_that_reaches_the_safekeepers_late_is_no_loss() {
    /// Reports the deleted branch in its first three responses.
    struct Late(Cluster, Mutex<std::ops::Range<u32>>);
    impl Safekeepers for Late {
        async fn store_tails(&self) -> Ends {
            let mut ends = self.0.store_tails().await;
            ends.alive.extend(self.1.lock().next().map(|_| (TENANT, DEV)));
            ends
        }
    }
    let (cluster, second) = (Cluster::new(), memory());
    cluster.copier(&second).copy(false).await.unwrap();
    cluster.0.lock().delete_branch();
    let made = Copier::new(cluster.store(), second, Late(cluster, Mutex::new(0..3))).copy(false).await.unwrap();
    assert_eq!((made.timelines, made.problems), (1, vec![]));
}

#[tokio::test]
async fn a_catalog_that_the_first_store_has_lost_stays_and_is_told() {
    let (cluster, second) = (Cluster::new(), memory());
    let destroyed = format!("control/cluster-{}/00000001.json", TenantId::from_bytes([9; 16]));
    cluster.0.lock().put(&destroyed, b"{}".to_vec());
    cluster.copier(&second).copy(false).await.unwrap();
    cluster.0.lock().remove_below("control", |_| true);
    let made = cluster.copier(&second).copy(false).await.unwrap();
    assert!(made.problems.len() == 1 && made.problems[0].contains("has lost control/main"), "{made:?}");
    restored(&second, None).await.unwrap();
}

#[tokio::test]
async fn a_change_that_is_missing_amid_those_of_a_catalog_is_told() {
    let cluster = Cluster::new();
    cluster.0.lock().put("control/main/00000900.wal", vec![1]);
    let made = cluster.copier(&memory()).copy(false).await.unwrap();
    assert!(made.problems.len() == 1 && made.problems[0].contains("has lost control/main/0"), "{made:?}");
}

#[tokio::test]
async fn wal_that_the_first_store_has_lost_stays_and_wal_below_its_floor_does_not() {
    let (cluster, second) = (Cluster::new(), memory());
    (0..3).for_each(|_| cluster.0.lock().write());
    let kept = async || {
        let mut copier = cluster.copier(&second);
        copier.copy(false).await.unwrap();
        let ends = copier.newest.as_ref().unwrap().objects().filter_map(|(key, _)| wal::segment_of(key, SIZE));
        ends.collect::<Vec<_>>()
    };
    assert_eq!(kept().await, [5, 1, 2, 3, 4]);
    cluster.0.lock().remove_below("tenants", |key| wal::segment_of(key, SIZE).is_some());
    assert_eq!(kept().await, [5, 1, 2, 3, 4]);
    {
        let mut world = cluster.0.lock();
        let (manifest, ..) = world.timelines.get_mut(&MAIN).unwrap();
        manifest.disk_consistent_lsn = Lsn(4 * SIZE + 8);
        world.restart();
        world.put(&wal::floor_key(TENANT, MAIN, Lsn(4 * SIZE), 0), vec![6]);
    }
    assert_eq!(kept().await, [5, 1, 4], "a branch begins in the first");
}

#[tokio::test]
async fn what_no_copy_names_is_not_relied_on_since_it_may_be_pruned() {
    let (cluster, second) = (Cluster::new(), memory());
    let name = LayerName { end_lsn: START, generation: Generation(1), sequence: cluster.0.lock().files + 1 };
    let early = layout::layer(TENANT, MAIN, name);
    second.put_new(&early, LAYER).await.unwrap();
    inventory::bind(&second, cluster.store().identity().await.unwrap().unwrap()).await.unwrap();
    let mut copier = cluster.copier(&second);
    copier.copy(false).await.unwrap();
    second.delete(&early).await.unwrap();
    cluster.0.lock().merge();
    cluster.0.lock().write();
    copier.copy(false).await.unwrap();
    assert_eq!(whole_copies(&second).await, 2);
}

#[tokio::test]
async fn a_copy_of_a_clock_that_was_ahead_is_told_since_restores_take_it() {
    let (cluster, second) = (Cluster::new(), memory());
    let mut copier = cluster.copier(&second);
    copier.copy(false).await.unwrap();
    let mut ahead = copier.newest.clone().unwrap();
    ahead.began_at = Timestamp(Timestamp::now().0 + 86_400_000_000).to_string();
    second.put_new(&ahead.key(), ahead.encode()).await.unwrap();
    for _ in 0..2 {
        assert!(copier.copy(false).await.unwrap().problems.concat().contains(&ahead.key()));
    }
}

#[tokio::test]
async fn a_first_store_without_an_identity_does_not_become_a_second_one() {
    let (cluster, old) = (Cluster::new(), Cluster::new().store());
    old.delete("identity.json").await.unwrap();
    let before = old.list_all("").await.unwrap();
    assert!(cluster.copier(&old).copy(false).await.unwrap_err().to_string().contains("is not empty"));
    assert_eq!(old.list_all("").await.unwrap(), before);
}

#[tokio::test]
async fn a_lock_that_has_run_out_for_old_objects_is_none() {
    let (cluster, second) = (Cluster::new(), memory());
    second.put_new("probe/0", vec![0]).await.unwrap();
    let by_age = |_, operation: &str, key: &str| (operation == "delete" && key != "probe/0").then_some(Fault::Denied);
    let mut copier = cluster.watched(&second, by_age);
    copier.copy(false).await.unwrap();
    assert_eq!(copier.lock, Some(Ok(false)));
}

#[tokio::test]
async fn what_the_second_store_has_lost_is_copied_again() {
    let (cluster, second) = (Cluster::new(), memory());
    cluster.copier(&second).copy(false).await.unwrap();
    let layers = second.list_all(&Item::Layer.of_timeline(TENANT, MAIN)).await.unwrap();
    second.delete(&layers[0].key).await.unwrap();
    assert!(restored(&second, None).await.unwrap().timelines.is_empty());
    cluster.copier(&second).copy(false).await.unwrap();
    assert_eq!(whole_copies(&second).await, 2);
}

#[tokio::test]
async fn a_store_of_somebody_else_is_not_written_to() {
    let (cluster, other, second) = (Cluster::new(), Cluster::new(), memory());
    other.copier(&second).copy(false).await.unwrap();
    for (store, said) in [
        (second, "another cluster"),
        (other.store(), "primary object store"),
        (cluster.store(), "primary object store"),
    ] {
        let mut copier = cluster.watched(&store, |_, operation, _| (operation != "get").then(|| panic!("{operation}")));
        assert!(copier.copy(false).await.unwrap_err().to_string().contains(said));
    }
}

#[tokio::test]
async fn the_lock_is_tried_and_a_failure_is_none() {
    for (answer, expected) in [(None, Some(false)), (Some(Fault::Denied), Some(true)), (Some(Fault::ServerError), None)]
    {
        let mut copier =
            Cluster::new().watched(&memory(), move |_, operation, _| answer.filter(|_| operation == "delete"));
        copier.copy(false).await.unwrap();
        assert_eq!(copier.lock.unwrap().ok(), expected, "{answer:?}");
    }
}

#[tokio::test]
async fn pruning_leaves_every_copy_of_the_last_days_whole() {
    let (cluster, second, mut times) = (Cluster::new(), memory(), Vec::new());
    let mut copier = cluster.copier(&second);
    for _ in 0..3 {
        times.push(copier.copy(false).await.unwrap().began_at.parse::<Timestamp>().unwrap());
        cluster.0.lock().merge();
        cluster.0.lock().write();
        // The store's clock counts seconds.
        let second_of = |time: Timestamp| time.0 / 1_000_000;
        let copied = second_of(Timestamp::now());
        while second_of(Timestamp::now()) == copied {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    let later = |time: Timestamp| Timestamp(time.0 + 35 * 86_400_000_000);
    let before = second.list_all("").await.unwrap();
    assert_eq!(prune(&second, 35, later(times[2]), true).await.unwrap().copies, 2);
    assert_eq!(second.list_all("").await.unwrap(), before, "a dry run");
    for (now, kept) in [(times[2], 3), (later(times[1]), 2), (later(later(times[2])), 1)] {
        prune(&second, 35, now, false).await.unwrap();
        let layers = second.list_all(&Item::Layer.of_timeline(TENANT, MAIN)).await.unwrap();
        assert_eq!((whole_copies(&second).await, layers.len()), (kept, kept));
    }
    assert!(prune(&cluster.store(), 0, later(times[2]), false).await.is_err(), "a first store");
}

#[test]
fn a_copy_that_is_stale_or_not_locked_is_trouble() {
    let at = Timestamp(1_000_000_000);
    let well =
        Status { every_s: 900, newest_copy_at: Some(at.to_string()), is_locked: Some(true), ..Status::default() };
    let troubles =
        |status: Status, later_s: i64| status.judged(Timestamp(at.0 + later_s * 1_000_000)).troubles.join("\n");
    assert_eq!(troubles(well.clone(), 2_700), "");
    assert!(troubles(well.clone(), 2_701).contains("2701 s old"));
    assert!(troubles(Status { is_locked: Some(false), ..well.clone() }, 0).contains("not locked"));
    assert!(troubles(Status { is_locked: Some(false), allows_unlocked: true, ..well.clone() }, 0).is_empty());
    assert!(troubles(Status { is_locked: None, ..well.clone() }, 0).contains("could not determine"));
    assert!(troubles(Status { newest_copy_at: None, failure: Some("403".into()), ..well }, 0).contains("403"));
}

#[test]
fn one_safekeeper_does_not_vouch_for_the_last_commit() {
    let at = |lsn| {
        Ok(Tails {
            timelines: vec![Tail {
                tenant: TENANT,
                timeline: MAIN,
                stored_lsn: Some(Lsn(lsn)),
                stopped_at: None,
                error: None,
            }],
        })
    };
    let two = Ends::of(vec![at(8), at(16), Err("away".into())]);
    assert_eq!((two.stored[&(TENANT, MAIN)], two.problems.len()), (Some(Lsn(16)), 0));
    assert!(Ends::of(vec![at(8), Err("away".into()), Err("away".into())]).problems[0].1.contains("no majority"));
}

#[test]
fn inventories_of_version_1_are_read() {
    let copy = Inventory::from_json(include_bytes!("inventory-v1.json")).unwrap();
    assert_eq!((copy.objects().count(), inventory::time_of(&copy.key()).unwrap().to_string()), (4, copy.began_at));
    let newer = Inventory::from_json(br#"{"version": 4}"#).unwrap_err();
    assert!(newer.to_string().contains('4'), "{newer}");
}
