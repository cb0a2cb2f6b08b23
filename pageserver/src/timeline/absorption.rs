//! A timeline absorbs a retired ancestor that only it reads, once the history of both has expired.
//!
//! The absorbed pages become the timeline's oldest layers, so its compaction frees those that were dropped or replaced.
//! The chain of ancestors becomes shorter by one. Each step is durable before the next, and can be repeated:
//!
//! 1. The ancestor's ancestor records the timeline as a branch, so that it retains what the timeline will read there.
//! 2. One edit of the timeline's manifest adds the copied layers and replaces the ancestor.
//! 3. When no reader has an older snapshot, the absorbed ancestor removes its record of the timeline.
//!
//! Only the third step lets anything be deleted. The absorbed ancestor is then a retired timeline without branches,
//! which the control plane deletes.

use std::sync::Arc;

use ogel_ids::TimelineId;

use super::{Ancestor, InUse, Timeline};
use crate::manifest::Edit;

impl InUse {
    /// The nearest of this timeline and its ancestors that has an absorption to begin or to complete. In that order the
    /// pages of a long chain are copied only once.
    pub fn next_to_absorb(&self) -> Option<InUse> {
        self.and_ancestors().find(|one| one.unreleased_ancestor().is_some() || one.absorbable_ancestor().is_some())
    }
}

impl Timeline {
    /// The ancestor, if it is due to be absorbed.
    pub fn absorbable_ancestor(&self) -> Option<Arc<Ancestor>> {
        let ancestor = self.ancestor().filter(|ancestor| ancestor.timeline.is_retired())?;
        let (can_absorb, last) = {
            let manifest = self.manifest.lock();
            (manifest.can_absorb(), manifest.absorbed.map(|absorbed| absorbed.last))
        };
        let is_due = can_absorb && ancestor.timeline.manifest.lock().serves_only(self.id, ancestor.lsn, last);
        is_due.then_some(ancestor)
    }

    /// The first step.
    pub async fn register_with_next_ancestor(&self) -> anyhow::Result<()> {
        let Some(next) = self.ancestors().nth(1) else { return Ok(()) };
        if next.timeline.branches().get(&self.id) == Some(&next.lsn) {
            return Ok(next.timeline.published().durable().await?);
        }
        next.timeline.record_child(self.id, next.lsn).await
    }

    /// See [`crate::manifest::Manifest::unreleased`].
    pub fn unreleased_ancestor(&self) -> Option<TimelineId> {
        self.manifest.lock().unreleased()
    }

    /// The third step. `absorbed` is `None` if that timeline has been deleted. Returns `false` while it has readers.
    pub async fn release_absorbed(&self, absorbed: Option<&Timeline>) -> anyhow::Result<bool> {
        let Some(ancestor) = self.unreleased_ancestor() else { return Ok(true) };
        self.published().durable().await?;
        if self.gc.absorbed_link.lock().strong_count() > 0 {
            return Ok(false);
        }
        match absorbed {
            Some(absorbed) if absorbed.branches().contains_key(&self.id) => {
                absorbed.record(&Edit::BranchRemoved { timeline: self.id }).await?;
            }
            Some(absorbed) => absorbed.published().durable().await?,
            None => {}
        }
        self.record(&Edit::AbsorbedReleased { ancestor }).await?;
        Ok(true)
    }
}
