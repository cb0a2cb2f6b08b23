//! What keeps the catalog from growing for ever: what is old is kept by days, or not at all.

use jiff::{SignedDuration, Timestamp};
use rusqlite::{Transaction, params};

use crate::{password_reads, problem::Problem, storage_usage, usage::PROXY_KEPT_H, values::Time};

const DAY_H: i64 = 24;
/// Hours are kept for as long as anybody asks for them: a month, and some days to look back at it.
const HOURS_KEPT_H: i64 = 35 * DAY_H;
/// Computes that woke and slept by themselves are in the log for so long,
pub const BY_ITSELF_KEPT: SignedDuration = SignedDuration::from_hours(HOURS_KEPT_H);
/// and what somebody has done for so long.
const DONE_KEPT: SignedDuration = SignedDuration::from_hours(400 * DAY_H);

/// Puts the hours of the oldest day together that is old enough. Tells whether there was one.
pub fn oldest_day(tx: &Transaction<'_>, now: i64) -> Result<bool, Problem> {
    let first = || {
        let query =
            "SELECT min(coalesce((SELECT min(hour) FROM usage), ?1), coalesce((SELECT min(since) FROM stored), ?1))";
        Ok::<i64, Problem>(tx.query_row(query, [now], |row| row.get(0))?)
    };
    let day = storage_usage::progress(tx, "days")?.map_or_else(first, Ok)?.div_euclid(DAY_H) * DAY_H;
    if day + DAY_H > now - HOURS_KEPT_H {
        return Ok(false);
    }
    let sums = "INSERT OR REPLACE INTO usage (hour, branch, meter, project, amount)
                SELECT ?1, branch, meter, project, sum(amount) FROM usage WHERE hour >= ?1 AND hour < ?1 + 24 GROUP BY branch, meter";
    tx.prepare_cached(sums)?.execute([day])?;
    tx.prepare_cached("DELETE FROM usage WHERE hour > ?1 AND hour < ?1 + 24")?.execute([day])?;
    storage_usage::shorten_day(tx, day)?;
    storage_usage::make_progress(tx, "days", day + DAY_H)?;
    Ok(true)
}

/// Forgets what nobody asks for any more.
pub fn forget_old(tx: &Transaction<'_>, now: Timestamp) -> Result<(), Problem> {
    let before = |kept: SignedDuration| Time(now.checked_sub(kept).unwrap_or(Timestamp::MIN));
    tx.execute(
        "DELETE FROM operation WHERE ended_at < ?1 AND by IS NULL AND action IN ('start_compute', 'suspend_compute') OR ended_at < ?2",
        params![before(BY_ITSELF_KEPT), before(DONE_KEPT)],
    )?;
    tx.execute("DELETE FROM idempotent_request WHERE created_at < ?", [before(crate::idempotency::KEPT)])?;
    tx.execute("DELETE FROM gone WHERE since < ?", [before(DONE_KEPT)])?;
    let timelines = "SELECT timeline FROM branch UNION ALL SELECT timeline FROM deleted_branch";
    tx.execute(&format!("DELETE FROM applied_revocation WHERE to_timeline NOT IN ({timelines})"), [])?;
    password_reads::prune(tx)?;
    let branches = "SELECT id FROM branch UNION ALL SELECT id FROM deleted_branch";
    tx.execute(&format!("DELETE FROM restored_from WHERE branch NOT IN ({branches})"), [])?;
    let silent = "SELECT number FROM proxy WHERE heard < ?";
    let since = now.as_second().div_euclid(3600) - PROXY_KEPT_H;
    tx.execute(&format!("DELETE FROM sent WHERE proxy IN ({silent})"), [since])?;
    tx.execute("DELETE FROM proxy WHERE heard < ?", [since])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use fleet::meter::Meter;
    use rusqlite::Connection;

    use super::*;
    use crate::{Operation, migrate, storage_usage::Stored, usage};

    const HOUR_S: i64 = 3600;
    const SLEEPERS: usize = 50;

    fn count(tx: &Transaction<'_>, query: &str) -> i64 {
        tx.query_row(query, [], |row| row.get(0)).expect("counted")
    }

    /// Fifty branches sleep, one is busy day and night.
    #[test]
    fn a_year_is_short_and_costs_what_it_did() {
        let mut connection = Connection::open_in_memory().expect("opened");
        migrate(&mut connection).expect("made");
        let tx = connection.transaction().expect("begun");
        let first = hour_of("2026-01-01T00:00:00Z");
        let mut months: Vec<(i64, u64, u64)> = Vec::new();
        let mut sizes = Vec::new();
        for hour in first..first + 365 * DAY_H {
            if (hour - first) % (73 * DAY_H) == 0 {
                months.push((hour, 0, 0));
            }
            let (_, cpu_ms, data) = months.last_mut().expect("begun");
            let busy_kib = (hour * hour % 1000).cast_unsigned();
            (*cpu_ms, *data) = (*cpu_ms + 7, *data + busy_kib + SLEEPERS as u64 * 8000);
            let branch = |number: usize, kib| Stored { branch: format!("br-{number}"), project: "pr".into(), kib };
            let sleeping = (1..=SLEEPERS).map(|number| branch(number, 8000));
            let all: Vec<Stored> = sleeping.chain([branch(0, busy_kib)]).collect();
            storage_usage::count(&tx, hour, &all).expect("counted");
            storage_usage::count(&tx, hour, &[]).expect("an hour is counted once");
            let line =
                usage::Line { hour, branch: "br-0".into(), project: "pr".into(), meter: Meter::CpuMs, amount: 7 };
            usage::add(&tx, &line).expect("counted");
            let at = Timestamp::from_second(hour * HOUR_S).expect("a time");
            for (action, by) in [("start_compute", None), ("suspend_compute", None), ("create_branch", Some("me"))] {
                let operation = Operation {
                    id: format!("{action}-{hour}"),
                    project: "pr".into(),
                    branch: None,
                    endpoint: None,
                    action: action.into(),
                    began_at: at,
                    ended_at: at,
                    by: by.map(str::to_owned),
                };
                operation.save(&tx).expect("noted");
            }
            // Each proxy lives for a day.
            let proxy = hour.div_euclid(DAY_H).cast_unsigned();
            usage::hear(&tx, proxy, hour).expect("heard");
            if hour % DAY_H == 0 {
                while oldest_day(&tx, hour).expect("shortened") {}
                forget_old(&tx, at).expect("forgotten");
                sizes.push(count(&tx, "SELECT (SELECT count(*) FROM usage) + (SELECT count(*) FROM stored)"));
            }
        }
        let end = first + 365 * DAY_H;
        for (begin, cpu_ms, data) in &months {
            let sums = usage::sums(&tx, "pr", *begin, begin + 73 * DAY_H).expect("read");
            let sum = |meter| sums.iter().find(|(one, _)| *one == meter).expect("there").1;
            assert_eq!((sum(Meter::CpuMs), sum(Meter::DataKibH)), (*cpu_ms, *data), "from hour {begin}");
        }
        let lines = usage::lines(&tx, first, end).expect("read");
        let data = lines.iter().filter(|line| line.meter == Meter::DataKibH).map(|line| line.amount);
        assert_eq!(data.sum::<u64>(), months.iter().map(|(_, _, data)| data).sum::<u64>());
        assert_eq!(count(&tx, "SELECT count(*) FROM stored WHERE branch <> 'br-0'"), SLEEPERS as i64);
        // The last weeks by hours, and three lines for each day before: not one for each of 450,000 hours of branches.
        let weeks = 2 * (HOURS_KEPT_H + 2 * DAY_H);
        assert!(*sizes.last().expect("some") < weeks + 3 * 365 + SLEEPERS as i64, "{sizes:?}");
        assert!(count(&tx, "SELECT count(*) FROM operation WHERE by IS NULL") <= weeks);
        assert!(count(&tx, "SELECT count(*) FROM proxy") <= 32);
    }

    fn hour_of(text: &str) -> i64 {
        text.parse::<Timestamp>().expect("a time").as_second() / HOUR_S
    }
}
