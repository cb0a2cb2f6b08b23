//! Layers that an earlier process has left: uploaded and never named, or replaced and not deleted.
//!
//! No clock is needed to find them (H47). A layer's name has its writer's generation, only its own timeline's manifest
//! can name it, and whoever comes after us continues our log. So what an earlier generation wrote and our first base
//! does not name will never be named. A predecessor that still runs may read it for a while, though (H89).

use std::collections::BTreeSet;

use ogel_ids::Generation;
use ogel_object_store::{ObjectInfo, item::Item};

use super::{AttachError, TenantStore};
use crate::{layer::desc::LayerName, manifest::Manifest};

/// Deletes them. `first_base` is durable, and the tenant was ours after that.
pub(super) async fn clear(tenant: &TenantStore, first_base: &Manifest) -> Result<(), AttachError> {
    let listed = tenant.store.list_all(&Item::Layer.of_timeline(tenant.tenant, first_base.timeline)).await?;
    let orphans = orphans(&listed, &first_base.layers.keys().copied().collect(), tenant.generation);
    if orphans.is_empty() || !tenant.outlast_predecessor().await {
        return Ok(());
    }
    tenant.confirm().await?;
    let keys: Vec<String> = orphans.iter().map(|object| object.key.clone()).collect();
    if !tenant.delete_after_backups(first_base.timeline, &keys).await? {
        return Ok(());
    }
    let bytes: u64 = orphans.iter().map(|object| object.size_bytes).sum();
    let (timeline, layers) = (first_base.timeline, orphans.len());
    tracing::info!(tenant = %tenant.tenant, %timeline, layers, bytes, "deleted orphaned layers left by earlier processes");
    Ok(())
}

/// None while a layer that is named is not there: then the manifest may be an old one whose last edits are missing, and
/// what those name is all that is left of the data (H48).
fn orphans<'a>(listed: &'a [ObjectInfo], named: &BTreeSet<LayerName>, ours: Generation) -> Vec<&'a ObjectInfo> {
    let name_of = |object: &ObjectInfo| object.key.rsplit('/').next()?.parse::<LayerName>().ok();
    let there: BTreeSet<LayerName> = listed.iter().filter_map(name_of).collect();
    if !named.is_subset(&there) {
        return Vec::new();
    }
    let is_orphan = |name: LayerName| name.generation < ours && !named.contains(&name);
    listed.iter().filter(|object| name_of(object).is_some_and(is_orphan)).collect()
}

#[cfg(test)]
mod tests {
    use ogel_ids::Lsn;

    use super::*;

    #[test]
    fn generations_decide_and_a_manifest_that_lacks_layers_does_not() {
        let name = |generation, sequence| LayerName { end_lsn: Lsn(8), generation: Generation(generation), sequence };
        let object = |name: String| ObjectInfo { key: format!("layers/{name}"), size_bytes: 1, modified_unix_s: 0 };
        let names = [name(1, 0), name(1, 1), name(2, 0), name(3, 0)].map(|name| name.to_string());
        let listed: Vec<ObjectInfo> = names.into_iter().chain(["notes.txt".to_owned()]).map(object).collect();
        assert_eq!(orphans(&listed, &[name(1, 0)].into(), Generation(2)), [&listed[1]], "2 and 3 may be on their way");
        assert!(orphans(&listed, &[name(1, 0), name(1, 7)].into(), Generation(2)).is_empty());
    }
}
