//! Stops the computes that run and shall not: their stop has failed, or their host was away.

use std::sync::Arc;

use control_plane_catalog::{Store, find, problem::Problem};
use futures::{StreamExt, stream};
use ogel_api::host::StopOptions;

use super::{moves::MoveRegistry, runs::ComputeRuns};
use crate::{Core, hosts::poll::HostPoll, jobs::runner::BackgroundJob, projects::locks::ProjectLocks};

/// Computes that are stopped at once.
const PARALLEL: usize = 4;

pub struct StopStray {
    store: Store,
    locks: Arc<ProjectLocks>,
    runs: Arc<ComputeRuns>,
    moves: Arc<MoveRegistry>,
}

impl BackgroundJob for StopStray {
    const NAME: &'static str = "unwanted";
    const FAILURE: &'static str = "could not shut down computes that should not be running";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Self::Trigger) -> Result<(), Problem> {
        let is_wanted = |id: &String| poll.pending.contains(id) || poll.awake.iter().any(|one| one.id == *id);
        // A client of a direct port starts its compute before the catalog knows.
        let managed = poll.running.iter().filter(|one| one.idle_ms.is_none());
        let ids: Vec<String> = managed.map(|one| one.id.clone()).filter(|id| !is_wanted(id)).collect();
        let stops = stream::iter(ids).map(|id| self.stop_one(id));
        stops.buffer_unordered(PARALLEL).collect::<Vec<_>>().await.into_iter().collect()
    }
}

impl StopStray {
    pub fn new(core: &Core) -> Self {
        let moves = core.compute_moves.move_registry.clone();
        Self { store: core.store.clone(), locks: core.locks.clone(), runs: core.runs.clone(), moves }
    }

    async fn stop_one(&self, id: String) -> Result<(), Problem> {
        let _guard = match find::endpoint_and_project(&self.store, &id).await? {
            Some((_, project)) => Some(self.locks.take(&project).await),
            None => None,
        };
        match find::endpoint_and_project(&self.store, &id).await? {
            Some((endpoint, _)) if endpoint.is_awake || self.locks.is_opening(&id) => Ok(()),
            None if self.moves.is_warming(&id) => Ok(()),
            // The poll may have seen a compute that was being suspended.
            found => self.runs.end_with(&id, StopOptions { keep_cache: found.is_some() }).await,
        }
    }
}
