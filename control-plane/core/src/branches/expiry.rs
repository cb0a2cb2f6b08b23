//! Deletes branches whose time is over.

use std::sync::Arc;

use control_plane_catalog::{Branch, Record, Store, problem::Problem};
use jiff::Timestamp;
use ogel_service::observed_time::ObservedClock;

use super::Branches;
use crate::{Core, jobs::runner::BackgroundJob, storage::later_timelines::LaterTimelines, usage::hours::system_time};

pub struct Expiry {
    store: Store,
    clock: Arc<ObservedClock>,
    branches: Arc<Branches>,
    later_timelines: Arc<LaterTimelines>,
}

impl Expiry {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            clock: core.clock.clone(),
            branches: core.branches.clone(),
            later_timelines: core.later_timelines.clone(),
        }
    }
}

impl BackgroundJob for Expiry {
    const NAME: &'static str = "expiry";
    const FAILURE: &'static str = "could not delete expired branches";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let (time, now) = (self.clock.read().await, Timestamp::now());
        // A preserved state that expires with its branch waits for it, because that deletion can be postponed.
        let query = "SELECT * FROM branch WHERE expires_at IS NOT NULL AND expires_at <= ? AND NOT EXISTS (
                         SELECT 1 FROM branch AS owner
                         WHERE owner.id = branch.kept_from AND owner.expires_at = branch.expires_at)";
        for branch in self.store.with(move |tx| Branch::all(tx, query, [now.as_microsecond()])).await? {
            // The expiration was set at or before the last update.
            let has_passed = |at: &Timestamp| time.has_passed(system_time(branch.updated_at), system_time(*at));
            let Some(expired_at) = branch.expires_at.filter(has_passed) else {
                continue;
            };
            // The lost history may have postponed the expiration (H154).
            if self.later_timelines.is_rolled_back().await? {
                break;
            }
            match self.branches.delete_expired(&branch.project, &branch.id, expired_at).await {
                Ok(()) => tracing::info!(branch = branch.id, name = branch.name, "deleted expired branch"),
                // A branch that is protected, or has got branches of its own, stays and is looked at again.
                Err(problem) => {
                    tracing::debug!(branch = branch.id, reason = problem.message, "could not delete expired branch");
                }
            }
        }
        Ok(())
    }
}
