//! What reaches the object store: early uploads of layers, and manifest bases.

use futures::FutureExt;

use super::*;
use crate::{
    branch::delete::delete_bases,
    manifest::codec,
    remote::{AttachError, GoneLayer, UploadError, layout::LogPlace},
};

fn lease() -> Edit {
    Edit::LeaseAdded { id: "lease".into(), lease: Lease { lsn: START, expires_s: 1 } }
}

impl World {
    /// Also returns a layer that no edit lists, like the output of a job.
    fn with_unlisted_layer() -> (World, [Arc<StoredLayer>; 1]) {
        let world = World::loaded(ROOMY);
        let lsns = LsnRange { start: START, end: START };
        let (timeline, name) = (&world.timelines[0], world.tenant.name_layer(START));
        let writer = timeline.create_layer(name, Packing::Dense).unwrap();
        let layer = timeline.finish_layer(name, writer, (LayerKind::Image, lsns, KeyRange::ALL), |_| 0).unwrap();
        world.runtime.block_on(timeline.published().durable()).unwrap();
        (world, [layer])
    }

    fn has_object(&self, layer: &StoredLayer) -> bool {
        self.runtime.block_on(self.remote.head(&self.timelines[0].store().layer_key(layer.desc.name))).is_ok()
    }
}

#[test]
fn a_job_uploads_nothing_while_its_tenant_is_paused_or_fenced() {
    let (world, layers) = World::with_unlisted_layer();
    let uploads = || {
        world.timelines[0].store().upload_early(&layers, &|| false).keep();
        world.has_object(&layers[0])
    };
    world.tenant.pause();
    assert!(!uploads());
    world.tenant.resume();
    world.runtime.block_on(TenantStore::attach(&world.remote, TENANT, FIRST_OWNER, Insistence::IfOurs)).unwrap();
    assert!(!uploads());
}

#[test]
fn only_an_abandoned_job_deletes_its_uploads() {
    let (world, layers) = World::with_unlisted_layer();
    let upload = world.timelines[0].store().upload_early(&layers, &|| false);
    assert!(world.has_object(&layers[0]));
    drop(upload);
    world.wait_for_deletions(0);
}

#[test]
fn a_file_is_uploaded_while_its_job_continues_and_deleted_if_that_fails() {
    let (world, [layer]) = World::with_unlisted_layer();
    let outcome = world.timelines[0].store().upload_during(&|| false, |upload| -> anyhow::Result<()> {
        upload(&layer);
        let deadline = std::time::Instant::now() + Duration::from_secs(20);
        while layer.uploaded_early.get().is_none() && std::time::Instant::now() < deadline {
            std::thread::yield_now();
        }
        anyhow::ensure!(!world.has_object(&layer), "the next file could not be written");
        Ok(())
    });
    assert!(outcome.is_err(), "the upload has waited for the job");
    drop(outcome);
    world.wait_for_deletions(0);
}

#[test]
fn a_job_whose_output_is_corrupted_fails_without_stopping_the_queue() {
    let (world, layers) = World::with_unlisted_layer();
    corruption::flip_bit(layers[0].file.path());
    let store = world.timelines[0].store();
    assert!(store.upload_early(&layers, &|| false).unless_corrupt().is_err());
    assert!(!world.has_object(&layers[0]) && store.failure().is_none());
}

#[test]
fn an_early_upload_to_a_directory_that_was_replaced_is_repeated() {
    let (world, layers) = World::with_unlisted_layer();
    layers[0].uploaded_early.set(Some((1, 1))).unwrap();
    world.runtime.block_on(world.timelines[0].publish(&lease(), &layers, None).unwrap().durable()).unwrap();
    assert!(world.has_object(&layers[0]));
}

#[test]
fn manifest_edits_count_against_the_limit_of_the_upload_queue() {
    let world = World::new(None);
    world.tenant.pause();
    world.timelines[0].publish(&lease(), &[], None).unwrap();
    assert_eq!(world.timelines[0].store().queued_bytes(), lease().encode().len() as u64);
}

#[test]
fn a_timeline_with_a_queued_edit_is_not_at_rest() {
    let world = World::new(None);
    world.timelines[0].ingest.lock().unwritten = true;
    assert!(world.timelines[0].is_at_rest());
    world.tenant.pause();
    world.timelines[0].publish(&lease(), &[], None).unwrap();
    assert!(!world.timelines[0].is_at_rest());
}

#[test]
fn orphans_are_deleted_although_compaction_replaces_an_inherited_layer_meanwhile() {
    deletes_an_orphan_and_a_replaced_layer(Faults::new(|operation, key| {
        (operation == "list" && key.contains("/layers")).then_some(Fault::Delay(Duration::from_millis(200)))
    }));
}

#[test]
fn a_failed_deletion_is_repeated_without_a_restart() {
    let refused = parking_lot::Mutex::new(std::collections::HashSet::new());
    deletes_an_orphan_and_a_replaced_layer(Faults::new(move |operation, key| {
        let is_layer_deletion = operation == "delete" && key.contains("/layers");
        (is_layer_deletion && refused.lock().insert(key.to_owned())).then_some(Fault::Denied)
    }));
}

fn deletes_an_orphan_and_a_replaced_layer(faults: Arc<Faults>) {
    let (world, orphan) = World::with_unlisted_layer();
    world.timelines[0].store().upload_early(&orphan, &|| false).keep();
    let slow = world.remote.with_faults_for_tests(faults);
    world.runtime.block_on(async {
        let tenant = TenantStore::attach(&slow, TENANT, FIRST_OWNER, Insistence::IfOurs).await.unwrap();
        let (store, manifest) = TimelineStore::open(&tenant, timeline_id(0)).await.unwrap().unwrap();
        let name = *manifest.layers.keys().next().unwrap();
        let gone = GoneLayer { name, readers: std::sync::Weak::new(), not_before: None };
        store.publish(&lease(), &manifest, Vec::new(), vec![gone]).durable().await.unwrap();
        let deleted = async {
            for name in [name, orphan[0].desc.name] {
                while world.remote.head(&store.layer_key(name)).await.is_ok() {
                    tokio::task::yield_now().await;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(20), deleted).await.unwrap();
    });
}

#[test]
fn an_invalid_manifest_never_replaces_the_stored_log() {
    let mut world = World::loaded(ROOMY);
    let timeline = world.timelines[0].clone();
    timeline.manifest.lock().start_lsn = Lsn::MAX;
    let invalid = Manifest { timeline: timeline_id(1), ..timeline.manifest() };
    assert!(world.runtime.block_on(TimelineStore::create(&world.tenant, invalid)).is_err());
    let commit = |_| world.runtime.block_on(timeline.publish(&lease(), &[], None).unwrap().durable());
    assert!(matches!((0..layout::EDITS_PER_BASE).try_for_each(commit), Err(UploadError::Unreadable(_))));
    drop(timeline);
    world.crash();
    world.check(0).unwrap();
}

#[test]
fn a_deletion_can_be_resumed_after_any_base_of_a_differential_chain() {
    let mut world = World::loaded(LevelLimits { stack_bytes: 400, ..LEVELS });
    let (timeline, id, generation) = (world.timelines[0].clone(), timeline_id(0), world.tenant.generation);
    let load = |world: &World| {
        world.runtime.block_on(timeline.published().durable()).unwrap();
        world.runtime.block_on(manifest_log::load(&world.remote, TENANT, id, generation)).unwrap()
    };
    let has_chain = (0..200).any(|_| {
        world.churn(0, 1);
        load(&world).unwrap().places().get(1).is_some_and(LogPlace::is_base)
    });
    assert!(has_chain);
    timeline.publish(&Edit::State { state: TimelineState::Deleting }, &[], None).unwrap();
    let last = load(&world).unwrap().last;
    // Each attempt deletes one base at most.
    for attempt in 1.. {
        let deletions = AtomicU64::new(0);
        let failing = world.remote.clone().with_faults_for_tests(Faults::new(move |operation, _| {
            (operation == "delete" && deletions.fetch_add(1, Ordering::Relaxed) > 0).then_some(Fault::Denied)
        }));
        let is_done = world.runtime.block_on(delete_bases(&failing, TENANT, id, last)).is_ok();
        match load(&world) {
            Some(loaded) => assert_eq!(loaded.manifest.state, TimelineState::Deleting),
            None => return assert!(is_done && attempt > 2),
        }
    }
}

#[tokio::test]
async fn a_missing_parent_base_is_an_error_unless_a_newer_base_has_replaced_it() {
    for is_replaced in [true, false] {
        let (manifest, store) = (codec::tests::sample(), ObjectStore::memory(StoreMetrics::default()));
        let (tenant, timeline, generation) = (manifest.tenant, manifest.timeline, Generation(1));
        let key = move |sequence| layout::manifest(tenant, timeline, LogPlace { generation, sequence });
        store.put_new(&key(128), manifest.encode()).await.unwrap();
        store.put_new(&key(192), codec::encode_differential(&[])).await.unwrap();
        let writer = store.clone();
        let reader = store.with_faults_for_tests(Faults::new(move |operation, name| {
            let prune = async {
                if is_replaced {
                    writer.put_new(&key(256), manifest.encode()).await.unwrap();
                }
                writer.delete(&key(128)).await.unwrap();
            };
            if operation == "get" && name.ends_with(&key(192)) {
                tokio::task::unconstrained(prune).now_or_never().unwrap();
            }
            None
        }));
        match manifest_log::load(&reader, tenant, timeline, generation).await {
            Ok(loaded) => assert_eq!(loaded.map(|loaded| loaded.last.sequence), Some(256)),
            Err(error) => assert!(!is_replaced && matches!(error, AttachError::Damaged { .. }), "{error}"),
        }
    }
}
