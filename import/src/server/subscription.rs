//! Replicates from the import's slot with PostgreSQL's apply worker.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use ogel_util::quote;

use super::{Migration, password_file, publication, watch};
use crate::{
    sql::{array, literal},
    target::Target,
    wire::Unavailable,
};

/// The cutover is refused if replication makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// PostgreSQL retries a failed table copy forever.
const MAX_SYNC_ERRORS: u64 = 20;

/// Drops the subscription without contacting the source.
pub fn remove(target: &Target<'_>, database: &str) -> anyhow::Result<()> {
    let (mut supervisor, name) = (target.supervisor_in(database)?, &target.name);
    if supervisor.exists(&format!("SELECT FROM pg_subscription WHERE subname = '{name}'"))? {
        supervisor.execute(format!("ALTER SUBSCRIPTION {name} DISABLE"))?;
        supervisor.execute(format!("ALTER SUBSCRIPTION {name} SET (slot_name = NONE)"))?;
        supervisor.execute(format!("DROP SUBSCRIPTION {name}"))?;
    }
    password_file::remove(target)
}

impl Migration<'_> {
    /// The subscription starts at the slot's snapshot. PostgreSQL copies the tables that are not complete as of it.
    pub(super) fn subscribe(&mut self) -> anyhow::Result<()> {
        let (name, database) = (&self.target.name, &self.state.database);
        let subscription = format!("FROM pg_subscription WHERE subname = '{name}'");
        let mut supervisor = self.target.supervisor_in(database)?;
        if !supervisor.exists(&format!("SELECT {subscription}"))? {
            let passfile = quote::conninfo(&password_file::server_path(self.target)?);
            // With `run_as_owner`, changes are applied as the import role, which bypasses row-level security. Only a
            // superuser may omit the password, or alter such a subscription. The source must still request it (H118).
            let sql = format!(
                "CREATE SUBSCRIPTION {name} CONNECTION {} PUBLICATION {name} WITH (create_slot = false,
                 copy_data = false, enabled = false, run_as_owner = true, streaming = off, password_required = false);
                 ALTER SUBSCRIPTION {name} OWNER TO {name}",
                literal(&format!("{} passfile={passfile}", self.source.conninfo()))
            );
            supervisor.execute(sql).context("could not create the subscription")?;
        }
        let [pattern] = supervisor.row(&format!(
            r"SELECT format('pg\_%s\_sync\_%%\_%s', oid, (pg_control_system()).system_identifier) {subscription}"
        ))?;
        publication::record_sync_slots(self.target.job, &mut self.control, pattern)?;
        // No SQL command makes a subscription copy only some of its tables.
        supervisor.execute(format!(
            "UPDATE pg_subscription_rel SET srsubstate = 'i' WHERE srsubid = (SELECT oid {subscription})
             AND srrelid IN (SELECT unnest({})::regclass)",
            array(self.state.published.difference(&self.state.copied))
        ))?;
        Ok(())
    }

    /// Enables the subscription, and waits until it has copied all tables.
    pub(super) fn synchronize_tables(&mut self) -> anyhow::Result<()> {
        self.report.step("starting replication", 0);
        let name = &self.target.name;
        let mut supervisor = self.target.supervisor_in(&self.state.database)?;
        supervisor.execute(format!("ALTER SUBSCRIPTION {name} ENABLE"))?;
        let mut session = self.session()?;
        let mut monitor = watch::Monitor::default();
        loop {
            let [waiting, errors] = supervisor.row(&format!(
                "SELECT (SELECT count(*) FROM pg_subscription_rel WHERE srsubid = subid AND srsubstate <> 'r'),
                     sync_error_count FROM pg_stat_subscription_stats WHERE subname = '{name}'"
            ))?;
            if waiting == "0" {
                return Ok(());
            }
            ensure!(
                errors.parse::<u64>()? < MAX_SYNC_ERRORS,
                "the subscription could not copy the remaining tables; the target's server log has the cause"
            );
            self.report.step(&format!("copying the remaining {waiting} tables"), 0);
            monitor.check(self)?;
            session.execute("SELECT")?;
            thread::sleep(Duration::from_millis(250));
        }
    }

    /// Returns the number of errors that the subscription has had.
    pub(super) fn check_subscription(&self) -> anyhow::Result<u64> {
        let [is_enabled, errors] = self.target.supervisor().row(&format!(
            "SELECT bool_or(subenabled), coalesce(sum(apply_error_count + sync_error_count), 0)
             FROM pg_subscription s JOIN pg_stat_subscription_stats ON subid = s.oid WHERE s.subname = '{}'",
            self.target.name
        ))?;
        // A reset or a restore disables it. Such a target has missed changes, and must not consume the slot.
        if is_enabled != "t" {
            bail!(Unavailable("the import's subscription was disabled or dropped; hint: abort the import".into()));
        }
        Ok(errors.parse()?)
    }

    /// Waits until the target has durably applied everything that the source has committed (H120).
    pub(super) fn catch_up(&mut self) -> anyhow::Result<()> {
        if !self.state.replicates {
            return Ok(());
        }
        let mut progress = Progress::new(self)?;
        while !progress.is_complete(self)? {
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

/// Follows replication up to the source's position at the time of its creation.
pub(super) struct Progress {
    query: String,
    /// For the target. A busy apply worker confirms nothing to the source, so what it has read counts as progress too.
    unread_query: String,
    /// The lowest sum of the two results.
    remaining: u64,
    progressed_at: Instant,
}

impl Progress {
    pub fn new(migration: &mut Migration<'_>) -> anyhow::Result<Self> {
        migration.check_subscription()?;
        // This commit also flushes the asynchronous commits before it.
        let emit = "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'ogel_import', '')";
        let [lsn] = migration.control.row(emit)?;
        let query = format!(
            "SELECT greatest({}::pg_lsn - confirmed_flush_lsn, 0) FROM pg_replication_slots
             WHERE slot_name = '{}' AND confirmed_flush_lsn IS NOT NULL",
            literal(&lsn),
            migration.target.name
        );
        let unread_query = format!(
            "SELECT greatest({}::pg_lsn - coalesce(max(received_lsn), '0/0'), 0) FROM pg_stat_subscription
             WHERE subname = '{}'",
            literal(&lsn),
            migration.target.name
        );
        Ok(Self { query, unread_query, remaining: u64::MAX, progressed_at: Instant::now() })
    }

    /// Fails if replication has stalled.
    pub fn is_complete(&mut self, migration: &mut Migration<'_>) -> anyhow::Result<bool> {
        let lag = migration.control.number(&self.query).context("could not read the replication slot")?;
        migration.report.change(|status| status.progress.lag_bytes = Some(lag));
        let remaining = if lag == 0 { 0 } else { lag + migration.target.supervisor().number(&self.unread_query)? };
        if remaining < self.remaining {
            (self.remaining, self.progressed_at) = (remaining, Instant::now());
        }
        ensure!(
            self.progressed_at.elapsed() < STALL_TIMEOUT,
            "replication has made no progress for {} s; hint: see `ogel server-log` of the target",
            STALL_TIMEOUT.as_secs()
        );
        Ok(lag == 0)
    }
}
