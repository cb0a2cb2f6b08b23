//! Finds the objects of a tenant that are unencrypted or have a replaced key, and rewrites those that hold WAL.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{
    ObjectInfo, ObjectStore, StoreError,
    encryption::{KeyName, Scope, split_key_number},
    item::Item,
};
use wal_decoder::packed;

use super::{AttachError, NewestClaim, layout, manifest_log};
use crate::failpoints;

/// An object that is to be rewritten.
#[derive(Debug, Clone)]
pub struct Outdated {
    pub timeline: TimelineId,
    pub object: ObjectInfo,
    /// 0 if it is not encrypted.
    pub key_number: u32,
}

/// The state of a tenant's encryption, as the object store shows it.
#[derive(Debug, Default)]
pub struct Survey {
    pub keys: Vec<KeyName>,
    /// `false` once the project has been deleted permanently.
    pub has_timelines: bool,
    pub outdated: Vec<Outdated>,
    /// The numbers of the keys that objects need, and that the store lacks.
    pub missing_keys: BTreeSet<u32>,
}

impl Survey {
    /// Objects with a lower key number are outdated.
    pub fn oldest_number(&self) -> u32 {
        self.keys.iter().map(|name| name.oldest_number).fold(1, u32::max)
    }

    /// Needs no operator key, and writes nothing.
    pub async fn of(store: &ObjectStore, tenant: TenantId) -> Result<Self, AttachError> {
        let mut survey = Self { keys: store.key_names(Scope::Tenant(tenant)).await?, ..Self::default() };
        let generation = NewestClaim::find(store, tenant).await?.owner().generation;
        let oldest_number = survey.oldest_number();
        for timeline in store.folders(&layout::timelines(tenant)).await?.iter().filter_map(|name| name.parse().ok()) {
            let mut objects = store.list_all(&layout::timeline(tenant, timeline)).await?;
            survey.has_timelines |= objects.iter().any(|object| Item::of(&object.key) == Some(Item::Manifest));
            let layers = match manifest_log::load(store, tenant, timeline, generation).await {
                Ok(Some(loaded)) => loaded.manifest.layers,
                Ok(None) | Err(AttachError::Damaged { .. }) => BTreeMap::new(),
                Err(error) => return Err(error),
            };
            // A layer whose object is lost may still have a local file.
            let listed: BTreeSet<String> = objects.iter().map(|object| object.key.clone()).collect();
            let named = layers.values().map(|desc| ObjectInfo {
                key: layout::layer(tenant, timeline, desc.name),
                size_bytes: desc.size_bytes,
                modified_unix_s: 0,
            });
            objects.extend(named.filter(|object| !listed.contains(&object.key)));
            for object in objects.into_iter().filter(|object| has_user_data(&object.key)) {
                let listed = object.key.rsplit('/').next().and_then(|name| layers.get(&name.parse().ok()?));
                let key_number = match listed {
                    Some(desc) => desc.key_number,
                    None => match store.key_number(&object).await {
                        Err(StoreError::NotFound { .. }) => continue,
                        number => number?,
                    },
                };
                survey.missing_keys.extend((key_number > 0).then_some(key_number));
                survey.outdated.extend((key_number < oldest_number).then_some(Outdated {
                    timeline,
                    object,
                    key_number,
                }));
            }
        }
        if !survey.missing_keys.iter().all(|number| survey.keys.iter().any(|name| name.id.number == *number)) {
            survey.keys = store.key_names(Scope::Tenant(tenant)).await?; // one may have been created meanwhile
        }
        survey.missing_keys.retain(|number| survey.keys.iter().all(|name| name.id.number != *number));
        Ok(survey)
    }
}

fn has_user_data(name: &str) -> bool {
    matches!(Item::of(name), Some(Item::Layer | Item::Segment | Item::Tail | Item::WalPrefix))
}

/// All tenants that have a directory in the store, including deleted ones.
pub async fn tenants(store: &ObjectStore) -> Result<Vec<TenantId>, StoreError> {
    Ok(store.folders(layout::TENANTS).await?.iter().filter_map(|name| name.parse().ok()).collect())
}

/// Stores the WAL of an object under the current key, and deletes the object once the copy has been read back.
pub async fn reencrypt_wal(store: &ObjectStore, object: &ObjectInfo) -> anyhow::Result<()> {
    let content = match store.get(&object.key, object.size_bytes).await {
        Err(StoreError::NotFound { .. }) => return Ok(()),
        stored => store.decrypt(&object.key, stored?).await?,
    };
    let copy = match store.put_encrypted(split_key_number(&object.key).0, content.clone()).await {
        // A safekeeper may have compressed the same WAL differently.
        Ok(name) | Err(StoreError::AlreadyExists { key: name }) => name,
        Err(error) => return Err(error.into()),
    };
    ensure!(split_key_number(&copy).1 > split_key_number(&object.key).1, "no newer key for {}", object.key);
    failpoints::reach(failpoints::WAL_REENCRYPTED);
    let stored = match store.head(&copy).await {
        // It was a tail, and a longer one has replaced both.
        Err(StoreError::NotFound { .. }) => return Ok(()),
        found => store.get(&copy, found?.size_bytes).await?,
    };
    let copied = store.decrypt(&copy, stored).await?;
    let wal = |object: &[u8]| packed::unpack(object, packed::wal_bytes(object).ok()?).ok();
    let is_same = copied == content || wal(&copied).is_some_and(|copied| Some(copied) == wal(&content));
    ensure!(is_same, "{copy} differs from {}, so both are kept: run `safekeeper archive check`", object.key);
    Ok(store.delete(&object.key).await?)
}
