//! Reads and records when the next pg_cron job of a compute is due.

use std::time::Duration;

use control_plane_catalog::{Store, find, problem::Problem};
use jiff::Timestamp;
use ogel_api::extensions::NextJob;

use crate::hosts::Hosts;

/// A compute with a job this soon keeps running.
pub const SOON: Duration = Duration::from_secs(45);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The time until a running compute's next job. Hosts of earlier releases report none.
pub async fn next_job(hosts: &Hosts, endpoint: &str) -> Result<Option<Duration>, Problem> {
    let (host, path) = hosts.place(endpoint, "/next-job")?;
    let found = hosts.http().within(QUERY_TIMEOUT).get_if_found::<NextJob>(&host, &path).await?;
    Ok(found.and_then(|job| job.in_s).map(Duration::from_secs))
}

/// Records the next job of a compute that is about to be suspended.
pub async fn record(store: &Store, hosts: &Hosts, (project, endpoint): (&str, &str)) -> Result<(), Problem> {
    let (found, project, endpoint) = (next_job(hosts, endpoint).await, project.to_owned(), endpoint.to_owned());
    let recorded = store.with_late_copy(move |tx| {
        let (now, is_enabled) = (Timestamp::now(), find::project(tx, &project)?.extensions.0.contains_key("pg_cron"));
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
