//! From snapshots to findings.

use ogel_ids::TimelineId;

use crate::{
    batch::{Cursor, ProcessAge},
    differences::{Differences, MAX_ENTRIES, Totals},
    findings::Cause,
    minute::{Blocker, Calls, Exhaustion, Group, Load, MAX_GROUPS, Minute, Session, Statement, Time, WaitClass},
    recorder::Recorder,
    report::{Builder, Report},
    snapshot::{Process, Snapshot},
};

fn recorder() -> Recorder {
    Recorder::new(TimelineId::from_bytes([1; 16]), 1)
}

fn active<'a>(pid: i32, (wait_type, wait_event): (&'a str, &'a str), text: &'a str) -> Process<'a> {
    Process { pid, kind: "client", state: "active", wait_type, wait_event, text, role: "shop", ..Process::default() }
}

const CPU: (&str, &str) = ("", "");

fn sample(recorder: &mut Recorder, second: i64, processes: Vec<Process>) {
    recorder.add(&Snapshot { connection_limit: 100, processes, ..Snapshot::default() }, second * 1000);
}

fn report(recorder: &Recorder, minutes: i64) -> Report {
    let mut builder = Builder::new((0, minutes));
    recorder.batch(Cursor::default()).minutes.into_iter().for_each(|minute| builder.add(minute));
    builder.finish()
}

/// The causes of six seconds that straddle two minutes.
fn causes(at: impl Fn(u64) -> Process<'static>) -> Vec<Cause> {
    let mut recorder = recorder();
    (57..63).for_each(|second| sample(&mut recorder, second, vec![at(second as u64)]));
    report(&recorder, 2).findings.iter().map(|finding| finding.cause).collect()
}

#[test]
fn slow_storage_differs_from_storage_that_does_not_respond() {
    let (read, commit) = (active(1, ("Extension", "OgelPageRead"), "TABLE t"), active(1, ("IPC", "SyncRep"), "COMMIT"));
    assert_eq!(causes(|answered| Process { answered, ..read.clone() }), [Cause::ColdCache]);
    assert_eq!(causes(|_| read.clone()), [Cause::PageserverStalled]);
    assert_eq!(causes(|_| commit.clone()), [Cause::CommitLatency]);
    assert_eq!(causes(|second| Process { state_ms: second * 1000, ..commit.clone() }), [Cause::QuorumLost]);
    assert_eq!(causes(|_| active(1, ("Extension", "OgelBackpressure"), "COPY t")), [Cause::Backpressure]);
    assert_eq!(causes(|_| active(1, ("Timeout", "PgSleep"), "SELECT pg_sleep(9)")), []);
}

#[test]
fn g2_a_light_load_has_no_finding_and_a_gap_is_not_zero() {
    let mut recorder = recorder();
    for second in (0..600).chain(660..720) {
        let is_busy = second < 600 && second % 5 == 0;
        sample(&mut recorder, second, Vec::from_iter(is_busy.then(|| active(1, CPU, "SELECT 1"))));
    }
    let report = report(&recorder, 12);
    assert!(report.findings.is_empty());
    assert_eq!(report.load[0].sessions[9..], [Some(0.2), None, Some(0.0)]);
}

#[test]
fn a_lock_queue_is_attributed_to_its_head() {
    let mut recorder = recorder();
    let head =
        Process { state: "idle in transaction", transaction_ms: 400_000, state_ms: 300_000, ..active(1, CPU, "") };
    let waiter =
        |pid, blocker| Process { blocker, lock_wait_ms: 40_000, ..active(pid, ("Lock", "relation"), "TABLE t") };
    (0..5).for_each(|second| sample(&mut recorder, second, vec![head.clone(), waiter(2, 1), waiter(3, 2)]));
    let report = report(&recorder, 1);
    assert_eq!((report.blockers.len(), report.blockers[0].blocker.pid, report.blockers[0].seconds), (1, Some(1), 10.0));
    let conditions = recorder.batch(Cursor::default()).conditions;
    let ages = [conditions.lock_wait, conditions.idle_transaction, conditions.oldest_transaction];
    assert_eq!(ages, [40, 300, 400].map(|seconds| ProcessAge { seconds, pid: Some(1) }));
    // A deadlock has no head, and must not loop.
    sample(&mut recorder, 5, vec![waiter(2, 3), waiter(3, 2), waiter(4, 3)]);
}

#[test]
fn each_lock_queue_is_blamed_on_its_own_blocker() {
    let mut recorder = recorder();
    let queues = [(0, 1, "TABLE a", 9), (25, 7, "TABLE a", 8), (30, 1, "TABLE b", 7), (31, 8, "TABLE a", 1)];
    for (minute, pid, text, seconds) in queues {
        let head = Process { state: "idle in transaction", transaction_ms: 5000, ..active(pid, CPU, text) };
        let waiter = Process { blocker: pid, ..active(2, ("Lock", "relation"), "TABLE t") };
        (0..seconds).for_each(|second| sample(&mut recorder, minute * 60 + second, vec![head.clone(), waiter.clone()]));
    }
    let found = report(&recorder, 40).findings.into_iter().map(|one| {
        let Blocker { pid, session, .. } = one.blocker.unwrap();
        format!("{}: {} {}, {} s", one.from.as_second() / 60, pid.unwrap(), session.statement.text, one.seconds)
    });
    assert_eq!(Vec::from_iter(found), ["0: 1 TABLE a, 9 s", "25: 7 TABLE a, 8 s", "30: 1 TABLE b, 7 s"]);
}

#[test]
fn a_scan_is_a_missing_index_and_not_also_a_cpu_problem() {
    let (mut recorder, text) = (recorder(), "SELECT * FROM t WHERE a = $1");
    (0..9).for_each(|second| sample(&mut recorder, second, vec![Process { query_id: 7, ..active(1, CPU, text) }]));
    let statement = Statement { query_id: Some("7".into()), text: text.into() };
    let scan = Calls { statement, calls: 90, total_ms: 9000.0, rows: 90, pages: 90_000, ..Calls::default() };
    recorder.add_calls(vec![scan], 9000);
    assert_eq!(Vec::from_iter(report(&recorder, 1).findings.iter().map(|one| one.cause)), [Cause::MissingIndex]);
}

#[test]
fn g4_endless_distinct_statements_are_bounded_and_keep_the_totals() {
    let mut recorder = recorder();
    let column = "a".repeat(900);
    for second in 0..60 * 25 {
        let texts = Vec::from_iter((0..4).map(|pid| format!("SELECT {column}, c{second}_{pid}")));
        let mut processes = Vec::from_iter((1..).zip(&texts).map(|(pid, text)| active(pid, CPU, text)));
        processes.extend((second % 60 == 1).then(|| active(9, ("Lock", "tuple"), "TABLE t")));
        sample(&mut recorder, second, processes);
    }
    let minutes = recorder.batch(Cursor::default()).minutes;
    assert!((10..25).contains(&minutes.len()), "{} minutes", minutes.len());
    for minute in minutes {
        assert_eq!((minute.load.len(), minute.load.iter().map(|load| load.time.ms).sum()), (MAX_GROUPS + 1, 241_000));
        assert!(minute.load.iter().any(|load| load.group.class == WaitClass::Lock && load.group.session.is_some()));
    }
}

#[test]
fn a_minute_is_sent_until_it_is_acknowledged() {
    let mut recorder = recorder();
    (0..4).for_each(|minute| sample(&mut recorder, minute * 60, Vec::new()));
    let cursor = recorder.batch(Cursor::default()).cursor;
    recorder.acknowledge(Cursor { run: 2, ..cursor });
    assert_eq!(recorder.batch(Cursor::default()).minutes.len(), 4);
    sample(&mut recorder, 181, Vec::new());
    recorder.acknowledge(cursor);
    assert_eq!(Vec::from_iter(recorder.batch(cursor).minutes.iter().map(|one| (one.minute, one.sampled_s))), [(3, 2)]);
    assert_eq!(recorder.batch(Cursor::default()).minutes.len(), 2);
}

#[test]
fn inherited_totals_are_not_counted_and_reset_ones_are() {
    let mut differences = Differences::default();
    let mut read = |entries: [(i64, u64); 2], now_us| {
        let totals = (0..)
            .zip(entries)
            .map(|(id, (since_us, calls))| ((1, 1, id), Totals { since_us, calls, ..Totals::default() }));
        let totals = totals.collect();
        let mut changed = Vec::from_iter(differences.changes(&totals, 100).iter().map(|(key, one)| (key.2, one.calls)));
        differences.remember(totals, now_us);
        changed.sort_unstable();
        changed
    };
    assert_eq!(read([(50, 1000), (150, 3)], 200), [(1, 3)]);
    assert_eq!(read([(50, 1002), (250, 5)], 300), [(0, 2), (1, 5)]);
    assert_eq!(read([(50, 1002), (250, 5)], 400), []);
}

#[test]
fn a_first_execution_counts_although_its_entry_is_older_than_the_previous_reading() {
    let entry = |id, total_ms| ((1, 1, id), Totals { since_us: 150, calls: 1, total_ms, ..Totals::default() });
    let counted = |known: usize| {
        let mut differences = Differences::default();
        differences.remember((10..).take(known).map(|id| entry(id, 5.0)).collect(), 200);
        let changed = differences.changes(&[entry(1, 75_000.0), entry(2, 5.0)].into(), 100);
        Vec::from_iter(changed.into_iter().map(|(key, _)| key.2))
    };
    assert_eq!(counted(3), [1, 2]);
    // The cheap entry may only have been omitted.
    assert_eq!(counted(MAX_ENTRIES), [1]);
}

/// The proxies' waits and the compute's samples are separate parts of a minute.
#[test]
fn the_parts_of_a_minute_are_judged_together() {
    let holder = Blocker { pid: None, state: "idle in transaction".into(), session: Session::default() };
    let exhausted = |minute, seconds| {
        let exhaustion = Some(Exhaustion { seconds, limit: 10, held: 10, holder: holder.clone() });
        Minute { minute, exhaustion, ..Minute::default() }
    };
    let waited = |minute, ms, sustained_ms| {
        let group = Group { class: WaitClass::Pool, ..Group::default() };
        Minute {
            minute,
            load: vec![Load { group, time: Time { ms, sustained_ms, stalled_ms: 0 } }],
            ..Minute::default()
        }
    };
    let findings = |parts: Vec<Minute>| {
        let mut builder = Builder::new((0, 3));
        parts.into_iter().for_each(|part| builder.add(part));
        builder.finish().findings
    };
    let found = |parts| Vec::from_iter(findings(parts).into_iter().map(|one| (one.cause, one.blocker.is_some())));
    let (with_holder, without_holder) = ([(Cause::Connections, true)], [(Cause::Connections, false)]);
    assert_eq!(found(vec![exhausted(0, 2), exhausted(1, 1)]), with_holder);
    assert_eq!(found(vec![exhausted(0, 2), waited(1, 2500, 500), exhausted(1, 1)]), with_holder);
    assert_eq!(found(vec![exhausted(0, 2), waited(1, 3000, 1000)]), with_holder);
    assert_eq!(found(vec![exhausted(0, 2), waited(2, 5000, 3000)]), without_holder);
    assert_eq!(found(vec![waited(0, 15_000, 0), waited(0, 15_000, 0)]), without_holder);
    assert_eq!(found(vec![exhausted(0, 2), exhausted(2, 2)]), []);
    let mut by_another = exhausted(2, 5);
    by_another.exhaustion.as_mut().unwrap().holder.session.application = "other".into();
    assert_eq!(found(vec![exhausted(0, 5), by_another]), [(Cause::Connections, true); 2]);
    let seconds = |wait_ms| findings(vec![exhausted(0, 10), waited(0, wait_ms, 0)])[0].seconds.to_string();
    assert_eq!([0, 4000, 12_000].map(seconds), ["10", "10", "12"]);
}
