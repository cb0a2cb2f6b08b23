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
use pageserver::keyspace::Timestamp;

use super::{
    carrier::Carrier,
    inventory::{Inventory, Objects},
    readers::unix_s,
    scrub,
    variants::Origin,
    with_progress,
};

/// File in the mirror with the time of its last verification.
const VERIFIED_AT: &str = "verified-at";

/// Has the folder hold the intact objects of this copy, and no others.
pub async fn fill(folder: &Path, from: &ObjectStore, copy: &Inventory, shows_progress: bool) -> anyhow::Result<()> {
    let args = RemoteArgs { remote_timeout_s: 20, ..RemoteArgs::default() };
    let mirror = ObjectStore::open(&args, folder, StoreMetrics::default())?;
    Origin::of(copy).switch_to(&mirror, folder).await?;
    let (mut objects, now, file) = (copy.sizes(), Timestamp::now(), folder.join(VERIFIED_AT));
    let since = fs::read_to_string(&file).ok().and_then(|text| text.parse().ok()).unwrap_or(Timestamp(0));
    let due = scrub::due(&objects, (since, now), scrub::PERIOD_DAYS);
    // An interrupted run may have left corrupt objects.
    let mut trusted = mirror.list_all("").await?;
    trusted.retain(|object| !due.contains_key(&object.key) && object.modified_unix_s <= unix_s(since));
    let trusted = trusted.into_iter().map(|object| (object.key, object.size_bytes)).collect();
    let carrier = Carrier::for_restore(from, &mirror, Some(copy), trusted);
    // The restore reads what is missing here from the backup again, and reports it.
    with_progress(carrier.carry_available(&objects), &carrier, shows_progress).await?;
    objects.retain(|key, _| !carrier.is_corrupt(key));
    let listed = mirror.list_all("").await?.into_iter().map(|object| object.key);
    mirror.delete_all(listed.filter(|key| Item::of(key).is_some() && !objects.contains_key(key))).await?;
    Ok(durable_file::replace(&file, now.to_string().as_bytes())?)
}

/// Gives a store in a folder those objects of this copy that the mirror has. What cannot be linked is left to be
/// copied. Returns the objects that were linked.
pub fn link(mirror: &Path, into: &ObjectStore, copy: &Inventory) -> anyhow::Result<Objects> {
    let mut linked = Objects::new();
    let Some(into) = into.url().strip_prefix("file://").map(Path::new) else { return Ok(linked) };
    let mut changed = BTreeSet::<PathBuf>::new();
    let (held, wanted) = (Origin::load(mirror)?, Origin::of(copy));
    for (key, size) in copy.objects().filter(|(key, _)| held.agrees_with(&wanted, key)) {
        let (from, to) = (mirror.join(key), into.join(key));
        let Some(folder) = to.parent().filter(|_| from.metadata().is_ok_and(|file| file.len() == *size)) else {
            continue;
        };
        if changed.insert(folder.to_owned()) {
            durable_file::create_folders(folder).with_context(|| format!("could not create {}", folder.display()))?;
        }
        // The object may exist already, or the mirror may be on another file system.
        linked.extend(fs::hard_link(&from, &to).is_ok().then(|| (key.clone(), *size)));
    }
    changed.iter().try_for_each(|folder| durable_file::sync_folder(folder))?;
    Ok(linked)
}
