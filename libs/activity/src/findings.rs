//! The likely causes of a period's load. `docs/diagnosis.md` lists the rules and the remedies.
//!
//! Each minute is judged by itself, so a short incident is found in a long range, and a light load never adds up.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    minute::{Blocker, Calls, Exhaustion, Load, Minute, Statement, Time, WaitClass},
    report::{Tally, seconds, start_of},
};

/// The sustained time, within a minute and the one before it, from which a cause is reported.
const SUSTAINED_MS: u64 = 3000;
/// Alternatively, the total time within a minute: half a session on average.
const BUSY_MS: u64 = 30_000;
/// A filtering statement lacks an index if it reads this many pages per call and per row, for this long in a minute.
const SCAN_PAGES_PER_CALL: u64 = 500;
const SCAN_PAGES_PER_ROW: u64 = 100;
const SCAN_MS: f64 = 2000.0;
const MAX_FINDINGS_PER_CAUSE: usize = 10;

/// Why sessions were slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[schema(as = LoadCause)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Sessions waited for another transaction's lock.
    LockQueue,
    /// Clients waited for a connection, or all were in use.
    Connections,
    /// A statement read many pages to return few rows.
    MissingIndex,
    /// Pages were not cached on the compute.
    ColdCache,
    /// The pageserver did not respond.
    PageserverStalled,
    /// No majority of the safekeepers responded.
    QuorumLost,
    /// Sessions waited for commits that did complete.
    CommitLatency,
    /// Writes were throttled.
    Backpressure,
    /// Statements used the CPU.
    Cpu,
    /// Sessions waited for the compute's disk.
    LocalDisk,
    /// Clients waited for the compute to start.
    SlowWake,
    /// Sessions competed for PostgreSQL's internal locks.
    Contention,
    /// A cause that a later release has added.
    #[serde(other)]
    Unknown,
}

/// A likely cause, with its evidence.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = LoadFinding)]
pub struct Finding {
    /// The cause.
    pub cause: Cause,
    /// What the sessions waited for.
    pub class: WaitClass,
    /// The start of the first affected minute.
    pub from: Timestamp,
    /// The end of the last affected minute.
    pub to: Timestamp,
    /// The affected time of all sessions.
    pub seconds: f64,
    /// The statement with most of that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement: Option<Statement>,
    /// The session that held the lock, or one of those that held the connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Blocker>,
    /// The cause in one sentence. It can contain the names of roles and applications.
    pub summary: String,
    /// What to do.
    pub remedy: String,
}

/// What a finding's summary blames. Each culprit has its own findings, so that none is blamed for another's time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Culprit {
    Unknown,
    Session { pid: Option<i32>, role: String, application: String },
    Scan(Statement),
}

impl Culprit {
    fn of(blocker: Option<&Blocker>) -> Self {
        blocker.map_or(Self::Unknown, |Blocker { pid, session, .. }| Self::Session {
            pid: *pid,
            role: session.role.clone(),
            application: session.application.clone(),
        })
    }
}

#[derive(Default)]
struct Evidence {
    minutes: Option<(i64, i64)>,
    ms: u64,
    classes: Tally<WaitClass>,
    statements: Tally<Statement>,
    blockers: Tally<Blocker>,
    /// The longest one.
    exhaustion: Option<Exhaustion>,
}

impl Evidence {
    fn add(&mut self, minute: i64, ms: u64) {
        self.minutes = Some((self.minutes.map_or(minute, |(first, _)| first), minute));
        self.ms = self.ms.saturating_add(ms);
    }

    /// A process serves many clients in turn, so after a pause it is the same blocker only with the same statement.
    fn continues_with(&self, minute: i64, blocker: &Blocker) -> bool {
        self.minutes.is_some_and(|(_, last)| last >= minute - 1)
            || self.blockers.0.keys().any(|known| known.session == blocker.session)
    }

    fn add_load(&mut self, minute: i64, Load { group, .. }: &Load, ms: u64) {
        self.add(minute, ms);
        self.classes.add(&group.class, ms);
        let statement = group.session.as_ref().map(|session| &session.statement);
        statement.filter(|one| !one.text.is_empty()).into_iter().for_each(|one| self.statements.add(one, ms));
        group.blocker.iter().for_each(|blocker| self.blockers.add(blocker, ms));
    }
}

/// Collects the evidence for each cause.
#[derive(Default)]
pub(crate) struct Findings {
    evidence: BTreeMap<(Cause, Culprit), Vec<Evidence>>,
    /// The parts of the newest minute: one from the proxies, and one from each run of the compute.
    parts: Vec<Minute>,
    /// The last minute in which each cause had sustained time, and that time.
    recent: BTreeMap<Cause, (i64, u64)>,
    /// The last one, and its minute.
    recent_exhaustion: Option<(i64, Exhaustion)>,
    scans: BTreeMap<Statement, Calls>,
}

/// The causes that a group's time counts for.
fn causes(Load { group, time }: &Load) -> Vec<(Cause, Time)> {
    let (cause, stall) = match group.class {
        WaitClass::Cpu => (Cause::Cpu, None),
        WaitClass::Lock => (Cause::LockQueue, None),
        WaitClass::Pageserver => (Cause::ColdCache, Some(Cause::PageserverStalled)),
        WaitClass::Quorum => (Cause::CommitLatency, Some(Cause::QuorumLost)),
        WaitClass::Backpressure => (Cause::Backpressure, None),
        WaitClass::Pool => (Cause::Connections, None),
        WaitClass::Wake => (Cause::SlowWake, None),
        WaitClass::FileCache | WaitClass::Io => (Cause::LocalDisk, None),
        WaitClass::Contention => (Cause::Contention, None),
        WaitClass::Client | WaitClass::Other => return Vec::new(),
    };
    let Some(stall) = stall.filter(|_| time.stalled_ms > 0) else { return vec![(cause, *time)] };
    // The first sample of a stall cannot be recognized as one.
    let stalled_ms = time.ms.min(time.stalled_ms.saturating_mul(2));
    let rest =
        Time { ms: time.ms - stalled_ms, sustained_ms: time.sustained_ms.saturating_sub(stalled_ms), stalled_ms: 0 };
    vec![(stall, Time { ms: stalled_ms, sustained_ms: time.stalled_ms, stalled_ms }), (cause, rest)]
}

fn is_scan(calls: &Calls) -> bool {
    calls.total_ms >= SCAN_MS
        && calls.pages >= calls.calls.saturating_mul(SCAN_PAGES_PER_CALL)
        && calls.pages >= calls.rows.saturating_mul(SCAN_PAGES_PER_ROW)
        && calls.statement.text.split(' ').any(|word| word.eq_ignore_ascii_case("where"))
}

impl Findings {
    pub fn add(&mut self, part: Minute) {
        if self.parts.first().is_some_and(|first| first.minute != part.minute) {
            self.close_minute();
        }
        self.parts.push(part);
    }

    fn close_minute(&mut self) {
        let parts = std::mem::take(&mut self.parts);
        let Some(number) = parts.first().map(|part| part.minute) else { return };
        let mut by_cause = BTreeMap::<Cause, (Time, Vec<(&Load, u64)>)>::new();
        for load in parts.iter().flat_map(|part| &part.load) {
            for (cause, time) in causes(load).into_iter().filter(|(_, time)| time.ms > 0) {
                let (total, loads) = by_cause.entry(cause).or_default();
                total.add(time);
                loads.push((load, time.ms));
            }
        }
        let exhaustions = || parts.iter().filter_map(|part| part.exhaustion.as_ref());
        let exhausted_ms = exhaustions().map(|one| u64::from(one.seconds) * 1000).sum();
        if let Some(longest) = exhaustions().max_by_key(|one| one.seconds) {
            self.recent_exhaustion = Some((number, longest.clone()));
            let (total, _) = by_cause.entry(Cause::Connections).or_default();
            total.add(Time { sustained_ms: exhausted_ms, ..Time::default() });
        }
        for (cause, (total, loads)) in by_cause {
            if !self.is_sustained(cause, number, total.sustained_ms) && total.ms < BUSY_MS {
                continue;
            }
            // The waits that an exhaustion causes can be reported in the next minute.
            let recent = self.recent_exhaustion.as_ref().filter(|(last, _)| *last >= number - 1);
            let exhaustion = recent.filter(|_| cause == Cause::Connections).map(|(_, one)| one.clone());
            let holder = exhaustion.as_ref().map(|one| &one.holder);
            for (load, ms) in loads {
                let blocker = load.group.blocker.as_ref().filter(|_| cause == Cause::LockQueue);
                self.evidence_of(cause, Culprit::of(blocker.or(holder)), number, blocker).add_load(number, load, ms);
            }
            if let Some(new) = exhaustion {
                let evidence = self.evidence_of(cause, Culprit::of(Some(&new.holder)), number, None);
                // The clients' waits cover the same seconds.
                evidence.add(number, exhausted_ms.saturating_sub(total.ms));
                evidence.classes.add(&WaitClass::Pool, 1);
                if evidence.exhaustion.as_ref().is_none_or(|old| old.seconds <= new.seconds) {
                    evidence.exhaustion = Some(new);
                }
            }
        }
        for calls in parts.iter().flat_map(|part| &part.calls).filter(|calls| is_scan(calls)) {
            let evidence = self.evidence_of(Cause::MissingIndex, Culprit::Scan(calls.statement.clone()), number, None);
            evidence.add(number, calls.total_ms as u64);
            evidence.statements.add(&calls.statement, calls.total_ms as u64);
            self.scans.entry(calls.statement.clone()).or_default().add(calls);
        }
    }

    fn evidence_of(&mut self, cause: Cause, culprit: Culprit, minute: i64, blocker: Option<&Blocker>) -> &mut Evidence {
        let all = self.evidence.entry((cause, culprit)).or_default();
        if !all.last().is_some_and(|last| blocker.is_none_or(|blocker| last.continues_with(minute, blocker))) {
            all.push(Evidence::default());
        }
        let last = all.len() - 1;
        &mut all[last]
    }

    fn is_sustained(&mut self, cause: Cause, minute: i64, ms: u64) -> bool {
        if ms == 0 {
            return false;
        }
        let before = self.recent.insert(cause, (minute, ms)).filter(|(last, _)| *last >= minute - 1);
        ms.saturating_add(before.map_or(0, |(_, ms)| ms)) >= SUSTAINED_MS
    }

    /// The CPU time of a scan is explained by the missing index.
    fn remove_scans_from_cpu(&mut self) {
        let key = (Cause::Cpu, Culprit::Unknown);
        let Some(cpu) = self.evidence.get_mut(&key).and_then(|all| all.first_mut()) else { return };
        let explained: u64 = self.scans.keys().filter_map(|scan| cpu.statements.0.remove(scan)).sum();
        cpu.ms = cpu.ms.saturating_sub(explained);
        if explained > 0 && cpu.ms < SUSTAINED_MS {
            self.evidence.remove(&key);
        }
    }

    pub fn finish(mut self) -> Vec<Finding> {
        self.close_minute();
        self.remove_scans_from_cpu();
        let by_cause = self.evidence.iter().flat_map(|((cause, _), all)| all.iter().map(|one| (*cause, one)));
        let (mut all, mut counts) = (Vec::from_iter(by_cause), BTreeMap::<Cause, usize>::new());
        all.sort_by_key(|(_, evidence)| Reverse(evidence.ms));
        // A lock passes through several sessions while a queue drains. Those are not incidents of their own.
        all.retain(|(cause, evidence)| {
            let count = counts.entry(*cause).or_default();
            *count += 1;
            let is_notable = *cause == Cause::MissingIndex || evidence.ms >= SUSTAINED_MS;
            *count == 1 || *count <= MAX_FINDINGS_PER_CAUSE && is_notable
        });
        all.into_iter().filter_map(|(cause, evidence)| self.finding(cause, evidence)).collect()
    }

    fn finding(&self, cause: Cause, evidence: &Evidence) -> Option<Finding> {
        let ((first, last), statement) = (evidence.minutes?, evidence.statements.first());
        let exhaustion = evidence.exhaustion.as_ref();
        let blocker = exhaustion.map(|one| &one.holder).or(evidence.blockers.first());
        let summary = match (cause, blocker, exhaustion, statement.and_then(|one| self.scans.get(one))) {
            (Cause::LockQueue, Some(blocker), ..) => {
                format!("Sessions waited for a lock held by {}.", describe(blocker))
            }
            (_, _, Some(Exhaustion { limit, held, holder, .. }), _) => format!(
                "Connections ran out: {held} of {limit} were held by sessions{} that were {}.",
                identity(holder),
                holder.state
            ),
            (Cause::MissingIndex, .., Some(scan)) => format!(
                "A statement read {} pages per call but returned few rows, so it probably lacks an index.",
                scan.pages / scan.calls.max(1)
            ),
            _ => cause.texts().0.to_owned(),
        };
        Some(Finding {
            cause,
            class: evidence.classes.first().copied().unwrap_or(WaitClass::Cpu),
            from: start_of(first),
            to: start_of(last + 1),
            seconds: seconds(evidence.ms),
            statement: statement.cloned(),
            blocker: blocker.cloned(),
            summary,
            remedy: cause.texts().1.to_owned(),
        })
    }
}

fn identity(Blocker { session, .. }: &Blocker) -> String {
    let names = [("role", &session.role), ("application", &session.application)];
    let known = names.iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| format!("{kind} \"{name}\""));
    let known = known.collect::<Vec<_>>().join(" and ");
    if known.is_empty() { known } else { format!(" of {known}") }
}

fn describe(blocker: &Blocker) -> String {
    if blocker.state == "prepared" {
        return "a prepared transaction".into();
    }
    let process = blocker.pid.map_or_else(|| "a session".into(), |pid| format!("process {pid}"));
    format!("{process}{}, which was {}", identity(blocker), blocker.state)
}

impl Cause {
    /// The summary without details, and the remedy.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::LockQueue => (
                "Sessions waited for locks.",
                "End the blocking transaction. Set idle_in_transaction_session_timeout, and lock_timeout for migrations.",
            ),
            Self::Connections => (
                "Clients waited in the proxy for a connection.",
                "Make the application end its transactions and close its connections, or raise max_connections.",
            ),
            Self::MissingIndex => (
                "A statement read many pages to return few rows.",
                "Run `ogel advise --measure`, or check its plan with EXPLAIN.",
            ),
            Self::ColdCache => (
                "Sessions waited for pages that were not in the compute's caches.",
                "Enlarge the file cache. If this happens only after idle periods, raise the idle timeout.",
            ),
            Self::PageserverStalled => (
                "Sessions waited for the pageserver, which did not respond for seconds.",
                "Run `ogel status`, and check the pageserver's log, its disk and the object store.",
            ),
            Self::QuorumLost => (
                "Commits waited for seconds, because no majority of the safekeepers responded.",
                "Run `ogel status`, and check the safekeepers' logs, disks and network.",
            ),
            Self::CommitLatency => (
                "Sessions waited for the safekeepers to acknowledge commits.",
                "Commit more rows per transaction, and check the safekeepers' latency with `ogel doctor`.",
            ),
            Self::Backpressure => (
                "Writes were throttled, because storage lagged behind the compute.",
                "Spread bulk writes over more time, or give the pageserver more CPU and upload bandwidth.",
            ),
            Self::Cpu => (
                "Statements were running on the CPU, or waiting for one.",
                "Optimize the statement with EXPLAIN (ANALYZE, BUFFERS), or give the compute more CPU.",
            ),
            Self::LocalDisk => (
                "Sessions waited for the compute's local disk.",
                "Raise shared_buffers for file cache reads or work_mem for temporary files, or use a faster disk.",
            ),
            Self::SlowWake => (
                "Clients waited for the suspended compute to start.",
                "Run `ogel why` to see the last start, or raise the idle timeout.",
            ),
            Self::Contention | Self::Unknown => (
                "Sessions competed for PostgreSQL's internal locks.",
                "Run fewer statements concurrently, and look up the wait event in PostgreSQL's documentation.",
            ),
        }
    }
}
