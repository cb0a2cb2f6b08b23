//! Lets go for good of what was deleted, and kept for long enough.

use std::{collections::HashSet, sync::Arc};

use axum::http::StatusCode;
use control_plane_catalog::{Record, Store, deleted::Deletion, problem::Problem};
use jiff::{SignedDuration, Timestamp};
use ogel_service::observed_time::{ObservedClock, ObservedTime};

use super::Deletions;
use crate::{
    Core,
    jobs::runner::BackgroundJob,
    storage::{Storage, later_timelines::LaterTimelines},
    usage::hours::system_time,
};

/// Deletions that one round deals with.
const AT_ONCE: usize = 16;
/// A compute may still commit for this long after its branch was deleted, while it is being stopped.
const STOP_GRACE: SignedDuration = SignedDuration::from_mins(1);

pub struct Purge {
    store: Store,
    clock: Arc<ObservedClock>,
    deletions: Arc<Deletions>,
    storage: Arc<Storage>,
    later_timelines: Arc<LaterTimelines>,
    /// Deletions, by ID and time, that are known to have later commits. The pageserver is not queried for them again.
    outdated: HashSet<(String, Timestamp)>,
}

impl BackgroundJob for Purge {
    const NAME: &'static str = "purge";
    const FAILURE: &'static str = "could not purge deleted objects whose undelete period has expired";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let time = self.clock.read().await;
        self.purge_due(Timestamp::now(), &time).await
    }
}

impl Purge {
    pub fn new(core: &Core) -> Self {
        let (deletions, storage) = (core.deletions.clone(), core.storage.clone());
        Self {
            store: core.store.clone(),
            clock: core.clock.clone(),
            deletions,
            storage,
            later_timelines: core.later_timelines.clone(),
            outdated: HashSet::new(),
        }
    }

    /// Later commits show that the deletion was undone, and that its record comes from an outdated file.
    async fn check_unused(&mut self, deletion: &Deletion) -> Result<(), Problem> {
        let (key, hidden) = ((deletion.id.clone(), deletion.deleted_at), deletion.clone());
        for branch in self.store.with(move |tx| hidden.branches(tx)).await? {
            if self.outdated.contains(&key)
                || self.storage.newest_commit(deletion.tenant, branch.timeline).await? > Some(key.1 + STOP_GRACE)
            {
                self.outdated.insert(key);
                let Deletion { kind, name, id, .. } = deletion;
                return Err(Problem::rule(format!(
                    "cannot purge {kind} \"{name}\" ({id}): it has commits from after its deletion; hint: undelete \
                     it, or delete it with --for-good"
                )));
            }
        }
        Ok(())
    }

    pub async fn purge_due(&mut self, now: Timestamp, time: &ObservedTime) -> Result<(), Problem> {
        let query = "SELECT * FROM deletion WHERE kept_until <= ? ORDER BY random()";
        let mut due = self.store.with(move |tx| Deletion::all(tx, query, [now.as_microsecond()])).await?;
        due.retain(|deletion| time.has_passed(system_time(deletion.deleted_at), system_time(deletion.kept_until)));
        due.truncate(AT_ONCE);
        let mut done = Ok(());
        for deletion in due {
            // The lost history may have undeleted it (H154).
            if self.later_timelines.is_rolled_back().await? {
                break;
            }
            if let Err(problem) = self.check_unused(&deletion).await {
                done = Err(problem);
                continue;
            }
            let Deletion { id, project, kept_until, .. } = deletion;
            match self.deletions.purge_if(&project, &id, kept_until).await {
                Ok(gone) if gone.kept_until <= kept_until => {
                    tracing::info!(id, kind = %gone.kind, name = gone.name, "permanently removed a deleted object");
                }
                Err(problem) if problem.status != StatusCode::NOT_FOUND => done = Err(problem),
                _taken_back_meanwhile => {}
            }
        }
        done
    }
}
