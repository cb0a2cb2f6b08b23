//! A primary store that returns to an earlier state, and reuses the names of the abandoned history.

use std::path::Path;

use bytes::Bytes;

use super::*;
use crate::{
    copier::Made,
    readers, rollback,
    scrubber::{Outcome, Scrubber, Sources},
};

type Contents = BTreeMap<String, Bytes>;

const DAY_US: i64 = 86_400_000_000;

fn contents(store: &ObjectStore) -> Contents {
    let listed = at_once(store.list_all("")).unwrap().into_iter();
    listed.map(|object| (object.key.clone(), at_once(store.get(&object.key, SIZE)).unwrap())).collect()
}

/// The objects that a restore leaves as they are.
fn data(store: &ObjectStore) -> Contents {
    let is_data = |key: &str| matches!(Item::of(key), Some(Item::Layer | Item::Segment | Item::Tail | Item::Catalog));
    contents(store).into_iter().filter(|(key, _)| is_data(key)).collect()
}

impl Cluster {
    /// A cluster that continues from the current state of this one.
    fn snapshot(&self) -> Cluster {
        let World { store, generation, files, timelines } = &*self.0.lock();
        let copy = World { store: memory(), generation: *generation, files: *files, timelines: timelines.clone() };
        contents(store).into_iter().for_each(|(key, bytes)| copy.put(&key, bytes.into()));
        Cluster(Arc::new(Mutex::new(copy)))
    }

    /// Restarts, and writes segments. The new WAL and catalog objects have the same sizes for each `text`.
    fn diverge(&self, text: u8, segments: usize) {
        let (before, mut world) = (data(&self.store()), self.0.lock());
        world.restart();
        world.merge();
        (0..segments).for_each(|_| world.write());
        for (key, bytes) in data(&world.store).into_iter().filter(|(key, _)| !before.contains_key(key)) {
            let changed = match Item::of(&key) {
                Some(Item::Layer) => continue,
                Some(Item::Catalog) => [&[text][..], &bytes[1..]].concat(),
                _ => {
                    let mut wal = crate::verify::decompress_wal(&bytes).unwrap().to_vec();
                    wal[0] = text;
                    packed::pack(&wal).unwrap()
                }
            };
            assert_eq!(changed.len(), bytes.len());
            at_once(world.store.overwrite(&key, changed.into())).unwrap();
        }
    }

    async fn back_up(&self, repository: &ObjectStore) -> Made {
        let made = self.copier(repository).copy(false).await.unwrap();
        assert_eq!(made.problems, [""; 0]);
        made
    }
}

/// Returns the abandoned cluster, its last backup, and the cluster that has written `segments` since the rollback.
async fn rolled_back(repository: &ObjectStore, segments: usize) -> (Cluster, Made, Cluster) {
    let old = Cluster::new();
    old.back_up(repository).await;
    let new = old.snapshot();
    old.diverge(b'a', 2);
    new.diverge(b'b', segments);
    let abandoned = old.back_up(repository).await;
    (old, abandoned, new)
}

async fn restored_data(repository: &ObjectStore, backup: &Made) -> Contents {
    let into = memory();
    let plan = restore(&Wanted { at: backup.began_at.parse().ok(), ..wanted(repository, &into) }).await.unwrap();
    assert_eq!(plan.problems, [""; 0]);
    data(&into)
}

async fn scrub(cluster: &Cluster, repository: &ObjectStore) -> Outcome {
    let store = cluster.store();
    let mut scrubber = Scrubber::new(&store, Sources::new(None, Some(Ok(repository.clone())))).await.unwrap();
    scrubber.scrub_all().await.unwrap();
    scrubber.outcome
}

#[tokio::test]
async fn both_histories_are_restored_whether_or_not_the_new_one_has_passed_the_abandoned_one() {
    for segments in 0..4 {
        let repository = memory();
        let (old, abandoned, new) = rolled_back(&repository, segments).await;
        new.0.lock().delete_branch();
        let mut copier = new.copier(&repository);
        for _ in 0..2 {
            let made = copier.copy(false).await.unwrap();
            let reported: Vec<_> = made.rollbacks.iter().map(|one| &one.last_abandoned_backup).collect();
            assert_eq!((reported, made.warnings.len(), made.timelines), (vec![&abandoned.began_at], 1, 1));
            assert_eq!(restored_data(&repository, &made).await, data(&new.store()), "{segments}");
            new.0.lock().write();
        }
        assert_eq!(restored_data(&repository, &abandoned).await, data(&old.store()));
        assert_eq!(restored(&repository, abandoned.began_at.parse().ok()).await.unwrap().timelines.len(), 2);
        assert_eq!(rollback::warning(&copier.rollbacks, Timestamp(Timestamp::now().0 + 7 * DAY_US)), None);
    }
}

#[tokio::test]
async fn a_running_service_detects_each_switch_between_two_histories() {
    let repository = memory();
    let (old, _, new) = rolled_back(&repository, 2).await;
    let (machine, histories) = (old.snapshot(), [new, old]);
    let mut copier = machine.copier(&repository);
    assert_eq!(copier.copy(false).await.unwrap().rollbacks, []);
    for (number, history) in histories.iter().cycle().take(3).enumerate() {
        machine.0.lock().remove_below("", |_| true);
        contents(&history.store()).into_iter().for_each(|(key, bytes)| machine.0.lock().put(&key, bytes.into()));
        let made = copier.copy(false).await.unwrap();
        assert_eq!(made.rollbacks.len(), number + 1);
        assert_eq!(restored_data(&repository, &made).await, data(&history.store()));
    }
}

#[tokio::test]
async fn a_snapshot_or_an_interruption_during_the_abandoned_backup_mixes_nothing() {
    for (moment, is_interrupted) in (0..).flat_map(|moment| [(moment, false), (moment, true)]) {
        let (old, repository, snapshot) = (Cluster::new(), memory(), Arc::new(Mutex::new(None)));
        old.back_up(&repository).await;
        let (machine, taken) = (old.clone(), snapshot.clone());
        let mut copier = old.watched(&repository, move |number, operation, key| {
            if number == moment {
                *taken.lock() = Some(machine.snapshot());
                machine.diverge(b'a', 1);
            }
            (is_interrupted && operation == "put" && key.starts_with(inventory::COPIES)).then_some(Fault::Denied)
        });
        copier.verify_days = 0;
        assert_eq!(copier.copy(false).await.is_err(), is_interrupted);
        let Some(new) = snapshot.lock().take() else { return assert!(moment > 30) };
        new.diverge(b'b', 1);
        let made = new.back_up(&repository).await;
        assert_eq!(restored_data(&repository, &made).await, data(&new.store()), "at request {moment}");
    }
}

#[tokio::test]
async fn restarts_losses_other_repositories_and_deleted_backups_are_no_rollback() {
    let (cluster, repositories) = (Cluster::new(), [memory(), memory()]);
    let mut services = repositories.each_ref().map(|repository| cluster.copier(repository));
    let lose_wal: fn(&mut World) = |world| world.remove_below("tenants", |key| Item::of(key) == Some(Item::Segment));
    for change in [World::write, World::restart, World::merge, World::delete_branch, lose_wal] {
        for (service, repository) in services.iter_mut().zip(&repositories) {
            assert_eq!(service.copy(false).await.unwrap().warnings, [""; 0]);
            cluster.0.lock().append(8);
            assert_eq!(cluster.back_up(repository).await.warnings, [""; 0]);
        }
        change(&mut cluster.0.lock());
    }
    assert_eq!(cluster.store().list_all("backup-markers").await.unwrap().len(), 4);
    let later = inventory::copies(&repositories[0]).await.unwrap().split_off(1);
    repositories[0].delete_all(later.into_iter().map(|(_, file)| file.key)).await.unwrap();
    assert_eq!(services[0].copy(false).await.unwrap().warnings, [""; 0]);
}

#[tokio::test]
async fn a_backup_of_an_earlier_release_is_continued_and_a_read_only_store_is_backed_up() {
    let (cluster, repository) = (Cluster::new(), memory());
    let denied = Faults::new(|operation, _| (operation == "put").then_some(Fault::Denied));
    let mut copier = Copier::new(cluster.store().with_faults_for_tests(denied), repository.clone(), cluster.clone());
    let made = copier.copy(false).await.unwrap();
    assert_eq!((made.problems.len(), made.warnings.len(), copier.newest.unwrap().marker), (0, 1, None));
    let snapshot = cluster.snapshot();
    let made = cluster.back_up(&repository).await;
    assert_eq!((made.new.objects, made.warnings.len()), (0, 0));
    assert_eq!(snapshot.back_up(&repository).await.rollbacks.len(), 1);
}

#[tokio::test]
async fn a_clock_that_was_rolled_back_too_makes_the_backup_incomplete() {
    let repository = memory();
    let (_, abandoned, new) = rolled_back(&repository, 1).await;
    let mut ahead = Inventory::read(&repository, &inventory::key(&abandoned.began_at)).await.unwrap();
    ahead.began_at = Timestamp(Timestamp::now().0 + DAY_US).to_string();
    repository.put_new(&ahead.key(), ahead.encode()).await.unwrap();
    let mut copier = new.copier(&repository);
    for _ in 0..2 {
        assert!(copier.copy(false).await.unwrap().problems.concat().contains(&ahead.key()));
    }
}

#[tokio::test]
async fn the_scrub_and_the_verification_repair_each_history_only_from_itself() {
    let repository = memory();
    let (old, abandoned, new) = rolled_back(&repository, 2).await;
    let (store, key) = (new.store(), keys_of(&new.store(), Item::Segment, MAIN).await.pop().unwrap());
    let intact = corrupt(&store, &key).await;
    assert!(scrub(&new, &repository).await.damaged.contains_key(&key));
    store.overwrite(&key, intact.clone()).await.unwrap();
    let mut copier = new.copier(&repository);
    let made = copier.copy(false).await.unwrap();
    corrupt(&repository, &copier.newest.unwrap().stored_name(&key)).await;
    assert_eq!(new.back_up(&repository).await.repaired, std::slice::from_ref(&key));
    corrupt(&store, &key).await;
    assert!(scrub(&new, &repository).await.damaged.is_empty());
    assert_eq!(store.get(&key, SIZE).await.unwrap(), intact);
    assert_eq!(restored_data(&repository, &made).await, data(&store));
    assert_eq!(restored_data(&repository, &abandoned).await, data(&old.store()));
}

#[tokio::test]
async fn pruning_removes_the_abandoned_history_and_keeps_the_shared_objects() {
    let repository = memory();
    let (old, abandoned, new) = rolled_back(&repository, 2).await;
    new.back_up(&repository).await;
    new.diverge(b'c', 1);
    // The store's clock counts seconds.
    let copied_s = Timestamp::now().0 / 1_000_000;
    while Timestamp::now().0 / 1_000_000 == copied_s {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let made = new.back_up(&repository).await;
    prune(&repository, 0, abandoned.began_at.parse().unwrap(), false).await.unwrap();
    assert_eq!(restored_data(&repository, &abandoned).await, data(&old.store()));
    prune(&repository, 0, Timestamp::now(), false).await.unwrap();
    assert_eq!(restored_data(&repository, &made).await, data(&new.store()));
    let current = data(&new.store());
    assert!(data(&repository).iter().all(|(key, bytes)| current.get(key) == Some(bytes)));
    assert_eq!(repository.list_all("variants").await.unwrap().len(), 2, "two segments");
}

#[tokio::test]
async fn a_reused_object_that_is_pruned_meanwhile_is_copied_again() {
    let repository = memory();
    let (_, _, new) = rolled_back(&repository, 1).await;
    let (key, pruned, once) = (Item::WalPrefix.of_timeline(TENANT, MAIN), repository.clone(), std::sync::Once::new());
    // The encryption keys are listed after all other objects have been copied.
    let mut copier = new.watched(&repository, move |_, operation, name| {
        if operation == "list" && name == "keys" {
            once.call_once(|| at_once(pruned.delete(&key)).unwrap());
        }
        None
    });
    let made = copier.copy(false).await.unwrap();
    assert_eq!(restored_data(&repository, &made).await, data(&new.store()));
}

#[tokio::test]
async fn followers_failovers_and_repeated_restores_keep_nothing_of_the_other_history() {
    let (repository, directory) = (memory(), tempfile::tempdir().unwrap());
    let open = |name: &str| {
        let args = ogel_object_store::RemoteArgs { remote_timeout_s: 20, ..Default::default() };
        ObjectStore::open(&args, &directory.path().join(name), StoreMetrics::default()).unwrap()
    };
    let expect = async |cluster: &Cluster, store: &ObjectStore| {
        for (key, bytes) in data(&cluster.store()) {
            assert_eq!(store.get(&key, SIZE).await.unwrap(), bytes, "{key}");
        }
    };
    let (old, _, new) = rolled_back(&repository, 2).await;
    let (mirror, resumed): (&Path, _) = (&directory.path().join("mirror"), memory());
    let resume = Wanted { work_dir: Some(directory.path()), ..wanted(&repository, &resumed) };
    for (number, cluster) in [&old, &new].into_iter().enumerate() {
        let seen = readers::newest(&repository, 0, None).await.unwrap().fingerprint;
        cluster.back_up(&repository).await;
        assert_eq!(readers::newest(&repository, 0, None).await.unwrap().fingerprint == seen, number == 0);
        restore(&resume).await.unwrap();
        expect(cluster, &resumed).await;
        // A failover uses the mirror without updating it.
        for borrows in [true, false] {
            let into = open(&format!("{number}-{borrows}"));
            restore(&Wanted { mirror: Some(mirror), borrows, ..wanted(&repository, &into) }).await.unwrap();
            expect(cluster, &into.with_behind(repository.clone())).await;
        }
    }
}
