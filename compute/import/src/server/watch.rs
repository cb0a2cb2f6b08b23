//! Watches the WAL that the slot retains, the replication lag, and the source's schema.

use std::{
    collections::BTreeMap,
    process, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use ogel_import_api::job::Job;

use super::{Migration, publication, source, source::Source};
use crate::{
    report::{Report, error_text},
    target::object_name,
    wire::{Connection, Endpoint},
};

const INTERVAL: Duration = Duration::from_secs(10);
const GUARD_INTERVAL: Duration = Duration::from_secs(2);
const MAX_SHOWN_CHANGES: usize = 10;
/// Each catalog, with an expression for the definition of an object. Maintenance changes none of these values, and
/// reading them locks no table.
const DEFINITIONS: [(&str, &str); 8] = [
    (
        "pg_class",
        "relkind, relpersistence, relowner, relacl, relrowsecurity, relforcerowsecurity, relpartbound, reloptions,
         ARRAY(SELECT (attname, atttypid, atttypmod, attnotnull, attidentity, attacl, adbin)::text FROM pg_attribute
               LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
               WHERE attrelid = o.oid AND attnum > 0 AND NOT attisdropped AND relkind <> 'i' ORDER BY attnum),
         (SELECT (indkey, indisunique, indexprs, indpred)::text FROM pg_index WHERE indexrelid = o.oid)",
    ),
    ("pg_constraint", "contype, conkey, confrelid, confkey, confupdtype, confdeltype, conbin, convalidated"),
    ("pg_namespace", "nspowner, nspacl"),
    ("pg_policy", "o.*"),
    ("pg_proc", "o.*"),
    ("pg_rewrite", "ev_action, ev_enabled"),
    ("pg_trigger", "tgfoid, tgtype, tgenabled, tgargs, tgqual"),
    ("pg_type", "typowner, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = o.oid ORDER BY enumsortorder)"),
];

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

pub fn fingerprint(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<BTreeMap<String, String>> {
    let is_imported = source.is_imported("coalesce(id.schema, CASE id.type WHEN 'schema' THEN id.name ELSE '' END)");
    let queries = DEFINITIONS.map(|(catalog, definition)| {
        format!(
            "SELECT id.type || ' ' || id.identity, left(md5(ROW({definition})::text), 8)
             FROM {catalog} o, pg_identify_object('{catalog}'::regclass, o.oid, 0) id
             WHERE o.oid >= 16384 AND {is_imported} AND id.identity !~ 'pg_temp|RI_ConstraintTrigger|\\[\\]$'"
        )
    });
    let rows = control.query(&queries.join(" UNION ALL ")).context("could not read the source's schema")?;
    Ok(rows.into_iter().map(|[object, hash]| (object, hash)).collect())
}

impl Migration<'_> {
    /// Describes how the source's schema has changed since it was copied. Replication does not carry such changes.
    pub(super) fn schema_changes(&mut self) -> anyhow::Result<Option<String>> {
        let (before, now) = (&self.state.fingerprint, fingerprint(self.source, &mut self.control)?);
        let changed = now.iter().filter_map(|(object, hash)| match before.get(object) {
            None => Some(format!("CREATE {object}")),
            Some(old) => (old != hash).then(|| format!("ALTER {object}")),
        });
        let dropped = before.keys().filter(|object| !now.contains_key(*object)).map(|object| format!("DROP {object}"));
        let changes: Vec<_> = changed.chain(dropped).take(MAX_SHOWN_CHANGES).collect();
        Ok((!changes.is_empty()).then(|| {
            format!(
                "the source's schema has changed ({}); hint: undo the change, or abort the import",
                changes.join(", ")
            )
        }))
    }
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
        set_warning(report, "the source's schema", migration.schema_changes()?);
        Ok(())
    }
}
