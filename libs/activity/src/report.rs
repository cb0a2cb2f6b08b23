//! The totals of a time range: `GET /ogel/v1/projects/P/branches/B/activity`.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    findings::{Finding, Findings},
    minute::{Blocker, Calls, Group, Load, Minute, Statement, StorageCounters, WaitClass},
};

/// The longest range.
pub const MAX_MINUTES: i64 = 14 * 24 * 60;
/// The possible distances between the points of a chart, in minutes.
const STEPS: [i64; 5] = [1, 5, 15, 30, 60];
const MAX_POINTS: i64 = 360;
/// The length of each list.
const MAX_ROWS: usize = 50;

/// The requested time range. It is extended to whole minutes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ActivityQuery {
    /// Its start [default: one hour before its end]
    pub from: Option<Timestamp>,
    /// Its end [default: now]
    pub to: Option<Timestamp>,
}

/// What the sessions of a branch's primary did in a time range. Times are summed over all sessions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityReport)]
pub struct Report {
    /// The start of the range, and of its first point.
    pub from: Timestamp,
    /// The end of the range.
    pub to: Timestamp,
    /// The distance between points, in seconds.
    pub step_s: u32,
    /// The number of samples of each point; 0 while the compute was suspended or could not be sampled.
    pub sampled_s: Vec<u32>,
    /// The load of each wait class that occurred.
    pub load: Vec<ClassLoad>,
    /// The likely causes of the load, largest first. Empty for a quiet period. A cause can occur several times.
    pub findings: Vec<Finding>,
    /// Sampled time by wait event, largest first, as in all following lists.
    pub waits: Vec<WaitShare>,
    /// Sampled time by statement.
    pub statements: Vec<StatementShare>,
    /// Sampled time by role.
    pub roles: Vec<NameShare>,
    /// Sampled time by application.
    pub applications: Vec<NameShare>,
    /// The time for which each blocker made other sessions wait.
    pub blockers: Vec<BlockerShare>,
    /// The sampled time of small groups, for which only the wait class was kept.
    pub unattributed_s: f64,
    /// Completed executions. Empty unless `pg_stat_statements` is loaded.
    pub calls: Vec<Calls>,
    /// Page reads.
    pub storage: StorageCounters,
}

/// One series of the load chart.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ClassLoad {
    /// The wait class.
    pub class: WaitClass,
    /// The average number of sessions at each point; null in a gap.
    pub sessions: Vec<Option<f64>>,
}

/// The time of a wait event.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct WaitShare {
    /// Its class.
    pub class: WaitClass,
    /// PostgreSQL's name for it; empty if it has none, or if that was not kept.
    pub event: String,
    /// The time.
    pub seconds: f64,
}

/// The time of a statement.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StatementShare {
    /// The statement.
    pub statement: Statement,
    /// Its database.
    pub database: String,
    /// The wait class with most of its time.
    pub class: WaitClass,
    /// The time.
    pub seconds: f64,
}

/// The time of a role or an application.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NameShare {
    /// Empty if unknown or not set.
    pub name: String,
    /// The time.
    pub seconds: f64,
}

/// The waiting time that a blocker caused.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct BlockerShare {
    /// The blocker.
    pub blocker: Blocker,
    /// The time.
    pub seconds: f64,
}

/// Milliseconds by key.
pub(crate) struct Tally<K>(pub BTreeMap<K, u64>);

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Tally<K> {
    pub fn add(&mut self, key: &K, ms: u64) {
        match self.0.get_mut(key) {
            Some(total) => *total = total.saturating_add(ms),
            None => drop(self.0.insert(key.clone(), ms)),
        }
    }

    pub fn first(&self) -> Option<&K> {
        self.0.iter().max_by_key(|(_, ms)| **ms).map(|(key, _)| key)
    }

    fn largest(self) -> impl Iterator<Item = (K, f64)> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, ms)| Reverse(*ms));
        all.into_iter().take(MAX_ROWS).map(|(key, ms)| (key, seconds(ms)))
    }
}

pub(crate) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

pub(crate) fn start_of(minute: i64) -> Timestamp {
    Timestamp::from_second(minute.saturating_mul(60)).unwrap_or_default()
}

/// The first minute of a range, and the first one after it.
pub fn minutes_of(from: Timestamp, to: Timestamp) -> (i64, i64) {
    let first = from.as_second().div_euclid(60);
    (first, (to.as_millisecond() + 59_999).div_euclid(60_000).max(first + 1))
}

/// Sums the executions of each statement, database and role.
#[derive(Default)]
struct CallTotals(BTreeMap<(Statement, String, String), Calls>);

impl CallTotals {
    /// Adds a minute.
    fn add(&mut self, minute: &Minute) {
        for calls in &minute.calls {
            let key = (calls.statement.clone(), calls.database.clone(), calls.role.clone());
            self.0.entry(key).or_default().add(calls);
        }
    }

    /// The statements with the largest execution time.
    fn largest(self, limit: usize) -> Vec<Calls> {
        let named = |((statement, database, role), calls)| Calls { statement, database, role, ..calls };
        let mut all: Vec<Calls> = self.0.into_iter().map(named).collect();
        all.sort_by(|left, right| right.total_ms.total_cmp(&left.total_ms));
        all.truncate(limit);
        all
    }
}

/// Builds a report from minutes.
#[derive(Default)]
pub struct Builder {
    first: i64,
    end: i64,
    step: i64,
    sampled_s: Vec<u32>,
    load_ms: BTreeMap<WaitClass, Vec<u64>>,
    waits: Tally<(WaitClass, String)>,
    statements: Tally<(Statement, String)>,
    classes: BTreeMap<Statement, Tally<WaitClass>>,
    roles: Tally<String>,
    applications: Tally<String>,
    blockers: Tally<Blocker>,
    unattributed_ms: u64,
    calls: CallTotals,
    storage: StorageCounters,
    findings: Findings,
}

impl Builder {
    /// For the result of [`minutes_of`], which must not be much longer than [`MAX_MINUTES`].
    pub fn new((first, end): (i64, i64)) -> Self {
        // A range of whole hours that does not begin with a minute touches one more minute.
        let step =
            STEPS.into_iter().find(|step| end - first <= step * MAX_POINTS + 1).unwrap_or(STEPS[STEPS.len() - 1]);
        let points = usize::try_from((end - first + step - 1) / step).unwrap_or_default();
        Self { first, end, step, sampled_s: vec![0; points], ..Self::default() }
    }

    /// Adds a minute. Minutes must come in order, and can come in several parts.
    pub fn add(&mut self, minute: Minute) {
        if !(self.first..self.end).contains(&minute.minute) {
            return;
        }
        let (point, points) = (((minute.minute - self.first) / self.step) as usize, self.sampled_s.len());
        self.sampled_s[point] = self.sampled_s[point].saturating_add(minute.sampled_s);
        for Load { group: Group { class, event, session, blocker }, time } in &minute.load {
            let total = &mut self.load_ms.entry(*class).or_insert_with(|| vec![0; points])[point];
            *total = total.saturating_add(time.ms);
            self.waits.add(&(*class, event.clone()), time.ms);
            blocker.iter().for_each(|blocker| self.blockers.add(blocker, time.ms));
            let Some(session) = session else {
                self.unattributed_ms = self.unattributed_ms.saturating_add(time.ms);
                continue;
            };
            self.roles.add(&session.role, time.ms);
            self.applications.add(&session.application, time.ms);
            if !session.statement.text.is_empty() {
                self.statements.add(&(session.statement.clone(), session.database.clone()), time.ms);
                self.classes.entry(session.statement.clone()).or_default().add(class, time.ms);
            }
        }
        self.calls.add(&minute);
        self.storage = self.storage.combine(minute.storage, u64::saturating_add);
        self.findings.add(minute);
    }

    /// A point without samples is a gap, unless clients waited in the proxy (G2).
    fn chart(&self) -> Vec<ClassLoad> {
        let step_s = self.step as f64 * 60.0;
        let average = |class: WaitClass, (ms, sampled_s): (&u64, &u32)| {
            let covered_s = if class == WaitClass::Wake || *sampled_s == 0 { step_s } else { f64::from(*sampled_s) };
            (*sampled_s > 0 || *ms > 0).then(|| (*ms as f64 / covered_s).round() / 1000.0)
        };
        let series = |(class, ms): (&WaitClass, &Vec<u64>)| ClassLoad {
            class: *class,
            sessions: ms.iter().zip(&self.sampled_s).map(|point| average(*class, point)).collect(),
        };
        self.load_ms.iter().map(series).collect()
    }

    /// Returns the report.
    pub fn finish(self) -> Report {
        let load = self.chart();
        let statement = |((statement, database), seconds)| {
            let class = self.classes.get(&statement).and_then(Tally::first).copied().unwrap_or_default();
            StatementShare { statement, database, class, seconds }
        };
        let names = |tally: Tally<String>| tally.largest().map(|(name, seconds)| NameShare { name, seconds }).collect();
        Report {
            from: start_of(self.first),
            to: start_of(self.end),
            step_s: self.step as u32 * 60,
            sampled_s: self.sampled_s,
            load,
            findings: self.findings.finish(),
            waits: self.waits.largest().map(|((class, event), seconds)| WaitShare { class, event, seconds }).collect(),
            statements: self.statements.largest().map(statement).collect(),
            roles: names(self.roles),
            applications: names(self.applications),
            blockers: self.blockers.largest().map(|(blocker, seconds)| BlockerShare { blocker, seconds }).collect(),
            unattributed_s: seconds(self.unattributed_ms),
            calls: self.calls.largest(MAX_ROWS),
            storage: self.storage,
        }
    }
}
