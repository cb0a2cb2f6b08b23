//! A timeline goes: first its state says so, durably; then nobody works on it; then its data goes; last its ancestor's
//! record of it. Every step can be repeated, and an interrupted deletion is carried on at the next start.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::{ObjectInfo, ObjectStore, StoreError, item::Item};
use ogel_storage_api::continuity::WalLoss;

use crate::{
    failpoints,
    manifest::{Edit, TimelineState},
    pageserver::{Pageserver, TimelineUnavailable},
    remote::{
        AttachError,
        layout::{self, LogPlace},
    },
    timeline::{InUse, Timeline},
};

/// Why a timeline stays.
#[derive(Debug, thiserror::Error)]
pub enum DeleteError {
    /// Not here, or cannot be opened.
    #[error(transparent)]
    Unavailable(#[from] TimelineUnavailable),
    /// Others read through it.
    #[error("timeline {timeline} has branches: {}", list(.branches))]
    HasBranches {
        /// Which.
        timeline: TimelineId,
        /// The children, and where they begin.
        branches: BTreeMap<TimelineId, Lsn>,
    },
    /// The disk failed; the deletion goes on at the next start or the next request.
    #[error("could not complete the deletion: {0:#}")]
    Storage(anyhow::Error),
}

fn list(branches: &BTreeMap<TimelineId, Lsn>) -> String {
    branches.iter().map(|(id, lsn)| format!("{id} at {lsn}")).collect::<Vec<_>>().join(", ")
}

impl Pageserver {
    /// Deletes a timeline without branches.
    pub async fn delete(&self, tenant: TenantId, id: TimelineId) -> Result<(), DeleteError> {
        // Attaching may itself have something to finish, under the same lock.
        if let Err(error) = self.attached(tenant, id).await {
            let is_resumed = matches!(error, TimelineUnavailable::Unknown(..))
                && self.resume_deletion(tenant, id).await.map_err(DeleteError::Storage)?;
            return if is_resumed { Ok(()) } else { Err(error.into()) };
        }
        let entry = self.tenants.get(tenant);
        let _one_at_a_time = entry.branching.lock().await;
        let timeline = self.attached(tenant, id).await?;
        self.forget_unmade_children(&timeline).await.map_err(DeleteError::Storage)?;
        let branches = timeline.branches();
        if !branches.is_empty() {
            return Err(DeleteError::HasBranches { timeline: id, branches });
        }
        self.carry_out(&timeline).await.map_err(DeleteError::Storage)
    }

    /// Deletes a timeline except for what its branches read. The space is reclaimed in the background. Idempotent.
    pub async fn retire(&self, timeline: &Timeline) -> anyhow::Result<()> {
        if timeline.is_retired() {
            // The record of a branch that does not exist would keep the timeline forever.
            let entry = self.tenants.get(timeline.tenant);
            let _one_at_a_time = entry.branching.lock().await;
            self.forget_unmade_children(timeline).await?;
            return Ok(timeline.published().durable().await?);
        }
        // Ingest reads at the head, so none may be left to do, now or after a restart.
        if timeline.continuity().loss != Some(WalLoss::WalMissing)
            && let Err(error) = super::point::catch_up(self, timeline).await
            // Safekeepers that have lost WAL commit nothing more (H140).
            && timeline.survey(self.safekeepers()).await.loss.is_none()
        {
            return Err(error.into());
        }
        let trimmed_to = timeline.checkpoint(self.wait_lsn_timeout, &self.shutdown).await?;
        // The WAL may still return, with a safekeeper or a repaired archive.
        if let Some((child, lsn)) = timeline.branches().into_iter().find(|(_, lsn)| *lsn > trimmed_to) {
            anyhow::bail!(
                "timeline {} lacks the WAL up to {lsn}, where its branch {child} begins; run `ogel recover`, or delete \
                 that branch permanently",
                timeline.id
            );
        }
        timeline.record(&Edit::State { state: TimelineState::Retired { trimmed_to } }).await
    }

    /// A start takes out the records of unfinished creations only in the timelines that it opens first. Any that is
    /// left would keep this one for ever. One child that exists is reason enough, so the others are not looked at.
    async fn forget_unmade_children(&self, timeline: &Timeline) -> anyhow::Result<()> {
        for child in timeline.branches().into_keys() {
            // The listing spares opening a child at rest. It may be late, so it decides nothing.
            let is_open = self.timeline(timeline.tenant, child).is_ok();
            let manifests = layout::manifests(timeline.tenant, child);
            if is_open || !timeline.store().store().list_all(&manifests).await?.is_empty() {
                break;
            }
            let Err(TimelineUnavailable::Unknown(..)) = self.attached(timeline.tenant, child).await else { break };
            self.resume_deletion(timeline.tenant, child).await?;
            timeline.forget_unmade_child(child).await?;
        }
        Ok(())
    }

    /// Marks a timeline as being deleted, and deletes it. A resumed deletion repeats the mark in the new generation's
    /// log.
    async fn carry_out(&self, timeline: &InUse) -> anyhow::Result<()> {
        let (tenant, id) = (timeline.tenant, timeline.id);
        timeline.record(&Edit::State { state: TimelineState::Deleting }).await?;
        failpoints::reach(failpoints::DELETION_MARKED);
        timeline.closing.begin();
        let _ingest_has_ended = timeline.ingest_running.lock().await;
        let _no_floor_comes_after = timeline.gc.wal_trim.lock().await;
        let flushes = timeline.clone();
        ogel_service::task::spawn_blocking(move || flushes.end_flushes()).await?;
        timeline.store().drained().durable().await?;
        delete_bases(timeline.store().store(), tenant, id, timeline.store().last_queued()).await?;
        failpoints::reach(failpoints::DELETION_BASES_GONE);
        self.delete_remainder(tenant, id).await?;
        failpoints::reach(failpoints::DELETION_OBJECTS_GONE);
        self.forget(timeline);
        // An interrupted absorption has also recorded the timeline with the second ancestor.
        let listing: Vec<_> =
            timeline.ancestors().take(2).filter(|found| found.timeline.branches().contains_key(&id)).collect();
        for ancestor in listing {
            ancestor.timeline.record(&Edit::BranchRemoved { timeline: id }).await?;
        }
        tracing::info!(%tenant, timeline = %id, "timeline deleted");
        Ok(())
    }

    /// Deletes the files and objects of a timeline that has no base. The edit that marks the deletion goes last,
    /// because without it the others could be all that is left of a timeline (H48).
    async fn delete_remainder(&self, tenant: TenantId, id: TimelineId) -> Result<(), StoreError> {
        let folder = self.timelines_folder(tenant).join(id.to_string());
        match tokio::fs::remove_dir_all(&folder).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(folder = %folder.display(), %error, "could not remove the local directory of a deleted timeline: remove it manually");
            }
            _ => {}
        }
        let mut rest = self.store.list_all(&layout::timeline(tenant, id)).await?;
        let mark = last_of_log(&rest).map(|info| info.key.clone());
        rest.retain(|info| Some(&info.key) != mark.as_ref());
        self.store.delete_all(rest.into_iter().map(|info| info.key)).await?;
        self.store.delete_all(mark).await
    }

    /// Completes a deletion that was interrupted after the last base had gone. Returns `false` if there is none.
    async fn resume_deletion(&self, tenant: TenantId, id: TimelineId) -> anyhow::Result<bool> {
        let log = self.store.list_all(&layout::manifests(tenant, id)).await?;
        let Some(last) = last_of_log(&log) else { return Ok(false) };
        let is_marked = match self.store.get(&last.key, last.size_bytes).await {
            Err(StoreError::NotFound { .. }) => false,
            bytes => matches!(Edit::decode(&bytes?), Ok(Edit::State { state: TimelineState::Deleting })),
        };
        if is_marked {
            self.delete_remainder(tenant, id).await?;
        }
        Ok(is_marked)
    }

    /// Carries on what a crash interrupted: deletions, and creations of branches of which only the ancestor's record
    /// was written. The caller holds `branching`.
    pub(crate) async fn finish_interrupted(&self, tenant: TenantId) {
        let mut seen = BTreeSet::new();
        loop {
            // Looking at one may attach others.
            let ours = self.timeline_ids().into_iter().filter(|(owner, _)| *owner == tenant).map(|(_, id)| id);
            let new: Vec<TimelineId> = ours.filter(|id| seen.insert(*id)).collect();
            if new.is_empty() {
                return;
            }
            for id in new {
                let Ok(timeline) = self.timeline(tenant, id) else { continue };
                if let Err(error) = self.finish_one(&timeline).await {
                    let error = format!("{error:#}");
                    tracing::error!(%tenant, timeline = %id, error, "could not complete an interrupted branch creation or deletion; retrying at the next start");
                }
            }
        }
    }

    async fn finish_one(&self, timeline: &InUse) -> anyhow::Result<()> {
        if timeline.lifecycle() == TimelineState::Deleting {
            return self.carry_out(timeline).await;
        }
        for child in timeline.branches().into_keys() {
            if let Err(TimelineUnavailable::Unknown(..)) = self.attached(timeline.tenant, child).await {
                tracing::info!(timeline = %timeline.id, branch = %child, "removing a branch whose creation or deletion was interrupted");
                self.resume_deletion(timeline.tenant, child).await?;
                timeline.forget_unmade_child(child).await?;
            }
        }
        Ok(())
    }
}

impl Timeline {
    /// Takes out the record of a child that does not exist, and the files that an unfinished upgrade has uploaded for
    /// it. They stay if WAL or a manifest lies beside them: then they may be all that is left of a timeline (H48).
    pub(crate) async fn forget_unmade_child(&self, child: TimelineId) -> anyhow::Result<()> {
        let store = self.store().store();
        let objects = store.list_all(&layout::timeline(self.tenant, child)).await?;
        let count = |item| objects.iter().filter(|object| Item::of(&object.key) == Some(item)).count();
        let (layers, others) = (count(Item::Layer), count(Item::ControlFile) + count(Item::WalPrefix));
        // To an owner that was taken over, a child that its successor has opened seems not to exist.
        self.store().tenant().confirm().await.map_err(AttachError::from)?;
        if others > 0 && layers + others == objects.len() {
            store.delete_all(objects.into_iter().map(|object| object.key)).await?;
        }
        self.record(&Edit::BranchRemoved { timeline: child }).await
    }
}

/// The newest base goes last of the bases, and before all else: without a base the timeline does not exist, with it its
/// log ends with the mark of the deletion. `last` is the end of the log, which a listing may not show yet.
pub(crate) async fn delete_bases(
    store: &ObjectStore,
    tenant: TenantId,
    id: TimelineId,
    last: LogPlace,
) -> Result<(), StoreError> {
    let manifests = store.list_all(&layout::manifests(tenant, id)).await?;
    let place = |key: &str| LogPlace::parse(key.rsplit('/').next()?);
    let listed = manifests.iter().filter_map(|info| place(&info.key)).filter(LogPlace::is_base);
    for base in listed.chain([last.base()]).collect::<BTreeSet<_>>() {
        store.delete_all([layout::manifest(tenant, id, base)]).await?;
    }
    Ok(())
}

fn last_of_log(objects: &[ObjectInfo]) -> Option<&ObjectInfo> {
    objects.iter().filter(|info| Item::of(&info.key) == Some(Item::Manifest)).max_by_key(|info| &info.key)
}
