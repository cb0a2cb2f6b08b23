//! Finding the newest claim of a tenant in the object store.

use ogel_ids::{Generation, NodeId, TenantId};
use ogel_object_store::{ObjectStore, StoreError};
use ogel_storage_api::ownership::Owner;

use super::{
    AttachError, TenantStore,
    claim::{self, Claim, Claimant, Decision, Insistence},
    layout,
};

/// Longest claim that is read.
const MAX_CLAIM_BYTES: u64 = 4096;

/// The newest claim of a tenant when the store was asked, if there was any.
#[derive(Debug)]
pub struct NewestClaim(Option<(Generation, Claim)>);

impl NewestClaim {
    pub async fn find(store: &ObjectStore, tenant: TenantId) -> Result<Self, AttachError> {
        let listed = store.list_all(&layout::claims(tenant)).await?;
        let number = |key: &str| u32::from_str_radix(key.rsplit('/').next()?, 16).ok();
        // A listing may lag behind; what it shows is there, and the claims behind it are asked for by name.
        let hint = listed.iter().filter_map(|info| number(&info.key)).max().unwrap_or(0);
        let mut newest = None;
        for next in hint.max(1)..=u32::MAX {
            match read_claim(store, tenant, Generation(next)).await? {
                Some(claim) => newest = Some((Generation(next), claim)),
                None => break,
            }
        }
        Ok(Self(newest))
    }

    /// The same in one round of requests, if `expected` is the newest generation.
    pub async fn find_from(store: &ObjectStore, tenant: TenantId, expected: Generation) -> Result<Self, AttachError> {
        let next = Generation(expected.0.saturating_add(1));
        match tokio::try_join!(read_claim(store, tenant, expected), read_claim(store, tenant, next))? {
            (Some(claim), None) => Ok(Self(Some((expected, claim)))),
            (None, None) if expected == Generation(0) => Ok(Self(None)),
            _ => Self::find(store, tenant).await,
        }
    }

    /// [`NewestClaim::find_from`] if a generation is expected, otherwise [`NewestClaim::find`].
    pub async fn find_near(
        store: &ObjectStore,
        tenant: TenantId,
        expected: Option<Generation>,
    ) -> Result<Self, AttachError> {
        match expected {
            Some(expected) => Self::find_from(store, tenant, expected).await,
            None => Self::find(store, tenant).await,
        }
    }

    pub(super) fn writer(&self) -> Option<&str> {
        self.0.as_ref().map(|(_, claim)| claim.writer.as_str())
    }

    pub fn owner(&self) -> Owner {
        self.0.as_ref().map_or_else(Owner::default, |(generation, claim)| Owner {
            generation: *generation,
            node_id: Some(claim.node_id),
            folder_id: claim.folder_id,
        })
    }

    /// Whether it is the claim that this process holds.
    pub fn is(&self, held: &TenantStore) -> bool {
        self.0
            .as_ref()
            .is_some_and(|(generation, claim)| *generation == held.generation && claim.writer == held.writer())
    }

    pub fn decide(&self, claimant: Claimant, insistence: Insistence) -> Decision {
        claim::decide(self.0.as_ref().map(|(generation, claim)| (*generation, claim)), claimant, insistence)
    }

    /// What a pageserver says that may not have the tenant.
    pub fn refusal(&self, tenant: TenantId, claimant: Claimant) -> AttachError {
        let Owner { generation, node_id, folder_id } = self.owner();
        match folder_id.filter(|folder| node_id == Some(claimant.node_id) && *folder != claimant.folder_id) {
            Some(folder_id) => AttachError::AnotherFolder { tenant, folder_id, generation },
            None => AttachError::Elsewhere { tenant, owner: node_id.unwrap_or(NodeId(0)), generation },
        }
    }
}

pub(super) async fn read_claim(
    store: &ObjectStore,
    tenant: TenantId,
    generation: Generation,
) -> Result<Option<Claim>, AttachError> {
    let key = layout::claim(tenant, generation);
    match store.get(&key, MAX_CLAIM_BYTES).await {
        Ok(bytes) => Claim::decode(&bytes).map(Some).map_err(|what| AttachError::Damaged { key, what }),
        Err(StoreError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
