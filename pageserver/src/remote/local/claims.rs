//! Keeps the generations of a tenant from being used again after a rollback of the object store (H144).

use std::{path::PathBuf, sync::Arc};

use ogel_ids::{Generation, ObjectStoreId, TenantId};
use ogel_object_store::StoreError;
use serde::{Deserialize, Serialize};

use super::{LocalRecords, small_objects};
use crate::remote::{
    AttachError, NewestClaim, TenantStore,
    claim::{Claim, Claimant, Insistence},
    layout,
    newest_claim::read_claim,
};

const FILE_NAME: &str = "generation.json";
const VERSION: u32 = 1;
/// The writer of the claims that stand in for lost ones.
const PLACEHOLDER: &str = "rollback";

#[derive(Serialize, Deserialize)]
struct LastClaim {
    version: u32,
    store: ObjectStoreId,
    generation: Generation,
    claim: Claim,
}

impl LastClaim {
    /// Whether the store has lost this claim. Another pageserver may have used its number since.
    fn is_lost(&self, newest: &NewestClaim) -> bool {
        let generation = newest.owner().generation;
        let is_foreign = newest.writer().is_some_and(|writer| writer != self.claim.writer && writer != PLACEHOLDER);
        generation < self.generation || generation == self.generation && is_foreign
    }
}

impl LocalRecords {
    fn tenant_directory(&self, tenant: TenantId) -> PathBuf {
        self.root.join(layout::TENANTS).join(tenant.to_string())
    }

    /// The newest claim of a tenant, after those that the store has lost were replaced. This pageserver then owns the
    /// tenant again, because it has the latest state.
    pub async fn newest_claim(
        &self,
        tenant: TenantId,
        expected: Option<Generation>,
    ) -> Result<NewestClaim, AttachError> {
        // Read first, or a concurrent claim of this process would seem to be lost.
        let bytes = tokio::fs::read(self.tenant_directory(tenant).join(FILE_NAME)).await.unwrap_or_default();
        let newest = NewestClaim::find_near(&self.store, tenant, expected).await?;
        let last = serde_json::from_slice::<LastClaim>(&bytes).ok();
        let Some(last) = last.filter(|last| last.version == VERSION && last.is_lost(&newest)) else {
            return Ok(newest);
        };
        if !self.is_store(last.store).await? {
            return Ok(newest);
        }
        let (found, used) = (newest.owner().generation, last.generation);
        tracing::warn!(%tenant, %found, %used, "the object store was rolled back, and has lost ownership records");
        self.request_check();
        // Before the next claim, which would create a new key for a tenant that has none.
        if let Ok(mut timelines) = tokio::fs::read_dir(self.root.join(layout::timelines(tenant))).await {
            while let Ok(Some(timeline)) = timelines.next_entry().await {
                small_objects::restore_keys(&self.store, tenant, &timeline.path()).await?;
            }
        }
        let mut placeholder = last.claim;
        placeholder.writer = PLACEHOLDER.to_owned();
        let first = found.0.saturating_add(1);
        let end = Generation(used.0.max(first));
        for generation in (first..=end.0).map(Generation) {
            match self.store.put_new(&layout::claim(tenant, generation), placeholder.encode()).await {
                Ok(()) | Err(StoreError::AlreadyExists { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        NewestClaim::find_from(&self.store, tenant, end).await
    }

    /// Claims the generation after `newest`, and records the claim.
    pub async fn claim(
        self: &Arc<Self>,
        tenant: TenantId,
        newest: NewestClaim,
        claimant: Claimant,
        insistence: Insistence,
    ) -> Result<Arc<TenantStore>, AttachError> {
        let store_id = match self.store_id.get_or_try_init(|| self.store.identity_or_new()).await {
            // Safekeepers and backups report a corrupt identity. It must not make pages unavailable.
            Err(StoreError::Refused { .. } | StoreError::TooLarge { .. }) => None,
            found => Some(*found?),
        };
        let claimed = TenantStore::attach_behind(&self.store, tenant, newest, claimant, insistence).await?;
        let Some(store) = store_id else { return Ok(claimed) };
        let claim = claimed.record_in(self.clone(), store);
        let last = LastClaim { version: VERSION, store, generation: claimed.generation, claim };
        let directory = self.tenant_directory(tenant);
        // A starting compute waits for this, so there is no fsync. The journals do not depend on it.
        let write = move || {
            std::fs::create_dir_all(&directory)?;
            let partial = directory.join(format!(".{FILE_NAME}.partial"));
            std::fs::write(&partial, serde_json::to_vec(&last)?)?;
            std::fs::rename(partial, directory.join(FILE_NAME))
        };
        if let Ok(Err(error)) = ogel_service::task::spawn_blocking(write).await {
            tracing::warn!(%tenant, %error, "could not keep a local copy of the ownership record");
        }
        Ok(claimed)
    }

    /// Whether the store has the claim of this writer, and therefore descends from the state in which it was made.
    pub async fn has_claim(&self, tenant: TenantId, generation: Generation, writer: &str) -> Result<bool, AttachError> {
        Ok(read_claim(&self.store, tenant, generation).await?.is_some_and(|claim| claim.writer == writer))
    }
}
