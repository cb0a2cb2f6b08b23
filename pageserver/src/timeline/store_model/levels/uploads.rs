//! What reaches the object store: early uploads of layers, and manifest bases.

use futures::FutureExt;

use super::*;
use crate::{
    manifest::codec,
    remote::{AttachError, UploadError, layout::LogPlace},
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
