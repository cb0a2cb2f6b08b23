//! Computes that nobody uses any more, and that stay awake for their own maintenance (`fleet::tier::maintenance`).
//!
//! - `busy`: what keeps a compute awake, as people are told.

mod busy;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::Endpoint;
use fleet::budget::Stage;
use fleet::tier::{
    maintenance::{Maintenance, Next},
    rules::Rules,
};
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use ogel_api::{
    busy::Busy,
    suspension::{Assessment, Obstacle, ObstacleKind},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::activity::{Rest, rest, sleeps_after};
use crate::{
    computes::scheduled_jobs::{self, SOON},
    config::Config,
    hosts::Hosts,
    usage::budgets::Budgets,
};

const RULES: Rules = Rules::DEFAULT;
/// The time between two looks at a compute that stays awake.
const LOOK_EVERY: SignedDuration = SignedDuration::from_secs(5);
/// For a compute to report its activity. Another request can delay that by five seconds.
const PATIENCE: Duration = Duration::from_secs(11);
/// A compute that reports nothing for this long is hung, and is suspended even if it may hold unlogged rows.
const MAX_SILENCE: SignedDuration = SignedDuration::from_mins(10);
/// Computes that are asked at once.
const PARALLEL: usize = 4;
const SUBSCRIBED: &str = "it has an enabled subscription";

/// What is known of a compute's maintenance. After a restart of the control plane it begins anew, with the shortest
/// time.
#[derive(Default)]
struct Maintained {
    rule: Maintenance,
    /// What goes on, and when that was looked at, while it keeps the compute awake.
    seen: Option<(String, Timestamp)>,
    /// Its unlogged tables are too large or cannot be saved, so its suspension is postponed without a time limit.
    holds_unlogged_rows: bool,
    /// Since when it has not reported its activity.
    silent_since: Option<Timestamp>,
}

pub struct MaintenanceWatch {
    default_of_main: Duration,
    zone: TimeZone,
    hosts: Arc<Hosts>,
    budgets: Arc<Budgets>,
    maintained: Mutex<HashMap<String, Maintained>>,
    /// The computes that had a pg_cron job soon, and when that was checked.
    with_jobs: Mutex<HashMap<String, Instant>>,
}

/// How long a compute is idle before it sleeps, where it does.
pub fn idle_after(endpoint: &Endpoint) -> SignedDuration {
    sleeps_after(endpoint).and_then(|after| SignedDuration::try_from(after).ok()).unwrap_or(RULES.idle)
}

/// A compute that nobody has used for long enough.
pub struct Idle {
    pub id: String,
    pub last_use: Timestamp,
    /// How long the compute is idle before it sleeps.
    pub after: SignedDuration,
    /// Whether a user has chosen that time.
    pub has_own_timeout: bool,
}

impl MaintenanceWatch {
    pub fn new(config: &Config, zone: &TimeZone, hosts: &Arc<Hosts>, budgets: &Arc<Budgets>) -> Self {
        Self {
            default_of_main: Duration::from_secs(config.main.sleeps_after_s.into()),
            zone: zone.clone(),
            hosts: hosts.clone(),
            budgets: budgets.clone(),
            maintained: Mutex::default(),
            with_jobs: Mutex::default(),
        }
    }

    /// Whether a user has set the idle timeout. Those of the project `main` and of direct ports come from the
    /// deployment.
    pub fn has_own_timeout(&self, endpoint: &Endpoint) -> bool {
        matches!(rest(endpoint), Rest::After(after) if after != self.default_of_main)
            && !self.hosts.is_door(&endpoint.id)
    }

    /// Picks the idle computes that sleep now, some of them for a reason of their own. The others do something that
    /// would begin anew.
    pub async fn without_maintained(&self, idle: Vec<Idle>, now: Timestamp) -> Vec<(String, Option<String>)> {
        let all = stream::iter(idle).map(|one| async move {
            let next = self.next_of(&one, now).await;
            (one.id, next)
        });
        let all: Vec<_> = all.buffer_unordered(PARALLEL).collect().await;
        let sleeps = all.into_iter().filter_map(|(id, next)| match next {
            Next::Stays => None,
            Next::Sleeps => Some((id, None)),
            Next::IsCutShort(reason) => Some((id, Some(reason))),
        });
        sleeps.collect()
    }

    async fn next_of(&self, Idle { id, last_use, after, has_own_timeout }: &Idle, now: Timestamp) -> Next {
        // It would be woken again at once, unless its budget is enforced.
        let may_run = self.budgets.stage_of_endpoint(id) < Stage::Stopped;
        if may_run && self.has_job_soon(id).await {
            return Next::Stays;
        }
        let is_fresh = |at: Timestamp| (SignedDuration::ZERO..LOOK_EVERY).contains(&now.duration_since(at));
        let seen = self.maintained.lock().get(id).and_then(|one| one.seen.as_ref().map(|(_, at)| *at));
        if seen.is_some_and(is_fresh) {
            return Next::Stays;
        }
        // Where visits are short, what has begun a moment ago would begin anew with each of them.
        let (busy, obstacle) = self.inspect(id).await;
        if self.is_obstructed(id, obstacle, busy.is_some(), now) || self.awaits_report(id, busy.is_some(), now) {
            return Next::Stays;
        }
        // A suspended subscriber would serve outdated rows, and make its publisher retain WAL.
        if may_run && !has_own_timeout && busy.as_ref().is_some_and(|busy| busy.subscriptions > 0) {
            let seen = Some((SUBSCRIBED.into(), now));
            self.maintained.lock().insert(id.clone(), Maintained { seen, ..Maintained::default() });
            return Next::Stays;
        }
        // A budget that is nearly exhausted interrupts maintenance, which can be repeated.
        let has_budget = self.budgets.stage_of_endpoint(id).longest_idle().is_none();
        let work = busy.and_then(|busy| busy.maintenance).map(|work| work.name).filter(|_| has_budget);
        let mut all = self.maintained.lock();
        let maintained = all.entry(id.clone()).or_default();
        let next = maintained.rule.next(work.as_deref(), *last_use, now, *after, &RULES);
        let seen = work.filter(|_| next == Next::Stays).map(|work| (work, now));
        if let (None, Some((work, _))) = (&maintained.seen, &seen) {
            let minutes = maintained.rule.allowed(*after, &RULES).as_mins();
            tracing::info!(
                endpoint = id,
                work,
                minutes,
                "postponing the suspension of a compute until its maintenance finishes"
            );
        }
        (maintained.seen, maintained.holds_unlogged_rows) = (seen, false);
        if maintained.rule == Maintenance::default() {
            all.remove(id);
        }
        next
    }

    /// The activity of a compute, if it reports that, and why its suspension would lose data.
    async fn inspect(&self, id: &str) -> (Option<Busy>, Option<Obstacle>) {
        let (busy, Assessment { obstacle, .. }) =
            tokio::join!(timeout(PATIENCE, self.hosts.busy(id, true)), self.hosts.assess(id));
        let busy = busy.ok().and_then(Result::ok);
        // Hosts of earlier releases report only the size.
        let obstacle = obstacle.or_else(|| busy.as_ref()?.excess_unlogged_mb.map(Obstacle::unlogged_tables));
        (busy, obstacle)
    }

    /// Postpones a suspension that would lose data, without a time limit.
    fn is_obstructed(&self, id: &str, obstacle: Option<Obstacle>, has_reported: bool, now: Timestamp) -> bool {
        let mut all = self.maintained.lock();
        let known = all.get(id);
        // A compute that does not respond has probably not emptied its tables meanwhile.
        let was_held = !has_reported && known.is_some_and(|one| one.holds_unlogged_rows);
        let holds_unlogged_rows = match &obstacle {
            Some(obstacle) => was_held || obstacle.kind != ObstacleKind::Quorum,
            None if was_held => true,
            None => return false,
        };
        let reason = obstacle.map_or_else(|| "it holds unlogged rows".into(), |obstacle| obstacle.because);
        if known.is_none_or(|one| one.seen.is_none()) {
            tracing::info!(endpoint = id, reason, "postponing a suspension that would lose data");
        }
        let seen = Some((reason, now));
        all.insert(id.to_owned(), Maintained { seen, holds_unlogged_rows, ..Maintained::default() });
        true
    }

    fn awaits_report(&self, id: &str, has_reported: bool, now: Timestamp) -> bool {
        let mut all = self.maintained.lock();
        let since = &mut all.entry(id.to_owned()).or_default().silent_since;
        *since = since.or(Some(now)).filter(|since| !has_reported && now.duration_since(*since) < MAX_SILENCE);
        since.is_some()
    }

    /// The answer is reused for a while, because it takes two sessions.
    async fn has_job_soon(&self, id: &str) -> bool {
        self.with_jobs.lock().retain(|_, at| at.elapsed() < LOOK_EVERY.unsigned_abs());
        if self.with_jobs.lock().contains_key(id) {
            return true;
        }
        let is_soon = matches!(scheduled_jobs::next_job(&self.hosts, id).await, Ok(Some(wait)) if wait < SOON);
        self.with_jobs.lock().extend(is_soon.then(|| (id.to_owned(), Instant::now())));
        is_soon
    }

    /// Whether a suspension may lose a compute's data, or interrupt its subscription or pg_cron job.
    pub async fn would_lose_work(&self, id: &str) -> bool {
        !matches!(self.inspect(id).await, (Some(Busy { subscriptions: 0, .. }), None)) || self.has_job_soon(id).await
    }

    /// Whether nothing but its maintenance keeps a compute awake.
    pub fn is_maintained(&self, id: &str) -> bool {
        self.maintained.lock().get(id).is_some_and(|one| one.seen.is_some())
    }

    /// Until when maintenance keeps a compute awake at most, if it does.
    pub fn maintained_until(&self, endpoint: &Endpoint) -> Option<Timestamp> {
        let all = self.maintained.lock();
        all.get(&endpoint.id)
            .filter(|one| one.seen.is_some())
            .and_then(|one| one.rule.until(idle_after(endpoint), &RULES))
    }

    /// Forgets what was seen of computes that are used again, or sleep. How often their maintenance was cut short
    /// stays.
    pub fn forget(&self, is_idle: impl Fn(&str) -> bool) {
        self.maintained
            .lock()
            .iter_mut()
            .filter(|(id, _)| !is_idle(id))
            .for_each(|(_, one)| (one.seen, one.silent_since) = (None, None));
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::atomic::Ordering};

    use ogel_api::platform::Limits;

    use super::*;
    use crate::testing::World;

    /// Looks at a compute that sleeps after five seconds, so many seconds after its last use. Tells whether it sleeps,
    /// and why.
    async fn look(world: &World, last_use: Timestamp, after_s: i64) -> Option<Option<String>> {
        let idle = Idle { id: "ep".into(), last_use, after: SignedDuration::from_secs(5), has_own_timeout: false };
        let now = last_use + SignedDuration::from_secs(after_s);
        world.core.maintenance.without_maintained(vec![idle], now).await.pop().map(|(_, reason)| reason)
    }

    #[tokio::test]
    async fn what_has_just_begun_is_seen_also_on_an_older_host() {
        for is_older in [false, true] {
            let world = World::new().await;
            world.machines.is_older.store(is_older, Ordering::Relaxed);
            world.enter("ep").await;
            world.settle().await;
            let counted = |text: &str| BTreeMap::from([("ep".to_owned(), text.to_owned())]);
            *world.machines.metrics_before.lock() = counted("pg_up 1\n");
            *world.machines.metrics.lock() =
                counted("pg_maintenance_seconds{datname=\"shop\",work=\"VACUUM a\"} 0.1\n");
            assert_eq!(look(&world, Timestamp::now(), 5).await, None, "older: {is_older}");
        }
    }

    #[tokio::test]
    async fn a_compute_that_may_hold_unlogged_rows_gets_time_to_report() {
        let (world, now) = (World::new().await, Timestamp::now());
        world.core.hosts.remove(&world.core.hosts.known()[0].address);
        assert!(world.core.maintenance.would_lose_work("ep").await);
        assert_eq!([look(&world, now, 5).await, look(&world, now, 600).await], [None, None]);
        assert_eq!(look(&world, now, 606).await, Some(None));
    }

    #[tokio::test]
    async fn what_would_begin_anew_comes_to_its_end() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let vacuums = |runs: bool| {
            let line = "pg_maintenance_seconds{datname=\"shop\",work=\"VACUUM public.orders\"} 7\n";
            let metrics = if runs { line } else { "pg_up 1\n" };
            world.machines.metrics.lock().insert("ep".into(), metrics.into());
        };
        let now = Timestamp::now();
        assert_eq!(look(&world, now, 5).await, Some(None), "it does nothing");
        vacuums(true);
        assert_eq!(look(&world, now, 6).await, None);
        let busy = world.core.maintenance.busy(&world.endpoint("ep").await).await.expect("it says so");
        assert!(busy.starts_with("`VACUUM public.orders` has been running since"), "{busy}");
        assert_eq!(look(&world, now, 500).await, None);
        vacuums(false);
        assert_eq!(look(&world, now, 505).await, Some(None), "it has ended");

        // A vacuum that is too long for this visit gets more time with the next.
        vacuums(true);
        assert_eq!(look(&world, now, 1000).await, None);
        let reason = look(&world, now, 1600).await.flatten().expect("it is cut short");
        assert!(reason.contains("suspension for 10 min: the next run is allowed 20 min"), "{reason}");
        let later = now + SignedDuration::from_hours(1);
        assert_eq!((look(&world, later, 5).await, look(&world, later, 1204).await), (None, None));
        assert!(look(&world, later, 1210).await.is_some());

        // A budget that is used up ends it.
        let limits = Limits { awake_hours: Some(0), ..Limits::default() };
        world.core.projects.set_limits(&project, limits).await.expect("set");
        assert_eq!(look(&world, later + SignedDuration::from_hours(1), 5).await, Some(None));
    }
}
