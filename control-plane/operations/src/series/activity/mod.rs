//! The activity history: collects it from computes, hosts and proxies, and reads it without them (G2).
//!
//! - [`store`]: its tables in the file of the series.
//! - [`budget`]: how much of it each branch may keep.

mod budget;
pub(super) mod store;

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use futures::{StreamExt, future::join_all, stream};
use jiff::Timestamp;
use ogel_activity::{
    batch::{self, Batch, Conditions, Cursor, FinalActivity, FinalActivityRequest},
    minute::{Group, Load, Session, Time, WaitClass},
    report::{self, Builder, Report},
};
use ogel_api::{
    host::HostState,
    proxy::{Waited, Waiter},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use self::store::Owner;
use super::Series;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PARALLEL_REQUESTS: usize = 8;
/// How long a reader waits for newer data before it gets what is stored.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// The conditions of a compute that has stopped responding are forgotten after this time.
const CONDITIONS_TTL: Duration = Duration::from_secs(150);
const MAX_QUEUED_WAITS: usize = 50_000;
/// Limits the requests to one host in one round.
const MAX_FINAL_REQUESTS: usize = 100;

#[derive(Default)]
pub(super) struct Collection {
    /// The last response of each running primary, by branch.
    running: Mutex<HashMap<String, Collected>>,
    /// The proxies' reports that are not stored yet, each with its minute.
    waits: Mutex<Vec<(i64, Waited)>>,
}

struct Collected {
    cursor: Cursor,
    conditions: Conditions,
    at: Instant,
}

/// The number of the minute, counted from the Unix epoch.
pub(super) fn minute_of(at: Timestamp) -> i64 {
    at.as_second().div_euclid(60)
}

fn as_load(Waited { waiter, ms, sustained_ms }: Waited) -> Load {
    let Waiter { is_wake, database, role, application, .. } = waiter;
    let session = Some(Session { database, role, application, ..Session::default() });
    let class = if is_wake { WaitClass::Wake } else { WaitClass::Pool };
    Load { group: Group { class, session, ..Group::default() }, time: Time { ms, sustained_ms, stalled_ms: 0 } }
}

impl Series {
    /// The activity of a branch in a range of at most [`report::MAX_MINUTES`].
    pub async fn activity(&self, branch: &str, from: Timestamp, to: Timestamp) -> Result<Report, Problem> {
        let range = report::minutes_of(from, to);
        if range.1 >= minute_of(Timestamp::now()) - 1 {
            self.refresh_activity(branch).await?;
        }
        let branch = branch.to_owned();
        let stored = self.minutes.with(move |connection| store::read(connection, &branch, range)).await?;
        let folded = ogel_service::task::spawn_blocking(move || {
            let mut report = Builder::new(range);
            stored.minutes().for_each(|minute| report.add(minute));
            report.finish()
        });
        folded.await.map_err(Problem::internal)
    }

    /// Each source can hang during an incident, so none is awaited for long.
    async fn refresh_activity(&self, branch: &str) -> Result<(), Problem> {
        let only = HashSet::from([branch.to_owned()]);
        if let Some((endpoint, _)) = self.running_primaries(Some(&only)).await?.pop()
            && self.is_sample_old(branch)
        {
            // The supervisor reads `pg_stat_statements` together with the metrics.
            let _the_job_reports_failures = timeout(REFRESH_TIMEOUT, self.sample(Some([endpoint].into()))).await;
        }
        let _the_job_reports_failures = timeout(REFRESH_TIMEOUT, self.collect_activity(Some(&only))).await;
        Ok(())
    }

    /// The current conditions of the branches for which `is_notable` holds. Each is read again, so that a warning ends
    /// with its cause.
    pub async fn session_conditions(&self, is_notable: fn(&Conditions) -> bool) -> HashMap<String, Conditions> {
        let notable = || -> HashMap<String, Conditions> {
            let running = self.collection.running.lock();
            let current =
                running.iter().filter(|(_, one)| one.at.elapsed() < CONDITIONS_TTL && is_notable(&one.conditions));
            current.map(|(branch, one)| (branch.clone(), one.conditions.clone())).collect()
        };
        let suspected: HashSet<String> = notable().into_keys().collect();
        if !suspected.is_empty() {
            let _the_job_reports_failures = timeout(super::RETRY_TIMEOUT, self.collect_running(Some(&suspected))).await;
        }
        notable()
    }

    /// Queues a proxy's report, whose response must not wait for the disk.
    pub fn note_waits(&self, waits: Vec<Waited>) {
        let (mut queue, minute) = (self.collection.waits.lock(), minute_of(Timestamp::now()));
        let room = MAX_QUEUED_WAITS.saturating_sub(queue.len());
        queue.extend(waits.into_iter().take(room).map(|waited| (minute, waited)));
    }

    /// Stores the new activity of all running branches or of some, and that of all stopped computes.
    pub(super) async fn collect_activity(&self, only: Option<&HashSet<String>>) -> Result<(), Problem> {
        let (waits, running, stopped) =
            tokio::join!(self.store_waits(), self.collect_running(only), self.collect_stopped());
        waits.and(running).and(stopped)
    }

    pub(super) async fn store_waits(&self) -> Result<(), Problem> {
        let mut by_minute = HashMap::<(String, i64), Vec<Load>>::new();
        for (minute, waited) in std::mem::take(&mut *self.collection.waits.lock()) {
            by_minute.entry((waited.waiter.endpoint.clone(), minute)).or_default().push(as_load(waited));
        }
        for ((endpoint, minute), loads) in by_minute {
            let query = "SELECT branch.id, branch.project FROM endpoint JOIN branch ON branch.id = endpoint.branch
                         WHERE endpoint.id = ? AND NOT is_read_only";
            let Some(owner) = self.owner(query, endpoint).await? else { continue };
            self.minutes.with(move |connection| store::add_waits(connection, &owner, minute, loads)).await?;
        }
        Ok(())
    }

    async fn owner(&self, query: &'static str, key: String) -> Result<Option<Owner>, Problem> {
        let found = self.store.with_late_copy(move |tx| {
            let mut query = tx.prepare_cached(query)?;
            let mut rows = query.query_map([key], |row| Ok(Owner { branch: row.get(0)?, project: row.get(1)? }))?;
            Ok(rows.next().transpose()?)
        });
        found.await
    }

    /// The timeline decides where a batch belongs, so that of a deleted branch is discarded.
    async fn store_batch(&self, batch: Batch) -> Result<(), Problem> {
        let query = "SELECT id, project FROM branch WHERE timeline = ?";
        let Some(owner) = self.owner(query, batch.timeline.to_string()).await? else { return Ok(()) };
        self.minutes.with(move |connection| store::add_batch(connection, &owner, batch.cursor, batch.minutes)).await
    }

    /// Endpoints with their branches.
    async fn running_primaries(&self, only: Option<&HashSet<String>>) -> Result<Vec<(String, String)>, Problem> {
        let all = self.store.with_late_copy(|tx| {
            let mut query = tx.prepare_cached("SELECT id, branch FROM endpoint WHERE is_awake AND NOT is_read_only")?;
            Ok(query
                .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
                .collect::<Result<Vec<(String, String)>, _>>()?)
        });
        let mut all = all.await?;
        let running: HashSet<&String> = all.iter().map(|(_, branch)| branch).collect();
        self.collection.running.lock().retain(|branch, _| running.contains(branch));
        all.retain(|(_, branch)| only.is_none_or(|only| only.contains(branch)));
        Ok(all)
    }

    async fn collect_running(&self, only: Option<&HashSet<String>>) -> Result<(), Problem> {
        let requests = self
            .running_primaries(only)
            .await?
            .into_iter()
            .map(|(endpoint, branch)| self.collect_one(endpoint, branch));
        let results: Vec<_> =
            stream::iter(Vec::from_iter(requests)).buffer_unordered(PARALLEL_REQUESTS).collect().await;
        results.into_iter().collect()
    }

    /// A compute that does not respond is stopping, belongs to an earlier release, or has a finding of its own. It
    /// keeps its minutes for the next request.
    async fn collect_one(&self, endpoint: String, branch: String) -> Result<(), Problem> {
        let Ok((host, path)) = self.hosts.place(&endpoint, batch::PATH) else { return Ok(()) };
        if self.hosts.known().iter().any(|known| known.address == host && known.state != HostState::Answers) {
            return Ok(());
        }
        let stored = self.collection.running.lock().get(&branch).map(|one| one.cursor).unwrap_or_default();
        let Ok(batch) = self.hosts.http().within(REQUEST_TIMEOUT).post::<Batch>(&host, &path, &stored).await else {
            return Ok(());
        };
        let collected = Collected { cursor: batch.cursor, conditions: batch.conditions.clone(), at: Instant::now() };
        self.store_batch(batch).await?;
        self.collection.running.lock().insert(branch, collected);
        Ok(())
    }

    pub(super) async fn collect_stopped(&self) -> Result<(), Problem> {
        let hosts = self.hosts.known().into_iter().filter(|host| host.state == HostState::Answers);
        let requests: Vec<_> = hosts.map(|host| self.collect_stopped_at(host.address)).collect();
        join_all(requests).await.into_iter().collect()
    }

    async fn collect_stopped_at(&self, host: String) -> Result<(), Problem> {
        let (http, mut request) = (self.hosts.http().within(REQUEST_TIMEOUT), FinalActivityRequest::default());
        for _ in 0..MAX_FINAL_REQUESTS {
            let FinalActivity { names, batches } = match http.post(&host, batch::FINAL_PATH, &request).await {
                Ok(found) => found,
                Err(error) if error.status == StatusCode::INTERNAL_SERVER_ERROR => return Err(error.into()),
                // An earlier release lacks the route, and an unreachable host has a finding of its own.
                Err(_) => break,
            };
            if names.is_empty() {
                break;
            }
            for batch in batches {
                self.store_batch(batch).await?;
            }
            request.stored = names;
        }
        Ok(())
    }
}
