//! Starts the computes that shall run and do not, as after a restart of their host.

use std::{collections::HashSet, sync::Arc};

use control_plane_catalog::{Store, find, problem::Problem, start_failures};
use fleet::budget::Stage;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::host::ComputeState;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{followers::Followers, pauses::Pauses, start::Starter, start_failures::is_due, stop::Stopper};
use crate::{
    Core,
    hosts::{Hosts, poll::HostPoll},
    jobs::runner::BackgroundJob,
    projects::locks::ProjectLocks,
    usage::budgets::Budgets,
};

/// Computes that one round starts at once.
const PARALLEL: usize = 4;

#[derive(Clone)]
pub struct StartMissing {
    store: Store,
    hosts: Arc<Hosts>,
    locks: Arc<ProjectLocks>,
    pauses: Arc<Pauses>,
    budgets: Arc<Budgets>,
    followers: Arc<Followers>,
    starter: Arc<Starter>,
    stopper: Arc<Stopper>,
    /// The computes whose starts are under way. No round waits for a start: one may take a minute to fail.
    starting: Arc<Mutex<HashSet<String>>>,
    /// Told when the starts of a round have ended.
    settled: Arc<Notify>,
}

impl BackgroundJob for StartMissing {
    const NAME: &'static str = "wanted";
    const FAILURE: &'static str = "could not start all computes that should be running";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Self::Trigger) -> Result<(), Problem> {
        let HostPoll { awake, running, .. } = &*poll;
        let left_behind = self.followers.left_behind(awake, running).await?;
        // A compute that has failed is started anew, also when another one had taken its branch: here it is known which
        // one is wanted (H18).
        let runs = |id: &str| running.iter().any(|compute| compute.id == id && compute.state != ComputeState::Failed);
        let runs = |id: &String| runs(id) && !left_behind.contains(id);
        let down = awake.iter().filter(|endpoint| !runs(&endpoint.id) && self.hosts.is_surely_down(&endpoint.id));
        let mut down: Vec<String> = down.map(|endpoint| endpoint.id.clone()).collect();
        down.retain(|id| !self.starting.lock().contains(id) && self.pauses.stopped_at(id).is_none());
        // The host restarts a compute that has a direct port.
        down.retain(|id| !self.hosts.is_door(id));
        if !down.is_empty() {
            let (troubled, now) = (self.store.with(start_failures::all).await?, Timestamp::now());
            down.retain(|id| !troubled.iter().any(|one| one.endpoint == *id && !is_due(&one.trouble, now)));
        }
        self.starting.lock().extend(down.iter().cloned());
        ogel_service::task::spawn(self.clone().start_all(down));
        Ok(())
    }
}

impl StartMissing {
    pub fn new(core: &Core, settled: Arc<Notify>) -> Self {
        Self {
            store: core.store.clone(),
            hosts: core.hosts.clone(),
            locks: core.locks.clone(),
            pauses: core.pauses.clone(),
            budgets: core.budgets.clone(),
            followers: core.followers.clone(),
            starter: core.starter.clone(),
            stopper: core.stopper.clone(),
            starting: Arc::default(),
            settled,
        }
    }

    async fn start_all(self, ids: Vec<String>) {
        let this = &self;
        let starts = stream::iter(ids).for_each_concurrent(PARALLEL, |id| async move {
            if let Err(problem) = this.start_one(&id).await {
                tracing::warn!(endpoint = id, reason = problem.message, "could not start a compute; retrying");
            }
            this.starting.lock().remove(&id);
        });
        starts.await;
        self.settled.notify_one();
    }

    async fn start_one(&self, id: &str) -> Result<(), Problem> {
        let Some((_, project)) = find::endpoint_and_project(&self.store, id).await? else { return Ok(()) };
        let mut guard = self.locks.take(&project).await;
        // Without its safekeepers, each start would hold the lock for half a minute. A later round repeats it.
        if self.locks.is_recovering(&project) {
            return Ok(());
        }
        if !find::endpoint_and_project(&self.store, id).await?.is_some_and(|(endpoint, _)| endpoint.is_awake) {
            return Ok(());
        }
        if self.budgets.stage_of_project(&project) == Stage::Stopped {
            let reason = "the monthly budget of its project is exhausted";
            return self.stopper.want_asleep(&project, id, Some(reason.into())).await.map(drop);
        }
        self.starter.start_in(&mut guard, &project, id, "").await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn no_start_delays_a_recovery() {
        let world = World::new().await;
        let (project, job) = (world.enter("ep").await, StartMissing::new(&world.core, Arc::default()));
        let recovery = world.core.locks.announce_recovery(&project);
        job.start_one("ep").await.expect("postponed");
        assert!(!world.machines.running.lock().contains_key("ep"));
        drop(recovery);
        job.start_one("ep").await.expect("started");
        assert!(world.machines.running.lock().contains_key("ep"));
    }
}
