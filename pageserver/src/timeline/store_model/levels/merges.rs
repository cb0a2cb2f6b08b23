//! What pushes, seals and joins must preserve.

use super::*;
use crate::layer::tree::Piece;

#[test]
fn a_large_layer_does_not_move_down_past_other_versions_of_its_keys() {
    let mut world = World::with_levels(None, ROOMY);
    world.write(0, (0..10).map(|page| Operation::Image { page, seed: page as u8 }));
    world.write(0, delta(5, 1));
    world.timelines[0].compact_fully(&|| false).unwrap();
    world.check(0).unwrap();
}

#[test]
fn a_base_keeps_the_lsns_of_its_versions_and_deltas_that_cannot_be_applied() {
    let mut world = World::with_levels(None, LevelLimits { max_chain: 256, ..LEVELS });
    let (timeline, mut batch) = (world.timelines[0].clone(), WriteBatch::default());
    batch.put(page_key(PAGES), Lsn(START.0 + 8), VersionKind::Delta, &[0xff]);
    timeline.append(&mut batch);
    let written = world.write(0, [Operation::Size { rel: 0, blocks: 7 }]);
    world.churn(0, 8);
    let layers = timeline.pin_layers();
    assert!(layers.tree.partitions().iter().all(|(_, partition)| partition.since > written));
    let size = layers.lineage().newest_image(&size_key(0), timeline.last_record_lsn(), Io::MayBlock);
    assert_eq!(size.unwrap().unwrap().0, written);
    assert_eq!(deltas_of(&timeline, PAGES), 1);
}

#[test]
fn the_base_of_a_branch_keeps_its_tombstones() {
    let mut world = World::with_levels(None, LEVELS);
    world.write(0, [0, 1].map(|rel| Operation::Size { rel, blocks: 7 }));
    world.run(Step::Branch(255), &mut 0);
    let erased = world.write(1, [Operation::EraseSizes { first: 0, count: 1 }]);
    world.churn(1, 8);
    assert!(world.timelines[1].pin_tree().partitions().get(&size_key(0)).1.since >= erased);
    world.check(1).unwrap();
}

#[test]
fn a_layer_is_shared_after_a_split_and_gains_no_keys_by_a_join() {
    let mut manifest = World::new(None).timelines[0].manifest();
    let (first, end) = (manifest.layers.values().next().unwrap().clone(), Lsn(START.0 + 8));
    let name = LayerName { end_lsn: end, ..first.name };
    let flushed = LayerDesc { name, kind: LayerKind::Delta, lsns: LsnRange { start: START, end }, ..first.clone() };
    let empty = |starts: &[Key]| starts.iter().map(|start| Piece { start: *start, layer: None }).collect::<Vec<_>>();
    let seal = |inputs, bases| Edit::Sealed { keys: KeyRange::ALL, lsn: START, inputs, bases };
    let mut apply = |edit: Edit| {
        manifest.apply(&edit).unwrap();
        manifest.tree.partitions().iter().map(|(_, partition)| partition.stack.len()).collect::<Vec<_>>()
    };
    apply(Edit::LevelAdded { level: 1 });
    apply(Edit::Flushed { layers: vec![flushed], disk_consistent_lsn: end, logical_size_bytes: 0 });
    apply(seal(BTreeSet::from([first.name]), empty(&[Key::MIN, page_key(0)])));
    assert_eq!(apply(Edit::Pushed { node: Key::MIN, removed: vec![name], moved: vec![name], added: vec![] }), [1, 1]);
    apply(Edit::Replaced { partition: page_key(0), removed: vec![name], added: empty(&[page_key(0)]) });
    assert_eq!(apply(seal(BTreeSet::new(), empty(&[Key::MIN]))), [1, 0]);
}

#[test]
fn a_merge_reads_an_evicted_input_in_large_ranges() {
    let mut world = World::loaded(LevelLimits { from_bytes: 0, ..LIMITS.levels });
    world.run(Step::Evict, &mut 0);
    let layer = world.timelines[0].stored_layers().into_iter().max_by_key(|layer| layer.desc.size_bytes).unwrap();
    world.line.last_request.store(1000, Ordering::SeqCst);
    assert!(layer.file.versions(KeyRange::ALL).unwrap().flatten().count() >= PAGES as usize);
    assert_eq!(1000 - world.line.last_request.load(Ordering::SeqCst), 1, "requests");
}

#[test]
fn an_uploaded_layer_is_not_built_from_a_local_image() {
    let mut world = World::loaded(LevelLimits { max_chain: 2, ..ROOMY });
    write_local_image(&world.timelines[0], 0);
    world.run(Step::Branch(255), &mut 0);
    world.run(Step::Evict, &mut 0);
    world.record_edit(&world.timelines[1], &Edit::LevelAdded { level: 1 });
    (1..4).for_each(|value| _ = world.write(1, delta(0, value)));
    assert!(world.timelines[1].compact(&|| false).unwrap().merges > 0);
    assert_eq!(deltas_of(&world.timelines[1], 0), 3);
}

#[test]
fn a_large_push_into_one_child_is_split_by_key_range() {
    let mut world =
        World::with_levels(None, LevelLimits { file_bytes: 1000, part_bytes: 4000, stack_bytes: 24_000, ..ROOMY });
    let timeline = world.timelines[0].clone();
    world.record(0, (0..PAGES).map(|page| Operation::Image { page, seed: page as u8 }).collect());
    let first = timeline.flush_all().unwrap();
    world.write(0, (0..PAGES).map(|page| Operation::Image { page, seed: 1 + page as u8 }));
    assert!(timeline.compact_once(&|| false).unwrap());
    let tree = timeline.pin_tree();
    let stack = &tree.partitions().get(&Key::MIN).1.stack;
    let pushed = stack.iter().filter(|layer| layer.desc.lsns.start < first && first < layer.desc.lsns.end);
    assert!(tree.partitions().count() == 1 && pushed.count() > 3, "{:?}", timeline.layer_summary());
    assert_eq!(world.environment.metrics.stages.root_push.wal_bytes.get(), 16);
    drop(tree);
    world.check(0).unwrap();
}

#[test]
fn overlapping_layers_are_merged_only_after_a_write_only_load() {
    let mut world = World::with_levels(None, LevelLimits { file_bytes: 4, stack_bytes: 1 << 20, ..ROOMY });
    let (timeline, began) = (world.timelines[0].clone(), std::time::Instant::now());
    timeline.observe_load(began);
    (0..3).for_each(|value| _ = world.write(0, delta(0, value)));
    let depths = [0, 60].map(|seconds| {
        timeline.observe_load(began + Duration::from_secs(seconds));
        while timeline.compact_once(&|| false).unwrap() {}
        timeline.root_depth()
    });
    assert_eq!(depths, [3, 1]);
}
