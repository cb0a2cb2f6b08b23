//! The encryption keys of a backup.
//!
//! Keys are listed after all other objects, and are created before the objects that need them. So an inventory has the
//! key of each of its objects. It has those of deleted projects too, so that a new operator key opens older backups.

use std::collections::{BTreeMap, BTreeSet};

use ogel_ids::TenantId;
use ogel_object_store::{
    ObjectInfo, ObjectStore, StoreError,
    encryption::{KeyName, Scope, erased_tenant, split_key_number},
    item,
};
use pageserver::{
    manifest::Manifest,
    remote::encryption::{key_of, tenants},
};

use super::{
    carrier::Carrier,
    inventory::{Inventory, Objects},
    survey::Depth,
};

async fn list(store: &ObjectStore, scope: Scope) -> Result<Objects, StoreError> {
    Ok(store.list_all(&scope.directory()).await?.into_iter().map(|one| (one.key, one.size_bytes)).collect())
}

fn erased_among(cluster_keys: &Objects) -> BTreeSet<Scope> {
    cluster_keys.keys().filter_map(|name| erased_tenant(name)).map(Scope::Tenant).collect()
}

/// The tenants whose keys were erased.
pub async fn erased_tenants(store: &ObjectStore) -> Result<BTreeSet<Scope>, StoreError> {
    Ok(erased_among(&list(store, Scope::Cluster).await?))
}

/// The numbers of the cluster's keys that the catalog or `ogel.json` needs, and that the store lacks.
pub async fn missing_cluster_keys(store: &ObjectStore) -> Result<BTreeSet<u32>, StoreError> {
    let mut needed = BTreeSet::new();
    let objects = store.list_all(item::CONTROL).await?;
    for object in objects.iter().filter(|object| object.key.ends_with(".base") || object.key.ends_with(".json")) {
        needed.extend(key_of(store, object).await?);
    }
    // A key is created before the objects that need it.
    let stored: BTreeSet<_> = store.key_names(Scope::Cluster).await?.iter().map(|name| name.id).collect();
    Ok(needed.difference(&stored).map(|id| id.number).collect())
}

/// Removes the erased keys from objects that are to be verified, so that none is taken for lost and copied again.
pub async fn without_erased(store: &ObjectStore, mut objects: Objects) -> Result<Objects, StoreError> {
    if objects.keys().any(|name| KeyName::parse(name).is_some()) {
        let erased = erased_tenants(store).await?;
        objects.retain(|name, _| KeyName::parse(name).is_none_or(|key| !erased.contains(&key.scope)));
    }
    Ok(objects)
}

/// The numbers of the keys that encrypt a timeline's layers and the WAL among `objects`. Pure.
pub fn numbers_in_use(manifest: &Manifest, objects: &Objects) -> BTreeSet<u32> {
    let of_layers = manifest.layers.values().map(|desc| desc.key_number);
    of_layers.chain(objects.keys().map(|name| split_key_number(name).1)).filter(|number| *number > 0).collect()
}

/// Whether an object of the backup may be encrypted with this key.
fn is_needed(inventory: &Inventory, key: KeyName) -> bool {
    let Scope::Tenant(tenant) = key.scope else { return true };
    let mut entries = inventory.tenants.get(&tenant).into_iter().flat_map(|tenant| tenant.timelines.values());
    entries.any(|entry| entry.key_numbers.as_ref().is_none_or(|numbers| numbers.contains(&key.id.number)))
}

/// Copies the keys, and enters them into an inventory that has all its other objects.
pub async fn back_up(
    carrier: &Carrier,
    (before, depth): (Option<&Inventory>, Depth),
    inventory: &mut Inventory,
) -> Result<(), StoreError> {
    let (store, mut earlier) = (&carrier.from, BTreeMap::<Scope, Objects>::new());
    for (name, size) in before.iter().flat_map(|before| &before.keys) {
        earlier.entry(Scope::of(name)).or_default().insert(name.clone(), *size);
    }
    let mut keys = list(store, Scope::Cluster).await?;
    if keys.is_empty() && earlier.is_empty() {
        return Ok(());
    }
    let erased = erased_among(&keys);
    let mut due: BTreeSet<TenantId> = inventory.tenants.keys().copied().collect();
    if let Some(before) = before.filter(|_| depth == Depth::Changes && earlier.get(&Scope::Cluster) == Some(&keys)) {
        due.retain(|id| before.tenants.get(id) != inventory.tenants.get(id));
        keys.extend(before.keys.clone());
    } else {
        due.extend(tenants(store).await?);
    }
    for tenant in due {
        keys.extend(list(store, Scope::Tenant(tenant)).await?);
    }
    // A writer of an earlier release may have stored an erased key again.
    keys.retain(|name, _| !erased.contains(&Scope::of(name)));
    for (name, defect) in carrier.carry_available(&keys).await? {
        keys.remove(&name);
        inventory.problems.extend(KeyName::parse(&name).map(|_| format!("the encryption key {name} {defect}")));
    }
    let present: BTreeSet<_> =
        keys.keys().filter_map(|name| KeyName::parse(name)).map(|key| (key.scope, key.id)).collect();
    for (name, size) in earlier.into_values().flatten() {
        let Some(key) = KeyName::parse(&name).filter(|key| !present.contains(&(key.scope, key.id))) else { continue };
        if is_needed(inventory, key) && !erased.contains(&key.scope) {
            let lost =
                format!("the primary object store has lost the encryption key {name}: copy it back from the backup");
            inventory.problems.push(lost);
            keys.insert(name, size);
        }
    }
    inventory.keys = keys;
    let mut timelines = inventory.tenants.values().flat_map(|tenant| tenant.timelines.values());
    inventory.is_encrypted =
        timelines.all(|entry| entry.is_encrypted) && are_catalogs_encrypted(carrier, inventory).await?;
    Ok(())
}

/// The changes after an encrypted base are encrypted too.
async fn are_catalogs_encrypted(carrier: &Carrier, inventory: &Inventory) -> Result<bool, StoreError> {
    for (name, size) in
        inventory.control.iter().filter(|(name, _)| name.starts_with(item::CONTROL) && !name.ends_with(".wal"))
    {
        let stored = ObjectInfo { key: carrier.stored_name(name), size_bytes: *size, modified_unix_s: 0 };
        match carrier.to.key_number(&stored).await {
            Ok(0) | Err(StoreError::NotFound { .. }) => return Ok(false),
            number => number?,
        };
    }
    Ok(true)
}

/// Adds those of the `later` objects that wrap a key of `chosen` again. Pure.
pub fn add_rewrapped(chosen: &mut Inventory, later: Objects) {
    let identity = |name: &String| KeyName::parse(name).map(|key| (key.scope, key.id));
    let needed: BTreeSet<_> = chosen.keys.keys().filter_map(identity).collect();
    chosen.keys.extend(later.into_iter().filter(|(name, _)| identity(name).is_some_and(|key| needed.contains(&key))));
}

/// The objects in `repository` that the operator key of `store` has wrapped last, in the scopes of `chosen`. For a
/// command, `rewrap` stores them there itself, so no inventory may name them yet.
pub async fn newest_wrapped(
    repository: &ObjectStore,
    store: &ObjectStore,
    chosen: &Inventory,
) -> Result<Objects, StoreError> {
    let mut found = Objects::new();
    for scope in chosen.keys.keys().map(|name| Scope::of(name)).collect::<BTreeSet<_>>() {
        let mut listed = list(repository, scope).await?;
        let names: Vec<KeyName> = listed.keys().filter_map(|name| KeyName::parse(name)).collect();
        found.extend(store.newest_wrapped(&names).iter().filter_map(|name| listed.remove_entry(&name.to_string())));
    }
    Ok(found)
}
