//! Creates a branch, without copying any data of its parent.
//!
//! These become durable in order: the parent's layers up to the branch point (H140); the parent's record of the branch,
//! which retains that point (H27); and the branch's manifest. A crash in between leaves a record without a branch,
//! which the next start removes.

use std::collections::BTreeMap;

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_storage_api::pageserver as api;

use super::point::{Origin, Point, PointError, resolve};
use crate::{
    failpoints,
    keyspace::{KeyRange, RunningState},
    layer::{Io, tree::Tree},
    manifest::{self, Edit, Manifest, TimelineState},
    pageserver::{Pageserver, TimelineUnavailable},
    timeline::{Ancestor, InUse, Timeline},
};

/// Why there is no branch.
#[derive(Debug, thiserror::Error)]
pub enum BranchError {
    /// The timeline to branch from is not here.
    #[error(transparent)]
    Source(TimelineUnavailable),
    /// There is something else under the id.
    #[error("timeline {0} already exists and is not a branch of {1}")]
    Taken(TimelineId, TimelineId),
    /// What is under the id cannot be opened.
    #[error("timeline {0} already exists and cannot be opened")]
    Broken(TimelineId),
    /// The moment cannot be had.
    #[error(transparent)]
    Point(#[from] PointError),
    /// The parent is being deleted.
    #[error("cannot create a branch of timeline {0}: it is being deleted")]
    Deleting(TimelineId),
    /// It could not be recorded; nothing was made.
    #[error("could not record the branch: {0:#}")]
    Storage(anyhow::Error),
}

impl Pageserver {
    /// Makes timeline `id` branch from `source`; `false` when it was there already. Durable when this returns.
    pub async fn create_branch(
        &self,
        tenant: TenantId,
        id: TimelineId,
        source: TimelineId,
        point: Point,
    ) -> Result<(InUse, bool), BranchError> {
        self.branch((tenant, id), source, point, false).await
    }

    /// [`Self::create_branch`] for a branch that is deleted after any crash, and therefore waits for no flush.
    pub async fn create_temporary_branch(
        &self,
        tenant: TenantId,
        id: TimelineId,
        source: TimelineId,
        point: Point,
    ) -> Result<(InUse, bool), BranchError> {
        self.branch((tenant, id), source, point, true).await
    }

    async fn branch(
        &self,
        (tenant, id): (TenantId, TimelineId),
        source: TimelineId,
        point: Point,
        is_temporary: bool,
    ) -> Result<(InUse, bool), BranchError> {
        let parent = self.attached(tenant, source).await.map_err(BranchError::Source)?;
        if let Some(existing) = self.existing_branch(&parent, id).await? {
            return Ok((existing, false));
        }
        let origin = resolve(self, parent.clone(), point).await?;
        if !is_temporary && origin.timeline.lifecycle() != TimelineState::Deleting {
            self.flush_to(&origin.timeline, origin.lsn).await.map_err(BranchError::Storage)?;
        }
        let entry = self.tenants.get(tenant);
        let _one_at_a_time = entry.branching.lock().await;
        // Only this process makes timelines of the tenant: what was made meanwhile is open.
        if self.timeline(tenant, id).is_ok()
            && let Some(existing) = self.existing_branch(&parent, id).await?
        {
            return Ok((existing, false));
        }
        if origin.timeline.lifecycle() == TimelineState::Deleting {
            return Err(BranchError::Deleting(origin.timeline.id));
        }
        let branch = self.record_branch(id, &origin).await.map_err(BranchError::Storage)?;
        tracing::info!(%tenant, timeline = %id, ancestor = %origin.timeline.id, lsn = %origin.lsn, "branch created");
        Ok((branch, true))
    }

    /// Must precede each durable reference to a position: a branch point, an upgrade or a lease.
    pub(crate) async fn flush_to(&self, timeline: &InUse, lsn: Lsn) -> anyhow::Result<()> {
        timeline.flush_to(lsn, self.wait_lsn_timeout, &self.shutdown).await
    }

    async fn existing_branch(&self, parent: &InUse, id: TimelineId) -> Result<Option<InUse>, BranchError> {
        match self.attached(parent.tenant, id).await {
            Ok(timeline) => {
                let mut lineage = parent.and_ancestors();
                let from = timeline.wal_ancestor().map(|ancestor| ancestor.timeline.id);
                match lineage.any(|timeline| Some(timeline.id) == from) {
                    true => Ok(Some(timeline)),
                    false => Err(BranchError::Taken(id, parent.id)),
                }
            }
            Err(TimelineUnavailable::Unknown(..)) => Ok(None),
            Err(TimelineUnavailable::Broken(..)) => Err(BranchError::Broken(id)),
            Err(other) => Err(BranchError::Source(other)),
        }
    }

    /// After a failure the record may stay without a branch, or the branch may be there although its writing seemed to
    /// fail: the next attempt or start finds out which.
    async fn record_branch(&self, id: TimelineId, origin: &Origin) -> anyhow::Result<InUse> {
        let (parent, lsn) = (&origin.timeline, origin.lsn);
        let sized = origin.clone();
        let manifest = ogel_service::task::spawn_blocking(move || first_manifest(id, &sized)).await??;
        parent.record_child(id, lsn).await?;
        failpoints::reach(failpoints::BRANCH_RECORDED);
        let ancestor = Ancestor { timeline: parent.clone(), lsn };
        let branch = self.register(parent.store().tenant(), manifest, Some(ancestor)).await?;
        failpoints::reach(failpoints::BRANCH_REGISTERED);
        Ok(branch)
    }
}

impl Timeline {
    /// Keeps the position for a timeline that is about to be made. Durable when this returns.
    pub(crate) async fn record_child(&self, id: TimelineId, lsn: Lsn) -> anyhow::Result<()> {
        if self.branches().contains_key(&id) {
            self.record(&Edit::BranchRemoved { timeline: id }).await?; // of an attempt that made nothing
        }
        self.record(&Edit::BranchAdded { timeline: id, lsn }).await
    }

    /// What safekeepers must know to hold its WAL.
    pub fn made(&self) -> api::MadeTimeline {
        api::MadeTimeline {
            system_identifier: self.system_identifier.to_string(),
            pg_version_num: self.pg_version_num,
            wal_segment_size: self.wal_segment_size,
            start_lsn: self.start_lsn,
            ancestor: self.ancestor().map(|from| api::Ancestor { timeline: from.timeline.id, lsn: from.lsn }),
        }
    }
}

fn first_manifest(id: TimelineId, origin: &Origin) -> anyhow::Result<Manifest> {
    let (parent, lsn) = (&origin.timeline, origin.lsn);
    let logical_size_bytes = match origin.state.logical_size_bytes {
        Some(size) => size,
        None => relation_bytes(parent, lsn)?,
    };
    Ok(Manifest {
        tenant: parent.tenant,
        timeline: id,
        system_identifier: parent.system_identifier,
        pg_version_num: parent.pg_version_num,
        wal_segment_size: parent.wal_segment_size,
        start_lsn: lsn,
        prev_record_lsn: origin.state.prev_record_lsn,
        ancestor: Some(manifest::Ancestor { timeline: parent.id, lsn }),
        start_state: Some(start_state(origin)),
        disk_consistent_lsn: lsn,
        logical_size_bytes,
        absorbed: None,
        term_history: Vec::new(),
        gc_cutoff: lsn,
        branches: BTreeMap::new(),
        leases: BTreeMap::new(),
        state: TimelineState::Active,
        tree: Tree::single(Vec::new()),
        layers: BTreeMap::new(),
    })
}

/// A branch's WAL begins in the segment of its first byte. A shutdown checkpoint that begins in the segment before is
/// not in it: its compute writes another one.
fn start_state(origin: &Origin) -> RunningState {
    let size = u64::from(origin.timeline.wal_segment_size);
    let begins_here = origin.state.prev_record_lsn.segment_number(size) == origin.lsn.segment_number(size);
    RunningState { clean_shutdown: origin.state.clean_shutdown && begins_here, ..origin.state.clone() }
}

/// For states that were stored without the size. Blocks.
fn relation_bytes(timeline: &Timeline, at: Lsn) -> anyhow::Result<u64> {
    let sizes = timeline.scan(KeyRange::all_rel_sizes(), at, Io::MayBlock)?;
    let blocks =
        sizes.values().filter_map(|value| value[..].try_into().ok()).map(|size| u64::from(u32::from_be_bytes(size)));
    Ok(blocks.sum::<u64>() * wal_decoder::key::PAGE_SIZE as u64)
}
