//! Restores a missing or corrupt layer object from the local file.

use anyhow::{bail, ensure};
use ogel_object_store::{ObjectStore, StoreError};

use crate::{
    manifest::TimelineState,
    remote::{ConfirmError, read_verified},
    timeline::Timeline,
};

/// An object is compared with the file in ranges of this size.
const COMPARE_BYTES: usize = 8 << 20;

impl Timeline {
    /// Makes the object with this name equal to its local file. Returns `false`, and changes nothing, unless the
    /// manifest names the layer and the file passes full verification.
    pub async fn repair_layer(&self, object: &str) -> anyhow::Result<bool> {
        // While the layer is held, compaction does not delete its object, so none is brought back.
        let found = self.stored_layers().into_iter().find(|layer| self.store.layer_key(layer.desc.name) == object);
        // The upload queue is responsible for a file that cannot be evicted yet.
        let Some(layer) = found.filter(|layer| layer.file.evictable_idle_s().is_some()) else { return Ok(false) };
        let (store, tenant) = (self.store.store(), self.store.tenant());
        let expected = (layer.file.header(), layer.desc.size_bytes);
        let Some(stored) = read_verified(store, object, layer.file.path(), expected).await? else { return Ok(false) };
        if has_content(store, object, &stored).await? {
            return Ok(true);
        }
        ensure!(!tenant.standing().is_paused(), "the tenant is moving to another pageserver");
        match tenant.confirm().await {
            Ok(()) => {}
            Err(ConfirmError::Fenced(fenced)) => bail!(fenced),
            Err(ConfirmError::Unknown(error)) => bail!(error),
        }
        if self.lifecycle() == TimelineState::Deleting {
            return Ok(false);
        }
        store.overwrite(object, stored.clone()).await?;
        ensure!(has_content(store, object, &stored).await?, "object {object} differs from the uploaded layer file");
        self.environment.metrics.repaired_layers.inc();
        tracing::warn!(object, "restored a missing or corrupt layer in the object store from the local disk");
        Ok(true)
    }
}

async fn has_content(store: &ObjectStore, object: &str, expected: &[u8]) -> Result<bool, StoreError> {
    match store.head(object).await {
        Ok(found) if found.size_bytes == expected.len() as u64 => {}
        Ok(_) | Err(StoreError::NotFound { .. }) => return Ok(false),
        Err(error) => return Err(error),
    }
    for (start, part) in (0..).step_by(COMPARE_BYTES).zip(expected.chunks(COMPARE_BYTES)) {
        if store.get_range(object, start..start + part.len() as u64).await? != part {
            return Ok(false);
        }
    }
    Ok(true)
}
