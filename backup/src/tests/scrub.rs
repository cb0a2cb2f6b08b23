//! The scrub of the primary store.

use std::{fs, path::Path};

use ogel_object_store::encryption::{KeySettings, Scope};

use super::*;
use crate::scrubber::{Outcome, PeriodicScrub, Scrubber, Source, Sources, repair_reported};

async fn scrub(store: &ObjectStore, data_dir: Option<&Path>, repository: Option<&ObjectStore>) -> Outcome {
    let sources = Sources::new(data_dir.map(Path::to_owned), repository.cloned().map(Ok));
    let mut scrubber = Scrubber::new(store, sources).await.unwrap();
    scrubber.scrub_all().await.unwrap();
    scrubber.outcome
}

async fn contents(store: &ObjectStore) -> BTreeMap<String, bytes::Bytes> {
    let mut all = BTreeMap::new();
    for object in store.list_all("").await.unwrap() {
        all.insert(object.key.clone(), store.get(&object.key, SIZE).await.unwrap());
    }
    all
}

async fn backed_up() -> (Cluster, ObjectStore) {
    let (cluster, repository) = (Cluster::new(), memory());
    cluster.copier(&repository).copy(false).await.unwrap();
    (cluster, repository)
}

fn write_local(data_dir: &Path, key: &str, bytes: &[u8]) {
    fs::create_dir_all(data_dir.join(key).parent().unwrap()).unwrap();
    fs::write(data_dir.join(key), bytes).unwrap();
}

#[tokio::test]
async fn each_kind_of_object_is_reported_and_then_repaired_from_the_backup() {
    let (cluster, repository) = backed_up().await;
    let (store, intact) = (cluster.store(), contents(&cluster.store()).await);
    let corrupted =
        [Item::Layer, Item::Manifest, Item::Segment, Item::ControlFile, Item::Claim].map(|one| (one, false));
    let deleted = [Item::Layer, Item::ControlFile, Item::WalPrefix].map(|one| (one, true));
    for (item, is_deleted) in corrupted.into_iter().chain(deleted) {
        let key = keys_of(&store, item, MAIN).await.remove(0);
        if is_deleted {
            store.delete(&key).await.unwrap()
        } else {
            drop(corrupt(&store, &key).await)
        }
        assert_eq!(Vec::from_iter(scrub(&store, None, None).await.damaged.keys()), [&key]);
        assert!(repair_reported(&store, &memory()).await.is_err(), "that repository is empty");
        repair_reported(&store, &repository).await.unwrap();
        assert_eq!(contents(&store).await, intact, "{key}");
    }
}

#[tokio::test]
async fn gaps_in_the_manifest_log_and_in_the_wal_are_closed() {
    let (cluster, repository) = (Cluster::new(), memory());
    {
        let mut world = cluster.0.lock();
        (0..2).for_each(|_| world.write());
        let (manifest, _, end) = world.timelines.get_mut(&MAIN).unwrap();
        manifest.disk_consistent_lsn = *end;
        world.restart();
        (0..2).for_each(|_| world.merge());
    }
    cluster.copier(&repository).copy(false).await.unwrap();
    let (store, intact) = (cluster.store(), contents(&cluster.store()).await);
    for item in [Item::Manifest, Item::Segment] {
        store.delete(&keys_of(&store, item, MAIN).await[1]).await.unwrap();
    }
    let outcome = scrub(&store, None, Some(&repository)).await;
    assert_eq!((outcome.repaired.len(), contents(&store).await), (2, intact), "{outcome:?}");
}

#[tokio::test]
async fn a_lost_base_is_restored_unless_its_timeline_is_being_deleted() {
    for is_deleting in [false, true] {
        let (cluster, repository) = (Cluster::new(), memory());
        cluster.0.lock().merge();
        cluster.copier(&repository).copy(false).await.unwrap();
        if is_deleting {
            cluster.0.lock().delete_branch();
            cluster.0.lock().edit(&Edit::State { state: pageserver::manifest::TimelineState::Deleting });
        }
        let store = cluster.store();
        let base = keys_of(&store, Item::Manifest, MAIN).await.remove(0);
        store.delete(&base).await.unwrap();
        let outcome = scrub(&store, None, Some(&repository)).await;
        assert_eq!(store.head(&base).await.is_ok(), !is_deleting, "{outcome:?}");
    }
}

#[tokio::test]
async fn only_a_verified_copy_of_this_cluster_is_used() {
    let ((cluster, repository), (_, foreign)) = (backed_up().await, backed_up().await);
    let (store, directory) = (cluster.store(), tempfile::tempdir().unwrap());
    let key = keys_of(&store, Item::Layer, MAIN).await.remove(0);
    corrupt(&repository, &key).await;
    write_local(directory.path(), &key, &repository.get(&key, SIZE).await.unwrap());
    store.delete(&key).await.unwrap();
    for repository in [&repository, &foreign] {
        let outcome = scrub(&store, Some(directory.path()), Some(repository)).await;
        assert!(outcome.damaged.contains_key(&key) && store.head(&key).await.is_err(), "{outcome:?}");
    }
    write_local(directory.path(), &key, LAYER);
    let outcome = scrub(&store, Some(directory.path()), Some(&repository)).await;
    assert_eq!((outcome.repaired[0].source, &store.get(&key, SIZE).await.unwrap()[..]), (Source::Disk, LAYER));
}

#[tokio::test]
async fn a_layer_that_compaction_replaces_during_the_scrub_does_not_return() {
    let (cluster, repository) = backed_up().await;
    let key = keys_of(&cluster.store(), Item::Layer, MAIN).await.remove(0);
    let (compacting, replaced, once) = (cluster.clone(), key.clone(), std::sync::Once::new());
    let faults = Faults::new(move |_, key| {
        if key == replaced {
            once.call_once(|| compacting.0.lock().merge());
        }
        None
    });
    let outcome = scrub(&cluster.store().with_faults_for_tests(faults), None, Some(&repository)).await;
    assert!(outcome.damaged.is_empty() && cluster.store().head(&key).await.is_err(), "{outcome:?}");
}

#[tokio::test]
async fn a_lost_key_is_restored_unless_it_was_erased() {
    let (cluster, repository, scope) = (Cluster::new(), memory(), Scope::Tenant(TENANT));
    let settings = KeySettings { key: Some(format!("{}=", "A".repeat(43))), ..KeySettings::default() };
    let (store, writer) = (cluster.store(), cluster.store().with_keys(&settings).unwrap());
    let segment = keys_of(&store, Item::Segment, MAIN).await.remove(0);
    writer.put_encrypted(&segment, store.get(&segment, SIZE).await.unwrap()).await.unwrap();
    cluster.copier(&repository).copy(false).await.unwrap();
    for is_erased in [false, true] {
        if is_erased {
            store.mark_erased(TENANT).await.unwrap();
        }
        store.delete(&store.key_names(scope).await.unwrap()[0].to_string()).await.unwrap();
        scrub(&store, None, Some(&repository)).await;
        assert_eq!(store.key_names(scope).await.unwrap().is_empty(), is_erased);
    }
}

#[tokio::test]
async fn a_pass_reads_what_became_due_while_the_pageserver_was_stopped_and_fails_until_the_repair() {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let (store, month) = (cluster.store(), Duration::from_secs(30 * 86_400));
    let start = |node_id| PeriodicScrub::new(store.clone(), NodeId(node_id), directory.path().to_owned(), month);
    let stop_for_a_month = || {
        let since_us = Timestamp::now().0 - month.as_micros() as i64;
        let schedule = serde_json::json!({ "version": 1, "scheduled_until_us": since_us, "pending": {} });
        fs::write(directory.path().join("scrub.json"), schedule.to_string()).unwrap();
    };
    let key = keys_of(&store, Item::Layer, MAIN).await.remove(0);
    corrupt(&store, &key).await;
    start(1).pass().await.expect("nothing is due");
    stop_for_a_month();
    start(2).pass().await.expect("another pageserver owns the tenant");
    stop_for_a_month();
    let mut scrub = start(1);
    for _ in 0..2 {
        assert!(scrub.pass().await.unwrap_err().to_string().contains(&key));
    }
    write_local(directory.path(), &key, LAYER);
    start(1).pass().await.unwrap();
    assert_eq!(store.get(&key, SIZE).await.unwrap(), LAYER);
}

#[tokio::test]
async fn a_missing_layer_is_reported_within_a_day() {
    let (cluster, directory) = (Cluster::new(), tempfile::tempdir().unwrap());
    let (store, day) = (cluster.store(), Duration::from_secs(86_400));
    let since_us = Timestamp::now().0 - day.as_micros() as i64;
    let schedule = serde_json::json!({ "version": 1, "scheduled_until_us": since_us, "pending": {} });
    fs::write(directory.path().join("scrub.json"), schedule.to_string()).unwrap();
    let key = keys_of(&store, Item::Layer, MAIN).await.remove(0);
    store.delete(&key).await.unwrap();
    let mut scrub = PeriodicScrub::new(store, NodeId(1), directory.path().to_owned(), 30 * day);
    assert!(scrub.pass().await.unwrap_err().to_string().contains(&key));
}
