//! What a pageserver says of itself, each second: from memory, without the object store.

use std::{collections::BTreeMap, sync::Arc};

use ogel_ids::TenantId;
use ogel_storage_api::{
    ownership::{Node, OpenTenant},
    retention::{RetentionStatus, UnusedTimeline},
};

use super::Pageserver;
use crate::{remote::TenantStore, timeline::Timeline};

impl Pageserver {
    /// Who this is and what it serves.
    pub fn node(&self) -> Node {
        let tenants = self.open_tenants();
        Node {
            node_id: self.node_id,
            folder_id: self.folder_id,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            advertised_host: self.advertised_host.clone(),
            pg_port: self.pg_port,
            is_leaving: self.handover.is_leaving(),
            is_stopping: self.shutdown.has_begun(),
            disk: self.disk(tenants.iter().map(|tenant| tenant.disk_bytes).sum()),
            connections: self.metrics().connections.get().max(0) as u64,
            pages_served: self.metrics().pages_served.get(),
            tenants,
            secondaries: Some(self.secondaries.reports()),
        }
    }

    /// The disk space for layer files that open timelines do not use.
    pub(super) fn unused_capacity_bytes(&self) -> u64 {
        let disk = self.disk(self.open_tenants().iter().map(|tenant| tenant.disk_bytes).sum());
        disk.capacity_bytes.saturating_sub(disk.used_bytes)
    }

    /// The retention period, and the open timelines that the control plane can delete.
    pub fn retention_status(&self) -> RetentionStatus {
        let unused = self.peek_timelines().into_iter().filter(|one| one.is_retired() && one.branches().is_empty());
        RetentionStatus {
            period_s: self.retention.window.as_secs(),
            unused_timelines: unused.map(|one| UnusedTimeline { tenant: one.tenant, timeline: one.id }).collect(),
        }
    }

    /// The open timelines. They are not marked as in use, because a polled timeline would then never be idle.
    fn peek_timelines(&self) -> Vec<Arc<Timeline>> {
        self.timelines.read().values().filter_map(|slot| slot.active().cloned()).collect()
    }

    fn open_tenants(&self) -> Vec<OpenTenant> {
        let entry = |claim: &TenantStore| OpenTenant {
            tenant: claim.tenant,
            generation: claim.generation,
            is_paused: claim.standing().is_paused(),
            disk_bytes: 0,
        };
        let paused = self.tenants.claims().into_iter().filter(|claim| claim.standing().is_paused());
        let mut tenants: BTreeMap<TenantId, OpenTenant> = paused.map(|claim| (claim.tenant, entry(&claim))).collect();
        for timeline in self.peek_timelines() {
            let tenant = tenants.entry(timeline.tenant).or_insert_with(|| entry(timeline.store().tenant()));
            tenant.disk_bytes += self.large_timelines.local_bytes(&timeline);
        }
        tenants.into_values().collect()
    }
}
