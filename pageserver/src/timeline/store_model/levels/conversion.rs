//! Timelines without levels return the same pages during and after their conversion.

use super::*;

/// The layers, manifests and claim of a tenant that release `7b067bba` wrote: PostgreSQL 18, with one branch.
const RELEASED_STORE: &[u8] = include_bytes!("../../../../tests/fixtures/store-7b067bba.tar.zst");
const RELEASED_TENANT: &str = "6bb9c9d396485750af03059ea0ebcdaa";
const RELEASED_TIMELINES: [&str; 2] = ["68cc7fd87748844533a63ac1ddd03aea", "75f9967e068b6b08abae89788e43900e"];

#[test]
fn a_small_timeline_converts_with_crashes_during_and_after_its_jobs() {
    let mut world = World::loaded(LevelLimits { from_bytes: u64::MAX, ..ROOMY });
    world.churn(0, 3);
    world.run(Step::Lease(100), &mut 0);
    world.run(Step::Cutoff(200), &mut 0);
    world.run(Step::CompactFully, &mut 0);
    world.churn(0, 1);
    let before = world.timelines[0].layer_summary();
    world.record_edit(&world.timelines[0], &Edit::LevelAdded { level: 1 });
    // The process dies after this many requests to the object store.
    for requests in (0..6).cycle() {
        let timeline = world.timelines[0].clone();
        world.line.last_request.store(requests, Ordering::SeqCst);
        _ = timeline.compact_once(&|| false);
        while world.line.last_request.load(Ordering::SeqCst) > 0 && timeline.store().status().queued > 0 {
            std::thread::yield_now();
        }
        drop(timeline);
        world.crash();
        world.check(0).unwrap();
        if !world.timelines[0].compact_once(&|| false).unwrap() {
            break;
        }
        world.check(0).unwrap();
        world.crash();
    }
    let after = world.timelines[0].layer_summary();
    assert!(after.levels >= 2 && after.epochs > 0 && after.partitions < before.partitions, "{before:?} {after:?}");
}

#[test]
fn a_retired_timeline_does_not_grow_when_it_converts() {
    let mut world = World::loaded(LevelLimits { from_bytes: u64::MAX, ..ROOMY });
    world.churn(0, 3);
    world.run(Step::Branch(255), &mut 0);
    world.churn(0, 1);
    let retired = world.timelines[0].clone();
    world.record_edit(&retired, &Edit::State { state: TimelineState::Retired { trimmed_to: Lsn::MAX } });
    retired.trim_discarded(&|| false).unwrap();
    let before = retired.layer_summary();
    world.record_edit(&retired, &Edit::LevelAdded { level: 1 });
    retired.compact(&|| false).unwrap();
    let after = retired.layer_summary();
    assert!(after.epochs > 0 && after.file_bytes < before.file_bytes / 4 * 5, "{before:?} {after:?}");
    drop(retired);
    world.crash();
    world.check(1).unwrap();
}

/// A pageserver that has opened the released tenant on an empty disk. Dropping it is a crash.
struct Process {
    timelines: Vec<Arc<Timeline>>,
    runtime: tokio::runtime::Runtime,
    _directory: tempfile::TempDir,
}

impl Process {
    fn start(store: &ObjectStore) -> Self {
        let (runtime, directory, mut limits) = (runtime(), quick_folder(), CompactionLimits::scaled(256));
        (limits.levels.from_bytes, limits.levels.max_children) = (0, 4);
        let environment = World::environment(&runtime, store.clone(), NEVER_FREEZE, limits);
        let claim = TenantStore::attach(store, RELEASED_TENANT.parse().unwrap(), FIRST_OWNER, Insistence::IfOurs);
        let (tenant, mut timelines) = (runtime.block_on(claim).unwrap(), Vec::<Arc<Timeline>>::new());
        for id in RELEASED_TIMELINES {
            let (log, manifest) = runtime.block_on(TimelineStore::open(&tenant, id.parse().unwrap())).unwrap().unwrap();
            let ancestor = manifest.ancestor.map(|entry| Ancestor { timeline: timelines[0].in_use(), lsn: entry.lsn });
            let (path, _guard) = (directory.path().join(id), runtime.enter());
            std::fs::create_dir_all(path.join(LAYERS_FOLDER)).unwrap();
            timelines.push(Timeline::open(&path, manifest, log, ancestor, environment.clone()).unwrap());
        }
        Self { timelines, runtime, _directory: directory }
    }

    /// Timeline, key and LSN of every version, and of every key at the end of each timeline.
    fn versions(&self) -> BTreeSet<(usize, Key, Lsn)> {
        let mut all = BTreeSet::new();
        for (number, timeline) in self.timelines.iter().enumerate() {
            let layers = timeline.stored_layers();
            for version in layers.iter().flat_map(|layer| layer.file.versions(KeyRange::ALL).unwrap()) {
                let version = version.unwrap();
                all.insert((number, version.key, version.lsn));
                all.extend([0, 1].map(|reader| (reader, version.key, self.timelines[reader].last_record_lsn())));
            }
        }
        all
    }

    fn checksum(&self, (number, key, at): (usize, Key, Lsn)) -> Option<u32> {
        let (timeline, mut page) = (&self.timelines[number], [0; PAGE_SIZE]);
        let Some(id) = PageId::of(&key) else {
            return timeline.read_value(&key, at, Io::MayBlock).unwrap().map(|value| crc32c::crc32c(&value));
        };
        timeline.make_pages(timeline.gather_pages(&[id], at, Io::MayBlock).unwrap()).next_into(&mut page).unwrap();
        Some(crc32c::crc32c(&page))
    }

    fn run_job(&self) -> Option<&Arc<Timeline>> {
        self.timelines.iter().find(|timeline| timeline.compact_once(&|| false).unwrap())
    }
}

fn released_store() -> ObjectStore {
    let (store, runtime) = (ObjectStore::memory(StoreMetrics::default()), runtime());
    for entry in tar::Archive::new(zstd::Decoder::new(RELEASED_STORE).unwrap()).entries().unwrap() {
        let (mut entry, mut bytes) = (entry.unwrap(), Vec::new());
        std::io::Read::read_to_end(&mut entry, &mut bytes).unwrap();
        runtime.block_on(store.put_new(entry.path().unwrap().to_str().unwrap(), bytes)).unwrap();
    }
    store
}

#[test]
fn a_released_store_keeps_every_version_with_a_crash_before_and_after_each_edit() {
    let store = released_store();
    let loses_edits = store.with_faults_for_tests(Faults::new(|operation, key| {
        (operation == "put" && key.ends_with(".edit")).then_some(Fault::Denied)
    }));
    let expected: Vec<_> = {
        let process = Process::start(&store);
        process.versions().into_iter().map(|version| (version, process.checksum(version))).collect()
    };
    let restart_and_compare = |stride| {
        let process = Process::start(&store);
        for (version, checksum) in expected.iter().step_by(stride) {
            assert_eq!(process.checksum(*version), *checksum, "{version:?}");
        }
        process
    };
    while Process::start(&loses_edits).run_job().is_some() {
        let process = restart_and_compare(50);
        process.runtime.block_on(process.run_job().unwrap().published().durable()).unwrap();
    }
    let process = restart_and_compare(1);
    let [root, branch] = [0, 1].map(|number| process.timelines[number].layer_summary());
    assert!(root.levels > 1 && root.epochs > 0 && branch.levels > 0, "{root:?} {branch:?}");
}
