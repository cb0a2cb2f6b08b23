//! Removes the local copies of a tenant's wrapped keys. Only the owner may keep them, because no other pageserver
//! learns of the tenant's erasure.

use std::collections::HashSet;

use ogel_ids::{TenantId, TimelineId};
use parking_lot::Mutex;

use super::{Pageserver, eviction::named_folders, health::KEY_REMOVAL};
use crate::remote::local::small_objects;

/// The tenants whose copies could not be removed.
#[derive(Default)]
pub(super) struct FailedRemovals(Mutex<HashSet<TenantId>>);

impl Pageserver {
    /// The caller holds the tenant's `attaching`.
    pub(super) async fn remove_key_copies(&self, id: TenantId) {
        let directory = self.timelines_folder(id);
        let remove = move || {
            let timelines = named_folders::<TimelineId>(&directory);
            timelines.iter().try_for_each(|timeline| small_objects::remove(&directory.join(timeline.to_string())))
        };
        let Ok(removed) = ogel_service::task::spawn_blocking(remove).await else { return };
        KEY_REMOVAL.report(id, &removed);
        if removed.is_err() {
            self.failed_key_removals.0.lock().insert(id);
        }
    }

    pub(super) async fn retry_key_removals(&self) {
        let failed = std::mem::take(&mut *self.failed_key_removals.0.lock());
        for id in failed {
            let tenant = self.tenants.get(id);
            let Ok(_nobody_claims) = tenant.attaching.try_lock() else {
                self.failed_key_removals.0.lock().insert(id);
                continue;
            };
            match tenant.claim() {
                Some(_) => KEY_REMOVAL.succeed(id),
                None => self.remove_key_copies(id).await,
            }
        }
    }
}
