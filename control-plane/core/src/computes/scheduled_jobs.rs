//! Reads and records when the next pg_cron job of a compute is due.

use std::time::Duration;

use control_plane_catalog::{Store, find, problem::Problem};
use jiff::Timestamp;

use super::failed_cron_jobs;
use crate::hosts::Hosts;

/// A compute with a job this soon keeps running.
pub const SOON: Duration = Duration::from_secs(45);

/// The time until a running compute's next job. Hosts of earlier releases report none.
pub async fn next_job(hosts: &Hosts, endpoint: &str) -> Result<Option<Duration>, Problem> {
    Ok(hosts.next_job(endpoint).await?.in_s.map(Duration::from_secs))
}

/// Records the next job and the failed jobs of a compute that is about to be suspended.
pub async fn record(store: &Store, hosts: &Hosts, (project, endpoint): (&str, &str)) -> Result<(), Problem> {
    let (found, project, endpoint) = (hosts.next_job(endpoint).await, project.to_owned(), endpoint.to_owned());
    let recorded = store.with_late_copy(move |tx| {
        let (now, is_enabled) = (Timestamp::now(), find::project(tx, &project)?.extensions.0.contains_key("pg_cron"));
        if let Some(runs) = found.as_ref().ok().and_then(|found| found.runs.as_ref()) {
            failed_cron_jobs::record(tx, &endpoint, runs)?;
        }
        let found = found.map(|found| found.in_s.map(Duration::from_secs));
        // After an error, the next run reads the schedule.
        let due_at = found.unwrap_or(is_enabled.then_some(SOON)).and_then(|wait| now.checked_add(wait).ok());
        tx.prepare_cached("DELETE FROM next_job WHERE endpoint = ?")?.execute([&endpoint])?;
        if is_enabled || due_at.is_some() {
            let row = (&endpoint, due_at.map(Timestamp::as_microsecond), now.as_microsecond());
            tx.prepare_cached("INSERT INTO next_job VALUES (?, ?, ?)")?.execute(row)?;
        }
        Ok(())
    });
    recorded.await
}

/// Ensures a wake even if the compute's first stop is not a suspension.
pub fn expect_jobs(tx: &rusqlite::Transaction<'_>, endpoint: &str) -> Result<(), Problem> {
    Ok(tx.execute("INSERT OR REPLACE INTO next_job VALUES (?, NULL, 0)", [endpoint]).map(drop)?)
}
