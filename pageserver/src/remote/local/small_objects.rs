//! Local copies of the objects without which a timeline's encrypted layer files could not be uploaded again: the
//! tenant's wrapped keys, and the encrypted WAL prefix. They are removed with those files.

use std::{collections::BTreeSet, fs, io, path::Path};

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{KeyName, Scope, split_key_number},
    item::Item,
};
use ogel_service::durable_file;

use crate::timeline::WAL_PREFIX_FILE;

const DIRECTORY: &str = "objects";
const MAX_KEY_BYTES: u64 = 1 << 20;

/// The file names of the copies in a timeline's directory. Blocks.
fn names(timeline: &Path) -> Vec<String> {
    let entries = fs::read_dir(timeline.join(DIRECTORY)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

fn is_wal_prefix(name: &str) -> bool {
    split_key_number(name).0 == WAL_PREFIX_FILE
}

/// Blocks.
pub(super) fn are_copied(timeline: &Path, key_numbers: &BTreeSet<u32>, has_wal_prefix: bool) -> bool {
    let names = names(timeline);
    let has_key = |number: &u32| names.iter().any(|name| name.starts_with(&format!("{number:08x}-")));
    key_numbers.iter().all(has_key) && (!has_wal_prefix || names.iter().any(|name| is_wal_prefix(name)))
}

/// Copies the objects as they are stored.
pub(super) async fn copy(
    store: &ObjectStore,
    (tenant, id): (TenantId, TimelineId),
    timeline: &Path,
    has_wal_prefix: bool,
) -> anyhow::Result<()> {
    let keys = store.key_names(Scope::Tenant(tenant)).await?;
    let mut wanted: Vec<(String, u64)> = keys.iter().map(|name| (name.to_string(), MAX_KEY_BYTES)).collect();
    if has_wal_prefix && !names(timeline).iter().any(|name| is_wal_prefix(name)) {
        let object = store.locate(&Item::WalPrefix.of_timeline(tenant, id)).await?;
        // An unencrypted one is about to be replaced.
        wanted.extend((split_key_number(&object.key).1 > 0).then_some((object.key, object.size_bytes)));
    }
    for (key, limit_bytes) in wanted {
        let directory = timeline.join(DIRECTORY);
        let path = directory.join(key.rsplit('/').next().unwrap_or_default());
        if path.exists() {
            continue;
        }
        let bytes = store.get(&key, limit_bytes).await?;
        let write = move || match fs::create_dir(&directory) {
            // The timeline was deleted meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            _ => durable_file::replace(&path, &bytes),
        };
        ogel_service::task::spawn_blocking(write).await??;
    }
    Ok(())
}

/// Uploads the keys that the store lacks under every wrapping, unless the tenant was erased.
pub async fn restore_keys(store: &ObjectStore, tenant: TenantId, timeline: &Path) -> Result<(), StoreError> {
    let (scope, names) = (Scope::Tenant(tenant), names(timeline));
    let parse = |file| Some((file, KeyName::parse(&format!("{}/{file}", scope.directory()))?));
    let mut copies: Vec<(&String, KeyName)> = names.iter().filter_map(parse).collect();
    if copies.is_empty() {
        return Ok(());
    }
    let stored = store.key_names(scope).await?;
    copies.retain(|(_, name)| stored.iter().all(|other| other.id != name.id));
    if copies.is_empty() || store.is_erased(scope).await? {
        return Ok(());
    }
    for (file, name) in copies {
        store.upload(&name.to_string(), &timeline.join(DIRECTORY).join(file)).await?;
        tracing::warn!(key = %name, "restored an encryption key that the object store had lost");
    }
    Ok(())
}

/// The copy of the encrypted WAL prefix. It has the file name of its object. Blocks.
pub fn wal_prefix(timeline: &Path) -> Option<std::path::PathBuf> {
    names(timeline).into_iter().find(|name| is_wal_prefix(name)).map(|name| timeline.join(DIRECTORY).join(name))
}

/// Blocks.
pub fn remove(timeline: &Path) -> io::Result<()> {
    match fs::remove_dir_all(timeline.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
