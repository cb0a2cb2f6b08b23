//! The encryption keys of a backup.
//!
//! Keys are listed after all other objects, and are created before the objects that need them. So an inventory has the
//! key of each of its objects. It has those of deleted projects too, so that a new operator key opens older backups.

use std::collections::{BTreeMap, BTreeSet};

use ogel_ids::TenantId;
use ogel_object_store::{
    ObjectInfo, ObjectStore, StoreError,
    encryption::{KeyName, Scope},
};
use pageserver::remote::encryption::tenants;

use super::{
    carrier::Carrier,
    inventory::{Inventory, Objects},
    survey::Depth,
};

async fn list(store: &ObjectStore, scope: Scope) -> Result<Objects, StoreError> {
    Ok(store.list_all(&scope.directory()).await?.into_iter().map(|one| (one.key, one.size_bytes)).collect())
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
    for (name, defect) in carrier.carry_available(&keys).await? {
        keys.remove(&name);
        inventory.problems.extend(KeyName::parse(&name).map(|_| format!("the encryption key {name} {defect}")));
    }
    let present: BTreeSet<_> =
        keys.keys().filter_map(|name| KeyName::parse(name)).map(|key| (key.scope, key.id)).collect();
    for (name, size) in earlier.into_values().flatten() {
        let Some(key) = KeyName::parse(&name).filter(|key| !present.contains(&(key.scope, key.id))) else { continue };
        // The keys of a deleted project may have been erased.
        if !matches!(key.scope, Scope::Tenant(tenant) if !inventory.tenants.contains_key(&tenant)) {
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
    for (name, size) in inventory.control.iter().filter(|(name, _)| !name.ends_with(".wal")) {
        match carrier.to.key_number(&ObjectInfo { key: name.clone(), size_bytes: *size, modified_unix_s: 0 }).await {
            Ok(0) | Err(StoreError::NotFound { .. }) => return Ok(false),
            number => number?,
        };
    }
    Ok(true)
}

/// Adds the keys that were rewrapped after `chosen` was taken. Pure.
pub fn add_rewrapped(chosen: &mut Inventory, newest: &Inventory) {
    let identity = |name: &String| KeyName::parse(name).map(|key| (key.scope, key.id));
    let needed: BTreeSet<_> = chosen.keys.keys().filter_map(identity).collect();
    let later = newest.keys.iter().filter(|(name, _)| identity(name).is_some_and(|key| needed.contains(&key)));
    chosen.keys.extend(later.map(|(name, size)| (name.clone(), *size)));
}
