//! Asks the pageservers about timelines whose safekeepers have lost committed WAL (H140).

use control_plane_catalog::problem::Problem;
use ogel_api::storage::continuity::{Continuity, Salvage};
use ogel_ids::{TenantId, TimelineId};

use super::{Storage, path};

impl Storage {
    pub async fn continuity(&self, tenant: TenantId, timeline: TimelineId) -> Result<Continuity, Problem> {
        self.get(tenant, &format!("{}/continuity", path(tenant, timeline))).await
    }

    /// Has the pageserver store all committed WAL that still exists. The timeline must be fenced first.
    pub async fn salvage(&self, tenant: TenantId, timeline: TimelineId) -> Result<Salvage, Problem> {
        self.scan((tenant, timeline), "salvage", &()).await
    }
}
