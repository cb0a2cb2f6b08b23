//! Computes that nobody uses fall asleep, and wake before their users usually come. `fleet::tier` decides when; here it is told what is seen, and its
//! will is done.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use fleet::tier::{
    awake::{Because, LastUse, Stay, Wake, next_wake},
    habits::Habits,
    rules::Rules,
    watch::Watch,
};
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    host::{Compute, ComputeState},
    platform::{Histories, History, Outlook, UsedHour},
    proxy::Use,
};
use ring::digest;

use super::{
    Plane,
    maintenance::{Idle, idle_after},
};
use crate::{
    problem::Problem,
    store::{Endpoint, Habit, Record},
};

const RULES: Rules = Rules::DEFAULT;
/// How often the habits of a compute are written down that does not sleep.
const KEPT_EVERY: SignedDuration = SignedDuration::from_hours(1);
/// When nobody is expected within the time that is looked ahead.
const LOOK_AGAIN: SignedDuration = SignedDuration::from_hours(24);
/// Programs that are known by name while a compute is awake.
const MOST_NAMES: usize = 16;
const QUARTER: SignedDuration = SignedDuration::from_mins(15);
const JUST_NOW: SignedDuration = SignedDuration::from_secs(10);
/// Computes that are woken, or put to sleep, at once.
pub const PARALLEL: usize = 4;
/// Those of a thousand databases that come at nine o'clock are woken in the minutes before, so many at each look.
const WAKES_AT_A_LOOK: u32 = 16;

/// When a compute falls asleep.
enum Rest {
    Never,
    /// When nobody has used it for so long.
    After(Duration),
    /// As its habits tell.
    Learnt,
}

/// As `suspend_timeout_seconds` has it: 0 is the default, and less is never.
fn rest(endpoint: &Endpoint) -> Rest {
    match endpoint.suspend_s.unwrap_or_default() {
        0 => Rest::Learnt,
        seconds => u64::try_from(seconds).map_or(Rest::Never, |seconds| Rest::After(Duration::from_secs(seconds))),
    }
}

/// How long a compute is idle before it sleeps, outside of the hours in which it is usually used.
pub fn sleeps_after(endpoint: &Endpoint) -> Option<Duration> {
    match rest(endpoint) {
        Rest::Never => None,
        Rest::After(after) => Some(after),
        Rest::Learnt => Some(RULES.idle.unsigned_abs()),
    }
}

/// What is seen of a compute that is awake.
pub struct Watched {
    watch: Watch,
    last: Timestamp,
    /// When its habits were last read or written.
    kept_at: Option<Timestamp>,
    /// Statements of a quarter of an hour, and when that began.
    quarter: (Timestamp, u32),
    /// Of applications, by the number that stands for them.
    names: HashMap<u64, String>,
}

/// Why a compute sleeps that only a monitor asks.
fn only_checked(watched: &Watched) -> Option<String> {
    let mut checks = watched.watch.heartbeats.steady(&RULES);
    let (name, every) = checks.find_map(|(number, every)| Some((watched.names.get(&number)?, every)))?;
    let minutes = (every.as_secs() + 30) / 60;
    let every = if minutes < 2 { format!("{} s", every.as_secs()) } else { format!("{minutes} min") };
    let name = if name.is_empty() { "a program without a name" } else { &format!("`{name}`") };
    Some(format!("nobody uses it but {name}, which checks it every {every}"))
}

/// All of them.
pub type Watches = HashMap<String, Watched>;

impl Watched {
    /// It stays for so long if nothing is heard of it.
    fn new(now: Timestamp, idle: SignedDuration) -> Self {
        let mut watch = Watch::default();
        watch.expects(unless_used(now, idle));
        Self { watch, last: now, kept_at: None, quarter: (now, 0), names: HashMap::new() }
    }
}

fn unless_used(now: Timestamp, idle: SignedDuration) -> Stay {
    let because = Because::Used(LastUse { at: now, is_heartbeat: false }, idle);
    Stay { until: later(now, idle), because }
}

fn later(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// The same with every version: it is written down.
fn name_as_number(name: &str) -> u64 {
    let digest = digest::digest(&digest::SHA256, name.as_bytes());
    digest.as_ref().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

impl Plane {
    /// Notes who has used which compute.
    pub fn note_use(&self, uses: impl IntoIterator<Item = Use>) {
        let (now, mut all) = (Timestamp::now(), self.watches.lock());
        for Use { endpoint, application, statements } in uses {
            let watched = all.entry(endpoint).or_insert_with(|| Watched::new(now, RULES.idle));
            watched.last = now;
            if now.duration_since(watched.quarter.0) >= QUARTER {
                watched.quarter = (now, 0);
            }
            watched.quarter.1 = watched.quarter.1.saturating_add(statements);
            let number = name_as_number(&application);
            watched.watch.spoke(number, statements, now, &self.zone, &RULES);
            if watched.names.len() < MOST_NAMES {
                watched.names.entry(number).or_insert(application);
            }
        }
    }

    /// Statements since the last quarter of an hour began.
    pub(super) fn recent_statements(&self, endpoint: &str, now: Timestamp) -> u32 {
        let all = self.watches.lock();
        let quarter = all.get(endpoint).map(|watched| watched.quarter);
        quarter.filter(|(began, _)| now.duration_since(*began) < QUARTER).map_or(0, |(_, statements)| statements)
    }

    /// When somebody last used a compute that is awake.
    pub fn last_use(&self, endpoint: &str) -> Option<Timestamp> {
        self.watches.lock().get(endpoint).map(|watched| watched.last)
    }

    /// When a compute that is awake was used.
    pub(super) fn habits_of(&self, endpoint: &str) -> Option<Habits> {
        self.watches.lock().get(endpoint).map(|watched| watched.watch.habits.clone())
    }

    /// Somebody has it woken, and will be told of by a proxy if this was more than a look.
    pub(super) fn note_wake(&self, endpoint: &str) {
        self.state_changes.note_needed(endpoint);
        let now = Timestamp::now();
        let new = || Watched::new(now, RULES.heartbeat_idle);
        self.watches.lock().entry(endpoint.to_owned()).or_insert_with(new).last = now;
    }

    /// Puts those to sleep that nobody has used for long enough, and wakes those whose users are expected. One that fails keeps nobody from the others.
    pub(super) async fn follow_habits(
        self: &Arc<Self>,
        awake: &[Endpoint],
        running: &[Compute],
    ) -> Result<(), Problem> {
        if self.config.proxy.is_none() {
            return Ok(()); // nobody would wake them
        }
        let now = Timestamp::now();
        let budgets = self.follow_budgets().await;
        let (idle, unread, unwritten) = self.look_at_watches(awake, running, now);
        let remembered = match unread.is_empty() && unwritten.is_empty() {
            true => Ok(()),
            false => self.remember(unread, unwritten, now).await,
        };
        self.forget_maintenance(|id| idle.iter().any(|one| one.id == id));
        let idle = self.without_maintained(idle, now).await;
        let slept = match self.expected_last(awake, running, now).filter(|_| idle.is_empty()) {
            Some(id) => {
                let because = "its host is short of memory, and its users are expected back last";
                self.fall_asleep(&id, now, Some(because)).await
            }
            None => {
                let all = stream::iter(idle);
                let all = all.map(|(id, because)| async move { self.fall_asleep(&id, now, because.as_deref()).await });
                all.buffer_unordered(PARALLEL).collect::<Vec<_>>().await.into_iter().collect()
            }
        };
        if let Ok(one_at_a_time) = self.waking.clone().try_lock_owned() {
            let plane = self.clone();
            tokio::spawn(async move {
                if let Err(problem) = plane.wake_expected(now).await {
                    tracing::warn!(reason = problem.message, "not all are woken whose users are expected");
                }
                drop(one_at_a_time);
            });
        }
        let levels = self.follow_levels(awake, running, now).await;
        budgets.and(remembered).and(slept).and(levels)
    }

    /// Who may sleep; whose habits are not read yet; and those that are to be written down.
    fn look_at_watches(
        &self,
        awake: &[Endpoint],
        running: &[Compute],
        now: Timestamp,
    ) -> (Vec<Idle>, Vec<String>, Vec<Habit>) {
        let (mut idle, mut sleepy) = (Vec::new(), Vec::new());
        let (mut unread, mut unwritten) = (Vec::new(), Vec::new());
        let mut all = self.watches.lock();
        // Who was woken a moment ago is not among them yet.
        let is_new = |watched: &Watched| now.duration_since(watched.last) < JUST_NOW;
        all.retain(|id, watched| is_new(watched) || awake.iter().any(|endpoint| endpoint.id == *id));
        for compute in running.iter().filter(|compute| compute.state == ComputeState::Running) {
            let Some(endpoint) = awake.iter().find(|endpoint| endpoint.id == compute.id) else { continue };
            let watched = all.entry(compute.id.clone()).or_insert_with(|| Watched::new(now, RULES.idle));
            if watched.last > now {
                // The clock was put back.
                watched.last = now;
                watched.watch.expects(unless_used(now, RULES.idle));
            }
            watched.watch.settle(now, &self.zone, &RULES);
            match watched.kept_at {
                None => unread.push(compute.id.clone()),
                Some(at) if now.duration_since(at) >= KEPT_EVERY => {
                    let learnt = watched.watch.to_bytes();
                    unwritten.push(Habit { endpoint: compute.id.clone(), learnt, planned_at: None, look_at: None });
                }
                Some(_) => {}
            }
            let until = match rest(endpoint) {
                _ if self.is_persistent(&endpoint.id) => None,
                Rest::Never => None,
                // The proxy tells when clients speak, and lets go of the compute under those that do not.
                Rest::After(after) => SignedDuration::try_from(after).ok().map(|after| later(watched.last, after)),
                Rest::Learnt => watched.watch.stay().map(|stay| stay.until),
            };
            // A budget that comes to its end shortens that, and keeps nobody from working.
            let longest = self.budget_stage(&endpoint.id).longest_idle().filter(|_| !watched.watch.is_used());
            let until = until.map(|until| longest.map_or(until, |longest| until.min(later(watched.last, longest))));
            match until.is_some_and(|until| until <= now) {
                true if compute.clients == 0 => {
                    let (id, after) = (endpoint.id.clone(), idle_after(endpoint));
                    idle.push(Idle { id, last_use: watched.last, after });
                }
                // Clients that do nothing keep it awake: proxies have them let go of it.
                true => sleepy.push(endpoint.id.clone()),
                false => {}
            }
        }
        self.state_changes.note_due(idle.iter().map(|one| &one.id).chain(&sleepy).cloned().collect());
        *self.sleepy.lock() = sleepy;
        (idle, unread, unwritten)
    }

    /// Where memory is short, the idle compute whose next use is furthest away. One at a time: the next look tells whether that was enough.
    fn expected_last(&self, awake: &[Endpoint], running: &[Compute], now: Timestamp) -> Option<String> {
        let all = self.watches.lock();
        let idle = running.iter().filter(|compute| compute.clients == 0 && self.hosts.is_short(&compute.id));
        let may_sleep = |id: &str| {
            awake.iter().any(|one| one.id == id && !matches!(rest(one), Rest::Never)) && !self.is_persistent(id)
        };
        let idle = idle.filter(|compute| may_sleep(&compute.id)).filter_map(|compute| {
            let is_new = |watched: &&Watched| now.duration_since(watched.last) < JUST_NOW;
            let watched = all.get(&compute.id).filter(|watched| !watched.watch.is_used() && !is_new(watched))?;
            let next = next_wake(&watched.watch.habits, now, &self.zone, &RULES);
            Some((next.map_or(Timestamp::MAX, |wake| wake.at), compute.id.clone()))
        });
        idle.max().map(|(_, id)| id)
    }

    /// Reads and writes habits.
    async fn remember(&self, unread: Vec<String>, unwritten: Vec<Habit>, now: Timestamp) -> Result<(), Problem> {
        let written: Vec<String> = unwritten.iter().map(|habit| habit.endpoint.clone()).collect();
        let read = self.store.with_late_copy(move |tx| {
            unwritten.iter().try_for_each(|habit| habit.save(tx))?;
            let read = unread.into_iter().map(|id| {
                let habit = Habit::one(tx, "SELECT * FROM habit WHERE endpoint = ?", [&id])?;
                Ok((id, habit.and_then(|habit| Watch::from_bytes(&habit.learnt))))
            });
            read.collect::<Result<Vec<_>, Problem>>()
        });
        let read = read.await?;
        let mut all = self.watches.lock();
        for (id, known) in read {
            if let Some(watched) = all.get_mut(&id) {
                watched.kept_at = Some(now);
                known.into_iter().for_each(|known| watched.watch.remembers(known));
            }
        }
        for id in written {
            all.get_mut(&id).into_iter().for_each(|watched| watched.kept_at = Some(now));
        }
        Ok(())
    }

    async fn fall_asleep(&self, id: &str, now: Timestamp, because: Option<&str>) -> Result<(), Problem> {
        let Some((_, project)) = self.whose(id).await? else { return Ok(()) };
        let _turn = self.turn(&project).await;
        let Some((endpoint, _)) = self.whose(id).await?.filter(|(endpoint, _)| endpoint.is_awake) else {
            return Ok(());
        };
        if self.awaits_streams(&endpoint).await? {
            return Ok(());
        }
        // While it sleeps, nobody else knows its roles and databases.
        self.refresh(&project, &endpoint.branch).await?;
        let reason = {
            let all = self.watches.lock();
            let watched = all.get(id);
            match watched.and_then(|watched| watched.watch.stay()) {
                _ if because.is_some() => because.unwrap_or_default().to_owned(),
                Some(Stay { because: because @ Because::Expected(..), .. }) => {
                    format!("nobody came who was expected: {}", because.text(&self.zone))
                }
                Some(Stay { because: Because::Used(LastUse { is_heartbeat: true, .. }, _), .. }) => {
                    watched.and_then(only_checked).unwrap_or_else(|| "nobody has used it".into())
                }
                _ => "nobody has used it".into(),
            }
        };
        // First: who logs in from now on has it woken, and waits for this to end.
        let wanted = self.want_asleep(&project, id, Some(reason.clone())).await?;
        let clients = self.hosts.clients(id).await;
        if !matches!(clients, Ok(0)) {
            self.want_asleep(&project, id, None).await?;
            return clients.map(drop);
        }
        let wakes_by_itself = matches!(rest(&endpoint), Rest::Learnt);
        self.put_away(id, now, wakes_by_itself).await?;
        self.stop(wanted).await?;
        tracing::info!(endpoint = id, project, reason, "asleep");
        Ok(())
    }

    /// Writes down what was learnt of a compute that sleeps from now on.
    pub(super) async fn put_away(&self, id: &str, now: Timestamp, wakes_by_itself: bool) -> Result<(), Problem> {
        let Some(Watched { watch, .. }) = self.watches.lock().remove(id) else { return Ok(()) };
        let mut habit = self.plan(id, &watch, now);
        if !wakes_by_itself {
            (habit.planned_at, habit.look_at) = (None, None);
        }
        self.store.with_late_copy(move |tx| habit.save(tx)).await
    }

    /// What is written down of a compute that sleeps from now on.
    fn plan(&self, id: &str, watch: &Watch, now: Timestamp) -> Habit {
        let wake = next_wake(&watch.habits, now, &self.zone, &RULES);
        let look_at = Some(wake.map_or_else(|| later(now, LOOK_AGAIN), |wake| wake.at));
        Habit { endpoint: id.to_owned(), learnt: watch.to_bytes(), planned_at: Some(now), look_at }
    }

    /// Wakes those whose users are expected.
    async fn wake_expected(&self, now: Timestamp) -> Result<(), Problem> {
        let found = self.store.with_late_copy(move |tx| {
            let query =
                "SELECT habit.* FROM habit JOIN endpoint ON endpoint.id = habit.endpoint AND NOT (is_awake OR is_off)
                         WHERE look_at <= ? ORDER BY look_at LIMIT ?";
            Habit::all(tx, query, (now.as_microsecond(), WAKES_AT_A_LOOK))
        });
        let wakes = stream::iter(found.await?).map(|habit| self.wake_one(habit, now));
        let woken: Vec<_> = wakes.buffer_unordered(PARALLEL).collect().await;
        woken.into_iter().collect()
    }

    async fn wake_one(&self, habit: Habit, now: Timestamp) -> Result<(), Problem> {
        let id = habit.endpoint.clone();
        let watch = Watch::from_bytes(&habit.learnt).unwrap_or_default();
        // Also when nobody has looked for a while. There is one try for each run of usual hours.
        let due = planned(&habit, &watch, &self.zone).filter(|wake| wake.at <= now && now < wake.until);
        let next = self.plan(&id, &watch, due.map_or(now, |wake| wake.until));
        self.store.with_late_copy(move |tx| next.save(tx)).await?;
        let due = due.filter(|_| self.budget_stage(&id).longest_idle().is_none());
        let (Some(wake), Some((_, project))) = (due, self.whose(&id).await?) else { return Ok(()) };
        let _turn = self.turn(&project).await;
        if self.whose(&id).await?.is_none_or(|(endpoint, _)| endpoint.is_awake) {
            return Ok(());
        }
        let reason = wake.because.text(&self.zone);
        if let Err(problem) = self.start(&project, &id, &reason).await {
            // Whoever connects wakes it all the same.
            tracing::warn!(endpoint = id, reason = problem.message, "it was not woken ahead of its users");
            return Ok(());
        }
        tracing::info!(endpoint = id, project, reason, "woken ahead of its users");
        let mut watched = Watched { watch, last: now, kept_at: Some(now), quarter: (now, 0), names: HashMap::new() };
        watched.watch.expects(Stay { until: wake.until, because: wake.because });
        self.watches.lock().insert(id, watched);
        Ok(())
    }

    /// When databases were used.
    pub async fn histories(&self) -> Result<Histories, Problem> {
        let stored = self.store.with(|tx| Habit::all(tx, "SELECT * FROM habit", [])).await?;
        let awake: HashMap<String, Habits> =
            self.watches.lock().iter().map(|(id, watched)| (id.clone(), watched.watch.habits.clone())).collect();
        let stored = stored.into_iter().filter(|habit| !awake.contains_key(&habit.endpoint));
        let stored = stored.filter_map(|habit| Some((habit.endpoint, Watch::from_bytes(&habit.learnt)?.habits)));
        let all: BTreeMap<String, Habits> = stored.collect::<Vec<_>>().into_iter().chain(awake).collect();
        let databases = all.into_iter().map(|(endpoint, habits)| {
            let hours = habits.uses(&self.zone).into_iter().map(|(at, statements)| UsedHour { at, statements });
            History { endpoint, hours: hours.collect() }
        });
        let time_zone = self.zone.iana_name().unwrap_or("UTC").to_owned();
        Ok(Histories { time_zone, databases: databases.collect() })
    }

    /// What keeps a compute awake when nobody speaks any more; within that none while somebody does, and none at all when it is not watched.
    pub fn stay_of(&self, id: &str) -> Option<Option<Stay>> {
        self.watches.lock().get(id).map(|watched| watched.watch.stay())
    }

    /// Until when a compute stays as it is, if nobody comes, and why.
    pub async fn outlook(&self, endpoint: &Endpoint) -> Result<Option<Outlook>, Problem> {
        if self.config.proxy.is_none() || !matches!(rest(endpoint), Rest::Learnt) {
            return Ok(None);
        }
        let shown = |until, because: Because| Outlook { until, because: because.text(&self.zone) };
        if endpoint.is_awake {
            let stay = self.watches.lock().get(&endpoint.id).and_then(|watched| watched.watch.stay());
            return Ok(stay.map(|stay| shown(stay.until, stay.because)));
        }
        let id = endpoint.id.clone();
        let habit = self.store.with(move |tx| Habit::one(tx, "SELECT * FROM habit WHERE endpoint = ?", [id])).await?;
        let wake = habit.and_then(|habit| planned(&habit, &Watch::from_bytes(&habit.learnt)?, &self.zone));
        Ok(wake.map(|wake| shown(wake.at, wake.because)))
    }
}

/// The wake that was planned when a habit was written down.
fn planned(habit: &Habit, watch: &Watch, zone: &jiff::tz::TimeZone) -> Option<Wake> {
    next_wake(&watch.habits, habit.planned_at?, zone, &RULES).filter(|wake| Some(wake.at) == habit.look_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plane::testing::World;

    #[tokio::test]
    async fn usual_hours_start_nothing_that_was_stopped() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        world.plane.switch_off(&project, "main").await.expect("stopped");
        let then = Timestamp::UNIX_EPOCH;
        let due = Habit { endpoint: "ep".into(), learnt: Vec::new(), planned_at: None, look_at: Some(then) };
        world.plane.store.with(move |tx| due.save(tx)).await.expect("written");
        world.plane.wake_expected(Timestamp::now()).await.expect("looked");
        let found = world.plane.store.with(|tx| Habit::all(tx, "SELECT * FROM habit", [])).await.expect("read");
        assert_eq!(found[0].look_at, Some(then), "nobody has looked at it");
    }
}
