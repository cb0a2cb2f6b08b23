//! Who uses the computes that are awake, and the habits that are learnt from that (`fleet::tier::watch`). The jobs
//! `sleep`, `wake_ahead` and `tiers` act on it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use control_plane_catalog::{Endpoint, Habit, Record, Store, problem::Problem};
use fleet::tier::{
    awake::{Because, LastUse, Stay, Wake, next_wake},
    habits::Habits,
    rules::Rules,
    watch::Watch,
};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use ogel_api::{
    platform::{Histories, History, Outlook, UsedHour},
    proxy::Use,
    reasons::ComputeReason,
};
use parking_lot::Mutex;
use ring::digest;
use rusqlite::Transaction;

use crate::{computes::waiting_clients::WaitingClients, config::Config};

const RULES: Rules = Rules::DEFAULT;
/// The time between two writes of the habits of a compute that stays awake.
const KEPT_EVERY: SignedDuration = SignedDuration::from_hours(1);
/// A sleep is planned anew after this time, when nobody is expected within the time that is looked ahead.
const LOOK_AGAIN: SignedDuration = SignedDuration::from_hours(24);
/// Programs that are known by name while a compute is awake.
const MOST_NAMES: usize = 16;
const QUARTER: SignedDuration = SignedDuration::from_mins(15);
/// A compute that was woken or used within this time may be missing from the last host poll.
pub const JUST_NOW: SignedDuration = SignedDuration::from_secs(10);

/// When a compute falls asleep.
pub enum Rest {
    Never,
    /// The compute sleeps when nobody has used it for so long.
    After(Duration),
    /// The compute's habits tell when it sleeps.
    Learnt,
}

/// Reads `suspend_timeout_seconds`: 0 is the default, and less is never.
pub fn rest(endpoint: &Endpoint) -> Rest {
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
struct Watched {
    watch: Watch,
    last: Timestamp,
    /// When the compute's habits were last read or written. Until then `watch` lacks what was learnt before this wake.
    kept_at: Option<Timestamp>,
    /// The beginning of a quarter of an hour, and the statements since.
    quarter: (Timestamp, u32),
    /// The names of applications, by the number that stands for them.
    names: HashMap<u64, String>,
}

/// How a compute that is awake is used.
#[derive(Clone, Copy)]
pub struct Seen {
    pub last_use: Timestamp,
    pub is_used: bool,
    /// What keeps the compute awake if nobody speaks any more; none while somebody does.
    pub stay: Option<Stay>,
}

/// Habits that are to be read from the catalog, or written to it.
#[derive(Default)]
pub struct Unsettled {
    unread: Vec<String>,
    unwritten: Vec<Habit>,
}

pub struct Activity {
    pub waiting_clients: WaitingClients,
    config: Arc<Config>,
    store: Store,
    zone: TimeZone,
    activity: Mutex<HashMap<String, Watched>>,
}

/// Why a compute sleeps that only a monitor asks.
fn only_checked(watched: &Watched) -> Option<String> {
    let mut checks = watched.watch.heartbeats.steady(&RULES);
    let (name, every) = checks.find_map(|(number, every)| Some((watched.names.get(&number)?, every)))?;
    let minutes = (every.as_secs() + 30) / 60;
    let every = if minutes < 2 { format!("{} s", every.as_secs()) } else { format!("{minutes} min") };
    let name = if name.is_empty() { "an unnamed application" } else { &format!("`{name}`") };
    Some(format!("its only activity was a health check by {name} every {every}"))
}

impl Watched {
    /// A compute that stays awake for `idle` if nothing is heard of it.
    fn new(now: Timestamp, idle: SignedDuration) -> Self {
        let mut watch = Watch::default();
        watch.set_stay(unless_used(now, idle));
        Self { watch, last: now, kept_at: None, quarter: (now, 0), names: HashMap::new() }
    }
}

fn unless_used(now: Timestamp, idle: SignedDuration) -> Stay {
    let because = Because::Used(LastUse { at: now, is_heartbeat: false }, idle);
    Stay { until: later(now, idle), because }
}

pub fn later(at: Timestamp, by: SignedDuration) -> Timestamp {
    at.checked_add(by).unwrap_or(Timestamp::MAX)
}

/// The number is stored, so every version must make the same one.
pub fn name_as_number(name: &str) -> u64 {
    let digest = digest::digest(&digest::SHA256, name.as_bytes());
    digest.as_ref().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The row of a compute that sleeps from `now` on, with its next wake.
pub fn plan(id: &str, watch: &Watch, now: Timestamp, zone: &TimeZone) -> Habit {
    let wake = next_wake(&watch.habits, now, zone, &RULES);
    let look_at = Some(wake.map_or_else(|| later(now, LOOK_AGAIN), |wake| wake.at));
    Habit { endpoint: id.to_owned(), learnt: watch.to_bytes(), planned_at: Some(now), look_at }
}

/// The wake that was planned when a habit was written down.
pub fn planned(habit: &Habit, watch: &Watch, zone: &TimeZone) -> Option<Wake> {
    next_wake(&watch.habits, habit.planned_at?, zone, &RULES).filter(|wake| Some(wake.at) == habit.look_at)
}

fn stored_watch(tx: &Transaction<'_>, id: &str) -> Result<Option<Watch>, Problem> {
    let habit = Habit::one(tx, "SELECT * FROM habit WHERE endpoint = ?", [id])?;
    Ok(habit.and_then(|habit| Watch::from_bytes(&habit.learnt)))
}

impl Activity {
    pub fn new(config: &Arc<Config>, store: &Store, zone: &TimeZone) -> Self {
        Self {
            config: config.clone(),
            store: store.clone(),
            zone: zone.clone(),
            activity: Mutex::default(),
            waiting_clients: WaitingClients::default(),
        }
    }

    pub fn note_use(&self, uses: impl IntoIterator<Item = Use>) {
        let (now, mut all) = (Timestamp::now(), self.activity.lock());
        for Use { endpoint, application, statements } in uses {
            let watched = all.entry(endpoint).or_insert_with(|| Watched::new(now, RULES.idle));
            watched.last = now;
            if now.duration_since(watched.quarter.0) >= QUARTER {
                watched.quarter = (now, 0);
            }
            watched.quarter.1 = watched.quarter.1.saturating_add(statements);
            let number = name_as_number(&application);
            watched.watch.note_statements(number, statements, now, &self.zone, &RULES);
            if watched.names.len() < MOST_NAMES {
                watched.names.entry(number).or_insert(application);
            }
        }
    }

    /// Notes a wake for a client. A proxy tells afterwards whether that was more than a look.
    pub fn note_wake(&self, endpoint: &str) {
        let now = Timestamp::now();
        let new = || Watched::new(now, RULES.heartbeat_idle);
        self.activity.lock().entry(endpoint.to_owned()).or_insert_with(new).last = now;
    }

    /// Notes when a host last saw a client on a direct port.
    pub fn note_connection(&self, endpoint: &str, at: Timestamp) {
        if let Some(watched) = self.activity.lock().get_mut(endpoint) {
            watched.last = watched.last.max(at);
        }
    }

    /// Notes a wake ahead of a compute's users, with the habits that have led to it.
    pub fn note_wake_ahead(&self, id: String, mut watch: Watch, wake: Wake, now: Timestamp) {
        watch.set_stay(Stay { until: wake.until, because: wake.because });
        let watched = Watched { watch, last: now, kept_at: Some(now), quarter: (now, 0), names: HashMap::new() };
        self.activity.lock().insert(id, watched);
    }

    pub fn seen(&self, id: &str) -> Option<Seen> {
        let all = self.activity.lock();
        let Watched { watch, last, .. } = all.get(id)?;
        Some(Seen { last_use: *last, is_used: watch.is_used(), stay: watch.stay() })
    }

    /// Statements since the last quarter of an hour began.
    pub fn recent_statements(&self, endpoint: &str, now: Timestamp) -> u32 {
        let all = self.activity.lock();
        let quarter = all.get(endpoint).map(|watched| watched.quarter);
        quarter.filter(|(began, _)| now.duration_since(*began) < QUARTER).map_or(0, |(_, statements)| statements)
    }

    /// The habits of a compute that is awake. None until the stored ones are read: it would seem never to be used.
    pub fn habits_of(&self, id: &str) -> Option<Habits> {
        let all = self.activity.lock();
        all.get(id).filter(|watched| watched.kept_at.is_some()).map(|watched| watched.watch.habits.clone())
    }

    /// When the users of a compute that is awake would have it woken next.
    pub fn next_wake(&self, id: &str, now: Timestamp) -> Option<Wake> {
        next_wake(&self.activity.lock().get(id)?.watch.habits, now, &self.zone, &RULES)
    }

    /// Why a compute sleeps whose time has come, as people are told.
    pub fn reason_to_sleep(&self, id: &str) -> String {
        let all = self.activity.lock();
        let special = all.get(id).and_then(|watched| match watched.watch.stay()?.because {
            because @ Because::Expected(..) => {
                Some(format!("the predicted clients did not connect: {}", because.text(&self.zone)))
            }
            Because::Used(LastUse { is_heartbeat: true, .. }, _) => only_checked(watched),
            _ => None,
        });
        special.unwrap_or_else(|| ComputeReason::Idle.text().into())
    }

    /// Watches the computes that run, notes who has stopped speaking to them, and forgets those that sleep.
    pub fn settle(&self, awake: &[Endpoint], running: &[&str], now: Timestamp) -> Unsettled {
        let (mut all, mut unsettled) = (self.activity.lock(), Unsettled::default());
        let is_new = |watched: &Watched| now.duration_since(watched.last) < JUST_NOW;
        all.retain(|id, watched| is_new(watched) || awake.iter().any(|endpoint| endpoint.id == *id));
        for id in running.iter().map(|id| (*id).to_owned()) {
            let watched = all.entry(id.clone()).or_insert_with(|| Watched::new(now, RULES.idle));
            if watched.last > now {
                // The clock was put back.
                watched.last = now;
                watched.watch.set_stay(unless_used(now, RULES.idle));
            }
            watched.watch.settle(now, &self.zone, &RULES);
            match watched.kept_at {
                None => unsettled.unread.push(id),
                Some(at) if now.duration_since(at) >= KEPT_EVERY => {
                    let learnt = watched.watch.to_bytes();
                    unsettled.unwritten.push(Habit { endpoint: id, learnt, planned_at: None, look_at: None });
                }
                Some(_) => {}
            }
        }
        unsettled
    }

    /// Reads and writes the habits that [`Self::settle`] has named.
    pub async fn remember(&self, Unsettled { unread, unwritten }: Unsettled, now: Timestamp) -> Result<(), Problem> {
        if unread.is_empty() && unwritten.is_empty() {
            return Ok(());
        }
        let written: Vec<String> = unwritten.iter().map(|habit| habit.endpoint.clone()).collect();
        let read = self.store.with_late_copy(move |tx| {
            unwritten.iter().try_for_each(|habit| habit.save(tx))?;
            let read = unread.into_iter().map(|id| stored_watch(tx, &id).map(|known| (id, known)));
            read.collect::<Result<Vec<_>, Problem>>()
        });
        let read = read.await?;
        let mut all = self.activity.lock();
        for (id, known) in read {
            if let Some(watched) = all.get_mut(&id) {
                watched.kept_at = Some(now);
                known.into_iter().for_each(|known| watched.watch.restore(known));
            }
        }
        for id in written {
            all.get_mut(&id).into_iter().for_each(|watched| watched.kept_at = Some(now));
        }
        Ok(())
    }

    /// Writes down what was learnt of a compute that sleeps from now on.
    pub async fn put_away(&self, id: &str, now: Timestamp, wakes_by_itself: bool) -> Result<(), Problem> {
        let Some(Watched { mut watch, kept_at, .. }) = self.activity.lock().remove(id) else { return Ok(()) };
        let (id, zone) = (id.to_owned(), self.zone.clone());
        let saved = self.store.with_late_copy(move |tx| {
            // A watch that has not read the stored habits yet would replace weeks of them with nothing.
            if kept_at.is_none()
                && let Some(known) = stored_watch(tx, &id)?
            {
                watch.restore(known);
            }
            let mut habit = plan(&id, &watch, now, &zone);
            if !wakes_by_itself {
                (habit.planned_at, habit.look_at) = (None, None);
            }
            habit.save(tx)
        });
        saved.await
    }

    /// When each database was used in the last weeks.
    pub async fn histories(&self) -> Result<Histories, Problem> {
        let stored = self.store.with(|tx| Habit::all(tx, "SELECT * FROM habit", [])).await?;
        let awake: HashMap<String, Habits> =
            self.activity.lock().iter().map(|(id, watched)| (id.clone(), watched.watch.habits.clone())).collect();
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

    /// Until when a compute stays as it is, if nobody comes, and why.
    pub async fn outlook(&self, endpoint: &Endpoint) -> Result<Option<Outlook>, Problem> {
        if self.config.proxy.is_none() || !matches!(rest(endpoint), Rest::Learnt) {
            return Ok(None);
        }
        let shown = |until, because: Because| Outlook { until, because: because.text(&self.zone) };
        if endpoint.is_awake {
            let stay = self.activity.lock().get(&endpoint.id).and_then(|watched| watched.watch.stay());
            return Ok(stay.map(|stay| shown(stay.until, stay.because)));
        }
        let id = endpoint.id.clone();
        let habit = self.store.with(move |tx| Habit::one(tx, "SELECT * FROM habit WHERE endpoint = ?", [id])).await?;
        let wake = habit.and_then(|habit| planned(&habit, &Watch::from_bytes(&habit.learnt)?, &self.zone));
        Ok(wake.map(|wake| shown(wake.at, wake.because)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    /// The job `sleep` reads the habits of a compute that has woken, and has had no round here.
    #[tokio::test]
    async fn habits_outlive_a_suspend_right_after_a_wake() {
        let world = World::new().await;
        let (project, core) = (world.enter("ep").await, &world.core);
        let mut watch = Watch::default();
        watch.habits.note(Timestamp::now() - SignedDuration::from_hours(2), 100, &core.zone);
        let habit = Habit { endpoint: "ep".into(), learnt: watch.to_bytes(), planned_at: None, look_at: None };
        core.store.with(move |tx| habit.save(tx)).await.expect("saved");
        core.waker.wake("ep").await.expect("it runs");
        core.stopper.suspend(&project, "ep").await.expect("it sleeps");
        assert_eq!(core.activity.histories().await.expect("read").databases[0].hours.len(), 1);
    }
}
