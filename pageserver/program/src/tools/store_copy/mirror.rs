//! A follower's folder with the objects of the newest copy, as they are there. The store of each copy that is opened
//! gets hard links to them, so an object crosses the network once and lies on the disk once.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_object_store::{ObjectStore, RemoteArgs, StoreMetrics, item::Item};
use ogel_service::durable_file;

use super::{carrier::Carrier, inventory::Objects, with_progress};

/// Has the folder hold these objects of `from`, and no others.
pub async fn fill(folder: &Path, from: &ObjectStore, objects: &Objects, shows_progress: bool) -> anyhow::Result<()> {
    let args = RemoteArgs { remote_timeout_s: 20, ..RemoteArgs::default() };
    let mirror = ObjectStore::open(&args, folder, StoreMetrics::default())?;
    let carrier = Carrier::new(from, &mirror).await?;
    with_progress(carrier.carry(objects), &carrier, shows_progress).await?;
    let listed = mirror.list_all("").await?.into_iter().map(|object| object.key);
    Ok(mirror.delete_all(listed.filter(|key| Item::of(key).is_some() && !objects.contains_key(key))).await?)
}

/// Gives a store in a folder those of the objects that the mirror has. What cannot be linked is left to be copied.
pub fn link(mirror: &Path, into: &ObjectStore, objects: &Objects) -> anyhow::Result<()> {
    let Some(into) = into.url().strip_prefix("file://").map(Path::new) else { return Ok(()) };
    let mut changed = BTreeSet::<PathBuf>::new();
    for (key, size) in objects {
        let (from, to) = (mirror.join(key), into.join(key));
        let Some(folder) = to.parent().filter(|_| from.metadata().is_ok_and(|file| file.len() == *size)) else {
            continue;
        };
        if changed.insert(folder.to_owned()) {
            durable_file::create_folders(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        }
        let _there_already_or_on_another_disk = fs::hard_link(&from, &to);
    }
    Ok(changed.iter().try_for_each(|folder| durable_file::sync_folder(folder))?)
}
