//! Objects that are verified and copied in parts (H147).

use std::sync::LazyLock;

use bytes::Bytes;
use ogel_object_store::{
    RemoteArgs,
    encryption::{KeySettings, Scope, envelope},
    transfer::{Reader, Source},
};
use pageserver::{
    layer::{
        VersionKind,
        file::{LayerHeader, Packing, examine, examine_stream, write_file},
    },
    remote::check::check,
};

use super::*;
use crate::{
    carrier::Carrier,
    inventory::Objects,
    restore::bring_verified,
    scrubber::{Scrubber, Sources},
};

const PART_BYTES: usize = 8 << 20;

/// Pages and other values alternate, so before format version 3 the index is not in file order.
fn layer(packing: Packing, pages: u32) -> Bytes {
    let (file, page) = (tempfile::tempdir().unwrap(), wal_bytes(8192));
    let (lsns, path) = (LsnRange { start: START, end: START }, file.path().join("layer"));
    let header = LayerHeader { kind: LayerKind::Image, tenant: TENANT, timeline: MAIN, lsns, keys: KeyRange::ALL };
    write_file(&path, &header, packing, |writer| {
        (0..pages).try_for_each(|block| {
            writer.version(page_key(block), Lsn(8), VersionKind::Image, &page)?;
            writer.version(page_key(block), Lsn(16), VersionKind::Delta, &block.to_be_bytes())
        })
    })
    .unwrap();
    std::fs::read(path).unwrap().into()
}

fn page_key(block: u32) -> Key {
    Key::rel_page(wal_decoder::key::Rel { spc: 1663, db: 5, rel: 16384 }.fork(wal_decoder::key::Fork::Main), block)
}

/// Three parts each.
static LARGE: LazyLock<[Bytes; 2]> = LazyLock::new(|| [Packing::None, Packing::NoneV3].map(|one| layer(one, 2200)));

fn flipped(bytes: &Bytes, at: usize) -> Bytes {
    let mut changed = bytes.to_vec();
    changed[at] ^= 1;
    changed.into()
}

fn directory_store(directory: &tempfile::TempDir) -> ObjectStore {
    let args = RemoteArgs { remote_timeout_s: 60, ..RemoteArgs::default() };
    ObjectStore::open(&args, directory.path(), StoreMetrics::default()).unwrap()
}

/// A cluster whose only layer has these bytes, and that layer's key.
async fn cluster_with(bytes: impl AsyncFnOnce(&ObjectStore, &str) -> Bytes) -> (Cluster, String) {
    let cluster = Cluster::new();
    let (store, key) = (cluster.store(), keys_of(&cluster.store(), Item::Layer, MAIN).await.remove(0));
    let bytes = bytes(&store, &key).await;
    store.overwrite(&key, bytes.clone()).await.unwrap();
    {
        let mut world = cluster.0.lock();
        let layers = world.timelines.get_mut(&MAIN).unwrap().0.layers.values_mut();
        layers.for_each(|desc| desc.size_bytes = bytes.len() as u64);
        world.restart();
    }
    (cluster, key)
}

#[tokio::test]
async fn a_stream_finds_what_the_check_of_a_whole_layer_finds() {
    for packing in [Packing::Dense, Packing::DenseV2, Packing::DenseV3] {
        let intact = layer(packing, 3);
        let ends = (0..intact.len()).filter(|at| *at < 140 || at + 400 > intact.len() || at % 499 == 0);
        for bytes in ends.map(|at| flipped(&intact, at)).chain([intact.clone()]) {
            let stream = move |reader: &mut Reader<'_>| {
                let mut values = Vec::new();
                let examined = examine_stream(reader, Some(page_key(1)), &mut |version| {
                    values.push((version.lsn, version.value.map(<[u8]>::len)));
                });
                values.sort();
                (examined.map(|examined| examined.problems), values)
            };
            let (found, values) =
                Source::from(bytes.clone()).scan(None, move |parts| stream(&mut Reader::new(parts))).await.unwrap();
            assert_eq!(found, examine(&bytes, |_| {}).map(|examined| examined.problems), "{packing:?}");
            assert_eq!(found == Ok(Vec::new()), bytes == intact);
            assert!(bytes != intact || values == [(Lsn(8), Some(8192)), (Lsn(16), Some(4))], "{values:?}");
        }
    }
}

#[tokio::test]
async fn a_large_object_is_completed_only_if_all_its_parts_are_intact() {
    let (key, directory) = (format!("{}/a.layer", Item::Layer.of_timeline(TENANT, MAIN)), tempfile::tempdir().unwrap());
    for (intact, to) in LARGE.iter().zip([memory(), directory_store(&directory)]) {
        let from = memory();
        for at in [Some(200), Some(PART_BYTES), Some(intact.len() - 70), None] {
            from.overwrite(&key, at.map_or(intact.clone(), |at| flipped(intact, at))).await.unwrap();
            let copied = bring_verified(&from, &to, &from.head(&key).await.unwrap()).await;
            assert_eq!((copied.is_ok(), to.head(&key).await.is_ok()), (at.is_none(), at.is_none()), "{at:?}");
        }
        assert!(to.get(&key, u64::from(u32::MAX)).await.unwrap() == intact);
    }
    assert_eq!(std::fs::read_dir(directory.path().join(&key).parent().unwrap()).unwrap().count(), 1);
}

/// The index is checked from a request of its own, but the copy gets it with the last part.
#[tokio::test]
async fn an_index_that_is_corrupt_only_in_the_copied_part_is_detected() {
    let (key, from, intact) = (format!("{}/a.layer", Item::Layer.of_timeline(TENANT, MAIN)), memory(), &LARGE[1]);
    from.put_new(&key, flipped(intact, intact.len() - 70)).await.unwrap();
    let (source, reads, name) = (from.clone(), AtomicUsize::new(0), key.clone());
    let faults = Faults::new(move |operation, _| {
        if operation == "get" && reads.fetch_add(1, Ordering::Relaxed) == 4 {
            at_once(source.overwrite(&name, intact.clone())).unwrap();
        }
        None
    });
    let (to, object) = (memory(), from.head(&key).await.unwrap());
    let error = bring_verified(&from.with_faults_for_tests(faults), &to, &object).await.unwrap_err();
    assert!(error.to_string().contains("two reads") && to.head(&key).await.is_err(), "{error}");
}

#[tokio::test]
async fn ranges_parts_and_objects_are_transferred_concurrently() {
    let (from, delay) = (memory(), Duration::from_secs(3_600));
    let mut objects = Objects::new();
    for (number, bytes) in (0..9).map(|number| (number, if number == 0 { LARGE[1].clone() } else { LAYER.into() })) {
        let key = format!("{}/{number}.layer", Item::Layer.of_timeline(TENANT, MAIN));
        objects.insert(key.clone(), bytes.len() as u64);
        from.put_new(&key, bytes).await.unwrap();
    }
    // No upload ends, so the count is reached only if none waits for another: 8 objects, and a start and 3 parts.
    let (begun, to) = (Arc::new(tokio::sync::Semaphore::new(0)), memory());
    let (count, parts) = (begun.clone(), AtomicUsize::new(0));
    let stalled = to.with_faults_for_tests(Faults::new(move |operation, key| {
        let is_stalled = match operation {
            "part" => parts.fetch_add(1, Ordering::Relaxed) > 0,
            _ => operation == "put" && key.ends_with(".layer"),
        };
        is_stalled.then(|| count.add_permits(1)).map(|()| Fault::Delay(delay))
    }));
    let carrier = Carrier::for_restore(&from, &stalled, None, Objects::new());
    tokio::select! {
        copied = carrier.carry_available(&objects) => panic!("{copied:?}"),
        all = tokio::time::timeout(Duration::from_secs(60), begun.acquire_many(8 + 3)) => drop(all.unwrap()),
    }
    assert_eq!(to.list_all("tenants").await.unwrap(), [], "an interruption completes nothing");
}

#[tokio::test]
async fn a_large_layer_is_backed_up_as_a_variant_restored_from_its_replacement_and_repaired() {
    let ((cluster, key), second) = (cluster_with(async |_, _| LARGE[1].clone()).await, memory());
    let (store, size) = (cluster.store(), LARGE[1].len() as u64);
    inventory::bind(&second, store.identity().await.unwrap().unwrap()).await.unwrap();
    second.put_new(&key, flipped(&LARGE[1], PART_BYTES)).await.unwrap();
    let mut copier = cluster.copier(&second);
    assert!(copier.copy(false).await.unwrap().problems.is_empty());
    let variant = copier.newest.as_ref().unwrap().stored_name(&key);
    assert!(variant != key && second.get(&variant, size).await.unwrap() == LARGE[1]);

    second.overwrite(&variant, flipped(&LARGE[1], PART_BYTES)).await.unwrap();
    copier.verifies_all = true;
    assert_eq!(copier.copy(false).await.unwrap().repaired, std::slice::from_ref(&key));
    let directory = tempfile::tempdir().unwrap();
    let into = directory_store(&directory);
    assert!(restore(&wanted(&second, &into)).await.unwrap().problems.is_empty());
    assert!(into.get(&key, size).await.unwrap() == LARGE[1]);

    let restored_disk = || Sources::new(Some(directory.path().to_owned()), None);
    for sources in [Sources::new(None, Some(Ok(second.clone()))), restored_disk()] {
        store.overwrite(&key, flipped(&LARGE[1], 2 * PART_BYTES)).await.unwrap();
        let mut scrubber = Scrubber::new(&store, sources).await.unwrap();
        scrubber.scrub_all().await.unwrap();
        assert!(scrubber.outcome.repaired.len() == 1 && store.get(&key, size).await.unwrap() == LARGE[1]);
    }
}

#[tokio::test]
async fn a_large_encrypted_layer_is_checked_with_and_without_its_key() {
    let settings = KeySettings { key: Some(format!("{}=", "A".repeat(43))), ..KeySettings::default() };
    let (cluster, key) = cluster_with(async |store, key| {
        let data_key = store.with_keys(&settings).unwrap().current_key(Scope::Tenant(TENANT)).await.unwrap().unwrap();
        envelope::encrypt(&data_key, key, &LARGE[1]).unwrap().into()
    })
    .await;
    let store = cluster.store().with_keys(&settings).unwrap();
    let intact = store.get(&key, u64::from(u32::MAX)).await.unwrap();
    for at in [None, Some(PART_BYTES), Some(intact.len() - 1)] {
        store.overwrite(&key, at.map_or(intact.clone(), |at| flipped(&intact, at))).await.unwrap();
        let checked = check(&store, None, true, 0, false).await.unwrap().problems;
        let damaged: Vec<_> = checked.iter().map(|problem| (problem.object.as_str(), problem.kind)).collect();
        assert_eq!(damaged, Vec::from_iter(at.map(|_| (key.as_str(), "damaged"))), "{checked:?}");
        let made = cluster.copier(&memory()).copy(false).await.unwrap();
        assert_eq!(made.problems.len(), damaged.len(), "{made:?}");
    }
}
