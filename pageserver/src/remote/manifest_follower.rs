//! Keeps a copy of a manifest current for a pageserver that does not own the tenant. It only reads.

use futures::{StreamExt, stream};
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::ObjectStore;

use super::{
    AttachError,
    layout::{self, EDITS_PER_BASE, LogPlace},
    manifest_log::{self, Loaded, MAX_MANIFEST_BYTES},
};
use crate::manifest::{Edit, Manifest, TimelineState};

const PARALLEL_READS: usize = 16;

/// It trusts listings, which may be late. Its manifest therefore serves only to fill a cache.
#[derive(Default)]
pub struct ManifestFollower(Option<(Manifest, LogPlace)>);

impl ManifestFollower {
    /// `None` if the timeline does not exist, or is being deleted.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.0.as_ref().map(|(manifest, _)| manifest).filter(|manifest| manifest.state != TimelineState::Deleting)
    }

    /// Returns whether the manifest has changed. That takes one request if it has not.
    pub async fn refresh(
        &mut self,
        store: &ObjectStore,
        tenant: TenantId,
        timeline: TimelineId,
    ) -> Result<bool, AttachError> {
        let Some(newest) = manifest_log::list(store, tenant, timeline).await?.into_iter().max() else {
            return Ok(self.0.take().is_some());
        };
        if self.0.as_ref().is_some_and(|(_, last)| *last == newest) {
            return Ok(false);
        }
        if self.apply_edits(store, newest).await.is_none() {
            let loaded = manifest_log::load_current(store, tenant, timeline, newest.generation).await?;
            self.0 = loaded.map(|Loaded { manifest, last, .. }| (manifest, last));
        }
        Ok(true)
    }

    /// `None` if the manifest has to be loaded instead, for example because the owner has deleted an edit.
    async fn apply_edits(&mut self, store: &ObjectStore, newest: LogPlace) -> Option<()> {
        let (manifest, last) = self.0.as_mut().filter(|(_, last)| last.generation == newest.generation)?;
        newest.sequence.checked_sub(last.sequence).filter(|count| *count <= 2 * EDITS_PER_BASE)?;
        let (tenant, timeline) = (manifest.tenant, manifest.timeline);
        let read = |place: LogPlace| async move {
            (place, store.get(&layout::manifest(tenant, timeline, place), MAX_MANIFEST_BYTES).await)
        };
        // A base only repeats the result of the preceding edits.
        let places = (last.sequence + 1..=newest.sequence).map(|sequence| LogPlace { sequence, ..newest });
        let places: Vec<LogPlace> = places.filter(|place| !place.is_base()).collect();
        let mut edits = stream::iter(places).map(read).buffered(PARALLEL_READS);
        while let Some((place, bytes)) = edits.next().await {
            manifest.apply(&Edit::decode(&bytes.ok()?).ok()?).ok()?;
            *last = place;
        }
        *last = newest;
        Some(())
    }
}
