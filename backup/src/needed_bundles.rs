//! Finds the extension bundles that the catalogs need.
//!
//! A backup may lack the key of a catalog, so the control plane publishes a reference to each bundle.

use std::collections::BTreeSet;

use ogel_object_store::{
    ObjectStore, StoreError,
    item::{self, EXTENSIONS, Item},
};

use super::inventory::Objects;

const MAX_REFERENCE_BYTES: u64 = 1024;

/// Returns their keys, and adds those that a late listing has omitted to `found`.
pub async fn find(
    store: &ObjectStore,
    references: &[String],
    found: &mut Objects,
) -> Result<BTreeSet<String>, StoreError> {
    let mut needed = BTreeSet::new();
    for reference in references {
        let Some((catalog, id)) = reference.split('/').nth(1).zip(item::referenced_bundle(reference)) else { continue };
        let is_bundle = |key: &String| Item::of(key) == Some(Item::Extension) && key.ends_with(id);
        // A bundle is in another directory only if its catalog was renamed.
        let usual = format!("{EXTENSIONS}/{catalog}/{id}");
        if found.contains_key(&usual) {
            needed.insert(usual);
            continue;
        }
        // The removal of an extension deletes the reference before the bundle.
        let key = match store.get(reference, MAX_REFERENCE_BYTES).await {
            Err(error) if error.is_not_found() => continue,
            content => String::from_utf8(content?.to_vec()).ok().filter(is_bundle).unwrap_or(usual),
        };
        match store.head(&key).await {
            Err(error) if error.is_not_found() => {}
            object => _ = found.insert(key.clone(), object?.size_bytes),
        }
        needed.insert(key);
    }
    Ok(needed)
}
