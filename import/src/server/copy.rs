//! Copies tables in parallel, and large tables in ranges of pages.

use std::{
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::{Migration, state::State, tables::Table};
use crate::{
    parallel,
    relay::{self, Relay},
    report::Report,
    sql::literal,
    target::Target,
    wire::Connection,
};

/// 32 MB.
const MIN_RANGE_PAGES: u64 = 4096;
const RANGES_PER_JOB: u64 = 4;
/// Earlier versions scan the whole table for each range.
const FIRST_MAJOR_WITH_RANGE_SCANS: u32 = 14;
/// The state is written as a whole, so it is not saved after each of many small tables.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

struct Task<'a> {
    table: &'a Table,
    condition: String,
    size_bytes: u64,
    /// The table's ranges that are not complete.
    remaining: &'a AtomicUsize,
}

pub fn has_range_scans(connection: &Connection) -> bool {
    connection.major() >= FIRST_MAJOR_WITH_RANGE_SCANS
}

/// The conditions that divide a table into up to `count` ranges. The last has no upper bound, because the table may
/// have grown.
pub fn ranges(total_pages: u64, count: u64) -> Vec<String> {
    let count = count.min(total_pages);
    if count <= 1 {
        return vec![String::new()];
    }
    let start = |number: u64| number * total_pages / count;
    let range = |number| {
        let upper = if number + 1 < count { format!(" AND ctid < '({},0)'", start(number + 1)) } else { String::new() };
        format!("WHERE ctid >= '({},0)'{upper}", start(number))
    };
    (0..count).map(range).collect()
}

/// Copies into empty tables. With a snapshot, finished tables are recorded in the state.
pub fn tables(migration: &mut Migration<'_>, tables: &[Table], snapshot: Option<&str>) -> anyhow::Result<()> {
    let (source, target, database) = (migration.source, migration.target, migration.state.database.clone());
    let jobs = target.job.order.options.jobs;
    let can_divide = jobs > 1 && has_range_scans(&migration.control);
    let count = |table: &Table| match can_divide && table.extension_filter.is_none() {
        true => (table.pages / MIN_RANGE_PAGES).min(u64::from(jobs) * RANGES_PER_JOB),
        false => 1,
    };
    let all_ranges: Vec<_> = tables.iter().map(|table| ranges(table.pages, count(table))).collect();
    let counters: Vec<_> = all_ranges.iter().map(|ranges| AtomicUsize::new(ranges.len())).collect();
    let mut tasks = Vec::new();
    for ((table, ranges), remaining) in tables.iter().zip(all_ranges).zip(&counters) {
        let size_bytes = table.size_bytes / ranges.len() as u64;
        tasks.extend(ranges.into_iter().map(|condition| Task { table, condition, size_bytes, remaining }));
    }
    let open = || {
        let (mut from, mut to) = (source.connect()?, target.connect(&database)?);
        // Equal encodings avoid conversions, which fail for SQL_ASCII. Statements remain in UTF-8.
        if from.parameter("server_encoding") == "SQL_ASCII" {
            from.execute("SET client_encoding = SQL_ASCII")?;
            to.execute("SET client_encoding = SQL_ASCII")?;
        }
        if let Some(snapshot) = snapshot {
            from.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
            from.execute(format!("SET TRANSACTION SNAPSHOT {}", literal(snapshot)))?;
        }
        // At the cutover, triggers and foreign keys already exist.
        to.execute("SET session_replication_role = replica; SET client_min_messages = error; SET xmloption = content")?;
        Ok((from, to))
    };
    let (sender, finished) = mpsc::channel();
    let copy = move |(from, to): &mut (Connection, Connection), task: &Task<'_>| {
        relay(from, to, task, target.report).with_context(|| format!("could not copy table {}", task.table.name))?;
        if task.remaining.fetch_sub(1, Ordering::AcqRel) == 1 && snapshot.is_some() {
            sender.send(task.table.name.clone())?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let copying = scope.spawn(|| parallel::for_each(&tasks, jobs, open, copy));
        let recorded = record(finished, &mut migration.state, target);
        recorded.and(copying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Saves each finished table within [`SAVE_INTERVAL`], even if the next one takes hours. Returns when the copy ends.
fn record(finished: Receiver<String>, state: &mut State, target: &Target<'_>) -> anyhow::Result<()> {
    while let Ok(first) = finished.recv() {
        let deadline = Instant::now() + SAVE_INTERVAL;
        let next = || finished.recv_timeout(deadline.checked_duration_since(Instant::now())?).ok();
        state.copied.extend([first].into_iter().chain(std::iter::from_fn(next)));
        state.save(target)?;
    }
    Ok(())
}

fn relay(from: &mut Connection, to: &mut Connection, task: &Task<'_>, report: &Report) -> anyhow::Result<()> {
    let Table { name, columns, is_binary, .. } = task.table;
    let query = &format!("SELECT {columns} FROM {} {}", task.table.rows(), task.condition);
    let progress = Some((report, task.size_bytes));
    let relay = Relay { query, table: name, columns, is_binary: *is_binary, freezes: false, progress };
    relay.run(from, to, relay::unchanged).map(drop)
}
