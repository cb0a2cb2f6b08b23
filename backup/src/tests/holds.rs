//! Holds, between a backup and the pageserver's deletions (H148).

use ogel_ids::FolderId;
use pageserver::remote::{
    TenantStore,
    backup_holds::Needs,
    claim::{Claimant, Insistence},
};
use tokio::time::{Instant, sleep};

use super::*;
use crate::holds::Holder;

const MINUTE: Duration = Duration::from_secs(60);

async fn pageserver_of(store: &ObjectStore) -> Arc<TenantStore> {
    let claimant = Claimant { node_id: NodeId(1), folder_id: FolderId::from_bytes([1; 16]) };
    TenantStore::attach(store, TENANT, claimant, Insistence::IfOurs).await.unwrap()
}

fn layer_key(sequence: u32) -> String {
    layout::layer(TENANT, MAIN, LayerName { end_lsn: START, generation: Generation(1), sequence })
}

fn segment_key(number: u64) -> String {
    format!("{}/{}.zst", Item::Segment.of_timeline(TENANT, MAIN), Lsn(number * SIZE).segment_file_name(SIZE))
}

/// The whole minutes that the deletion of a layer takes.
async fn minutes_to_delete(pageserver: &TenantStore, sequence: u32) -> u64 {
    let began = Instant::now();
    assert!(pageserver.delete_after_backups(MAIN, &[layer_key(sequence)]).await.unwrap());
    began.elapsed().as_secs() / 60
}

#[tokio::test(start_paused = true)]
async fn a_hold_covers_only_what_its_backup_needs() {
    let store = memory();
    let (pageserver, holder) = (pageserver_of(&store).await, Holder::new(Some(&store), TENANT, MAIN));
    let keys = [layer_key(5), layer_key(6), segment_key(255), segment_key(256), layout::manifests(TENANT, MAIN)];
    let held = async |timeline| {
        let mut held = Vec::new();
        for key in keys.chunks(1) {
            held.push(pageserver.is_held_by_backup(timeline, key).await.unwrap());
        }
        held
    };
    assert!(holder.hold_everything().await);
    assert_eq!((held(MAIN).await, held(DEV).await), (vec![true; 5], vec![false; 5]));
    holder.narrow(Needs::of([layer_key(2), layer_key(5), segment_key(256), segment_key(300)].iter())).await;
    assert_eq!(held(MAIN).await, [true, false, false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_a_running_backup_but_not_for_later_or_dead_ones() {
    let store = memory();
    let pageserver = pageserver_of(&store).await;
    let [first, second] = [(); 2].map(|()| Holder::new(Some(&store), TENANT, MAIN));
    assert!(first.hold_everything().await);
    let backups = async {
        // The second one begins before the first one ends, and is killed.
        first
            .during(async {
                sleep(90 * MINUTE).await;
                second.hold_everything().await
            })
            .await;
    };
    assert_eq!(tokio::join!(minutes_to_delete(&pageserver, 1), backups).0, 90);
    assert_eq!([minutes_to_delete(&pageserver, 2).await, minutes_to_delete(&pageserver, 3).await], [10, 0]);
    assert_eq!(store.list_all("backup-markers").await.unwrap(), []);
}

/// The manifest is replaced while each layer is read, as on a busy timeline.
#[tokio::test]
async fn a_backup_with_read_access_only_outlives_its_manifest() {
    let (cluster, second) = (Cluster::new(), memory());
    let changed = cluster.clone();
    let read_only = cluster.store().with_faults_for_tests(Faults::new(move |operation, key| {
        if Item::of(key) == Some(Item::Layer) {
            changed.0.lock().restart();
        }
        (!["get", "head", "list"].contains(&operation)).then_some(Fault::Denied)
    }));
    let mut copier = Copier::new(read_only.clone(), second.clone(), cluster.clone());
    assert!(copier.copy(false).await.unwrap().problems.is_empty());
    assert_eq!(whole_copies(&second).await, 1);

    let holder = Holder::new(Some(&read_only), TENANT, MAIN);
    assert!(!holder.hold_everything().await && holder.hint().await.contains("backup-markers/"));
}
