//! The copy of `ogel.json` in the object store, from which `ogel restore` makes the file again. It includes the
//! endpoint cache, which names the local branches if the catalog is lost.
//!
//! ```text
//! control/cluster-TENANT/NNNNNNNN.json    the highest counts, and those before it are removed
//! ```

use std::{path::Path, time::Duration};

use anyhow::Context;
use clap::Parser;
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, RemoteArgs, StoreError, StoreMetrics,
    encryption::{KeySettings, Scope, envelope},
    item,
};
use ogel_process::ports;
use tokio::time::timeout;

use super::{Branch, Cluster, Platform, environment::Environment};
use crate::{encryption, layout::Layout};

/// How the names of these catalogs begin.
pub const PREFIX: &str = "cluster-";
/// A cluster also starts while its object store is unavailable.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BYTES: u64 = 256 << 20;

/// The keys of a bucket, which are not kept.
#[derive(Parser)]
struct Shell {
    #[command(flatten)]
    remote: RemoteArgs,
}

/// The first store of the cluster in this folder. A folder is made if it is missing.
pub fn open_store(layout: &Layout, environment: &Environment) -> anyhow::Result<ObjectStore> {
    open_with_keys(layout, environment, &encryption::of_services(layout))
}

/// The same with other encryption settings than those of the services.
pub fn open_with_keys(layout: &Layout, environment: &Environment, keys: &KeySettings) -> anyhow::Result<ObjectStore> {
    Ok(ObjectStore::open_with_keys(&remote_args(layout, environment)?, keys, Path::new("."), StoreMetrics::default())?)
}

/// Fails if the services could not use the store with this shell's credentials. An outage is no reason to fail.
pub async fn check_credentials(layout: &Layout, environment: &Environment) -> anyhow::Result<()> {
    let remote = remote_args(layout, environment)?;
    remote.check()?;
    if remote.remote.is_some_and(|url| url.starts_with("file:")) {
        return Ok(());
    }
    let store = open_with_keys(layout, environment, &KeySettings::default())?;
    match timeout(TIMEOUT, store.identity()).await {
        Ok(Err(error @ (StoreError::Refused { .. } | StoreError::TooLarge { .. }))) => Err(error.into()),
        _ => Ok(()),
    }
}

/// The saved address of the store, with the credentials of this shell.
fn remote_args(layout: &Layout, environment: &Environment) -> anyhow::Result<RemoteArgs> {
    let kept = |name| environment.value(name).map(str::to_owned);
    Ok(RemoteArgs {
        remote: kept("OGEL_REMOTE").or_else(|| Some(layout.remote_url())),
        s3_endpoint: kept("OGEL_S3_ENDPOINT"),
        s3_region: kept("OGEL_S3_REGION"),
        gcs_endpoint: kept("OGEL_GCS_ENDPOINT"),
        azure_endpoint: kept("OGEL_AZURE_ENDPOINT"),
        ..Shell::try_parse_from(["ogel"])?.remote
    })
}

/// One object of the copy.
pub struct Stored {
    pub number: u32,
    pub text: Vec<u8>,
    /// Of its encryption key, or 0.
    key_number: u32,
}

fn folder(tenant: TenantId) -> String {
    item::catalog(&format!("{PREFIX}{tenant}"))
}

fn key(tenant: TenantId, number: u32) -> String {
    format!("{}/{number:08}.json", folder(tenant))
}

async fn numbers(store: &ObjectStore, tenant: TenantId) -> Result<Vec<u32>, StoreError> {
    let listed = store.list_all(&folder(tenant)).await?;
    Ok(listed.iter().filter_map(|object| object.key.rsplit('/').next()?.strip_suffix(".json")?.parse().ok()).collect())
}

/// The number of the newest copy, if there is one.
pub async fn newest_number(store: &ObjectStore, tenant: TenantId) -> Result<Option<u32>, StoreError> {
    Ok(numbers(store, tenant).await?.into_iter().max())
}

/// The newest one; none if the cluster has never stored its file.
pub async fn read(store: &ObjectStore, tenant: TenantId) -> Result<Option<Stored>, StoreError> {
    let Some(number) = newest_number(store, tenant).await? else { return Ok(None) };
    let stored = store.get(&key(tenant, number), MAX_BYTES).await?;
    let key_number = envelope::key_of(&stored).map_or(0, |id| id.number);
    Ok(Some(Stored { number, text: store.decrypt(&key(tenant, number), stored).await?.into(), key_number }))
}

/// Stores `text` unless the newest object has it. Returns the number of that object.
pub async fn write(store: &ObjectStore, tenant: TenantId, text: &[u8]) -> anyhow::Result<u32> {
    let newest = read(store, tenant).await?;
    // Below the mount point of a volume that is gone lies another store (H31).
    let claim = format!("{}/00000001", item::claims(tenant));
    store.head(&claim).await.context("could not find this cluster's data in the object store")?;
    let key_number = store.current_key(Scope::Cluster).await?.map_or(0, |key| key.id.number);
    // Not from 1: if the store has lost them, a second store still has other content under those names.
    let first = u32::try_from(jiff::Timestamp::now().as_second()).unwrap_or(1);
    let number = match newest {
        // After an interruption, the older objects may still be there.
        Some(newest) if newest.text == text && newest.key_number >= key_number => newest.number,
        newest => {
            let number = newest.map_or(first, |newest| newest.number + 1);
            store.put_encrypted(&key(tenant, number), text.to_vec()).await?;
            number
        }
    };
    let older = numbers(store, tenant).await?.into_iter().filter(|older| *older < number);
    store.delete_all(older.map(|older| key(tenant, older))).await?;
    Ok(number)
}

impl Cluster {
    /// What is stored of it.
    pub fn stored_text(&self) -> Vec<u8> {
        let stored = Cluster { started_with: None, ..self.clone() };
        serde_json::to_vec(&stored).expect("numbers and texts are always JSON")
    }

    /// From what [`Cluster::stored_text`] has made.
    pub fn from_stored(text: &[u8]) -> anyhow::Result<Cluster> {
        let unread = "the copy of ogel.json in the object store is corrupt, or was written by a newer ogel; hint: \
             restore with that version, or from an older backup";
        Cluster::from_json(serde_json::from_slice(text).context(unread)?, None).context(unread)
    }

    /// For a store without a copy of the file: `main` alone. The control plane enters the other branches that its
    /// catalog has.
    pub fn around(tenant: TenantId, main: TimelineId, sql_port: u16) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster { tenant, created: true, ..Cluster::generate(sql_port)? };
        cluster.local.branches[0].timeline = main;
        Ok(cluster)
    }

    /// It keeps its settings, but for where its stores are: those are the shell's (H56). It also loses the
    /// original's listen address, so that no restore test or temporary cluster serves other machines.
    pub fn move_to(&mut self, shell: &Environment) {
        self.environment = Some(self.environment().without_stores().replaced_by(shell));
        self.started_with = None;
        self.listen = self.listen.without_addresses();
    }

    /// A follower's next copy runs with the nodes, and so the settings, of the one before.
    pub fn keep_environment_of(&mut self, before: &Cluster) {
        (self.environment, self.started_with) = (before.environment.clone(), before.started_with.clone());
    }

    /// It takes the place of `before`, whose ports clients know. A branch that is new here keeps the original's if that
    /// is free.
    pub fn keep_ports_of(&mut self, before: &Cluster) -> anyhow::Result<()> {
        let mut free = ports::FreePorts::besides([before.ports(), self.ports()].concat());
        let (taken, names) =
            (before.ports(), self.local.branches.iter().map(|one| one.name.clone()).collect::<Vec<_>>());
        (self.safekeepers, self.pageserver) = (before.safekeepers.clone(), before.pageserver.clone());
        (self.platform, self.console_port) = (before.platform.clone(), before.console_port);
        self.listen = before.listen.clone();
        for branch in &mut self.local.branches {
            let is_renamed = |old: &&Branch| old.timeline == branch.timeline && !names.contains(&old.name);
            let old = before.local.branches.iter().find(|old| old.name == branch.name);
            if let Some(old) = old.or_else(|| before.local.branches.iter().find(is_renamed)) {
                (branch.sql_port, branch.http_port) = (old.sql_port, old.http_port);
                continue;
            }
            for port in [&mut branch.sql_port, &mut branch.http_port] {
                if taken.contains(port) || !ports::is_free(*port) {
                    *port = free.take()?;
                }
            }
        }
        Ok(())
    }

    /// All its ports become free ones, so that no client of the original comes here.
    pub fn choose_ports_anew(&mut self) -> anyhow::Result<()> {
        let before = self.ports();
        let mut free = ports::FreePorts::besides(before);
        (self.platform, self.console_port) = (Platform::default(), None);
        for node in self.safekeepers.iter_mut().chain([&mut self.pageserver]) {
            (node.pg_port, node.http_port) = (free.take()?, free.take()?);
        }
        for branch in &mut self.local.branches {
            (branch.sql_port, branch.http_port) = (free.take()?, free.take()?);
        }
        self.local.deleted.iter_mut().for_each(|one| one.branch.sql_port = 0);
        Ok(())
    }
}
