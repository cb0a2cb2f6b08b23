//! The size of the backup repository by tenant, for the control plane's usage report.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use futures::TryStreamExt;
use ogel_ids::TenantId;
use ogel_object_store::{ObjectStore, StoreError, item::TENANTS};
use pageserver::keyspace::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use crate::{variants, verify};

/// Stores charge for listings. With 1,000 objects in a response, this allows one request in 100 seconds.
const PAUSE_PER_OBJECT: Duration = Duration::from_millis(100);

/// `GET /v1/sizes`
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub struct RepositorySizes {
    /// When the listing began (RFC 3339); null before the first one.
    measured_at: Option<String>,
    /// The bytes of all backups together, by tenant ID.
    tenants: BTreeMap<String, u64>,
    /// The bytes that belong to no tenant, such as inventories and catalogs.
    other_bytes: u64,
    /// Why the last listing failed.
    pub error: Option<String>,
}

/// Lists the repository. Also returns the minimum time until the next listing.
pub async fn measure(repository: &ObjectStore) -> Result<(RepositorySizes, Duration), StoreError> {
    let mut sizes = RepositorySizes { measured_at: Some(Timestamp::now().to_string()), ..RepositorySizes::default() };
    let (mut pages, mut pause) = (pin!(repository.list("")), Duration::ZERO);
    while let Some(page) = pages.try_next().await? {
        for object in page {
            match tenant_of(&object.key) {
                Some(tenant) => *sizes.tenants.entry(tenant.to_string()).or_default() += object.size_bytes,
                None => sizes.other_bytes += object.size_bytes,
            }
            pause += PAUSE_PER_OBJECT;
        }
    }
    Ok((sizes, pause))
}

fn tenant_of(name: &str) -> Option<TenantId> {
    let key = variants::key_of(verify::replaced_key(name).unwrap_or(name));
    key.strip_prefix(TENANTS)?.strip_prefix('/')?.split_once('/')?.0.parse().ok()
}
