//! Wakes a sleeping database for a client who has logged in at a proxy.

use std::sync::Arc;

use control_plane_catalog::{Store, find, problem::Problem};
use ogel_api::{
    proxy::{Awake, Target},
    reasons::ComputeReason,
};

use super::{
    launch::Launcher, pauses::Pauses, start::Starter, start_failures::StartFailures, state_changes::StateChanges,
    suspend::activity::Activity, temporary::TemporaryComputes,
};
use crate::{
    direct_ports::DirectPorts,
    projects::locks::{ProjectLocks, WakeGuard},
};

pub struct Waker {
    pub store: Store,
    pub locks: Arc<ProjectLocks>,
    pub temporary: Arc<TemporaryComputes>,
    pub state_changes: Arc<StateChanges>,
    pub pauses: Arc<Pauses>,
    pub activity: Arc<Activity>,
    pub direct_ports: Arc<DirectPorts>,
    pub start_failures: Arc<StartFailures>,
    pub launcher: Arc<Launcher>,
    pub starter: Arc<Starter>,
}

impl Waker {
    /// Has a compute run, and answers when clients can connect.
    pub async fn wake(&self, id: &str) -> Result<Awake, Problem> {
        if let Some((_, Target { address: Some(address), timeline: Some(timeline), .. })) = self.temporary.find(id) {
            return Ok(self.launcher.awake_at(id, address, timeline));
        }
        let missing = || Problem::not_found("endpoint", id);
        let (_, project) = find::endpoint_and_project(&self.store, id).await?.ok_or_else(missing)?;
        let mut guard = self.lock(&project, id).await?;
        self.direct_ports.refresh(&project).await?;
        let (endpoint, _) = find::endpoint_and_project(&self.store, id).await?.ok_or_else(missing)?;
        self.start_failures.check(id).await?;
        self.starter.check_not_off(id).await?;
        self.state_changes.note_not_due(id);
        self.activity.note_wake(id);
        let endpoint = if endpoint.is_awake && !self.locks.is_opening(id) {
            self.starter.run_again(&project, endpoint).await?
        } else if let (true, WakeGuard::Exclusive(guard)) = (endpoint.is_read_only, &mut guard) {
            self.starter.start_in(guard, &project, id, ComputeReason::ClientConnected.text()).await?.endpoint
        } else {
            let _awake_count = self.locks.take_part(&project).await;
            self.starter.rise(&project, endpoint).await?
        };
        let (own, id) = (endpoint.timeline, endpoint.id);
        let address =
            endpoint.address.ok_or_else(|| Problem::internal(format!("compute {id} is running but has no address")))?;
        let branch = self.store.with(move |tx| find::branch(tx, &project, &endpoint.branch)).await?;
        self.state_changes.note();
        Ok(self.launcher.awake_at(&id, address, own.unwrap_or(branch.timeline)))
    }

    /// Returns when the compute is not paused. Direct ports and the start of a replica need the exclusive lock.
    async fn lock(&self, project: &str, id: &str) -> Result<WakeGuard, Problem> {
        let mut can_share = !self.direct_ports.serves(project);
        loop {
            let guard = match can_share {
                true => self.locks.take_for_wake(project, id).await,
                false => WakeGuard::Exclusive(self.locks.take(project).await),
            };
            if self.pauses.is_paused(id) {
                drop(guard);
                self.pauses.until_resumed(id).await?;
            } else if matches!(guard, WakeGuard::Shared { .. }) && self.starts_replica(id).await? {
                can_share = false;
            } else {
                return Ok(guard);
            }
        }
    }

    async fn starts_replica(&self, id: &str) -> Result<bool, Problem> {
        let found = find::endpoint_and_project(&self.store, id).await?;
        Ok(self.locks.is_opening(id) || found.is_some_and(|(endpoint, _)| endpoint.is_read_only && !endpoint.is_awake))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::World;

    #[tokio::test]
    async fn a_compute_and_the_proxies_have_the_same_secret() {
        let world = World::new().await;
        world.enter("ep-a").await;
        let awake = world.core.waker.wake("ep-a").await.expect("it runs");
        let told = world.machines.secrets.lock().remove("ep-a");
        assert!(told.is_some() && awake.ticket_secret.map(|secret| secret.0) == told);
    }
}
