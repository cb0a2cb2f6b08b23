//! Ends the statement that takes most, and then the session if that is not enough.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use ogel_pgwire::WireError;

use super::refusal::Refusal;
use crate::postgres::{run_user::RunUser, session};

/// A statement that was cancelled gives back what it had within this time, or its session is ended.
const PATIENCE: Duration = Duration::from_secs(5);
/// Matches the processes that may be canceled. The supervisor's WAL sender is the one without a database.
const WORKS_FOR_CLIENT: &str = "(backend_type IN ('client backend', 'parallel worker', 'pg_cron')
    OR backend_type LIKE 'logical replication % worker' OR backend_type = 'walsender' AND datid IS NOT NULL)";

/// Ends them, one at a time.
#[derive(Debug)]
pub struct Sessions {
    pgdata: PathBuf,
    run_user: RunUser,
    /// Whose statement was ended first without that it gave anything back.
    cancelled: Option<(i32, Instant)>,
    /// Since when the limit has been exceeded, by whichever sessions.
    exceeded_since: Option<Instant>,
}

impl Sessions {
    /// Of the PostgreSQL that works there.
    pub fn new(pgdata: &Path, run_user: RunUser) -> Self {
        Self { pgdata: pgdata.to_owned(), run_user, cancelled: None, exceeded_since: None }
    }

    /// Nobody takes too much any more.
    pub fn calm(&mut self) {
        self.exceeded_since = None;
        if let Some((process, _)) = self.cancelled.take() {
            // Its statement may have ended by itself just then.
            Refusal::take_back_from(process, &self.pgdata);
        }
    }

    /// Ends the statement of the first of `processes` that works for a client. At first, a transaction that began after
    /// the time `measured` is spared: it did not exceed the limit, and may belong to another client of the pool.
    pub async fn end_statement(
        &mut self,
        socket: &Path,
        processes: &[i32],
        measured: SystemTime,
        refusal: &Refusal,
    ) -> Result<(), WireError> {
        let Some(mut client) = session::connect(socket).await? else { return Ok(()) };
        let query = format!(
            "SELECT coalesce(leader_pid, pid) FROM pg_stat_activity
             JOIN unnest(ARRAY{processes:?}::int[]) WITH ORDINALITY AS candidate (pid, place) USING (pid)
             WHERE {WORKS_FOR_CLIENT} ORDER BY place LIMIT 1"
        );
        let found = client.simple_query(&query).await?.rows.pop().and_then(|mut row| row.pop()?);
        let Some(process) = found.and_then(|id| id.parse::<i32>().ok()) else { return Ok(()) };
        let since = match self.cancelled {
            Some((earlier, since)) if earlier == process => since,
            _ => Instant::now(),
        };
        self.cancelled = Some((process, since));
        let how = if since.elapsed() > PATIENCE { "pg_terminate_backend" } else { "pg_cancel_backend" };
        if let Err(error) = refusal.leave_for(process, &self.pgdata, self.run_user) {
            tracing::warn!(%error, "could not record why a statement is being canceled; the client will not see the reason");
        }
        // Sessions that keep memory or files from one transaction to the next cannot escape by being busy.
        let exceeded_for = self.exceeded_since.get_or_insert(since).elapsed();
        let began = if exceeded_for > PATIENCE { "backend_start" } else { "xact_start, query_start" };
        let measured = measured.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let signal = format!(
            "SELECT {how}(pid) FROM pg_stat_activity
             WHERE pid = {process} AND coalesce({began}, backend_start) <= to_timestamp({measured})"
        );
        if client.simple_query(&signal).await?.rows.is_empty() {
            Refusal::take_back_from(process, &self.pgdata);
        } else {
            tracing::warn!(
                process,
                how,
                reason = refusal.detail,
                "terminating a statement because the compute exceeds its resource limit"
            );
        }
        Ok(())
    }
}
