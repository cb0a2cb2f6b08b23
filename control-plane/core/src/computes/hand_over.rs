//! Moves the computes of a host that has received SIGTERM.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use control_plane_catalog::{Store, find, problem::Problem};
use futures::future::join_all;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{pauses::Pauses, start::Starter};
use crate::{
    assembly::Core,
    hosts::{Hosts, poll::HostPoll},
    jobs::runner::BackgroundJob,
    projects::locks::ProjectLocks,
};

/// More would lengthen each pause, and fewer would miss the host's deadline.
const PARALLEL: usize = 8;
/// Concurrent starts compete for CPU while their clients wait, so moves begin up to this far apart.
const STAGGER: Duration = Duration::from_secs(1);
/// A third of the host's deadline.
const MAX_DELAY: Duration = Duration::from_secs(10);

pub struct HandOverComputes {
    store: Store,
    hosts: Arc<Hosts>,
    locks: Arc<ProjectLocks>,
    pauses: Arc<Pauses>,
    starter: Arc<Starter>,
    slots: Semaphore,
}

impl BackgroundJob for HandOverComputes {
    const NAME: &'static str = "handover";
    const FAILURE: &'static str = "could not move all computes from a host that is shutting down";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Self::Trigger) -> Result<(), Problem> {
        let awake: HashSet<_> = poll.awake.iter().map(|endpoint| &endpoint.id).collect();
        let mut due: Vec<_> =
            poll.running.iter().filter(|one| awake.contains(&one.id) && self.hosts.should_move(&one.id)).collect();
        due.sort_by_key(|compute| std::cmp::Reverse(compute.clients));
        let ids: Vec<String> = due.into_iter().map(|compute| compute.id.clone()).collect();
        let (began, job) = (Instant::now(), &*self);
        let stagger = STAGGER.min(MAX_DELAY.checked_div(ids.len() as u32).unwrap_or_default());
        let mut projects = HashMap::<String, Vec<(String, Instant)>>::new();
        for (id, place) in ids.into_iter().zip(0..) {
            if let Some((_, project)) = find::endpoint_and_project(&job.store, &id).await? {
                projects.entry(project).or_default().push((id, began + stagger * place));
            }
        }
        let moves = projects.into_iter().map(|(project, computes)| job.move_project(project, computes));
        join_all(moves).await.into_iter().collect()
    }
}

impl HandOverComputes {
    pub fn new(Core { store, hosts, locks, pauses, starter, .. }: &Core) -> Self {
        let (store, hosts, locks) = (store.clone(), hosts.clone(), locks.clone());
        Self { store, hosts, locks, pauses: pauses.clone(), starter: starter.clone(), slots: Semaphore::new(PARALLEL) }
    }

    async fn move_project(&self, project: String, computes: Vec<(String, Instant)>) -> Result<(), Problem> {
        sleep_until(computes[0].1).await;
        let _guard = self.locks.take(&project).await;
        let moves = join_all(computes.into_iter().map(|(id, at)| self.move_one(id, at)));
        self.locks.share_with_wakes(&project, moves).await.into_iter().collect()
    }

    async fn move_one(&self, id: String, at: Instant) -> Result<(), Problem> {
        sleep_until(at).await;
        let _slot = self.slots.acquire().await;
        let _compute = self.locks.take_part(&id).await;
        match find::endpoint_and_project(&self.store, &id).await? {
            Some((endpoint, project)) if endpoint.is_awake && !self.pauses.is_paused(&id) => {
                self.starter.run_again(&project, endpoint).await.map(drop)
            }
            _ => Ok(()),
        }
    }
}
