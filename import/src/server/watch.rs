//! Watches the WAL that the slot retains, the replication lag, and the source's schema.

use std::{
    process, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use ogel_import_api::job::Job;

use super::{Migration, publication, source, state::Stage};
use crate::{
    report::{Report, error_text},
    target::object_name,
    wire::{self, Connection, Endpoint},
};

const INTERVAL: Duration = Duration::from_secs(10);
const GUARD_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error(
    "the replication slot retained {0} MB of WAL on the source, which exceeds the limit, and was dropped; hint: repeat \
     the import with a higher --max-retained-wal"
)]
struct LimitExceeded(u64);

/// Drops the slot if it retains too much WAL, before it fills the source's disk (H119).
pub fn check_slot(job: &Job, control: &mut Connection, report: &Report) -> anyhow::Result<()> {
    let retained = control.column(&format!(
        "SELECT pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots WHERE slot_name = '{}'",
        object_name(job)
    ))?;
    let Some(retained) = retained.first() else { return Ok(()) };
    report.change(|status| status.is_source_unchanged = false);
    let (retained_mb, limit_mb) = (retained.parse::<u64>().unwrap_or(0) >> 20, job.order.options.max_retained_wal_mb);
    if retained_mb > limit_mb {
        // This is published first, because dropping the slot makes the other threads fail with less useful errors.
        report.fail(error_text(&LimitExceeded(retained_mb).into()));
        publication::drop_slots(job, control)?;
        bail!(LimitExceeded(retained_mb));
    }
    let warning = format!("the replication slot retains more than half of its limit of {limit_mb} MB of WAL");
    set_warning(report, "the replication slot", (retained_mb > limit_mb / 2).then_some(warning));
    Ok(())
}

/// Runs [`check_slot`] periodically, whatever the other threads are waiting for.
pub fn guard_slot(job: Job, endpoint: Endpoint, database: String, report: Report) {
    let watch = move || -> anyhow::Result<()> {
        let mut control = source::connect(&job, &endpoint, &database)?;
        loop {
            check_slot(&job, &mut control, &report)?;
            thread::sleep(GUARD_INTERVAL);
        }
    };
    thread::spawn(move || {
        loop {
            thread::sleep(GUARD_INTERVAL);
            if watch().is_err_and(|error| error.is::<LimitExceeded>()) {
                process::exit(0);
            }
        }
    });
}

/// Replaces the warning that begins with `prefix`.
fn set_warning(report: &Report, prefix: &str, warning: Option<String>) {
    report.change(|status| {
        status.progress.warnings.retain(|other| !other.starts_with(prefix));
        status.progress.warnings.extend(warning);
        status.progress.warnings.sort();
    });
}

#[derive(Default)]
pub struct Monitor {
    checked_at: Option<Instant>,
    errors: Option<u64>,
}

impl Monitor {
    pub fn check(&mut self, migration: &mut Migration<'_>) -> anyhow::Result<()> {
        let report = migration.report;
        let lag = migration.control.column(&format!(
            "SELECT greatest(pg_current_wal_lsn() - confirmed_flush_lsn, 0) FROM pg_replication_slots s
             WHERE slot_name = '{}' AND restart_lsn IS NOT NULL AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost'",
            migration.target.name
        ))?;
        if migration.state.replicates {
            let lag = lag.first().context("the source has dropped or invalidated the replication slot")?;
            report.change(|status| status.progress.lag_bytes = lag.parse().ok());
        }
        if self.checked_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Ok(());
        }
        self.checked_at = Some(Instant::now());
        if migration.state.replicates {
            let errors = migration.check_subscription()?;
            let is_failing = self.errors.replace(errors).is_some_and(|before| errors > before);
            let warning = "replication is failing and retrying; hint: see `ogel server-log` of the target";
            set_warning(report, "replication is", is_failing.then(|| warning.into()));
        }
        match migration.schema_changes() {
            Ok(None) if migration.state.stage == Stage::Ready => {
                set_warning(report, "the source's schema", None);
                migration.exclude_replaced_tables()?;
            }
            Ok(changes) => set_warning(report, "the source's schema", changes),
            // A migration holds a lock, or has dropped an object while it was being read. The cutover checks again.
            Err(error) if wire::has_code(&error, &["55P03"]) || wire::refusal(&error).is_some() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
