//! Repeats a failed deletion of layers. No manifest names them any more, so only a restart would find them again.

use std::fmt::Display;

use ogel_ids::TimelineId;
use ogel_util::Backoff;

use super::TenantStore;
use crate::pageserver::health::{LAYER_DELETION, Subject};

const DELAYS: Backoff = Backoff::from_millis(1_000, 300_000);

/// Gives up when this process no longer owns the tenant. The next owner deletes the layers as orphans.
pub(super) async fn retry<E: Display, F: Future<Output = Result<(), E>>>(
    tenant: &TenantStore,
    timeline: TimelineId,
    delete: impl Fn() -> F,
) {
    let mut delay = DELAYS.min;
    loop {
        let result = delete().await.map_err(|error| error.to_string());
        LAYER_DELETION.report(Subject(tenant.tenant, timeline), &result);
        let Err(error) = result else { return };
        if delay == DELAYS.min {
            tracing::warn!(%timeline, error, "could not delete obsolete layers from the object store; will retry");
        }
        tokio::time::sleep(delay).await;
        delay = DELAYS.after(delay);
        if tenant.fenced().is_some() || tenant.standing().is_closed() {
            return;
        }
    }
}
