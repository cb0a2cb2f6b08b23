//! Reports when pg_cron next needs a compute, so that the control plane can wake it in time.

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
use ogel_api::extensions::NextJob;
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

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default().at("/v1/computes/{id}/next-job", get("Returns the time until the next pg_cron job.", next_job))
}

async fn next_job(State(host): State<Arc<Host>>, Path(id): Path<String>) -> Result<Json<NextJob>, ApiError> {
    let entry = host.running(&id)?;
    let settings = entry
        .direct
        .as_ref()
        .map_or_else(|| entry.spec.settings.values().cloned().collect(), |port| port.wanted().settings);
    if !settings.iter().any(|setting| setting.contains("pg_cron")) {
        return Ok(Json(NextJob::default()));
    }
    let socket = host.socket(&id)?;
    let row = connect(Some(&socket.path())).await?.simple_query(SCHEDULER).await.map_err(refused)?.rows.pop();
    let Some([Some(database), Some(zone), Some(is_running)]) = row.as_deref() else {
        return Ok(Json(NextJob::default()));
    };
    let schedules = match session::connect_to(&socket.path(), database).await.map_err(refused)? {
        Some(mut client) => schedules(&mut client).await.map_err(refused)?,
        None => Vec::new(),
    };
    let (now, zone) = (Timestamp::now(), TimeZone::get(zone).or_else(|_| TimeZone::posix(zone)));
    let due = |text: &String| zone.as_ref().map_or(Some(now), |zone| schedule::next(text, zone, now - LAUNCH_TIME));
    let first = schedules.iter().filter_map(due).chain((is_running == "t").then_some(now)).min();
    Ok(Json(NextJob { in_s: first.map(|at| at.duration_since(now).as_secs().max(0).unsigned_abs()) }))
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
