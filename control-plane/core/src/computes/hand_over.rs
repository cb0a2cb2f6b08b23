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
/// A compute with clients also has to start their backends.
const STAGGER_WITH_CLIENTS: Duration = Duration::from_secs(3);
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
        let delays = delays(due.iter().map(|compute| compute.clients));
        let ids: Vec<String> = due.into_iter().map(|compute| compute.id.clone()).collect();
        let (began, job) = (Instant::now(), &*self);
        let mut projects = HashMap::<String, Vec<(String, Instant)>>::new();
        for (id, delay) in ids.into_iter().zip(delays) {
            if let Some((_, project)) = find::endpoint_and_project(&job.store, &id).await? {
                projects.entry(project).or_default().push((id, began + delay));
            }
        }
        let moves = projects.into_iter().map(|(project, computes)| job.move_project(project, computes));
        join_all(moves).await.into_iter().collect()
    }
}

/// When each move begins, given the numbers of clients.
fn delays(clients: impl Iterator<Item = u32>) -> Vec<Duration> {
    let (mut delays, mut total) = (Vec::new(), Duration::ZERO);
    for count in clients {
        delays.push(total);
        total += if count > 0 { STAGGER_WITH_CLIENTS } else { STAGGER };
    }
    let scale = MAX_DELAY.div_duration_f64(total.max(MAX_DELAY));
    delays.into_iter().map(|delay| delay.mul_f64(scale)).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_leave_time_for_clients_and_still_begin_before_the_deadline() {
        assert_eq!(delays([16, 0, 0].into_iter()), [0, 3, 4].map(Duration::from_secs));
        assert!(delays([1; 500].into_iter()).iter().all(|delay| *delay < MAX_DELAY));
    }
}
