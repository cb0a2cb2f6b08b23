//! Finds the extension bundles that a catalog needs and the object store has lost.
//!
//! A backup may lack the key of the catalog, so the control plane publishes a reference to each bundle.

use ogel_object_store::{
    ObjectStore, StoreError,
    item::{self, Item},
};

use super::inventory::Objects;

const MAX_REFERENCE_BYTES: u64 = 1024;

/// Returns the keys of the lost bundles, and adds those that a late listing has omitted to `found`.
pub async fn find(store: &ObjectStore, references: &[String], found: &mut Objects) -> Result<Vec<String>, StoreError> {
    let mut lost = Vec::new();
    for reference in references {
        let id = item::referenced_bundle(reference);
        if found.keys().any(|key| key.rsplit('/').next() == id) {
            continue;
        }
        // The removal of an extension deletes the reference before the bundle.
        let key = match store.get(reference, MAX_REFERENCE_BYTES).await {
            Err(error) if error.is_not_found() => continue,
            content => String::from_utf8_lossy(&content?).into_owned(),
        };
        if Item::of(&key) != Some(Item::Extension) {
            lost.push(reference.clone());
            continue;
        }
        match store.head(&key).await {
            Err(error) if error.is_not_found() => lost.push(key),
            object => drop(found.insert(key, object?.size_bytes)),
        }
    }
    Ok(lost)
}
