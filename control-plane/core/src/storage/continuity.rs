//! Asks the pageservers about timelines whose safekeepers have lost committed WAL (H140).

use std::time::{Duration, Instant};

use control_plane_catalog::problem::Problem;
use ogel_api::storage::continuity::{Continuity, Salvage};
use ogel_ids::{Lsn, TenantId, TimelineId};

use super::{Storage, path};

/// Long enough for the pageserver to try every safekeeper.
const STALL_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Storage {
    pub async fn continuity(&self, tenant: TenantId, timeline: TimelineId) -> Result<Continuity, Problem> {
        self.get(tenant, &format!("{}/continuity", path(tenant, timeline))).await
    }

    /// Fails if the pageserver cannot ingest up to `committed_lsn`, as when the object store was rolled back to a state
    /// before the oldest WAL of the safekeepers.
    pub async fn check_ingest(
        &self,
        tenant: TenantId,
        timeline: TimelineId,
        committed_lsn: Lsn,
    ) -> Result<(), Problem> {
        let (mut reached, mut advanced_at) = (Lsn::default(), Instant::now());
        while advanced_at.elapsed() < STALL_LIMIT {
            let ingested = self.state(tenant, timeline).await?.last_record_lsn.unwrap_or_default();
            if ingested >= committed_lsn {
                return Ok(());
            }
            if ingested > reached {
                (reached, advanced_at) = (ingested, Instant::now());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Problem::not_now(format!(
            "WAL was committed up to {committed_lsn}, but the pageserver cannot ingest it after {reached}; hint: see \
             the pageserver's log; if the object store was rolled back, put its current state back or restore a backup"
        )))
    }

    /// Has the pageserver store all committed WAL that still exists. The timeline must be fenced first.
    pub async fn salvage(&self, tenant: TenantId, timeline: TimelineId) -> Result<Salvage, Problem> {
        self.scan((tenant, timeline), "salvage", &()).await
    }
}
