//! Opens snapshots of the source and the target that contain exactly the same transactions, while both are written to.
//!
//! A new replication slot exports a snapshot that contains the commits before a known LSN. PostgreSQL cannot stop a
//! subscription at an LSN, so temporary triggers make the apply worker wait in the first transaction after it. The
//! worker waits for advisory locks, and therefore continues if the job is killed.

use std::{thread, time::Duration};

use anyhow::{Context, bail};

use super::{Migration, publication, subscription::Progress};
use crate::{
    sql::{array, literal},
    target::Target,
    wire::{self, Connection},
};

pub const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
/// The keys of two advisory locks. The first stops all transactions until the LSN is known, the second the later ones.
const LOCK_CLASS: u32 = 0x6f67_656c;
const UNTIL_KNOWN: u32 = 1;
const UNTIL_OPENED: u32 = 2;
/// A new slot waits for the source's open transactions that have written.
const SLOT_TIMEOUT_S: u32 = 30;

/// Drops the triggers, also those of an interrupted cutover.
pub fn remove_gate(target: &Target<'_>, database: &str) -> anyhow::Result<()> {
    let (schema, mut supervisor) = (&target.name, target.supervisor_in(database)?);
    supervisor.execute("SET synchronous_commit = off")?;
    // One transaction for each table cannot deadlock with the apply worker.
    supervisor.execute_generated(&format!(
        "SELECT string_agg(format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass), '; ') FROM pg_trigger
         WHERE tgname IN ('{schema}_row', '{schema}_truncate') GROUP BY tgrelid"
    ))?;
    supervisor.execute(format!("DROP SCHEMA IF EXISTS {schema} CASCADE")).map(drop)
}

impl Migration<'_> {
    /// Returns a session on the source and one on the target, each within its snapshot.
    pub(super) fn matching_snapshots(&mut self) -> anyhow::Result<(Connection, Connection)> {
        let opened = self.create_gate().and_then(|gate| self.open_snapshots(gate));
        let removed = remove_gate(self.target, &self.state.database);
        opened.and_then(|sessions| removed.map(|()| sessions))
    }

    /// The apply worker reveals the LSN of the current transaction's commit only in its error context.
    ///
    /// Returns the superuser session that may use the gate's table. A new session could find another database under the
    /// same name, with a table whose triggers the tenant has written.
    fn create_gate(&self) -> anyhow::Result<Connection> {
        let (schema, mut supervisor) = (&self.target.name, self.target.supervisor_in(&self.state.database)?);
        supervisor.execute(format!(
            "SET synchronous_commit = off; CREATE SCHEMA {schema}; CREATE TABLE {schema}.snapshot (lsn pg_lsn);
             CREATE FUNCTION {schema}.wait() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog AS $$
             DECLARE context text;
             BEGIN
                 PERFORM pg_advisory_xact_lock_shared({LOCK_CLASS}, {UNTIL_KNOWN});
                 GET DIAGNOSTICS context = PG_CONTEXT;
                 PERFORM pg_advisory_xact_lock_shared({LOCK_CLASS}, {UNTIL_OPENED}) FROM {schema}.snapshot
                     WHERE substring(context FROM '\\m([0-9A-F]+/[0-9A-F]+)[^/]*$')::pg_lsn >= lsn;
                 RETURN NULL;
             END $$"
        ))?;
        supervisor.execute_generated(&format!(
            "SELECT format(
                 'CREATE TRIGGER {schema}_row AFTER INSERT OR UPDATE OR DELETE ON %1$s
                      FOR EACH ROW EXECUTE FUNCTION {schema}.wait();
                  CREATE TRIGGER {schema}_truncate AFTER TRUNCATE ON %1$s EXECUTE FUNCTION {schema}.wait();
                  ALTER TABLE %1$s ENABLE REPLICA TRIGGER {schema}_row, ENABLE REPLICA TRIGGER {schema}_truncate',
                 name::regclass) FROM unnest({}) AS name",
            array(&self.state.published)
        ))?;
        Ok(supervisor)
    }

    fn open_snapshots(&mut self, mut gate: Connection) -> anyhow::Result<(Connection, Connection)> {
        let (mut from, mut to) = (self.source.connect()?, self.session()?);
        let mut exporter = self.source.connect_for_replication()?;
        exporter.execute(format!("SET lock_timeout TO '{SLOT_TIMEOUT_S}s'"))?;
        for key in [UNTIL_OPENED, UNTIL_KNOWN] {
            gate.execute(format!("SELECT pg_advisory_lock({LOCK_CLASS}, {key})"))?;
        }
        let slot = format!("{}_snapshot TEMPORARY", self.target.name);
        let (lsn, snapshot) = match publication::create_slot(&mut exporter, &slot) {
            Err(error) if wire::has_code(&error, &["55P03"]) => bail!(
                "a transaction on the source has been open for more than {SLOT_TIMEOUT_S} s; hint: end it, or use \
                 --skip-checksums"
            ),
            created => created?,
        };
        from.execute(BEGIN)?;
        from.execute(format!("SET TRANSACTION SNAPSHOT {}", literal(&snapshot)))?;
        drop(exporter);
        gate.execute(format!("INSERT INTO {}.snapshot VALUES ({})", self.target.name, literal(&lsn)))?;
        gate.execute(format!("SELECT pg_advisory_unlock({LOCK_CLASS}, {UNTIL_KNOWN})"))?;

        let is_waiting = format!(
            "SELECT FROM pg_locks JOIN pg_stat_subscription USING (pid) WHERE subname = '{}' AND NOT granted
             AND locktype = 'advisory' AND (classid, objid) = ({LOCK_CLASS}, {UNTIL_OPENED})",
            self.target.name
        );
        let mut progress = Progress::new(self)?;
        while !gate.exists(&is_waiting)? && !progress.is_complete(self)? {
            thread::sleep(Duration::from_millis(20));
        }
        to.execute(format!("{BEGIN}; SELECT")).context("could not open a snapshot of the target")?;
        // This also proves that the locks were held until now.
        gate.execute("SELECT pg_advisory_unlock_all()")?;
        Ok((from, to))
    }
}
