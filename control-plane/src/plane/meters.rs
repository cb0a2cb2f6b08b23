//! What is used is written down: that of computes each minute, that of branches each hour. Nobody is woken for it.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use fleet::meter::{Totals, stored_kib};
use futures::{StreamExt, stream};
use jiff::{Timestamp, ToSpan, civil::Date, tz::TimeZone};
use ogel_api::host::{Compute, Used};
use ogel_ids::TenantId;

use super::Plane;
use crate::{
    problem::Problem,
    store::{
        Branch, Project, Record, deleted, shorten,
        stored::{self, Stored},
        usage,
    },
};

const INTERVAL: Duration = Duration::from_secs(60);
const PARALLEL_QUESTIONS: usize = 16;
const HOUR_S: i64 = 3600;

/// What computes have said since it was written down last.
#[derive(Default)]
pub struct Meters {
    seen: HashMap<String, Totals>,
    /// The hour in which each proxy was heard last.
    proxies: HashMap<u64, i64>,
    written: Option<(Instant, i64)>,
}

/// The hour of a moment, since 1970.
pub fn hour_of(at: Timestamp) -> i64 {
    at.as_second().div_euclid(HOUR_S)
}

/// The first moment of this month and of the next one.
pub fn month(now: Timestamp) -> Result<(Timestamp, Timestamp), Problem> {
    let first = TimeZone::UTC.to_datetime(now).date().first_of_month();
    let at = |date: Date| TimeZone::UTC.to_timestamp(date.at(0, 0, 0, 0));
    let both = at(first).and_then(|begin| Ok((begin, at(first.checked_add(1.month())?)?)));
    both.map_err(Problem::internal)
}

fn totals(Used { life, awake_s, cpu_ms, memory_mib_s }: Used) -> Totals {
    Totals { life, awake_s, cpu_ms, memory_mib_s }
}

impl Plane {
    /// The number of a compute's life that begins now. Clocks may be behind, or be put back: it is higher than those before all the same.
    pub(super) async fn next_life(&self, endpoint: &str) -> Result<u64, Problem> {
        let id = endpoint.to_owned();
        let counted = self.store.with(move |tx| usage::last_life(tx, &id)).await?;
        let last = counted.max(self.series.last_life(endpoint)).unwrap_or_default();
        Ok(u64::try_from(Timestamp::now().as_microsecond()).unwrap_or_default().max(last + 1))
    }

    /// Stops a compute, and counts what it has used up to its end.
    pub(super) async fn end(&self, endpoint: &str) -> Result<(), Problem> {
        let Some(used) = self.hosts.stop(endpoint).await? else { return Ok(()) };
        let (id, hour) = (endpoint.to_owned(), hour_of(Timestamp::now()));
        self.store.with_late_copy(move |tx| usage::count(tx, &id, totals(used), hour)).await
    }

    /// Takes note of what a compute has used that no host lists.
    pub(super) fn note_used(&self, endpoint: String, used: Used) {
        self.meters.lock().seen.insert(endpoint, totals(used));
    }

    /// Takes note of what computes have used, and writes it down from time to time.
    pub(super) async fn count(self: &Arc<Self>, running: &[Compute]) -> Result<(), Problem> {
        let (hour, now) = (hour_of(Timestamp::now()), Instant::now());
        let (due, ended, counted_in) = {
            let mut meters = self.meters.lock();
            for Compute { id, used, .. } in running {
                meters.seen.insert(id.clone(), totals(*used));
            }
            // The first time after a start it may have ended while nobody looked. What is counted already stays.
            let before = meters.written.unwrap_or((now, hour - 1));
            let ended = (hour != before.1).then_some(before.1);
            if ended.is_none() && now.duration_since(before.0) < INTERVAL {
                return Ok(());
            }
            let counted_in = if meters.written.is_some() { before.1 } else { hour };
            meters.written = Some((now, hour));
            (std::mem::take(&mut meters.seen), ended, counted_in)
        };
        let written = self.store.with_late_copy(move |tx| {
            due.iter().try_for_each(|(endpoint, totals)| usage::count(tx, endpoint, *totals, counted_in))
        });
        written.await?;
        if let Some(ended) = ended {
            let plane = self.clone();
            tokio::spawn(async move {
                if let Err(problem) = plane.count_data(ended).await {
                    tracing::warn!(reason = problem.message, "the data of an hour is not counted");
                }
                if let Err(problem) = plane.shorten().await {
                    tracing::warn!(reason = problem.message, "the catalog keeps what is old");
                }
            });
        }
        Ok(())
    }

    /// Takes note of what a proxy has sent to clients since its start. Whatever is lost of that comes with the next report.
    pub async fn count_sent(&self, proxy: u64, sent: BTreeMap<String, u64>) -> Result<(), Problem> {
        let hour = hour_of(Timestamp::now());
        let is_heard = self.meters.lock().proxies.insert(proxy, hour) == Some(hour);
        if sent.is_empty() && is_heard {
            return Ok(());
        }
        let counted = self.store.with_late_copy(move |tx| {
            usage::hear(tx, proxy, hour)?;
            sent.iter().try_for_each(|(endpoint, total)| usage::count_sent(tx, proxy, endpoint, *total, hour))
        });
        counted.await
    }

    /// Old hours become days, one transaction for each, so that nobody waits for long.
    async fn shorten(&self) -> Result<(), Problem> {
        let now = Timestamp::now();
        while self.store.with_late_copy(move |tx| shorten::oldest_day(tx, hour_of(now))).await? {}
        self.store.with_late_copy(move |tx| shorten::forget_old(tx, now)).await
    }

    pub(super) async fn count_data(&self, hour: i64) -> Result<(), Problem> {
        let found = self.store.with(|tx| {
            let projects = Project::all(tx, "SELECT * FROM project", [])?;
            Ok((projects, Branch::all(tx, "SELECT * FROM branch", [])?))
        });
        let (projects, branches) = found.await?;
        let tenants: HashMap<_, _> = projects.into_iter().map(|project| (project.id, project.tenant)).collect();
        let branches = branches.into_iter().filter(|branch| hour_of(branch.created_at) <= hour);
        let asked = branches.filter_map(|branch| Some((*tenants.get(&branch.project)?, branch)));
        let sizes = stream::iter(asked).map(|(tenant, branch)| async move {
            // One that does not answer is not billed.
            let kib = self.stored_kib(tenant, &branch).await.ok()??;
            Some(Stored { branch: branch.id, project: branch.project, kib })
        });
        let mut all: Vec<_> = sizes.buffer_unordered(PARALLEL_QUESTIONS).filter_map(std::future::ready).collect().await;
        let end = Timestamp::from_second((hour + 1) * HOUR_S).map_err(Problem::internal)?;
        let counted = self.store.with_late_copy(move |tx| {
            // What is hidden takes room. One that was deleted since it was asked for is counted already.
            let asked: HashSet<String> = all.iter().map(|one| one.branch.clone()).collect();
            all.extend(deleted::stored(tx, end)?.into_iter().filter(|one| !asked.contains(&one.branch)));
            stored::count(tx, hour, &all)
        });
        counted.await
    }

    /// The data that counts for a branch, if the storage knows it.
    pub(super) async fn stored_kib(&self, tenant: TenantId, branch: &Branch) -> Result<Option<u64>, Problem> {
        let state = self.storage.state(tenant, branch.timeline).await?;
        let written = state.last_record_lsn.zip(state.start_lsn).map(|(end, start)| end.0.saturating_sub(start.0));
        let known = state.logical_size_bytes.zip(written);
        Ok(known.map(|(size, written)| stored_kib(size, branch.parent.is_some().then_some(written))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plane::testing::World;

    /// A lower number would be taken for a late report of an earlier life.
    #[tokio::test]
    async fn a_clock_that_was_put_back_makes_nothing_free() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let now = u64::try_from(Timestamp::now().as_microsecond()).expect("after 1970");
        let first = world.plane.next_life("ep").await.expect("a number");
        assert!(first >= now);
        let later = Totals { life: now + 3_600_000_000, awake_s: 100, ..Totals::default() };
        let count = |totals: Totals| world.plane.store.with(move |tx| usage::count(tx, "ep", totals, 1));
        count(later).await.expect("counted");
        let life = world.plane.next_life("ep").await.expect("a number");
        assert!(life > later.life);
        count(Totals { life, awake_s: 10, ..Totals::default() }).await.expect("counted");
        let awake = world.plane.store.with(move |tx| usage::awake_s(tx, &project, None, 0)).await;
        assert_eq!(awake.expect("read"), [(1, 110)]);
    }
}
