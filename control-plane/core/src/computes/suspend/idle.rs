//! Puts databases to sleep that nobody uses. `fleet::tier` says when; budgets and hosts that are short of memory make
//! that sooner, maintenance and streams of changes later.

use std::{collections::HashSet, sync::Arc, time::Duration};

use control_plane_catalog::{Endpoint, Store, find, imports::StoredImport, problem::Problem};
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use ogel_api::host::Suspend;

use super::{
    activity::{Activity, JUST_NOW, Rest, Seen, later, rest},
    maintenance::{Idle, MaintenanceWatch, idle_after},
};
use crate::{
    Core,
    computes::{state_changes::StateChanges, stop::Stopper, tiers::persistent},
    config::Config,
    hosts::{Hosts, poll::HostPoll},
    jobs::runner::BackgroundJob,
    projects::locks::ProjectLocks,
    replication::slot_watch::SlotWatch,
    roles::known_roles::KnownRoles,
    usage::budgets::Budgets,
};

/// Computes that are put to sleep at once.
const PARALLEL: usize = 4;

pub struct SuspendIdle {
    config: Arc<Config>,
    store: Store,
    hosts: Arc<Hosts>,
    locks: Arc<ProjectLocks>,
    state_changes: Arc<StateChanges>,
    budgets: Arc<Budgets>,
    activity: Arc<Activity>,
    maintenance: Arc<MaintenanceWatch>,
    slots: Arc<SlotWatch>,
    known_roles: Arc<KnownRoles>,
    stopper: Arc<Stopper>,
}

impl BackgroundJob for SuspendIdle {
    const NAME: &'static str = "sleep";
    const FAILURE: &'static str = "could not suspend all idle computes";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Self::Trigger) -> Result<(), Problem> {
        // The tiers come from the catalog: the job `tiers` may not have read that of a compute which has just woken.
        let mut persistent = self.store.with(persistent).await?;
        // Some steps of an import use only the supervisor's sessions, which do not count as clients.
        persistent.extend(self.store.with(StoredImport::target_endpoints).await?);
        let (now, this) = (Timestamp::now(), &*self);
        let serving: Vec<&str> = poll.serving().map(|(endpoint, _)| endpoint.id.as_str()).collect();
        let unsettled = self.activity.settle(&poll.awake, &serving, now);
        for (id, idle_ms) in poll.running.iter().filter_map(|compute| Some((&compute.id, compute.idle_ms?))) {
            self.activity.note_connection(id, now - Duration::from_millis(idle_ms));
        }
        let (idle, sleepy) = self.find_due(&poll, &persistent, now);
        self.slots.cancel_calls();
        // Habits are read before any compute sleeps, because a sleep writes them down.
        let remembered = self.activity.remember(unsettled, now).await;
        self.maintenance.forget(|id| idle.iter().any(|one| one.id == id));
        let mut sleepers = self.maintenance.without_maintained(idle, now).await;
        let is_early = sleepers.is_empty();
        if is_early {
            let because = "its host was low on memory, and this compute was the least likely to be needed soon";
            while let Some(id) = self.expected_last(&poll, &persistent, now) {
                if !self.maintenance.would_lose_work(&id).await {
                    sleepers.push((id, Some(because.into())));
                    break;
                }
                persistent.insert(id);
            }
        }
        let all = stream::iter(sleepers)
            .map(|(id, because)| async move { this.fall_asleep(&id, now, because, is_early).await });
        let calls = stream::iter(sleepy).map(|endpoint| async move { this.slots.dismiss_streams(&endpoint).await });
        let (slept, called): (Vec<_>, Vec<_>) =
            tokio::join!(all.buffer_unordered(PARALLEL).collect(), calls.buffer_unordered(PARALLEL).collect());
        remembered.and(slept.into_iter().chain(called).collect())
    }
}

impl SuspendIdle {
    pub fn new(core: &Core) -> Self {
        Self {
            config: core.config.clone(),
            store: core.store.clone(),
            hosts: core.hosts.clone(),
            locks: core.locks.clone(),
            state_changes: core.state_changes.clone(),
            budgets: core.budgets.clone(),
            activity: core.activity.clone(),
            maintenance: core.maintenance.clone(),
            slots: core.slots.clone(),
            known_roles: core.known_roles.clone(),
            stopper: core.stopper.clone(),
        }
    }

    /// Returns the computes whose time has come: those without clients, and those with some. Proxies are told of them,
    /// and have the clients that do nothing let go.
    fn find_due(&self, poll: &HostPoll, persistent: &HashSet<String>, now: Timestamp) -> (Vec<Idle>, Vec<Endpoint>) {
        let (mut idle, mut sleepy) = (Vec::new(), Vec::new());
        for (endpoint, compute) in poll.serving().filter(|(endpoint, _)| !persistent.contains(&endpoint.id)) {
            let Some(seen) = self.activity.seen(&endpoint.id) else { continue };
            if self.sleeps_at(endpoint, seen).is_none_or(|at| at > now) {
                continue;
            }
            match compute.clients {
                0 => idle.push(self.idle(endpoint, seen)),
                _ => sleepy.push(endpoint.clone()),
            }
        }
        let sleepy_ids = sleepy.iter().map(|one| one.id.clone()).collect();
        self.state_changes.note_due(idle.iter().map(|one| one.id.clone()), sleepy_ids);
        (idle, sleepy)
    }

    /// Puts a compute to sleep whose time had come at the last round, if it has no clients any more.
    pub(super) async fn fall_asleep_if_left(&self, id: String) -> Result<(), Problem> {
        let Some((endpoint, _)) = find::endpoint_and_project(&self.store, &id).await? else { return Ok(()) };
        if !endpoint.is_awake || !matches!(self.hosts.clients(&id).await, Ok(0)) {
            return Ok(());
        }
        let now = Timestamp::now();
        let is_due = |seen: &Seen| self.sleeps_at(&endpoint, *seen).is_some_and(|at| at <= now);
        let Some(seen) = self.activity.seen(&id).filter(is_due) else { return Ok(()) };
        let idle = self.idle(&endpoint, seen);
        match self.maintenance.without_maintained(vec![idle], now).await.pop() {
            Some((id, because)) => self.fall_asleep(&id, now, because, false).await,
            None => Ok(()),
        }
    }

    fn idle(&self, endpoint: &Endpoint, Seen { last_use, .. }: Seen) -> Idle {
        let has_own_timeout = self.maintenance.has_own_timeout(endpoint);
        Idle { id: endpoint.id.clone(), last_use, after: idle_after(endpoint), has_own_timeout }
    }

    fn sleeps_at(&self, endpoint: &Endpoint, seen: Seen) -> Option<Timestamp> {
        let at = match rest(endpoint) {
            Rest::Never => return None,
            Rest::After(after) => later(seen.last_use, SignedDuration::try_from(after).ok()?),
            Rest::Learnt => seen.stay?.until,
        };
        // A budget that comes to its end shortens that, and keeps nobody from working.
        let longest = self.budgets.stage_of_endpoint(&endpoint.id).longest_idle().filter(|_| !seen.is_used);
        Some(longest.map_or(at, |longest| at.min(later(seen.last_use, self.config.minutes(longest.as_mins())))))
    }

    /// Where memory is short, the idle compute whose next use is furthest away. One at a time: the next round tells
    /// whether that was enough.
    fn expected_last(&self, poll: &HostPoll, persistent: &HashSet<String>, now: Timestamp) -> Option<String> {
        let may_sleep = |id: &str| {
            poll.awake.iter().any(|one| one.id == id && !matches!(rest(one), Rest::Never)) && !persistent.contains(id)
        };
        let is_idle = |seen: Seen| !seen.is_used && now.duration_since(seen.last_use) >= JUST_NOW;
        let short = poll.running.iter().filter(|compute| compute.clients == 0 && self.hosts.is_short(&compute.id));
        let idle =
            short.map(|compute| &compute.id).filter(|id| may_sleep(id) && self.activity.seen(id).is_some_and(is_idle));
        let back_at = |id: &str| self.activity.next_wake(id, now).map_or(Timestamp::MAX, |wake| wake.at);
        idle.map(|id| (back_at(id), id)).max().map(|(_, id)| id.clone())
    }

    /// `is_early`: the compute sleeps before its time has come, for lack of memory.
    async fn fall_asleep(
        &self,
        id: &str,
        now: Timestamp,
        because: Option<String>,
        is_early: bool,
    ) -> Result<(), Problem> {
        let Some((_, project)) = find::endpoint_and_project(&self.store, id).await? else { return Ok(()) };
        let _guard = self.locks.take(&project).await;
        // Two jobs put computes to sleep: while this one has waited, the compute may have slept and been woken.
        if !is_early && !self.state_changes.is_due(id) {
            return Ok(());
        }
        let Some((endpoint, _)) =
            find::endpoint_and_project(&self.store, id).await?.filter(|(endpoint, _)| endpoint.is_awake)
        else {
            return Ok(());
        };
        // While this has waited for its lock, a client may have come, or the compute has slept and was started again.
        if self.activity.seen(id).is_none_or(|seen| seen.last_use > now) {
            return Ok(());
        }
        if self.slots.finish_streams(&endpoint).await? {
            return Ok(());
        }
        // Roles and databases are read now: while the compute sleeps, nobody else knows them.
        self.known_roles.refresh_unless_hung(&project, &endpoint.branch).await?;
        let reason = because.unwrap_or_else(|| self.activity.reason_to_sleep(id));
        // Reading the roles can take seconds.
        let Some(seen) = self.activity.seen(id).filter(|seen| seen.last_use <= now) else { return Ok(()) };
        let idle_s = now.duration_since(seen.last_use).min(idle_after(&endpoint)).as_secs().unsigned_abs();
        if !self.stopper.suspend_if_idle(&project, id, &Suspend { idle_s, because: reason.clone() }).await? {
            return Ok(());
        }
        let wakes_by_itself = matches!(rest(&endpoint), Rest::Learnt);
        self.activity.put_away(id, now, wakes_by_itself).await?;
        self.state_changes.note_not_due(id);
        tracing::info!(endpoint = id, project, reason, "asleep");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    /// A proxy that has cached the address connects without asking the control plane.
    #[tokio::test]
    async fn a_client_that_only_the_host_sees_cancels_the_suspension() {
        let world = World::new().await;
        world.enter("ep").await;
        world.core.waker.wake("ep").await.expect("it runs");
        let suspend = async || {
            SuspendIdle::new(&world.core).fall_asleep("ep", Timestamp::now(), None, true).await.expect("nothing fails");
            (world.endpoint("ep").await.is_awake, world.machines.running.lock().contains_key("ep"))
        };
        world.machines.late_clients.lock().insert("ep".into());
        assert_eq!(suspend().await, (true, true));
        world.machines.is_older.store(true, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(suspend().await, (false, false), "a released host can only count its clients");
    }

    #[tokio::test]
    async fn a_lost_response_does_not_send_clients_to_a_stopping_compute() {
        let world = World::new().await;
        world.enter("ep").await;
        world.core.waker.wake("ep").await.expect("it runs");
        world.machines.unanswered.lock().insert("ep".into());
        SuspendIdle::new(&world.core).fall_asleep("ep", Timestamp::now(), None, true).await.expect("nothing fails");
        assert!(!world.endpoint("ep").await.is_awake);
    }

    /// A compute's sleep waits for the project's lock and for other sleepers, and a client may come meanwhile.
    #[tokio::test]
    async fn a_compute_stays_for_a_client_that_came_after_its_time() {
        let world = World::new().await;
        world.enter("ep").await;
        world.settle().await;
        let (sleep, due_at) = (SuspendIdle::new(&world.core), Timestamp::now());
        world.core.waker.wake("ep").await.expect("the client is told the address");
        sleep.fall_asleep("ep", due_at, None, true).await.expect("nothing fails");
        assert!(world.machines.running.lock().contains_key("ep"), "the client finds nobody at that address");
        sleep.fall_asleep("ep", Timestamp::now(), None, true).await.expect("nothing fails");
        assert!(!world.machines.running.lock().contains_key("ep"));
    }
}
