//! Recovers from a layer that was corrupted on the local disk before its upload.
//!
//! The timeline's uploads have stopped, so the store has an intact older state, and the safekeepers have the WAL after
//! it. The whole tenant is closed and opened again in a new generation, exactly as after a restart: its branches read
//! through the timeline, and only a new generation removes the objects that no manifest names.
//!
//! A tenant is also reopened after a rollback of the object store, which opening its timelines repairs.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;

use super::{Pageserver, tenants::Ownership};
use crate::remote::{TenantStore, UploadError};

impl Pageserver {
    /// Reopens the tenants whose store was rolled back, or whose uploads have stopped at a corrupt layer.
    pub(super) async fn rebuild_tenants(self: &Arc<Self>) {
        let rolled_back: Vec<_> = self.tenants.claims().into_iter().filter(|claim| claim.is_rolled_back()).collect();
        join_all(rolled_back.iter().map(|claim| self.reopen(claim))).await;
        let claims: BTreeMap<_, _> = {
            let timelines = self.timelines.read();
            let stores = timelines.values().filter_map(|slot| Some(slot.active()?.store()));
            let corrupt = stores.filter(|store| matches!(store.failure(), Some(UploadError::Corrupt(_))));
            corrupt.map(|store| (store.tenant().tenant, store.tenant().clone())).collect()
        };
        join_all(claims.values().map(|claim| self.rebuild(claim))).await;
    }

    async fn rebuild(self: &Arc<Self>, claim: &Arc<TenantStore>) {
        // Without the store the tenant could not be opened again, and its other timelines still work.
        if claim.confirm().await.is_err() {
            return;
        }
        tracing::warn!(tenant = %claim.tenant, "reopening the tenant from the object store and the WAL because a layer is corrupt");
        self.metrics().corrupt_uploads.inc();
        self.reopen(claim).await;
    }

    /// Closes the tenant if it still has this claim. Its open timelines are then opened again in the background.
    pub(super) async fn reopen(self: &Arc<Self>, claim: &Arc<TenantStore>) {
        let (id, tenant) = (claim.tenant, self.tenants.get(claim.tenant));
        let attaching = tenant.attaching.lock().await;
        if !tenant.claim().is_some_and(|held| Arc::ptr_eq(&held, claim)) {
            return;
        }
        let open: Vec<_> = self.open_timelines_of(id).iter().map(|timeline| timeline.id).collect();
        self.close_tenant(&tenant, id, Ownership::Unknown).await;
        drop(attaching);
        let this = self.clone();
        ogel_service::task::spawn(async move {
            for timeline in open {
                // A failure is logged, and the next request for the timeline opens it.
                _ = this.attached(id, timeline).await;
            }
        });
    }
}
