//! Uploads a layer file only if it is still what was written.

use std::path::{Path, PathBuf};

use anyhow::Context;
use bytes::Bytes;
use ogel_object_store::{ObjectStore, StoreError};

use crate::layer::{
    file::{LayerError, LayerHeader, examine, has_checksum},
    stored::StoredLayer,
};

/// A local file has changed or vanished between its creation and the end of its upload.
#[derive(Debug, Clone, thiserror::Error)]
#[error("layer file {0} was corrupted on the local disk before it reached the object store")]
pub struct CorruptLayer(PathBuf);

/// Why a layer was not uploaded. No manifest may name its object.
#[derive(Debug, thiserror::Error)]
pub enum LayerUploadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The file could not be read now. Another attempt may succeed.
    #[error("could not verify a layer file: {0}")]
    Unverified(String),
    #[error(transparent)]
    Corrupt(#[from] CorruptLayer),
}

/// Uploads a file that was written with this checksum.
///
/// The store's client reads the file again for each of its attempts, so the file is verified afterwards too. The
/// object of a file that fails then is an orphan.
pub async fn upload_file(store: &ObjectStore, key: &str, path: &Path, checksum: u32) -> Result<(), LayerUploadError> {
    verify(path, checksum).await?;
    let uploaded = store.upload(key, path).await;
    verify(path, checksum).await?;
    Ok(uploaded?)
}

/// Uploads a layer that this process has written.
pub(super) async fn upload_layer(store: &ObjectStore, key: &str, layer: &StoredLayer) -> Result<(), LayerUploadError> {
    let checksum = *layer.checksum.get().expect("a new layer has a checksum");
    upload_file(store, key, layer.file.path(), checksum).await
}

/// The bytes of a local file, if every block is intact, and it has the header and the size that the manifest gives.
pub(crate) async fn read_verified(
    store: &ObjectStore,
    object: &str,
    path: &Path,
    (header, size_bytes): (&LayerHeader, u64),
) -> anyhow::Result<Option<Bytes>> {
    let stored = match tokio::fs::read(path).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => Bytes::from(read.with_context(|| format!("could not read layer file {}", path.display()))?),
    };
    let content = match store.decrypt(object, stored.clone()).await {
        Err(StoreError::Undecryptable { .. }) => return Ok(None),
        content => content?,
    };
    let examined = ogel_service::task::spawn_blocking(move || examine(&content, |_| {})).await?;
    let is_intact = examined.is_ok_and(|found| found.problems.is_empty() && found.header == *header);
    Ok((is_intact && stored.len() as u64 == size_bytes).then_some(stored))
}

async fn verify(path: &Path, checksum: u32) -> Result<(), LayerUploadError> {
    let file = path.to_owned();
    let verified = ogel_service::task::spawn_blocking(move || has_checksum(&file, checksum)).await;
    let verified = verified.map_err(|error| LayerUploadError::Unverified(error.to_string()))?;
    match verified.map_err(|error: LayerError| LayerUploadError::Unverified(error.to_string()))? {
        true => Ok(()),
        false => Err(CorruptLayer(path.to_owned()).into()),
    }
}
