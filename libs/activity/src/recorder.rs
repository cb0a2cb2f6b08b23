//! Sums a compute's samples by minute, and keeps the minutes until the control plane has stored them.

use std::collections::{BTreeMap, HashMap};

use ogel_ids::TimelineId;

use crate::{
    batch::{Batch, Conditions, Cursor, ProcessAge},
    minute::{Blocker, Calls, Exhaustion, Group, Load, Minute, Session, Statement, StorageCounters, Time, WaitClass},
    redact,
    snapshot::{PREPARED, Process, Snapshot},
};

const SAMPLE_MS: u64 = 1000;
const MINUTE_MS: i64 = 60_000;
/// The memory for minutes that the control plane has not collected. Older ones become a gap.
const MAX_BYTES: usize = 512 << 10;
/// Connections count as exhausted from this percentage on, because internal sessions use a few.
const EXHAUSTED_PERCENT: u64 = 95;
/// Bounds the walk along a chain of lock waits, which can be a deadlock's cycle.
const MAX_CHAIN: usize = 64;

/// A process in the previous sample, if it was active.
struct Seen {
    /// The consecutive samples in which it was active.
    samples: u32,
    class: WaitClass,
    answered: u64,
}

/// The recording of one supervisor.
pub struct Recorder {
    timeline: TimelineId,
    cursor: Cursor,
    /// Each with the revision of its last change.
    minutes: BTreeMap<i64, (i64, Minute)>,
    seen: HashMap<i32, Seen>,
    storage: StorageCounters,
    conditions: Conditions,
    calls_at_ms: i64,
    failed_readings: u32,
}

impl Recorder {
    /// Begins a run.
    pub fn new(timeline: TimelineId, now_ms: i64) -> Self {
        Self {
            timeline,
            cursor: Cursor { run: now_ms, revision: 0 },
            minutes: BTreeMap::new(),
            seen: HashMap::new(),
            storage: StorageCounters::default(),
            conditions: Conditions::default(),
            calls_at_ms: now_ms,
            failed_readings: 0,
        }
    }

    /// Adds a sample.
    pub fn add(&mut self, snapshot: &Snapshot, now_ms: i64) {
        let by_pid: HashMap<i32, &Process> = snapshot.processes.iter().map(|process| (process.pid, process)).collect();
        let active = self.classify(snapshot);
        let exhaustion = exhaustion(snapshot);
        let exhausted_s = if exhaustion.is_some() { self.conditions.exhausted_s + 1 } else { 0 };
        self.conditions = Conditions { exhausted_s, ..conditions(snapshot, &by_pid) };
        // The counters begin again when PostgreSQL restarts.
        let storage = snapshot.storage.combine(self.storage, |now, before| now.checked_sub(before).unwrap_or(now));
        self.storage = snapshot.storage;

        let minute = self.change(now_ms.div_euclid(MINUTE_MS));
        minute.sampled_s += 1;
        minute.storage = minute.storage.combine(storage, u64::saturating_add);
        if let Some(new) = exhaustion {
            let seconds = minute.exhaustion.as_ref().map_or(0, |old| old.seconds) + 1;
            minute.exhaustion = Some(Exhaustion { seconds, ..new });
        }
        let mut blockers = HashMap::new();
        for (process, class, time) in active {
            let head = head_of_queue(process, &by_pid);
            let blocker = blockers.entry(head).or_insert_with(|| blocker(head, &by_pid)).clone();
            let session = Some(session(process, &minute.load));
            minute.add_load(Group { class, event: process.wait_event.to_owned(), session, blocker }, time);
        }
    }

    /// Records that there is no sample. `is_failure` if PostgreSQL is running.
    pub fn skip(&mut self, is_failure: bool) {
        let failed_samples = if is_failure { self.conditions.failed_samples + 1 } else { 0 };
        self.conditions = Conditions { failed_samples, ..Conditions::default() };
        self.seen.clear();
    }

    /// Records that the executions could not be read. Returns the number of consecutive failures.
    pub fn skip_calls(&mut self) -> u32 {
        self.failed_readings += 1;
        self.failed_readings
    }

    /// Adds the executions since the previous call, to the minute that has most of the last 60 seconds of that time.
    pub fn add_calls(&mut self, calls: Vec<Calls>, now_ms: i64) {
        self.failed_readings = 0;
        let elapsed_ms = (now_ms - std::mem::replace(&mut self.calls_at_ms, now_ms)).clamp(0, MINUTE_MS);
        let wanted = (now_ms - elapsed_ms / 2).div_euclid(MINUTE_MS);
        // A minute that was stored and dropped must not begin again: it would replace the stored one.
        let minute = if self.minutes.contains_key(&wanted) { wanted } else { now_ms.div_euclid(MINUTE_MS) };
        if !calls.is_empty() {
            self.change(minute).add_calls(calls);
        }
    }

    /// Forgets what the control plane has stored. The last two minutes can still change.
    pub fn acknowledge(&mut self, stored: Cursor) {
        if stored.run == self.cursor.run {
            let open = self.minutes.keys().nth_back(1).copied().unwrap_or(i64::MIN);
            self.minutes.retain(|minute, (revision, _)| *minute >= open || *revision > stored.revision);
        }
    }

    /// The minutes that have changed after a cursor.
    pub fn batch(&self, after: Cursor) -> Batch {
        let after = if after.run == self.cursor.run { after.revision } else { 0 };
        let changed = self.minutes.values().filter(|(revision, _)| *revision > after);
        let mut minutes: Vec<Minute> = changed.map(|(_, minute)| minute.clone()).collect();
        minutes.iter_mut().for_each(Minute::trim);
        let conditions = Conditions { failed_readings: self.failed_readings, ..self.conditions.clone() };
        Batch { timeline: self.timeline, cursor: self.cursor, minutes, conditions }
    }

    fn change(&mut self, minute: i64) -> &mut Minute {
        if !self.minutes.contains_key(&minute) {
            self.close_minutes();
        }
        self.cursor.revision += 1;
        let entry = self.minutes.entry(minute).or_insert_with(|| (0, Minute { minute, ..Minute::default() }));
        entry.0 = self.cursor.revision;
        &mut entry.1
    }

    fn close_minutes(&mut self) {
        let mut bytes = 0;
        let mut oldest = i64::MIN;
        for (number, (_, minute)) in self.minutes.iter_mut().rev() {
            minute.trim();
            bytes += 2 * size_of::<Minute>() + minute.load.capacity() * size_of::<Load>();
            minute.visit_statements(&mut |_, statement, _| bytes += statement.text.len() + size_of::<Calls>());
            if bytes > MAX_BYTES {
                oldest = number + 1;
                break;
            }
        }
        self.minutes = self.minutes.split_off(&oldest);
    }

    /// The active processes, each with its wait class and the time that this sample stands for.
    fn classify<'a>(&mut self, snapshot: &'a Snapshot) -> Vec<(&'a Process<'a>, WaitClass, Time)> {
        let previous = std::mem::take(&mut self.seen);
        let mut all = Vec::new();
        for process in snapshot.processes.iter().filter(|process| process.is_active()) {
            let (class, before) = (process.wait_class(), previous.get(&process.pid));
            let samples = before.map_or(0, |before| before.samples) + 1;
            let is_stalled = before.filter(|before| before.class == class).is_some_and(|before| match class {
                WaitClass::Pageserver => before.answered == process.answered,
                WaitClass::Quorum => process.state_ms >= SAMPLE_MS,
                _ => false,
            });
            let is_sustained = samples > 2 && process.kind != "autovacuum";
            let part = |applies: bool| if applies { SAMPLE_MS } else { 0 };
            let time = Time { ms: SAMPLE_MS, sustained_ms: part(is_sustained), stalled_ms: part(is_stalled) };
            all.push((process, class, time));
            self.seen.insert(process.pid, Seen { samples, class, answered: process.answered });
        }
        // A process that needs a page which another one is fetching waits for the pageserver too.
        let fetches = all.iter().filter(|(_, class, _)| *class == WaitClass::Pageserver);
        if let Some(stalled_ms) = fetches.map(|(.., time)| time.stalled_ms).max() {
            let readers =
                all.iter_mut().filter(|(process, ..)| ["BufferIo", "AioIoCompletion"].contains(&process.wait_event));
            for (_, class, time) in readers {
                (*class, time.stalled_ms) = (WaitClass::Pageserver, stalled_ms);
            }
        }
        all
    }
}

/// A query ID keeps the text that it already has in this minute, which also saves the redaction.
fn session(process: &Process, known: &[Load]) -> Session {
    let query_id = (process.query_id != 0).then(|| process.query_id.to_string());
    let mut sessions = known.iter().filter_map(|load| load.group.session.as_ref());
    let is_same = |other: &&Session| other.statement.query_id == query_id && other.database == process.database;
    let known = query_id.as_ref().and_then(|_| sessions.find(is_same));
    let text = known.map_or_else(|| redact::statement(process.text), |known| known.statement.text.clone());
    Session {
        statement: Statement { query_id, text },
        database: process.database.to_owned(),
        role: process.role.to_owned(),
        application: if process.kind == "autovacuum" { process.kind } else { process.application }.to_owned(),
    }
}

/// The process that blocks this one and waits for no lock itself; 0 if there is none.
fn head_of_queue(waiter: &Process, by_pid: &HashMap<i32, &Process>) -> i32 {
    let mut head = waiter.blocker;
    for _ in 0..MAX_CHAIN {
        match by_pid.get(&head) {
            Some(next) if next.blocker != 0 && next.blocker != waiter.pid => head = next.blocker,
            _ => break,
        }
    }
    head
}

fn blocker(pid: i32, by_pid: &HashMap<i32, &Process>) -> Option<Blocker> {
    if pid == PREPARED {
        return Some(Blocker { pid: None, state: "prepared".into(), session: Session::default() });
    }
    let process = by_pid.get(&pid)?;
    // Many short transactions that block in turn are one group.
    let is_lasting = process.transaction_ms >= SAMPLE_MS || process.state == "idle";
    Some(Blocker { pid: is_lasting.then_some(pid), state: process.state.to_owned(), session: session(process, &[]) })
}

fn clients<'a>(snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Process<'a>> {
    snapshot.processes.iter().filter(|process| process.kind == "client")
}

fn exhaustion(snapshot: &Snapshot) -> Option<Exhaustion> {
    let limit = snapshot.connection_limit;
    if (clients(snapshot).count() as u64) * 100 < u64::from(limit) * EXHAUSTED_PERCENT {
        return None;
    }
    let mut sets = BTreeMap::new();
    for client in clients(snapshot) {
        sets.entry((client.role, client.application, client.state)).or_insert((0, client)).0 += 1;
    }
    let (held, example) = sets.into_values().max_by_key(|(held, _)| *held)?;
    let holder = Blocker { pid: None, state: example.state.to_owned(), session: session(example, &[]) };
    Some(Exhaustion { seconds: 1, limit, held, holder })
}

fn conditions(snapshot: &Snapshot, by_pid: &HashMap<i32, &Process>) -> Conditions {
    let age = |ms: u64, pid: i32| ProcessAge { seconds: ms / 1000, pid: (pid > 0).then_some(pid) };
    let waiters = || snapshot.processes.iter().filter(|one| one.is_active() && one.wait_class() == WaitClass::Lock);
    let longest = waiters().max_by_key(|waiter| waiter.lock_wait_ms);
    let idle = clients(snapshot).filter(|client| client.state == "idle in transaction");
    let transactions = clients(snapshot).map(|client| age(client.transaction_ms, client.pid));
    Conditions {
        lock_waiters: u32::try_from(waiters().count()).unwrap_or(u32::MAX),
        lock_wait: longest.map(|waiter| age(waiter.lock_wait_ms, head_of_queue(waiter, by_pid))).unwrap_or_default(),
        idle_transaction: idle.map(|client| age(client.state_ms, client.pid)).max().unwrap_or_default(),
        oldest_transaction: transactions.max().unwrap_or_default(),
        connection_limit: snapshot.connection_limit,
        ..Conditions::default()
    }
}
