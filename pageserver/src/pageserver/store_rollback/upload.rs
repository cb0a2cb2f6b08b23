//! Uploads the objects of a manifest that the store has lost.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use ogel_ids::{Lsn, TimelineId};
use ogel_object_store::{ObjectStore, StoreError, item::Item};
use wal_decoder::control_file::ControlFile;

use crate::{
    continuity::missing_wal,
    layer::{desc::LayerDesc, file::LayerHeader},
    manifest::Manifest,
    pageserver::Pageserver,
    remote::{
        AttachError, TenantStore, layout,
        local::{LocalRecords, small_objects},
        manifest_log::Loaded,
        read_verified,
    },
    timeline::{CONTROL_FILE, LAYERS_FOLDER, WAL_PREFIX_FILE},
};

/// Each holds a layer in memory.
const PARALLEL_UPLOADS: usize = 2;

/// Why a timeline is not opened after a rollback. No file or object has been deleted.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Attach(#[from] AttachError),
    #[error("the object store was rolled back, and the tenant is being reopened")]
    Reopening,
    #[error("could not repair the object store after its rollback: {0:#}")]
    Local(anyhow::Error),
    #[error(
        "the object store was rolled back to before the commits up to {lsn}, and neither it nor the pageserver has \
         {object}; hint: put the current state of the store back, or restore a backup; to give up these commits, move \
         {directory} away and run `ogel recover --force`; see docs/troubleshooting.md#rollback"
    )]
    Incomplete { lsn: Lsn, object: String, directory: PathBuf },
}

impl From<StoreError> for RepairError {
    fn from(error: StoreError) -> Self {
        Self::Attach(error.into())
    }
}

impl Pageserver {
    /// The manifest to continue with, if the stored one is outdated. The store then has all that it names. The caller
    /// holds `attaching`, and the timeline is closed.
    pub(in crate::pageserver) async fn upload_lost_state(
        &self,
        records: &LocalRecords,
        (claim, timeline): (&Arc<TenantStore>, TimelineId),
        stored: Option<&Loaded>,
    ) -> Result<Option<Manifest>, RepairError> {
        let tenant = claim.tenant;
        let Some(recorded) = records.journal(tenant, timeline).await else { return Ok(None) };
        let head = recorded.head.clone();
        let Some(mut manifest) = self.lost_manifest(records, (tenant, timeline), recorded, stored).await? else {
            return Ok(None);
        };
        records.request_check();
        // The manifest becomes the first base of a generation, and this one has had its own.
        if head.writer == claim.writer() || stored.is_some_and(|stored| stored.last.generation == claim.generation) {
            claim.note_rollback();
            return Err(RepairError::Reopening);
        }
        claim.confirm().await.map_err(AttachError::from)?;
        let (directory, lsn) = (records.timeline_directory(tenant, timeline), manifest.disk_consistent_lsn);
        small_objects::restore_keys(&self.store, tenant, &directory).await?;
        let Some(object) = upload_missing(&self.store, &manifest, &directory).await? else {
            if let Some(stored) = stored.filter(|stored| stored.last > head.place()) {
                // Another pageserver has served the older state meanwhile.
                let mut branches = stored.manifest.branches.clone();
                branches.retain(|_, lsn| manifest.is_readable(*lsn));
                manifest.branches.extend(branches);
            }
            tracing::warn!(%tenant, %timeline, %lsn, "the object store was rolled back; uploaded the timeline again");
            return Ok(Some(manifest));
        };
        if let Some(older) = stored.map(|stored| &stored.manifest).filter(|older| older.ancestor == manifest.ancestor) {
            let (range, size) = (older.disk_consistent_lsn..lsn, older.wal_segment_size.into());
            let missing = missing_wal(&self.store, &self.safekeepers, (tenant, timeline), size, range).await;
            if missing.map_err(RepairError::Local)?.is_none() {
                tracing::warn!(%tenant, %timeline, %lsn, "the object store was rolled back; ingesting the WAL again");
                return Ok(Some(Manifest { branches: manifest.branches, leases: manifest.leases, ..older.clone() }));
            }
        }
        Err(RepairError::Incomplete { lsn, object, directory })
    }
}

/// Returns the name of an object that exists in neither place.
async fn upload_missing(
    store: &ObjectStore,
    manifest: &Manifest,
    directory: &Path,
) -> Result<Option<String>, RepairError> {
    let (tenant, timeline) = (manifest.tenant, manifest.timeline);
    let listed = store.list_all(&Item::Layer.of_timeline(tenant, timeline)).await?;
    let sizes: BTreeMap<String, u64> = listed.into_iter().map(|object| (object.key, object.size_bytes)).collect();
    let mut uploads = Vec::new();
    for desc @ LayerDesc { name, size_bytes, .. } in manifest.layers.values() {
        let (key, path) =
            (layout::layer(tenant, timeline, *name), directory.join(LAYERS_FOLDER).join(name.to_string()));
        if sizes.get(&key) == Some(size_bytes) {
            continue;
        }
        if !tokio::fs::try_exists(&path).await.map_err(|error| RepairError::Local(error.into()))? {
            return Ok(Some(key));
        }
        uploads.push(upload_layer(store.clone(), key, path, (desc.header(tenant, timeline), *size_bytes)));
    }
    let corrupt: Vec<Option<String>> = stream::iter(uploads).buffer_unordered(PARALLEL_UPLOADS).try_collect().await?;
    match corrupt.into_iter().flatten().next() {
        None if manifest.has_creation_files() => upload_creation_files(store, manifest, directory).await,
        corrupt => Ok(corrupt),
    }
}

/// Returns the key if the file is corrupt.
async fn upload_layer(
    store: ObjectStore,
    key: String,
    path: PathBuf,
    (header, size_bytes): (LayerHeader, u64),
) -> Result<Option<String>, RepairError> {
    match read_verified(&store, &key, &path, (&header, size_bytes)).await.map_err(RepairError::Local)? {
        Some(bytes) => Ok(store.upload_bytes(&key, bytes).await.map(|()| None)?),
        None => Ok(Some(key)),
    }
}

async fn upload_creation_files(
    store: &ObjectStore,
    manifest: &Manifest,
    directory: &Path,
) -> Result<Option<String>, RepairError> {
    let key = |item: Item| item.of_timeline(manifest.tenant, manifest.timeline);
    let is_missing = async |key: &str| match store.locate(key).await {
        Err(StoreError::NotFound { .. }) => Ok(true),
        found => found.map(|_| false),
    };
    let (control_file, wal_prefix) = (key(Item::ControlFile), key(Item::WalPrefix));
    if is_missing(&control_file).await? {
        match tokio::fs::read(directory.join(CONTROL_FILE)).await {
            Ok(bytes) if ControlFile::parse(&bytes).is_ok() => store.put_new(&control_file, bytes).await?,
            _ => return Ok(Some(control_file)),
        }
    }
    if is_missing(&wal_prefix).await? {
        match (tokio::fs::read(directory.join(WAL_PREFIX_FILE)).await, small_objects::wal_prefix(directory)) {
            (Ok(bytes), _) => _ = store.put_encrypted(&wal_prefix, bytes).await?,
            (Err(_), Some(copy)) => {
                let name = copy.file_name().unwrap_or_default().to_string_lossy().into_owned();
                let object = format!("{}/{name}", layout::timeline(manifest.tenant, manifest.timeline));
                store.upload(&object, &copy).await?;
            }
            (Err(_), None) => return Ok(Some(wal_prefix)),
        }
    }
    Ok(None)
}
