//! Reports when pg_cron next needs a compute, so that the control plane can wake it in time, and which jobs fail.

mod schedule;

use std::sync::Arc;

use axum::{
    Json,
    extract::{Path, State},
};
use compute::postgres::session;
use compute_http::{
    cron_table,
    sql::{all_rows, connect, refused},
};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use ogel_api::extensions::{CronRuns, NextJob};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::{
    ApiError,
    described::{Routes, get},
};

use crate::computes::Host;

/// A job that became due this recently may not have started yet.
const LAUNCH_TIME: SignedDuration = SignedDuration::from_secs(10);

/// Returns no row on copies, which run no jobs.
const SCHEDULER: &str = "
    SELECT setting, coalesce(current_setting('cron.timezone', true), 'GMT'),
        EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'pg_cron')
    FROM pg_settings WHERE name = 'cron.database_name' AND NOT pg_is_in_recovery()
        AND current_setting('ogel.paused_workers') = '' AND current_setting('ogel.rehearsal') = 'off'
        AND current_setting('cron.launch_active_jobs', true) IS DISTINCT FROM 'off'";

/// The runs have no index by job, so only the most recent ones are read.
const LAST_RUNS: &str = "
    SELECT jobid, status FROM ONLY cron.job LEFT JOIN (
        SELECT DISTINCT ON (jobid) jobid, status
        FROM (SELECT jobid, runid, status FROM ONLY cron.job_run_details ORDER BY runid DESC LIMIT 1000) recent
        WHERE status IN ('failed', 'succeeded') ORDER BY jobid, runid DESC) last USING (jobid)
    WHERE active AND status IS DISTINCT FROM 'succeeded' ORDER BY status, jobid LIMIT 1000";

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default().at("/v1/computes/{id}/next-job", get("Returns the time until the next pg_cron job.", next_job))
}

async fn next_job(State(host): State<Arc<Host>>, Path(id): Path<String>) -> Result<Json<NextJob>, ApiError> {
    let (entry, no_jobs) = (host.running(&id)?, NextJob { in_s: None, runs: Some(CronRuns::default()) });
    let settings = entry
        .direct
        .as_ref()
        .map_or_else(|| entry.spec.settings.values().cloned().collect(), |port| port.wanted().settings);
    if !settings.iter().any(|setting| setting.contains("pg_cron")) {
        return Ok(Json(no_jobs));
    }
    let socket = host.socket(&id)?;
    let row = connect(Some(&socket.path())).await?.simple_query(SCHEDULER).await.map_err(refused)?.rows.pop();
    let Some([Some(database), Some(zone), Some(is_running)]) = row.as_deref() else {
        return Ok(Json(no_jobs));
    };
    let (schedules, runs) = match session::connect_to(&socket.path(), database).await.map_err(refused)? {
        // The next wake must not depend on the table of runs, which an owner can lock.
        Some(mut client) => (schedules(&mut client).await.map_err(refused)?, runs(&mut client).await.ok()),
        None => (Vec::new(), no_jobs.runs),
    };
    let (now, zone) = (Timestamp::now(), TimeZone::get(zone).or_else(|_| TimeZone::posix(zone)));
    let due = |text: &String| zone.as_ref().map_or(Some(now), |zone| schedule::next(text, zone, now - LAUNCH_TIME));
    let first = schedules.iter().filter_map(due).chain((is_running == "t").then_some(now)).min();
    Ok(Json(NextJob { in_s: first.map(|at| at.duration_since(now).as_secs().max(0).unsigned_abs()), runs }))
}

async fn runs(client: &mut Client) -> Result<CronRuns, WireError> {
    let mut runs = CronRuns::default();
    if cron_table::lock_tables(client, &["cron.job", "cron.job_run_details"]).await? {
        for row in client.simple_query(LAST_RUNS).await?.rows {
            let [Some(job), status] = row.as_slice() else { continue };
            let jobs = if status.is_some() { &mut runs.failed } else { &mut runs.without_run };
            jobs.extend(job.parse::<i64>());
        }
    }
    Ok(runs)
}

async fn schedules(client: &mut Client) -> Result<Vec<String>, WireError> {
    if !cron_table::lock(client).await? {
        return Ok(Vec::new());
    }
    Ok(all_rows(client, "SELECT DISTINCT schedule FROM cron.job WHERE active")
        .await?
        .into_iter()
        .flatten()
        .flatten()
        .collect())
}
