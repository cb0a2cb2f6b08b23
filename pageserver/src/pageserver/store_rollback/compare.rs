//! Decides whether the object store has lost a state of a timeline that this pageserver had made durable.

use std::collections::BTreeSet;

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::{StoreError, encryption::Scope};

use super::Id;
use crate::{
    branch::quorum_position::poll,
    continuity::GRACE,
    manifest::{Manifest, TimelineState},
    pageserver::Pageserver,
    remote::{
        AttachError, NewestClaim,
        layout::{self, LogPlace},
        local::{LocalRecords, journal::Recorded},
        manifest_log::{self, Loaded},
    },
};

/// Whether a recorded manifest is later than the stored one. The LSN decides first, because after a rollback another
/// pageserver may have copied the older manifest into a later generation. If that one has retired or deleted the
/// timeline, its decision stands.
fn is_later(recorded: (Lsn, LogPlace), stored: (Lsn, LogPlace), state: TimelineState) -> bool {
    match state {
        TimelineState::Deleting => false,
        TimelineState::Retired { .. } if stored.1 > recorded.1 => false,
        _ => recorded > stored,
    }
}

fn is_later_than(recorded: &Recorded, Loaded { manifest, last, .. }: &Loaded) -> bool {
    let own = (recorded.head.disk_consistent_lsn, recorded.head.place());
    is_later(own, (manifest.disk_consistent_lsn, *last), manifest.state)
}

async fn manifest_of(recorded: Recorded, (tenant, timeline): Id) -> Result<Manifest, AttachError> {
    let decoded = ogel_service::task::spawn_blocking(move || recorded.manifest()).await;
    decoded.map_err(anyhow::Error::from).and_then(|decoded| decoded).map_err(|error| AttachError::Damaged {
        key: layout::manifests(tenant, timeline),
        what: format!("the object store was rolled back, and the pageserver's journal is unusable: {error:#}"),
    })
}

impl Pageserver {
    /// Whether the store lacks the recorded state of a timeline. If not, that usually takes one request.
    pub(in crate::pageserver) async fn is_store_outdated(
        &self,
        records: &LocalRecords,
        (tenant, timeline): Id,
    ) -> Result<bool, AttachError> {
        let Some(recorded) = records.journal(tenant, timeline).await else { return Ok(false) };
        match self.store.head(&layout::manifest(tenant, timeline, recorded.head.place())).await {
            Ok(_) => return Ok(false),
            Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let stored = self.load_as_reader(tenant, timeline).await?;
        let is_outdated = self.lost_manifest(records, (tenant, timeline), recorded, stored.as_ref()).await?.is_some();
        if is_outdated {
            records.request_check();
        }
        Ok(is_outdated)
    }

    async fn load_as_reader(&self, tenant: TenantId, timeline: TimelineId) -> Result<Option<Loaded>, AttachError> {
        let generation = NewestClaim::find(&self.store, tenant).await?.owner().generation;
        manifest_log::load_current(&self.store, tenant, timeline, generation).await
    }

    /// The recorded manifest, if the store has lost it. The journal must have been read before `stored`, or nobody may
    /// write to it.
    pub(super) async fn lost_manifest(
        &self,
        records: &LocalRecords,
        id: Id,
        recorded: Recorded,
        stored: Option<&Loaded>,
    ) -> Result<Option<Manifest>, AttachError> {
        if stored.is_some_and(|stored| !is_later_than(&recorded, stored))
            || !records.is_store(recorded.head.store).await?
        {
            return Ok(None);
        }
        let is_lost = match stored {
            Some(_) => true,
            None => self.should_exist(records, id).await?,
        };
        if !is_lost {
            return Ok(None);
        }
        let manifest = manifest_of(recorded, id).await?;
        // A deleted timeline's id may have been used again.
        let origin = |manifest: &Manifest| (manifest.system_identifier, manifest.start_lsn);
        Ok(stored.is_none_or(|stored| origin(&stored.manifest) == origin(&manifest)).then_some(manifest))
    }

    /// Whether a timeline that the store lacks was lost, and not deleted. The journal alone does not tell: another
    /// owner may have deleted the timeline, or the local disk may have been rolled back. A branch exists if the latest
    /// manifest of its ancestor lists it.
    async fn should_exist(&self, records: &LocalRecords, (tenant, mut timeline): Id) -> Result<bool, AttachError> {
        let (mut child, mut seen) = (None, BTreeSet::new());
        while seen.insert(timeline) {
            let recorded = records.journal(tenant, timeline).await;
            let stored = if child.is_some() { self.load_as_reader(tenant, timeline).await? } else { None };
            let lists_child = |manifest: &Manifest| child.is_none_or(|child| manifest.branches.contains_key(&child));
            let later = recorded.filter(|one| stored.as_ref().is_none_or(|stored| is_later_than(one, stored)));
            let Some(recorded) = later else { return Ok(stored.is_some_and(|stored| lists_child(&stored.manifest))) };
            let head = recorded.head.clone();
            let manifest = manifest_of(recorded, (tenant, timeline)).await?;
            if !lists_child(&manifest) || stored.is_some() {
                return Ok(lists_child(&manifest));
            }
            match manifest.ancestor {
                Some(ancestor) => (child, timeline) = (Some(timeline), ancestor.timeline),
                None if self.store.is_erased(Scope::Tenant(tenant)).await? => return Ok(false),
                // A root is created with its tenant, whose claims are never deleted.
                None if !records.has_claim(tenant, head.generation, &head.writer).await? => return Ok(true),
                None if manifest.absorbed.is_some() => return self.is_on_safekeepers((tenant, timeline)).await,
                None => return Ok(false),
            }
        }
        Ok(false)
    }

    /// For a branch that has become a root by absorbing its ancestors.
    async fn is_on_safekeepers(&self, id: Id) -> Result<bool, AttachError> {
        let (polled, members) = (poll(&self.safekeepers, id, GRACE, false).await, self.safekeepers.len());
        if 2 * polled.positions.len() > members || 2 * polled.without >= members {
            return Ok(2 * polled.positions.len() > members);
        }
        let cause = "it is missing, and too few safekeepers responded to tell whether it was deleted".to_owned();
        Err(StoreError::Unavailable { operation: "get", key: layout::manifests(id.0, id.1), cause, retryable: true }
            .into())
    }
}

#[cfg(test)]
mod tests {
    use ogel_ids::Generation;

    use super::*;

    #[test]
    fn only_a_store_that_lacks_a_durable_state_is_outdated() {
        let at = |lsn, generation, sequence| (Lsn(lsn), LogPlace { generation: Generation(generation), sequence });
        let is_outdated = |stored, state| is_later(at(20, 3, 5), stored, state);
        let (active, retired) = (TimelineState::Active, TimelineState::Retired { trimmed_to: Lsn(10) });
        assert!(!is_outdated(at(20, 3, 5), active), "a restart");
        assert!(!is_outdated(at(30, 3, 6), active), "a crash before the journal was written");
        assert!(!is_outdated(at(20, 4, 0), active), "a move and a move back");
        assert!(!is_outdated(at(30, 2, 9), active), "another pageserver has ingested the lost WAL again");
        assert!(is_outdated(at(20, 3, 4), active), "the record of a branch is lost");
        assert!(is_outdated(at(10, 2, 9), active) && is_outdated(at(10, 2, 9), retired));
        assert!(is_outdated(at(10, 4, 0), active), "another pageserver has opened the older state");
        assert!(!is_outdated(at(10, 4, 1), retired), "the operator has given up the later commits");
        assert!(!is_outdated(at(10, 2, 9), TimelineState::Deleting));
    }
}
