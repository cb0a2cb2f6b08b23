//! Counts and hashes the rows of tables on both servers.
//!
//! A table's checksum is the sum of its rows' hashes, so it depends neither on their order nor on how each server's
//! table is divided into ranges.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::{copy, source::UNIFORM_OUTPUT, tables::Table};
use crate::{report::Report, sql::literal, wire::Connection};

/// A throttled scan sleeps after it has read about this much.
const RANGE_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sum {
    pub rows: u64,
    /// 0 if the rows were only counted.
    pub hash: i128,
    /// `TRUNCATE` and rewrites also remove the rows from older snapshots, so the other values are meaningless.
    pub is_lost: bool,
}

#[derive(Clone, Copy)]
pub enum Scan {
    Count,
    Checksum,
    /// Also reports its progress.
    ThrottledChecksum {
        mb_per_s: Option<u32>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

/// For how long a scan must sleep so that it does not exceed its rate. Without a rate, it leaves the source to the
/// application for half of the time, however slow or busy its disk is.
fn delay(side: Side, bytes: u64, mb_per_s: Option<u32>, elapsed: Duration) -> Duration {
    let Some(mb_per_s) = mb_per_s else { return if side == Side::Source { elapsed } else { Duration::ZERO } };
    Duration::from_secs_f64(bytes as f64 / f64::from(1 << 20) / f64::from(mb_per_s.max(1))).saturating_sub(elapsed)
}

/// Returns the source's and the target's sum of each table. Both sessions must be within a transaction.
pub fn both(
    from: &mut Connection,
    to: &mut Connection,
    tables: &[Table],
    scan: Scan,
    report: &Report,
) -> anyhow::Result<Vec<(Sum, Sum)>> {
    let all = |session: &mut Connection, side: Side| -> anyhow::Result<Vec<Sum>> {
        session.execute(UNIFORM_OUTPUT)?;
        if let Scan::ThrottledChecksum { .. } = scan {
            session.execute("SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL jit = off")?;
        }
        let read = |table: &Table| {
            sum(session, side, table, scan, report).with_context(|| format!("could not read table {}", table.name))
        };
        tables.iter().map(read).collect()
    };
    let (expected, found) = thread::scope(|scope| {
        let expected = scope.spawn(|| all(from, Side::Source));
        let found = all(to, Side::Target);
        (expected.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), found)
    });
    Ok(expected?.into_iter().zip(found?).collect())
}

/// Runs a query, and releases its locks.
fn row<const N: usize>(session: &mut Connection, query: &str) -> anyhow::Result<[String; N]> {
    session.row(&format!("SAVEPOINT scan; {query}; ROLLBACK TO scan; RELEASE scan"))
}

fn sum(session: &mut Connection, side: Side, table: &Table, scan: Scan, report: &Report) -> anyhow::Result<Sum> {
    let relation = format!("{}::regclass", literal(&table.name));
    let (hash, conditions) = match scan {
        Scan::Count => ("0", vec![String::new()]),
        Scan::ThrottledChecksum { .. } if table.size_bytes > RANGE_BYTES && copy::has_range_scans(session) => {
            let pages = format!("SELECT pg_relation_size({relation}) / current_setting('block_size')::int");
            let pages = row::<1>(session, &pages)?[0].parse()?;
            (table.row_hash.as_str(), copy::ranges(pages, table.size_bytes.div_ceil(RANGE_BYTES)))
        }
        _ => (table.row_hash.as_str(), vec![String::new()]),
    };
    let (mut total, bytes) = (Sum::default(), table.size_bytes / conditions.len() as u64);
    for condition in conditions {
        let began = Instant::now();
        // The catalog's row is that of the snapshot, and the function returns the current file.
        let query = format!(
            "SELECT count(*), coalesce(sum({hash}), 0),
                 NOT EXISTS (SELECT FROM pg_class WHERE oid = {relation} AND relfilenode = pg_relation_filenode(oid))
             FROM {} {condition}",
            table.rows()
        );
        let [rows, hash, is_lost] = row(session, &query)?;
        total.rows += rows.parse::<u64>()?;
        total.hash = total.hash.wrapping_add(hash.parse()?);
        total.is_lost |= is_lost == "t";
        if let Scan::ThrottledChecksum { mb_per_s } = scan {
            // Either side may be the slower one.
            report.advance(bytes / 2, 0);
            thread::sleep(delay(side, bytes, mb_per_s, began.elapsed()));
        }
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_sleeps_only_while_it_is_faster_than_its_rate() {
        assert_eq!(delay(Side::Target, 50 << 20, Some(100), Duration::from_millis(200)), Duration::from_millis(300));
        assert_eq!(delay(Side::Target, 50 << 20, Some(100), Duration::from_secs(1)), Duration::ZERO);
    }

    #[test]
    fn by_default_only_the_source_sleeps_for_as_long_as_it_has_worked() {
        let worked = Duration::from_millis(300);
        assert_eq!([Side::Source, Side::Target].map(|side| delay(side, 1, None, worked)), [worked, Duration::ZERO]);
    }
}
