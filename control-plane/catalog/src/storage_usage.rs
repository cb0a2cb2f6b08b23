//! What branches store: one line for as long as that is the same.

use std::collections::HashMap;

use fleet::meter::Meter;
use rusqlite::{OptionalExtension, Transaction, params};

use crate::{problem::Problem, usage_line::Line};

/// What a branch has stored in an hour.
#[derive(Debug, Clone)]
pub struct Stored {
    pub branch: String,

    pub project: String,

    pub kib: u64,
}

/// The hour up to which something was done.
pub fn progress(tx: &Transaction<'_>, what: &str) -> Result<Option<i64>, Problem> {
    let mut query = tx.prepare_cached("SELECT hour FROM progress WHERE what = ?")?;
    Ok(query.query_row([what], |row| row.get(0)).optional()?)
}

/// Notes the hour up to which something was done.
pub fn make_progress(tx: &Transaction<'_>, what: &str, hour: i64) -> Result<(), Problem> {
    tx.prepare_cached("INSERT OR REPLACE INTO progress (what, hour) VALUES (?, ?)")?.execute(params![what, hour])?;
    Ok(())
}

/// Enters what all branches have stored in an hour; those that are missing have stored nothing. A closed hour does not
/// change: when it is counted again, those are added that did not answer.
pub fn count(tx: &Transaction<'_>, hour: i64, all: &[Stored]) -> Result<(), Problem> {
    let counted = progress(tx, "stored")?.unwrap_or(hour);
    if counted > hour + 1 {
        return Ok(());
    }
    let is_again = counted == hour + 1;
    let mut gone = current(tx)?;
    let mut end = tx.prepare_cached("UPDATE stored SET until = ? WHERE branch = ? AND until IS NULL")?;
    let mut begin = tx.prepare_cached("INSERT INTO stored (since, branch, project, kib) VALUES (?, ?, ?, ?)")?;
    for Stored { branch, project, kib } in all {
        let (kib, before) = (i64::try_from(*kib).unwrap_or(i64::MAX), gone.remove(branch).map(u64::cast_signed));
        if before == Some(kib) || before.is_some() && is_again {
            continue;
        }
        if before.is_some() {
            end.execute(params![hour, branch])?;
        }
        begin.execute(params![hour, branch, project, kib])?;
    }
    for branch in gone.keys().filter(|_| !is_again) {
        end.execute(params![hour, branch])?;
    }
    make_progress(tx, "stored", hour + 1)
}

/// KiB by branch ID, from the last count.
pub fn current(tx: &Transaction<'_>) -> Result<HashMap<String, u64>, Problem> {
    let mut query = tx.prepare_cached("SELECT branch, kib FROM stored WHERE until IS NULL")?;
    let rows = query.query_map([], |row| Ok((row.get(0)?, row.get::<_, i64>(1)?.cast_unsigned())))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}

/// What all branches store now, as it was counted last.
pub fn now_kib(tx: &Transaction<'_>) -> Result<u64, Problem> {
    let query = "SELECT coalesce(sum(kib), 0) FROM stored WHERE until IS NULL";
    Ok(tx.prepare_cached(query)?.query_row([], |row| row.get::<_, i64>(0))?.cast_unsigned())
}

/// The lines from one hour to another, that excluded, of one project or of all: a line for each branch and `step`
/// hours, which begin at multiples of `step`.
pub fn lines(
    tx: &Transaction<'_>,
    project: Option<&str>,
    (from, to): (i64, i64),
    step: i64,
) -> Result<Vec<Line>, Problem> {
    let Some(counted) = progress(tx, "stored")? else { return Ok(Vec::new()) };
    let of_project = if project.is_some() { "project = ?4" } else { "?4 IS NULL" };
    let mut query = tx.prepare_cached(&format!(
        "SELECT max(since, ?1), min(coalesce(until, ?3), ?2), branch, project, kib FROM stored
         WHERE {of_project} AND since < ?2 AND coalesce(until, ?3) > ?1"
    ))?;
    let mut rows = query.query(params![from, to, counted, project])?;
    let mut found = Vec::new();
    while let Some(row) = rows.next()? {
        let (mut hour, until): (i64, i64) = (row.get(0)?, row.get(1)?);
        let (branch, project): (String, String) = (row.get(2)?, row.get(3)?);
        let kib = row.get::<_, i64>(4)?.max(0).cast_unsigned();
        while hour < until {
            let next = until.min((hour.div_euclid(step) + 1) * step);
            let amount = kib.saturating_mul((next - hour).cast_unsigned());
            let (branch, project) = (branch.clone(), project.clone());
            found.push(Line { hour, branch, project, meter: Meter::DataKibH, amount });
            hour = next;
        }
    }
    Ok(found)
}

/// All that a project has stored from one hour to another, that excluded.
pub fn sum(tx: &Transaction<'_>, project: &str, from: i64, to: i64) -> Result<u64, Problem> {
    let Some(counted) = progress(tx, "stored")? else { return Ok(0) };
    let query = "SELECT coalesce(sum(kib * (min(coalesce(until, ?3), ?2) - max(since, ?1))), 0) FROM stored
                 WHERE project = ?4 AND since < ?2 AND coalesce(until, ?3) > ?1";
    let sum: i64 = tx.prepare_cached(query)?.query_row(params![from, to, counted, project], |row| row.get(0))?;
    Ok(sum.max(0).cast_unsigned())
}

/// Puts the lines of a day together that begin and end in it: two for a branch at most, with the same sum.
pub fn shorten_day(tx: &Transaction<'_>, day: i64) -> Result<(), Problem> {
    let all = {
        let mut query = tx.prepare_cached(
            "SELECT branch, project, min(since), sum(until - since), sum(kib * (until - since)) FROM stored
             WHERE since >= ?1 AND since < ?1 + 24 AND until <= ?1 + 24 GROUP BY branch HAVING count(*) > 2",
        )?;
        let rows = query.query_map([day], |row| {
            Ok((row.get(0)?, row.get(1)?, row.get::<_, i64>(2)?, row.get::<_, i64>(3)?, row.get::<_, i64>(4)?))
        })?;
        rows.collect::<rusqlite::Result<Vec<(String, String, i64, i64, i64)>>>()?
    };
    for (branch, project, since, hours, sum) in all {
        let query = "DELETE FROM stored WHERE since >= ?1 AND since < ?1 + 24 AND until <= ?1 + 24 AND branch = ?2";
        tx.prepare_cached(query)?.execute(params![day, branch])?;
        let (kib, rest) = (sum / hours, sum % hours);
        let query = "INSERT INTO stored (since, until, branch, project, kib) VALUES (?, ?, ?, ?, ?)";
        for (since, until, kib) in [(since, since + rest, kib + 1), (since + rest, since + hours, kib)] {
            if since < until {
                tx.prepare_cached(query)?.execute(params![since, until, branch, project, kib])?;
            }
        }
    }
    Ok(())
}
