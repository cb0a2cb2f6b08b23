//! Corrupt and missing objects in either store.

use super::*;
use crate::{readers, restore::bring_verified};

const KINDS: [Item; 8] = [
    Item::Layer,
    Item::Segment,
    Item::Tail,
    Item::ControlFile,
    Item::Claim,
    Item::Catalog,
    Item::Manifest,
    Item::WalPrefix,
];

async fn backed_up() -> (Cluster, ObjectStore) {
    let (cluster, second) = (Cluster::new(), memory());
    cluster.copier(&second).copy(false).await.unwrap();
    (cluster, second)
}

async fn plan_of(from: &ObjectStore) -> Plan {
    restore(&wanted(from, &memory())).await.unwrap()
}

fn mentions(problems: &[String], what: impl ToString) -> bool {
    problems.concat().contains(&what.to_string())
}

#[tokio::test]
async fn a_corrupt_object_in_a_locked_backup_is_reported_and_replaced_for_all_backups() {
    for item in KINDS {
        let (cluster, second) = backed_up().await;
        let key = keys_of(&second, item, MAIN).await.remove(0);
        for (place, backups) in [(key.clone(), 2), (format!("replacements/{key}.1"), 3)] {
            corrupt(&second, &place).await;
            assert!(mentions(&plan_of(&second).await.problems, &key), "{place}");
            let mut locked =
                cluster.watched(&second, |_, operation, _| (operation == "delete").then_some(Fault::Denied));
            let made = locked.copy(false).await.unwrap();
            assert_eq!((made.repaired, made.problems), (vec![key.clone()], vec![]));
            assert_eq!(whole_copies(&second).await, backups);
        }
    }
}

#[tokio::test]
async fn an_object_of_the_wrong_size_is_replaced() {
    for length in [0, 10_000] {
        let (cluster, second) = backed_up().await;
        let key = keys_of(&second, Item::Segment, MAIN).await.remove(0);
        second.delete(&key).await.unwrap();
        second.put_new(&key, vec![0; length]).await.unwrap();
        assert!(mentions(&plan_of(&second).await.problems, &key));
        assert_eq!(cluster.copier(&second).copy(false).await.unwrap().repaired, [key]);
        assert_eq!(whole_copies(&second).await, 2);
    }
}

#[tokio::test]
async fn a_corrupt_source_is_reported_by_every_backup_until_it_is_repaired() {
    for item in &KINDS[..6] {
        let (cluster, second) = (Cluster::new(), memory());
        let (first, mut copier) = (cluster.store(), cluster.copier(&second));
        let key = keys_of(&first, *item, MAIN).await.remove(0);
        let intact = first.get(&key, SIZE).await.unwrap();
        first.delete(&key).await.unwrap();
        first.put_new(&key, [&intact[..17], &vec![0xff; intact.len() - 17]].concat()).await.unwrap();
        assert!(mentions(&plan_of(&first).await.problems, &key), "{key}");
        for _ in 0..2 {
            let made = copier.copy(false).await.unwrap();
            assert!(mentions(&made.problems, &key) && made.timelines == 2, "{made:?}");
        }
        assert!(readers::newest(&second, 0, None).await.unwrap().incomplete.contains(&MAIN));
        first.delete(&key).await.unwrap();
        first.put_new(&key, intact).await.unwrap();
        assert!(copier.copy(false).await.unwrap().problems.is_empty());
        assert_eq!(whole_copies(&second).await, 3);
    }
}

#[tokio::test]
async fn a_corrupt_layer_that_was_compacted_away_leaves_the_next_backup() {
    let (cluster, second) = (Cluster::new(), memory());
    let mut copier = cluster.copier(&second);
    copier.copy(false).await.unwrap();
    let key = keys_of(&second, Item::Layer, MAIN).await.remove(0);
    corrupt(&second, &key).await;
    cluster.0.lock().merge();
    copier.verifies_all = true;
    let made = copier.copy(false).await.unwrap();
    assert_eq!((made.lost_in_earlier, made.warnings.len()), (vec![key], 1));
    assert!(restored(&second, None).await.unwrap().problems.is_empty());
}

#[tokio::test]
async fn a_corrupt_manifest_costs_only_its_timeline_and_the_descendants() {
    for (timeline, left) in [(DEV, vec![MAIN]), (MAIN, vec![])] {
        let (_, second) = backed_up().await;
        corrupt(&second, &keys_of(&second, Item::Manifest, timeline).await[0]).await;
        let plan = restored(&second, None).await.unwrap();
        assert_eq!(plan.timelines.iter().map(|planned| planned.timeline).collect::<Vec<_>>(), left);
        assert!(mentions(&plan.problems, DEV) && plan.orphans.is_empty());
    }
}

#[tokio::test]
async fn a_gap_in_the_wal_is_reported_with_both_positions() {
    let (cluster, second) = (Cluster::new(), memory());
    (0..3).for_each(|_| cluster.0.lock().write());
    cluster.copier(&second).copy(false).await.unwrap();
    for store in [cluster.store(), second] {
        store.delete(&keys_of(&store, Item::Segment, MAIN).await[1]).await.unwrap();
        let (into, end) = (memory(), Lsn(2 * SIZE));
        let plan = restore(&wanted(&store, &into)).await.unwrap();
        assert!(mentions(&plan.problems, end) && mentions(&plan.problems, Lsn(START.0 + 4 * SIZE)), "{plan:?}");
        assert_eq!((plan.timelines[0].archive_end, keys_of(&into, Item::Segment, MAIN).await.len()), (Some(end), 1));
    }
    cluster.0.lock().timelines.get_mut(&MAIN).unwrap().0.disk_consistent_lsn = Lsn(4 * SIZE + 8);
    cluster.0.lock().restart();
    assert!(mentions(&plan_of(&cluster.store()).await.problems, Lsn(2 * SIZE)), "a gap before the pages' end");
}

#[tokio::test]
async fn a_catalog_without_its_base_does_not_prevent_a_restore() {
    let cluster = Cluster::new();
    cluster.0.lock().remove_below("control", |key| key.ends_with(".base"));
    let plan = plan_of(&cluster.store()).await;
    assert!(mentions(&plan.problems, "control/main") && plan.timelines.len() == 2);
}

#[tokio::test]
async fn an_outage_fails_the_restore_instead_of_leaving_a_timeline_out() {
    let (_, second) = backed_up().await;
    let faults = Faults::new(|_, key| key.contains(&DEV.to_string()).then_some(Fault::Denied));
    assert!(restore(&wanted(&second.with_faults_for_tests(faults), &memory())).await.is_err());
}

#[tokio::test]
async fn a_repeated_restore_verifies_what_the_earlier_attempt_left() {
    let ((_, second), into) = (backed_up().await, memory());
    restore(&wanted(&second, &into)).await.unwrap();
    let key = keys_of(&into, Item::Layer, MAIN).await.remove(0);
    corrupt(&into, &key).await;
    assert!(restore(&wanted(&second, &into)).await.unwrap().problems.is_empty());
    assert_eq!(into.get(&key, SIZE).await.unwrap(), LAYER);
}

#[tokio::test]
async fn neither_a_takeover_nor_a_mirror_keeps_a_corrupt_layer() {
    let ((cluster, second), into, mirror) = (backed_up().await, memory(), tempfile::tempdir().unwrap());
    let key = keys_of(&second, Item::Layer, MAIN).await.remove(0);
    corrupt(&second, &key).await;
    let followed = restore(&Wanted { mirror: Some(mirror.path()), ..wanted(&second, &memory()) }).await.unwrap();
    assert!(mentions(&followed.problems, &key) && !mirror.path().join(&key).exists());
    let takeover = Wanted { borrows: true, ..wanted(&second, &into) };
    restore(&takeover).await.unwrap();
    assert!(into.with_behind(second.clone()).bring_over(bring_verified, |_| {}).await.is_err());
    assert!(into.head(&key).await.is_err() && keys_of(&into, Item::Segment, MAIN).await.len() == 1);
    cluster.copier(&second).copy(false).await.unwrap();
    restore(&takeover).await.unwrap();
    assert_eq!(into.get(&key, SIZE).await.unwrap(), LAYER, "a replaced object is not borrowed");
}
