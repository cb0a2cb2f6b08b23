//! Detects an outdated `ogel.json`, and restores a lost one.
//!
//! An older file would silently turn off passwords and backups, or shorten the retention period. It is compared with
//! two copies. The local one is found without the file, which names the object store. The one in the object store
//! remains current if the whole cluster directory is replaced.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use anyhow::{Context, bail, ensure};
use ogel_ids::TenantId;
use ogel_object_store::ObjectStore;
use ogel_service::durable_file;
use serde_json::Value;
use tokio::time::timeout;

use super::{Cluster, VERSION, environment::Environment, stored};
use crate::{encryption, layout::Layout, progress::say};

/// The content that `ogel` last wrote to `ogel.json`.
const COPY: &str = "ogel.json.copy";
/// The number of the newest copy in the object store that this directory has written or accepted.
const STORED_NUMBER: &str = "ogel.json.stored";

/// Whether a file in the cluster directory belongs to this module.
pub fn is_own_file(name: &str) -> bool {
    let name = name.strip_suffix(".partial").map_or(name, |name| name.trim_start_matches('.'));
    [COPY, STORED_NUMBER].contains(&name)
}

fn copy_path(layout: &Layout) -> PathBuf {
    layout.root().join(COPY)
}

pub(super) fn write_copy(layout: &Layout, text: &[u8]) -> io::Result<()> {
    durable_file::replace_secret(&copy_path(layout), text)
}

fn read_copy(layout: &Layout) -> Option<Cluster> {
    Cluster::from_json(serde_json::from_slice(&fs::read(copy_path(layout)).ok()?).ok()?, None).ok()
}

/// Must be called before `ogel.json` is deleted on purpose.
pub fn remove_files(layout: &Layout) -> io::Result<()> {
    [COPY, STORED_NUMBER].into_iter().try_for_each(|name| match fs::remove_file(layout.root().join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
}

fn stored_number(layout: &Layout) -> Option<u32> {
    fs::read_to_string(layout.root().join(STORED_NUMBER)).ok()?.trim().parse().ok()
}

/// Records that this directory's settings are at least as new as the copy with this number.
pub fn set_stored_number(layout: &Layout, number: u32) -> io::Result<()> {
    if stored_number(layout) == Some(number) {
        return Ok(());
    }
    durable_file::replace_secret(&layout.root().join(STORED_NUMBER), number.to_string().as_bytes())
}

/// Whether the directory has the data of a cluster, but not its `ogel.json`.
pub fn is_lost(layout: &Layout) -> bool {
    let is_in_transition = layout.restoring().exists() || layout.taking_over().exists();
    !layout.config().exists() && !is_in_transition && !local_tenants(layout).is_empty()
}

fn local_tenants(layout: &Layout) -> BTreeSet<TenantId> {
    let nodes = ["pageserver", "safekeeper-1", "safekeeper-2", "safekeeper-3"].into_iter();
    let entries = nodes.filter_map(|node| fs::read_dir(layout.data(node).join("tenants")).ok()).flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Opens the object store, unless it is a directory that does not exist. That may be a missing volume (H31).
fn open_existing(layout: &Layout, environment: &Environment) -> anyhow::Result<Option<ObjectStore>> {
    let url = environment.remote().map_or_else(|| layout.remote_url(), str::to_owned);
    if url.strip_prefix("file://").is_some_and(|directory| fs::metadata(directory).is_err()) {
        return Ok(None);
    }
    stored::open_with_keys(layout, environment, &encryption::of_shell(layout)?).map(Some)
}

/// Writes a lost `ogel.json` again. No daemon may be running.
pub async fn restore_if_lost(layout: &Layout) -> anyhow::Result<()> {
    if !is_lost(layout) {
        return Ok(());
    }
    let path = layout.config();
    let (cluster, source) = match read_copy(layout) {
        Some(cluster) => (cluster, COPY),
        None => {
            let found = from_store(layout).await.with_context(|| {
                format!(
                    "could not restore the missing file {} from the object store; hint: set OGEL_REMOTE as when the \
                     cluster was created, or copy the file from a backup",
                    path.display()
                )
            });
            (found?, "the object store")
        }
    };
    cluster.save(layout)?;
    say(&format!("restored the missing file {} from {source}", path.display()));
    Ok(())
}

async fn from_store(layout: &Layout) -> anyhow::Result<Cluster> {
    ensure!(!layout.following().exists(), "the store of a follower has the settings of the original cluster");
    let store = open_existing(layout, &Environment::of_this_process()?)?.context("its directory does not exist")?;
    // The store can be shared with other clusters.
    for tenant in local_tenants(layout) {
        let Some(found) = stored::read(&store, tenant).await? else { continue };
        let json: Value = serde_json::from_slice(&found.text)?;
        ensure!(json["version"] == VERSION, "the copy is from another release");
        return Cluster::from_stored(&found.text);
    }
    bail!("it has no copy of the file")
}

/// The settings in which two versions of the file differ.
fn differences(one: &Cluster, other: &Cluster) -> Vec<&'static str> {
    let mut names = one.environment().differences(&other.environment());
    let others = [
        ("the tenant", one.tenant != other.tenant),
        ("--listen or --public-name", one.listen != other.listen),
        ("--follow", one.follows != other.follows),
        ("--suspend-after", one.sleep_after_s != other.sleep_after_s),
    ];
    names.extend(others.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name));
    names
}

/// As [`differences`], for a copy in the object store, which lacks the settings that are not confirmed yet.
fn differences_from_stored(cluster: &Cluster, stored: &Cluster) -> Vec<&'static str> {
    let confirmed = Cluster { started_with: None, ..cluster.clone() };
    if differences(cluster, stored).is_empty() { Vec::new() } else { differences(&confirmed, stored) }
}

fn refuse_differences(layout: &Layout, names: &[&str], copy: &str, accept: bool) -> anyhow::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let fact = format!("{} differs from {copy} in {}", layout.config().display(), names.join(", "));
    ensure!(
        accept,
        "{fact}, and is probably outdated; hint: to restore the newer settings, delete ogel.json and run `ogel \
         restart`, or keep the file with `ogel restart --accept-environment`"
    );
    say(&format!("warning: {fact}; using the file"));
    Ok(())
}

/// Refuses a file that is not the one that `ogel` last wrote, unless the user `accept`s it.
pub fn check_local_copy(layout: &Layout, file: &Cluster, accept: bool) -> anyhow::Result<()> {
    // The copy is written first, so after an interrupted save it has settings that never took effect.
    let is_interrupted = layout.config().with_extension("json.new").exists();
    let Some(copy) = read_copy(layout).filter(|_| !is_interrupted) else { return Ok(()) };
    refuse_differences(layout, &differences(file, &copy), COPY, accept)
}

/// The newest copy in the object store, with its number, if this directory has not seen it.
async fn unseen_copy(layout: &Layout, store: &ObjectStore, tenant: TenantId) -> anyhow::Result<Option<(u32, Cluster)>> {
    let known = stored_number(layout);
    // A restored cluster has changed the original's settings, and has not uploaded them yet.
    if known.is_none() && copy_path(layout).exists() || stored::newest_number(store, tenant).await? <= known {
        return Ok(None);
    }
    let Some(found) = stored::read(store, tenant).await? else { return Ok(None) };
    // A corrupt copy is replaced by the next upload.
    Ok(Cluster::from_stored(&found.text).ok().map(|cluster| (found.number, cluster)))
}

/// Refuses a file that is older than the copy in the object store that `environment` names, unless the user `accept`s
/// it. No daemon may be running.
pub async fn check_stored_copy(
    layout: &Layout,
    file: &Cluster,
    environment: &Environment,
    accept: bool,
) -> anyhow::Result<()> {
    if !file.created || file.follows.is_some() || layout.restoring().exists() || layout.taking_over().exists() {
        return Ok(());
    }
    let read = async {
        let Some(store) = open_existing(layout, environment)? else { return Ok(None) };
        unseen_copy(layout, &store, file.tenant).await
    };
    let (number, newer) = match timeout(stored::TIMEOUT, read).await.context("no response").and_then(|read| read) {
        Ok(Some(unseen)) => unseen,
        Ok(None) => return Ok(()),
        Err(error) => {
            say(&format!("warning: could not compare the saved settings with those in the object store: {error:#}"));
            return Ok(());
        }
    };
    let names = differences_from_stored(file, &newer);
    if !names.is_empty() && !accept {
        // From here on the local copy detects the old file, and restores it once the user has deleted it.
        write_copy(layout, &newer.file_text()?)?;
    }
    set_stored_number(layout, number)?;
    refuse_differences(layout, &names, "its copy in the object store", accept)
}

/// Refuses to replace a copy with other settings that this directory has not seen. That can happen if the object store
/// was unavailable when the cluster started.
pub async fn check_upload(layout: &Layout, store: &ObjectStore, cluster: &Cluster) -> anyhow::Result<()> {
    let Some((_, newer)) = unseen_copy(layout, store, cluster.tenant).await? else { return Ok(()) };
    let names = differences_from_stored(cluster, &newer).join(", ");
    ensure!(
        names.is_empty(),
        "the copy in the object store is newer, and differs in {names}; hint: run `ogel restart`"
    );
    Ok(())
}
