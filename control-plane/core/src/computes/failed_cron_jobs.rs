//! Records the pg_cron jobs whose last run failed, for the health model. The record outlasts a suspension.

use std::{collections::BTreeSet, sync::Arc};

use control_plane_catalog::{Endpoint, Record, Store, problem::Problem};
use futures::{StreamExt, stream};
use ogel_api::extensions::CronRuns;
use rusqlite::Transaction;

use crate::{access, hosts::Hosts, jobs::runner::BackgroundJob};

const PARALLEL: usize = 8;

/// The jobs of one branch.
pub struct FailedCronJobs {
    pub project: String,
    /// `PROJECT/BRANCH`
    pub name: String,
    pub jobs: Vec<i64>,
}

/// Only those of the projects that the requesting key may see.
pub fn all(tx: &Transaction<'_>) -> Result<Vec<FailedCronJobs>, Problem> {
    let mut query = tx.prepare_cached(
        "SELECT project.id, project.name || '/' || branch.name, group_concat(job, ' ' ORDER BY job)
         FROM failed_cron_job JOIN endpoint ON endpoint.id = endpoint JOIN branch ON branch.id = endpoint.branch
         JOIN project ON project.id = branch.project GROUP BY endpoint.id",
    )?;
    let rows = query.query_map([], |row| {
        let jobs = row.get::<_, String>(2)?.split(' ').filter_map(|job| job.parse().ok()).collect();
        Ok(FailedCronJobs { project: row.get(0)?, name: row.get(1)?, jobs })
    })?;
    let all = rows.collect::<rusqlite::Result<Vec<_>>>()?;
    Ok(all.into_iter().filter(|one| access::sees(&one.project)).collect())
}

/// Writes only if something has changed. A job without a recent run keeps its previous outcome.
pub fn record(tx: &Transaction<'_>, endpoint: &str, runs: &CronRuns) -> Result<(), Problem> {
    let mut query = tx.prepare_cached("SELECT job FROM failed_cron_job WHERE endpoint = ?")?;
    let before = query.query_map([endpoint], |row| row.get(0))?.collect::<rusqlite::Result<BTreeSet<i64>>>()?;
    let still_failed = runs.without_run.iter().filter(|job| before.contains(job));
    let failed: BTreeSet<i64> = runs.failed.iter().chain(still_failed).copied().collect();
    for job in before.difference(&failed) {
        tx.execute("DELETE FROM failed_cron_job WHERE endpoint = ? AND job = ?", (endpoint, job))?;
    }
    for job in failed.difference(&before) {
        tx.execute("INSERT INTO failed_cron_job VALUES (?, ?)", (endpoint, job))?;
    }
    Ok(())
}

/// Checks the running primaries. For one without pg_cron, the host responds without a query.
pub struct WatchCronJobs {
    store: Store,
    hosts: Arc<Hosts>,
}

impl WatchCronJobs {
    pub fn new(store: &Store, hosts: &Arc<Hosts>) -> Self {
        Self { store: store.clone(), hosts: hosts.clone() }
    }

    async fn check(&self, endpoint: String) -> Result<(), Problem> {
        // The checks `service` and `compute` report a host or a compute that does not respond.
        let runs = self.hosts.next_job(&endpoint).await.ok().and_then(|found| found.runs);
        let Some(runs) = runs else { return Ok(()) };
        self.store.with_late_copy(move |tx| record(tx, &endpoint, &runs)).await
    }
}

impl BackgroundJob for WatchCronJobs {
    const NAME: &'static str = "cron_watch";
    const FAILURE: &'static str = "could not record the outcomes of pg_cron jobs";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let query = "SELECT * FROM endpoint WHERE is_awake AND NOT is_read_only";
        let running = self.store.with_late_copy(move |tx| Endpoint::all(tx, query, [])).await?;
        let checks = stream::iter(running).map(|endpoint| self.check(endpoint.id));
        checks.buffer_unordered(PARALLEL).collect::<Vec<_>>().await.into_iter().collect()
    }
}
