//! Which files a read visits, and which ones a move prefetches.

use super::*;
use crate::{
    keyspace::KeyRange,
    layer::{
        VersionKind,
        file::{BlockCache, LayerFile, Packing, Prefetch, write_file},
        reconstruct::Scan,
    },
};

#[test]
fn a_tombstone_applies_although_its_layer_lacks_the_page() {
    for is_pushed in [false, true] {
        let mut world = World::loaded(ROOMY);
        world.write(0, [Operation::ErasePages { first: 50, count: 1 }]);
        if is_pushed {
            world.timelines[0].compact_fully(&|| false).unwrap();
        }
        world.check(0).unwrap();
    }
}

#[test]
fn a_read_before_an_image_in_the_same_layer_takes_one_round() {
    let mut world = World::loaded(ROOMY);
    world.record(0, delta(0, 1).into());
    let mut reads = [Reconstruction::new(page_key(0), world.timelines[0].last_record_lsn())];
    world.write(0, [Operation::Image { page: 0, seed: 9 }]);
    let rounds = &world.environment.metrics.read_rounds;
    let before = rounds.get();
    world.timelines[0].pin_layers().locate(&mut reads, Io::MayBlock).unwrap();
    assert_eq!((reads[0].layers(), rounds.get() - before), (2, 1));
}

#[test]
fn a_page_that_the_local_image_of_a_branch_lacks_comes_from_the_ancestor() {
    let mut world = World::loaded(ROOMY);
    world.run(Step::Branch(255), &mut 0);
    world.write(1, [Operation::Image { page: 0, seed: 9 }]);
    write_local_image(&world.timelines[1], 0);
    assert_eq!(world.timelines[1].local_images().len(), 1);
    world.check(1).unwrap();
}

#[test]
fn open_layers_share_a_limited_number_of_descriptors() {
    ogel_service::open_files::raise_limit();
    crate::layer::file::set_descriptor_limit(8000);
    let world = World::new(None);
    let file = world.timelines[0].stored_layers()[0].file.clone();
    let open = |_| LayerFile::open(file.path(), file.header(), world.environment.block_cache.clone()).unwrap();
    let (layers, path) = ((0..4500).map(open).collect::<Vec<_>>(), file.path().canonicalize().unwrap());
    let targets = std::fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|entry| entry.path().read_link());
    assert!((3100..layers.len()).contains(&targets.filter(|target| *target == path).count()));
}

#[test]
fn a_scan_of_some_sizes_reads_only_their_chunks() {
    let (world, bytes) = (World::new(None), 7_u32.to_be_bytes());
    let mut header = *world.timelines[0].stored_layers()[0].file.header();
    (header.keys, header.lsns.end) = (KeyRange::ALL, Lsn::MAX);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("sizes.layer");
    write_file(&path, &header, Packing::FastV3, |writer| {
        (0..20_000).try_for_each(|rel| writer.version(size_key(rel), header.lsns.end, VersionKind::Image, &bytes))
    })
    .unwrap();
    let scan = |every: u32| {
        let cache = Arc::new(BlockCache::new(1 << 20));
        let file = LayerFile::open(&path, &header, cache.clone()).unwrap();
        let is_wanted = move |key: &Key| key.as_rel_size().unwrap().rel.rel.is_multiple_of(every);
        let mut scan = Scan::new(KeyRange::all_rel_sizes(), Lsn::MAX).only(is_wanted);
        let before = cache.metrics().read_rounds.get();
        file.scan(&mut scan, KeyRange::ALL, &mut Prefetch::default(), Io::MayBlock).unwrap();
        (scan.finish().len(), cache.metrics().read_rounds.get() - before)
    };
    assert_eq!([scan(5_000), scan(1)], [(4, 4), (20_000, 20_000_u64.div_ceil(256))]);
}

fn is_prefetched(timeline: &Timeline, name: LayerName) -> bool {
    timeline.working_set().iter().any(|(_, layer)| layer.desc.name == name)
}

fn base_of(timeline: &Timeline, page: u32) -> LayerName {
    timeline.pin_tree().partitions().get(&page_key(page)).1.stack.last().unwrap().desc.name
}

#[test]
fn a_move_prefetches_remote_layers_that_are_being_read() {
    let mut world = World::loaded(ROOMY);
    world.run(Step::Evict, &mut 0);
    world.crash();
    world.environment.remote_reader.set_room(0);
    let timeline = &world.timelines[0];
    deltas_of(timeline, 30);
    assert_eq!([30, 60].map(|page| is_prefetched(timeline, base_of(timeline, page))), [true, false]);
}

#[test]
fn a_move_prefetches_the_layers_below_a_local_image_in_use() {
    let mut world = World::loaded(ROOMY);
    write_local_image(&world.timelines[0], 30);
    world.run(Step::Evict, &mut 0);
    let timeline = &world.timelines[0];
    timeline.stored_layers().iter().chain(&timeline.local_images()).for_each(|layer| layer.file.retire());
    assert!(timeline.working_set().is_empty());
    world.compare_pages(timeline, 0, timeline.last_record_lsn()).unwrap();
    assert!(is_prefetched(timeline, base_of(timeline, 30)));
}

#[test]
fn a_move_prefetches_an_epoch_only_if_it_was_read_after_its_seal() {
    let world = World::loaded(ROOMY);
    let timeline = &world.timelines[0];
    world.runtime.block_on(timeline.published().durable()).unwrap();
    let sealed = timeline.pin_tree().epochs.find(&page_key(0), START).unwrap().stack.last().unwrap().desc.name;
    assert!(is_prefetched(timeline, base_of(timeline, 0)) && !is_prefetched(timeline, sealed));
    timeline.state_at(START).unwrap();
    assert!(is_prefetched(timeline, sealed));
}
