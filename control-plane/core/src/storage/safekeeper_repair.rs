//! Gives a safekeeper that is back the timelines that were made without it. Until then they bear no further loss.

use std::sync::{Arc, atomic::Ordering};

use control_plane_catalog::{Store, Unfinished, problem::Problem};

use super::{Storage, pending::PendingTimelines};
use crate::{Core, jobs::runner::BackgroundJob};

pub struct SafekeeperRepair {
    store: Store,
    storage: Arc<Storage>,
    pending: Arc<PendingTimelines>,
    /// A safekeeper may lack something. At the start nobody knows: the control plane before may have left one out.
    is_due: bool,
    admits_new_disks: bool,
}

impl SafekeeperRepair {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            storage: core.storage.clone(),
            pending: core.pending.clone(),
            is_due: true,
            admits_new_disks: !core.config.manual_rejoin && !core.config.follows_copies,
        }
    }
}

impl BackgroundJob for SafekeeperRepair {
    const NAME: &'static str = "left_out";
    const FAILURE: &'static str = "could not create the timelines that a safekeeper missed while it was unavailable";
    const IS_CRITICAL: bool = true;
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.is_due |= self.storage.has_left_one_out.swap(false, Ordering::Relaxed);
        if !self.is_due {
            return Ok(());
        }
        let (mut closed, mut is_put_off) = (Ok(()), false);
        for gap in self.storage.gaps().await? {
            let timeline = gap.timeline;
            if self.pending.contains(timeline) {
                is_put_off = true;
            } else if !self.store.with(move |tx| Unfinished::is_there(tx, timeline)).await? {
                // A timeline that cannot be pulled keeps no other from it.
                let outcome = self.storage.close(gap, self.admits_new_disks).await;
                closed = closed.and(outcome.map(|has_unblocked_others| is_put_off |= has_unblocked_others));
            }
        }
        self.is_due = is_put_off || closed.is_err();
        closed
    }
}
