//! Records in the object store which bundles the catalog needs, so that backups and the scrub notice a lost one.

use std::collections::BTreeMap;

use control_plane_catalog::bundles::StoredBundle;
use ogel_object_store::{ObjectStore, StoreError, item};

/// Makes the references of `catalog` match `wanted`. A reference must be deleted before its entry in the catalog.
pub(super) async fn publish(objects: &ObjectStore, catalog: &str, wanted: &[StoredBundle]) -> Result<(), StoreError> {
    let mut missing: BTreeMap<_, _> = wanted.iter().map(|one| (one.id.as_str(), &one.object)).collect();
    let listed = objects.list_all(&item::catalog(catalog)).await?;
    for object in &listed {
        if item::referenced_bundle(&object.key).is_some_and(|id| missing.remove(id).is_none()) {
            objects.delete(&object.key).await?;
        }
    }
    for (id, key) in missing {
        objects.put_new(&item::bundle_reference(catalog, id), key.clone()).await?;
    }
    Ok(())
}
