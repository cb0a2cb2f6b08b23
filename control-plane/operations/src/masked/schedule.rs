//! Starts the refreshes that are due, and reports those that failed or were interrupted.

use std::sync::Arc;

use axum::http::StatusCode;
use control_plane_catalog::{Record, masking::StoredMasking, problem::Problem};
use control_plane_core::{access, jobs::runner::BackgroundJob};
use jiff::Timestamp;
use rusqlite::{Params, Transaction};

use super::MaskedProjects;

/// A scheduled refresh waits while this many are running. Each uses three computes.
const MAX_RUNNING: usize = 2;
const LIVE: &str = "FROM masking JOIN project ON project.id = masking.project";

pub struct MaskingSchedule(pub Arc<MaskedProjects>);

/// The IDs and names of masked projects.
fn projects(tx: &Transaction<'_>, condition: &str, values: impl Params) -> Result<Vec<(String, String)>, Problem> {
    let mut query =
        tx.prepare_cached(&format!("SELECT project.id, project.name {LIVE} WHERE {condition} ORDER BY due_at"))?;
    Ok(query.query_map(values, |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<Result<_, _>>()?)
}

impl BackgroundJob for MaskingSchedule {
    const NAME: &'static str = "masking";
    const FAILURE: &'static str = "could not start the scheduled refreshes of masked projects";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let (masked, running) = (&self.0, self.0.running.clone());
        let due = masked.store.with_late_copy(move |tx| {
            let mut exists = tx.prepare_cached("SELECT 1 FROM project WHERE id = ?")?;
            for (project, progress) in running.lock().iter() {
                if !exists.exists([project])? {
                    progress.cancel();
                }
            }
            for mut stored in StoredMasking::all(tx, "SELECT * FROM masking WHERE refresh ->> 'state' = 'running'", [])?
            {
                if !running.lock().contains_key(&stored.project) {
                    stored.end_refresh(Some("the refresh was interrupted; hint: run it again".into()));
                    stored.due_at = stored.due_at.and(Some(Timestamp::now()));
                    stored.save(tx)?;
                }
            }
            projects(tx, "due_at <= ?", [Timestamp::now().as_microsecond()])
        });
        for (project, _) in due.await? {
            if masked.running.lock().len() >= MAX_RUNNING {
                break;
            }
            match masked.start(&project, None, Default::default()).await {
                Err(problem) if matches!(problem.status, StatusCode::CONFLICT | StatusCode::NOT_FOUND) => {}
                started => started?,
            }
        }
        Ok(())
    }
}

impl MaskedProjects {
    /// The ID and name of each visible project whose last refresh failed, with a warning that omits the cause (M6).
    pub async fn failures(&self) -> Result<Vec<(String, String, String)>, Problem> {
        // Without a source and a schedule, the project is simply no longer refreshed.
        let condition = "has_failed AND (every_s IS NOT NULL OR source IN (SELECT id FROM project))";
        let failed = self.store.with_late_copy(move |tx| projects(tx, condition, [])).await?;
        let warning = |(id, name)| {
            let text = format!(
                "the last refresh failed, so the masked data is not current; hint: see `ogel mask status {id}`"
            );
            (id, name, text)
        };
        Ok(failed.into_iter().filter(|(id, _)| access::sees(id)).map(warning).collect())
    }
}
