//! The model with levels, and deterministic tests of the rules that random histories rarely reach.

mod conversion;
mod corruption;
mod freeing;
mod jobs;
mod merges;
mod reads;
mod uploads;

use super::*;
use crate::layer::reconstruct::Reconstruction;

/// Limits with which the model's 96 pages form a tree of three levels or more.
pub(super) const LEVELS: LevelLimits = LevelLimits {
    from_bytes: 0,
    stack_bytes: 1200,
    file_bytes: 300,
    part_bytes: 1200,
    max_children: 3,
    max_depth: 4,
    max_chain: 6,
    image_bytes_per_s: u64::MAX,
    min_layer_age: Duration::ZERO,
};

/// A timeline has levels from the start, converts at some point of its history, or stays small.
pub(super) fn limits() -> impl Strategy<Value = LevelLimits> {
    let from_bytes = prop_oneof![3 => Just(0), 3 => 0..8000_u64, 2 => Just(u64::MAX)];
    (from_bytes, 300..3000_u64).prop_map(|(from_bytes, stack_bytes)| LevelLimits { from_bytes, stack_bytes, ..LEVELS })
}

/// Writes a local image of the page's partition, after any jobs that are due.
pub(super) fn write_local_image(timeline: &Timeline, page: u32) {
    timeline.compact(&|| false).unwrap();
    if timeline.has_levels() {
        let layers = timeline.pin_layers();
        layers.read_costs.lock().charge(
            layers.tree.partitions().get(&page_key(page)).0.start,
            1 << 20,
            0,
            Io::MayBlock,
        );
        timeline.compact(&|| false).unwrap();
    }
}

/// Replaces one layer by a copy, whichever key it has.
pub(super) fn reencrypt(timeline: &Timeline, choice: u8) {
    let layers = timeline.layers_to_reencrypt(u32::MAX);
    if let Some(desc) = layers.get(usize::from(choice) % layers.len().max(1)) {
        timeline.reencrypt_layer(desc, &|| false).unwrap();
        assert!(!timeline.manifest().layers.contains_key(&desc.name));
    }
}

/// Compacts. In the middle of a job, a flush and all jobs on other nodes take place.
pub(super) fn compact_concurrently(timeline: &Timeline, after_keys: usize) {
    let keys = AtomicUsize::new(0);
    let others = || {
        if keys.fetch_add(1, Ordering::Relaxed) == after_keys {
            // A flush that had to wait for the interrupted job would wait forever.
            if timeline.frozen_layers() == 0 && timeline.pause_for_merges() == 0.0 {
                timeline.flush_all().unwrap();
            }
            while timeline.compact_once(&|| false).unwrap() {}
        }
        false
    };
    timeline.compact(&others).unwrap();
}

impl World {
    /// All pages, sealed into several partitions.
    fn loaded(levels: LevelLimits) -> World {
        let mut world = World::with_levels(None, levels);
        world.write(0, (0..PAGES).map(|page| Operation::Image { page, seed: page as u8 }));
        world.timelines[0].compact(&|| false).unwrap();
        world
    }

    /// One record, flushed.
    fn write(&mut self, number: usize, operations: impl IntoIterator<Item = Operation>) -> Lsn {
        self.record(number, operations.into_iter().collect());
        self.timelines[number].flush_all().unwrap()
    }

    /// Changes every page so many times, with compaction in between.
    fn churn(&mut self, number: usize, rounds: u32) {
        for _ in 0..rounds {
            let value = self.timelines[number].last_record_lsn().0 as u32;
            self.write(
                number,
                (0..PAGES).map(|page| Operation::Delta {
                    page,
                    index: 9,
                    value: value.wrapping_mul(0x9e37_79b9 + page),
                }),
            );
            self.timelines[number].compact(&|| false).unwrap();
        }
    }
}

/// The root holds many small flushes.
const ROOMY: LevelLimits =
    LevelLimits { stack_bytes: 8000, file_bytes: 2000, part_bytes: 8000, max_chain: 256, ..LEVELS };

fn delta(page: u32, value: u32) -> [Operation; 1] {
    [Operation::Delta { page, index: value as u16 % 100, value }]
}

fn deltas_of(timeline: &Timeline, page: u32) -> usize {
    let mut reads = [Reconstruction::new(page_key(page), timeline.last_record_lsn())];
    timeline.pin_layers().lineage().locate(&mut reads, Io::MayBlock).unwrap();
    reads[0].delta_count()
}

#[test]
fn an_epoch_stays_for_its_lease_and_expires_without_a_rewrite() {
    let mut world = World::loaded(LEVELS);
    world.churn(0, 20);
    let timeline = world.timelines[0].clone();
    assert!(timeline.layer_summary().levels >= 3, "{:?}", timeline.layer_summary());
    let lease = Lease { lsn: Lsn(START.0 + 16), expires_s: 1 };
    world.record_edit(&timeline, &Edit::LeaseAdded { id: "old".into(), lease });
    timeline.move_cutoff(timeline.disk_consistent_lsn()).unwrap();
    timeline.compact_fully(&|| false).unwrap();
    timeline.compact(&|| false).unwrap();
    world.check(0).unwrap();

    let mut manifest = timeline.manifest();
    let pinned = manifest.tree.epochs.iter().next().expect("the lease pins epochs").id();
    assert!(manifest.apply(&Edit::EpochsDropped { epochs: vec![pinned] }).is_err());
    manifest.tree.epochs.remove(pinned);
    assert!(matches!(manifest.check(), Err(crate::manifest::Inconsistency::Tree { .. })));

    world.record_edit(&timeline, &Edit::LeaseRemoved { id: "old".into() });
    let tree = timeline.manifest().tree;
    timeline.compact(&|| false).unwrap();
    // The other partitions have served the lease themselves, and are trimmed.
    let sealed: Vec<_> = tree.partitions().iter().filter(|(_, partition)| partition.since > lease.lsn).collect();
    let layers = timeline.manifest().layers;
    assert!(
        !sealed.is_empty() && sealed.iter().all(|(_, node)| node.stack.iter().all(|name| layers.contains_key(name)))
    );
    assert_eq!(timeline.layer_summary().epochs, 0);
    world.wait_for_deletions(0);
}

#[test]
fn edits_that_would_put_newer_versions_below_older_ones_are_refused() {
    let mut world = World::loaded(ROOMY);
    let [_, lsn] = [1, 2].map(|value| world.write(0, delta(0, value)));
    let manifest = world.timelines[0].manifest();
    let root = manifest.tree.levels.last().unwrap().get(&Key::MIN).1.stack.clone();
    let push = |name| Edit::Pushed { node: Key::MIN, removed: vec![name], moved: vec![name], added: Vec::new() };
    let (keys, partition) = manifest.tree.partitions().get(&Key::MIN);
    let bases = vec![crate::layer::tree::Piece { start: Key::MIN, layer: None }];
    let seal = |lsn, inputs: &[LayerName]| Edit::Sealed {
        keys,
        lsn,
        inputs: inputs.iter().copied().collect(),
        bases: bases.clone(),
    };
    let edits = [
        push(root[1]),
        seal(partition.since, &partition.stack),
        push(root[0]),
        seal(lsn, &partition.stack),
        seal(partition.since, &[]),
    ];
    assert_eq!(edits.map(|edit| manifest.clone().apply(&edit).is_ok()), [true, true, false, false, false]);
}

#[test]
fn a_layer_that_straddles_a_local_image_contributes_only_newer_deltas() {
    let mut world = World::loaded(ROOMY);
    let timeline = world.timelines[0].clone();
    world.write(0, [Operation::ErasePages { first: 1, count: 1 }].into_iter().chain(delta(0, 1)).chain(delta(1, 1)));
    write_local_image(&timeline, 0);
    assert_eq!(deltas_of(&timeline, 0), 0);
    (2..4).for_each(|value| _ = world.write(0, delta(0, value)));
    assert_eq!(timeline.compact(&|| false).unwrap().merges, 1, "the three flushes");
    assert_eq!(deltas_of(&timeline, 0), 2);
    world.check(0).unwrap();
}

#[test]
fn a_local_image_does_not_outlive_its_base() {
    let mut world = World::loaded(ROOMY);
    let timeline = world.timelines[0].clone();
    write_local_image(&timeline, 0);
    assert_eq!(timeline.local_images().len(), 1);
    timeline.move_cutoff(world.write(0, [Operation::ErasePages { first: 0, count: PAGES }])).unwrap();
    timeline.compact_fully(&|| false).unwrap();
    world.check(0).unwrap();
}

#[test]
fn damaged_local_files_change_neither_reads_nor_compaction() {
    for compacts_first in [false, true] {
        let mut world = World::loaded(ROOMY);
        let timeline = world.timelines[0].clone();
        world.churn(0, 2);
        write_local_image(&timeline, 0);
        world.wait_for_deletions(0);
        for layer in timeline.local_images().iter().chain(&timeline.stored_layers()) {
            let mut bytes = std::fs::read(layer.file.path()).unwrap();
            bytes[140] ^= 1;
            std::fs::write(layer.file.path(), bytes).unwrap();
        }
        if compacts_first {
            timeline.compact_fully(&|| false).unwrap();
        }
        world.check(0).unwrap();
        assert!(timeline.damaged_pages().named.is_empty());
    }
}

#[test]
fn a_corrupt_local_file_is_not_encrypted_in_place_of_its_object() {
    let world = World::loaded(ROOMY);
    let timeline = &world.timelines[0];
    world.wait_for_deletions(0);
    for layer in timeline.stored_layers() {
        let mut bytes = std::fs::read(layer.file.path()).unwrap();
        bytes[140] ^= 1;
        std::fs::write(layer.file.path(), bytes).unwrap();
        let attempts = [(); 2].map(|()| timeline.reencrypt_layer(&layer.desc, &|| false).is_ok());
        assert_eq!(attempts, [false, true], "the second attempt reads the object");
    }
    world.check(0).unwrap();
}

#[test]
fn the_base_of_a_branch_does_not_copy_pages_that_it_has_hardly_changed() {
    let mut world = World::loaded(LevelLimits { max_chain: 256, ..LEVELS });
    world.run(Step::Branch(255), &mut 0);
    world.write(1, [Operation::ErasePages { first: 90, count: 3 }]);
    world.churn(1, 6);
    assert!(world.timelines[1].layer_summary().epochs > 0);
    assert_eq!(deltas_of(&world.timelines[1], 0), 6);
    world.check(1).unwrap();
}

#[test]
fn an_expired_drop_frees_its_space_without_further_writes() {
    let mut world = World::loaded(ROOMY);
    let timeline = world.timelines[0].clone();
    let before = timeline.layer_summary().file_bytes;
    timeline.move_cutoff(world.write(0, [Operation::ErasePages { first: 0, count: PAGES }])).unwrap();
    timeline.compact(&|| false).unwrap();
    assert!(timeline.layer_summary().file_bytes < before / 20, "{:?} of {before}", timeline.layer_summary());
}

#[test]
fn a_merge_does_not_fetch_evicted_pages_for_its_images() {
    let mut world = World::loaded(LevelLimits { max_chain: 2, ..ROOMY });
    world.run(Step::Evict, &mut 0);
    (1..4).for_each(|value| _ = world.write(0, delta(0, value)));
    assert_eq!(world.timelines[0].compact(&|| false).unwrap().merges, 1);
    assert_eq!(deltas_of(&world.timelines[0], 0), 3);
    world.check(0).unwrap();
}

#[test]
fn flushes_wait_for_compaction_except_during_a_move() {
    let mut world = World::loaded(ROOMY);
    let mut depth_after_flushes = |pauses: bool| {
        pauses.then(|| world.tenant.pause());
        (0..30).for_each(|value| _ = world.write(0, delta(0, value)));
        world.timelines[0].layer_summary().depth
    };
    assert!(depth_after_flushes(false) <= 2 * ROOMY.max_depth);
    assert!(depth_after_flushes(true) >= 30);
}

#[test]
fn compaction_uploads_its_files_itself_and_a_backup_has_time_for_the_old_ones() {
    let mut world = World::loaded(LevelLimits { min_layer_age: Duration::from_secs(3600), ..ROOMY });
    let (timeline, layers) = (world.timelines[0].clone(), Item::Layer.of_timeline(TENANT, timeline_id(0)));
    world.write(0, delta(0, 1));
    world.runtime.block_on(timeline.published().durable()).unwrap();
    let before = world.keys(&layers);
    world.line.standstill.store(0, Ordering::SeqCst);
    timeline.compact_fully(&|| false).unwrap();
    let while_queue_stands = world.keys(&layers);
    world.line.standstill.store(NEVER, Ordering::SeqCst);
    assert!(
        timeline.manifest().layers.keys().all(|name| while_queue_stands.contains(&timeline.store().layer_key(*name)))
    );
    world.churn(0, 10);
    world.check(0).unwrap();
    assert!(world.keys(&layers).is_superset(&before));
}

#[test]
fn a_differential_base_loads_from_its_chain_and_never_without_it() {
    let mut world = World::loaded(LevelLimits { stack_bytes: 400, ..LEVELS });
    let load = |world: &World, store: &ObjectStore| {
        world.runtime.block_on(world.timelines[0].published().durable()).unwrap();
        world.runtime.block_on(manifest_log::load(store, TENANT, timeline_id(0), world.tenant.generation))
    };
    let chain = (0..200).find_map(|_| {
        world.churn(0, 1);
        Some(load(&world, &world.remote).unwrap().unwrap().places())
            .filter(|places| places.get(2).is_some_and(|place| place.is_base()))
    });
    let copy = ObjectStore::memory(StoreMetrics::default());
    for place in chain.expect("a large manifest gets differential bases").into_iter().rev() {
        assert!(!matches!(load(&world, &copy), Ok(Some(_))), "{place:?} is missing");
        let key = layout::manifest(TENANT, timeline_id(0), place);
        world.runtime.block_on(async { copy.put_new(&key, world.remote.get(&key, 1 << 30).await?).await }).unwrap();
    }
    assert!(load(&world, &copy).unwrap().unwrap().manifest == world.timelines[0].manifest());
}

#[test]
fn a_retired_timeline_drops_the_epochs_after_its_last_branch() {
    let mut world = World::loaded(LEVELS);
    world.churn(0, 3);
    world.run(Step::Branch(255), &mut 0);
    world.churn(0, 25);
    let retired = world.timelines[0].clone();
    let before = retired.layer_summary().file_bytes;
    world.record_edit(&retired, &Edit::State { state: TimelineState::Retired { trimmed_to: Lsn::MAX } });
    retired.trim_discarded(&|| false).unwrap();
    retired.compact(&|| false).unwrap();
    assert!(retired.layer_summary().file_bytes < before / 3 * 2, "{:?} of {before}", retired.layer_summary());
    world.wait_for_deletions(0);
    retired.manifest().check().unwrap();
    drop(retired);
    world.crash();
    world.check(1).unwrap();
}

#[test]
fn a_retired_timeline_without_branches_keeps_a_valid_manifest() {
    let mut world = World::loaded(LEVELS);
    world.churn(0, 25);
    world.run(Step::Cutoff(100), &mut 0);
    let retired = &world.timelines[0];
    world.record_edit(retired, &Edit::State { state: TimelineState::Retired { trimmed_to: Lsn::MAX } });
    retired.compact(&|| false).unwrap();
    Manifest::decode(&retired.manifest().encode()).unwrap();
}

#[test]
fn a_flush_drains_the_last_part_of_a_root_that_splits_meanwhile() {
    let mut world = World::with_levels(None, LEVELS);
    world.write(0, (0..PAGES).map(|page| Operation::Image { page, seed: page as u8 }));
    let timeline = world.timelines[0].clone();
    while timeline.pin_tree().partitions().count() <= LEVELS.max_children {
        assert!(timeline.compact_once(&|| false).unwrap());
    }
    for value in 0..1000_u32 {
        world.record(0, delta(PAGES - 1, value.wrapping_mul(0x9e37_79b9)).into());
    }
    timeline.flush_all().unwrap();
    assert_eq!((timeline.pin_tree().top_level(), timeline.pause_for_merges()), (1, 1.0));
    let (done, finished) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(timeline.make_room().is_ok()));
    assert_eq!(finished.recv_timeout(Duration::from_secs(60)), Ok(true));
    assert!(world.timelines[0].pause_for_merges() < 1.0);
}
