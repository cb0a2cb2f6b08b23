//! What is kept of the last 14 days: a file of its own, which is bounded, has no copy, and begins anew when it is
//! damaged.

use std::{path::Path, sync::Arc};

use anyhow::Context;
use control_plane_catalog::problem::Problem;
use jiff::Timestamp;
use ogel_api::series::{Mark, Series, Values};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::{
    activity::{self, minute_of},
    sample::{Counters, Sample},
};

/// The longest time that can be asked for.
pub const MAX_MINUTES: u32 = 14 * 24 * 60;
/// The most rows that are kept. A row takes about a hundred bytes.
const MAX_ROWS: i64 = 4_000_000;
/// Points of a chart are at least so many minutes apart. None has more than 360.
const STEPS: [u32; 5] = [1, 5, 15, 30, 60];
const MAX_POINTS: u32 = 360;
const MINUTE_MS: i64 = 60_000;

/// What a branch's compute did between two looks.
pub struct Seen {
    pub branch: String,
    /// When the compute was looked at.
    pub at: Timestamp,
    /// How long the compute was awake since the look before.
    pub awake_ms: i64,
    /// What was counted meanwhile; none at the first look.
    pub counted: Option<Counters>,
    pub sample: Sample,
    /// What was lost after the look before, if that is worth a mark: when that was, and what.
    pub loss: Option<(Timestamp, String)>,
}

/// The SQLite file of the minutes. Clones share it.
#[derive(Clone)]
pub struct Minutes(Arc<Mutex<Connection>>);

fn stored(value: Option<u64>) -> Option<i64> {
    value.map(|value| i64::try_from(value).unwrap_or(i64::MAX))
}

impl Minutes {
    /// Opens the file, or makes it.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let opened = Self::try_open(path).or_else(|error| {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not read the metrics history; starting with an empty history"
            );
            for ending in ["", "-wal", "-shm"] {
                let _may_be_missing = std::fs::remove_file(path.with_extension(format!("sqlite{ending}")));
            }
            Self::try_open(path)
        });
        opened.with_context(|| format!("could not write {}", path.display()))
    }

    fn try_open(path: &Path) -> anyhow::Result<Self> {
        let connection = Connection::open(path)?;
        // A lost minute is no loss.
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")?;
        connection.execute_batch(include_str!("minutes.sql"))?;
        activity::store::create(&connection)?;
        let now = minute_of(Timestamp::now());
        connection.execute("INSERT OR REPLACE INTO watched VALUES (?1, ?1)", [now])?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    pub(super) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Problem> {
        let connection = self.0.clone();
        let done = ogel_service::task::spawn_blocking(move || work(&mut connection.lock())).await;
        done.map_err(Problem::internal)?.map_err(Problem::internal)
    }

    /// Adds what was seen.
    pub async fn add(&self, all: Vec<Seen>) -> Result<(), Problem> {
        self.with(move |connection| {
            let tx = connection.transaction()?;
            tx.execute(
                "UPDATE watched SET last = ? WHERE first = (SELECT max(first) FROM watched)",
                [minute_of(Timestamp::now())],
            )?;
            for seen in all {
                add(&tx, &seen)?;
            }
            tx.commit()
        })
        .await
    }

    /// Notes that something happened. The same again changes nothing.
    pub async fn mark(&self, branch: String, at: Timestamp, text: String) -> Result<(), Problem> {
        self.with(move |connection| {
            let branch = number_of(connection, &branch)?;
            connection
                .execute("INSERT OR IGNORE INTO mark VALUES (?, ?, ?)", params![branch, at.as_millisecond(), text])?;
            Ok(())
        })
        .await
    }

    /// Forgets what is too old, or too much.
    pub async fn tidy(&self) -> Result<(), Problem> {
        self.with(|connection| {
            let oldest = minute_of(Timestamp::now()) - i64::from(MAX_MINUTES);
            let rows: i64 = connection.query_row("SELECT count(*) FROM minute", [], |row| row.get(0))?;
            let bound = "SELECT minute FROM minute ORDER BY minute LIMIT 1 OFFSET ?";
            let excess = (rows - MAX_ROWS).max(0);
            let bound: Option<i64> = connection.query_row(bound, [excess], |row| row.get(0)).optional()?;
            let oldest = if excess > 0 { oldest.max(bound.unwrap_or(oldest)) } else { oldest };
            connection.execute("DELETE FROM minute WHERE minute < ?", [oldest])?;
            connection.execute("DELETE FROM mark WHERE at < ?", [oldest * MINUTE_MS])?;
            connection.execute("DELETE FROM loss WHERE at < ?", [oldest * MINUTE_MS])?;
            connection.execute("DELETE FROM watched WHERE last < ?", [oldest])?;
            Ok(())
        })
        .await
    }

    /// The size of all branches that were awake once.
    pub async fn size_bytes(&self) -> Result<u64, Problem> {
        let sum = "SELECT total(size_bytes) FROM branch";
        Ok(self.with(|connection| connection.query_row(sum, [], |row| row.get::<_, f64>(0))).await? as u64)
    }

    /// Forgets branches that are gone, and the activity history that is too old or too large.
    pub async fn keep(&self, is_there: impl Fn(&str) -> bool + Send + 'static) -> Result<(), Problem> {
        self.with(move |connection| {
            activity::store::tidy(connection, &is_there, minute_of(Timestamp::now()) - i64::from(MAX_MINUTES))?;
            let mut all = connection.prepare("SELECT id, name FROM branch")?;
            let all = all.query_map([], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, String>(1)?)))?;
            let gone = all.filter(|row| row.as_ref().is_ok_and(|(_, name)| !is_there(name)));
            for (id, _) in gone.collect::<rusqlite::Result<Vec<_>>>()? {
                for table in ["minute WHERE branch", "mark WHERE branch", "loss WHERE branch", "branch WHERE id"] {
                    connection.execute(&format!("DELETE FROM {table} = ?"), [id])?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Moments of this time before which nothing was lost yet.
    pub async fn losses(&self, branch: String, from: Timestamp, to: Timestamp) -> Result<Vec<Mark>, Problem> {
        self.with(move |connection| {
            let query = "SELECT at, text FROM loss WHERE branch = ? AND at BETWEEN ? AND ? ORDER BY at";
            let branch = number_of(connection, &branch)?;
            let span = params![branch, from.as_millisecond(), to.as_millisecond()];
            connection.prepare_cached(query)?.query_map(span, mark)?.collect()
        })
        .await
    }

    /// The last minutes of a branch.
    pub async fn read(&self, branch: String, minutes: u32) -> Result<Series, Problem> {
        let now = Timestamp::now();
        self.with(move |connection| read(connection, &branch, minutes, now)).await
    }
}

fn mark(row: &Row) -> rusqlite::Result<Mark> {
    let at = Timestamp::from_millisecond(row.get(0)?).unwrap_or_default();
    Ok(Mark { at, text: row.get(1)? })
}

fn number_of(connection: &Connection, branch: &str) -> rusqlite::Result<i64> {
    connection.prepare_cached("INSERT OR IGNORE INTO branch (name) VALUES (?)")?.execute([branch])?;
    connection.prepare_cached("SELECT id FROM branch WHERE name = ?")?.query_row([branch], |row| row.get(0))
}

fn add(connection: &Connection, seen: &Seen) -> rusqlite::Result<()> {
    let branch = number_of(connection, &seen.branch)?;
    // The sample goes to the minute in the middle of its time, where most of it belongs.
    let minute = (seen.at.as_millisecond() - seen.awake_ms / 2).div_euclid(MINUTE_MS);
    let counted_ms = if seen.counted.is_some() { seen.awake_ms } else { 0 };
    let Counters { cpu_ms, commits, rollbacks, hits, reads, changed_rows, deadlocks, .. } =
        seen.counted.unwrap_or_default();
    let counted = [cpu_ms, commits, rollbacks, hits, reads, changed_rows, deadlocks].map(|value| stored(Some(value)));
    let Sample { memory_bytes, clients, clients_max, size_bytes, .. } = seen.sample;
    connection
        .prepare_cached(
            "INSERT INTO minute VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
             awake_ms = awake_ms + excluded.awake_ms, counted_ms = counted_ms + excluded.counted_ms, cpu_ms = cpu_ms + excluded.cpu_ms,
             commits = commits + excluded.commits, rollbacks = rollbacks + excluded.rollbacks, hits = hits + excluded.hits,
             reads = reads + excluded.reads, changed_rows = changed_rows + excluded.changed_rows, deadlocks = deadlocks + excluded.deadlocks,
             memory_bytes = coalesce(excluded.memory_bytes, memory_bytes), clients = coalesce(max(clients, excluded.clients), excluded.clients, clients),
             clients_max = coalesce(excluded.clients_max, clients_max), size_bytes = coalesce(excluded.size_bytes, size_bytes)",
        )?
        .execute(params![
            branch, minute, seen.awake_ms, counted_ms, counted[0], counted[1], counted[2], counted[3], counted[4], counted[5], counted[6],
            stored(memory_bytes), stored(clients), stored(clients_max), stored(size_bytes),
        ])?;
    if size_bytes.is_some() {
        let update = "UPDATE branch SET size_bytes = ? WHERE id = ?";
        connection.prepare_cached(update)?.execute(params![stored(size_bytes), branch])?;
    }
    if let Some((at, text)) = &seen.loss {
        let insert = "INSERT OR REPLACE INTO loss VALUES (?, ?, ?)";
        connection.prepare_cached(insert)?.execute(params![branch, at.as_millisecond(), text])?;
    }
    Ok(())
}

/// Two digits are more than a chart shows.
fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Zero for each of `count` points from `first` on at which somebody has looked. Nothing is known of the others.
fn watched(connection: &Connection, first: i64, count: usize, step: i64) -> rusqlite::Result<Vec<Option<f64>>> {
    let (mut points, last) = (vec![None; count], first + count as i64 - 1);
    let mut watched = connection.prepare_cached("SELECT first, last FROM watched WHERE last >= ?")?;
    let watched = watched.query_map([first * step], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?)))?;
    for (from, to) in watched.collect::<rusqlite::Result<Vec<_>>>()? {
        for point in from.div_euclid(step).max(first)..=to.div_euclid(step).min(last) {
            points[(point - first) as usize] = Some(0.0);
        }
    }
    Ok(points)
}

fn read(connection: &Connection, branch: &str, minutes: u32, now: Timestamp) -> rusqlite::Result<Series> {
    let step = STEPS.into_iter().find(|step| minutes.div_ceil(*step) <= MAX_POINTS).unwrap_or(STEPS[STEPS.len() - 1]);
    let (count, step) = (minutes.div_ceil(step) as usize, i64::from(step));
    let end = minute_of(now).div_euclid(step) + 1;
    let first = end - count as i64;
    let branch = number_of(connection, branch)?;
    let (mut values, mut awake) = (Values::default(), watched(connection, first, count, step)?);
    let mut rows = connection.prepare_cached(
        "SELECT minute / ?1, sum(awake_ms), sum(counted_ms), sum(cpu_ms), sum(commits), sum(rollbacks), sum(hits), sum(reads),
                sum(changed_rows), sum(deadlocks), avg(memory_bytes), max(clients), max(clients_max), max(size_bytes)
         FROM minute WHERE branch = ?2 AND minute >= ?3 GROUP BY 1",
    )?;
    let mut rows = rows.query([step, branch, first * step])?;
    let lists = [
        &mut values.cpu_percent,
        &mut values.memory_bytes,
        &mut values.clients,
        &mut values.clients_max,
        &mut values.transactions_per_s,
        &mut values.rollbacks_per_s,
        &mut values.cache_hit_percent,
        &mut values.rows_per_s,
        &mut values.deadlocks,
        &mut values.size_bytes,
    ];
    for list in lists {
        *list = vec![None; count];
    }
    while let Some(row) = rows.next()? {
        let Ok(place) = usize::try_from(row.get::<_, i64>(0)? - first) else { continue };
        if place >= count {
            continue; // the clock was put back
        }
        let number = |column: usize| row.get::<_, Option<f64>>(column);
        let counted = |column: usize| number(column).map(Option::unwrap_or_default);
        let counted_ms = counted(2)?;
        let rate = |column: usize, factor: f64| {
            let value = counted(column)?;
            Ok::<_, rusqlite::Error>((counted_ms > 0.0).then(|| rounded(value * factor / counted_ms)))
        };
        let (hits, pages) = (counted(6)?, counted(6)? + counted(7)?);
        awake[place] = Some(rounded((counted(1)? / (step * MINUTE_MS) as f64).min(1.0)));
        values.cpu_percent[place] = rate(3, 100.0)?;
        values.transactions_per_s[place] = rate(4, 1000.0)?;
        values.rollbacks_per_s[place] = rate(5, 1000.0)?;
        values.cache_hit_percent[place] = (pages > 0.0).then(|| rounded(100.0 * hits / pages));
        values.rows_per_s[place] = rate(8, 1000.0)?;
        values.deadlocks[place] = (counted_ms > 0.0).then_some(counted(9)?);
        values.memory_bytes[place] = number(10)?.map(f64::round);
        values.clients[place] = number(11)?;
        values.clients_max[place] = number(12)?;
        values.size_bytes[place] = number(13)?;
    }
    let before = "SELECT size_bytes FROM minute WHERE branch = ? AND minute < ? AND size_bytes IS NOT NULL ORDER BY minute DESC LIMIT 1";
    let mut size = connection.query_row(before, [branch, first * step], |row| row.get(0)).optional()?;
    for value in &mut values.size_bytes {
        size = value.or(size);
        *value = size;
    }
    values.awake = awake;
    let mut marks = connection.prepare_cached("SELECT at, text FROM mark WHERE branch = ? AND at >= ? ORDER BY at")?;
    let marks = marks.query_map([branch, first * step * MINUTE_MS], mark)?.collect::<rusqlite::Result<_>>()?;
    let from = Timestamp::from_second(first * step * 60).unwrap_or_default();
    Ok(Series { step_s: step as u32 * 60, from, values, marks })
}
