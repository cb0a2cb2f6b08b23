//! Creates and removes the import's objects on the source.
//!
//! A published table without a replica identity refuses every `UPDATE` and `DELETE`. Each table therefore gets its
//! identity in the transaction that publishes it (H119). That transaction also records the change in the publication's
//! comment, so that an abort needs nothing but the source.

use std::{
    collections::{BTreeMap, BTreeSet},
    thread,
    time::Duration,
};

use anyhow::Context;
use ogel_import_api::job::Job;
use serde::{Deserialize, Serialize};

use super::tables::Table;
use crate::{
    report::Report,
    sql::literal,
    target::object_name,
    wire::{self, Connection},
};

/// While a statement waits for an exclusive lock, the application's statements wait behind it.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '250ms'";
const ATTEMPTS: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A lock timeout, a deadlock, and a slot that is in use.
const BUSY: [&str; 3] = ["55P03", "40P01", "55006"];
const FIRST_MAJOR_WITH_SNAPSHOT_OPTION: u32 = 15;
const MAX_PEEKED_MESSAGES: u32 = 100_000;

/// The publication's comment.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The original `relreplident` of each changed table.
    identities: BTreeMap<String, String>,
    /// A `LIKE` pattern.
    sync_slots: String,
}

impl Record {
    fn comment(&self, publication: &str) -> anyhow::Result<String> {
        Ok(format!("COMMENT ON PUBLICATION {publication} IS {}", literal(&serde_json::to_string(self)?)))
    }
}

/// Runs statements in one transaction, without blocking the application for long.
pub fn execute_briefly(control: &mut Connection, sql: &str) -> anyhow::Result<()> {
    while_busy(|| control.execute(format!("{LOCK_TIMEOUT}; {sql}")).map(drop))
}

pub fn query_briefly<const N: usize>(control: &mut Connection, sql: &str) -> anyhow::Result<Vec<[String; N]>> {
    while_busy(|| control.query(&format!("{LOCK_TIMEOUT}; {sql}")))
}

fn while_busy<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut attempts = 1;
    loop {
        match attempt() {
            Err(error) if wire::has_code(&error, &BUSY) && attempts < ATTEMPTS => thread::sleep(RETRY_INTERVAL),
            done => return done,
        }
        attempts += 1;
    }
}

/// Returns the published tables.
pub fn create(
    job: &Job,
    control: &mut Connection,
    tables: &[Table],
    report: &Report,
) -> anyhow::Result<BTreeSet<String>> {
    let name = object_name(job);
    control.execute(format!("CREATE PUBLICATION {name}")).context("could not create the publication")?;
    let (mut published, mut record) = (BTreeSet::new(), Record::default());
    for table in tables {
        if table.obstacle(control)?.is_some() {
            continue;
        }
        let mut sql = format!("ALTER PUBLICATION {name} ADD TABLE ONLY {}", table.name);
        if !table.has_identity {
            record.identities.insert(table.name.clone(), table.identity.clone());
            sql = format!("ALTER TABLE {} REPLICA IDENTITY FULL; {sql}; {}", table.name, record.comment(&name)?);
        }
        match execute_briefly(control, &sql) {
            Err(error) if wire::has_code(&error, &BUSY) => {
                record.identities.remove(&table.name);
                report.note("the cutover copies this table, because it could not be locked", &table.name);
            }
            done => {
                done.with_context(|| format!("could not publish table {}", table.name))?;
                published.insert(table.name.clone());
            }
        }
    }
    Ok(published)
}

/// Returns the slot's LSN, and the name of its snapshot, which is valid while the connection is open and idle.
pub fn create_slot(connection: &mut Connection, slot: &str) -> anyhow::Result<(String, String)> {
    let major = connection.major();
    let export = if major >= FIRST_MAJOR_WITH_SNAPSHOT_OPTION { "(SNAPSHOT 'export')" } else { "EXPORT_SNAPSHOT" };
    let command = format!("CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput {export}");
    let [_, lsn, snapshot, _] = connection.row(&command).context("could not create the replication slot")?;
    Ok((lsn, snapshot))
}

/// The tables with changes that the slot has not delivered. `options` are further options of `pgoutput`.
pub fn undelivered_changes(job: &Job, control: &mut Connection, options: &str) -> anyhow::Result<Vec<String>> {
    let name = object_name(job);
    if !control.exists(&format!("SELECT FROM pg_replication_slots WHERE slot_name = '{name}'"))? {
        return Ok(Vec::new());
    }
    // A relation message, with the table's OID, precedes the first change of each table.
    let query = format!(
        "SELECT DISTINCT ('x' || encode(substring(data FROM 2 FOR 4), 'hex'))::bit(32)::bigint::oid::regclass
         FROM pg_logical_slot_peek_binary_changes('{name}', NULL, {MAX_PEEKED_MESSAGES}, 'proto_version', '1',
             'publication_names', '{name}' {options}) WHERE get_byte(data, 0) = ascii('R')"
    );
    Ok(query_briefly::<1>(control, &query)?.into_iter().flatten().collect())
}

fn read_record(job: &Job, control: &mut Connection) -> anyhow::Result<Option<Record>> {
    let name = object_name(job);
    let comment = format!("SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = '{name}'");
    Ok(control.column(&comment)?.pop().map(|comment| serde_json::from_str(&comment).unwrap_or_default()))
}

/// Records the names of the slots that the subscription creates to copy tables.
pub fn record_sync_slots(job: &Job, control: &mut Connection, pattern: String) -> anyhow::Result<()> {
    let record = read_record(job, control)?.context("the publication was dropped on the source")?;
    control.execute(Record { sync_slots: pattern, ..record }.comment(&object_name(job))?).map(drop)
}

pub fn drop_slots(job: &Job, control: &mut Connection) -> anyhow::Result<()> {
    let (name, pattern) = (object_name(job), literal(&read_record(job, control)?.unwrap_or_default().sync_slots));
    let slots = format!("FROM pg_replication_slots WHERE (slot_name = '{name}' OR slot_name LIKE {pattern})");
    if !control.exists(&format!("SELECT {slots}"))? {
        return Ok(());
    }
    let sql = format!(
        "SELECT pg_terminate_backend(active_pid), pg_sleep(0.05) {slots} AND active;
         SELECT pg_drop_replication_slot(slot_name) {slots}"
    );
    match execute_briefly(control, &sql) {
        // A slot that was still being created disappears with its session.
        Err(error) if wire::has_code(&error, &["42704"]) => execute_briefly(control, &sql),
        dropped => dropped,
    }
    .context("could not drop the replication slot")
}

/// Removes everything that the import has created, and restores the replica identities.
pub fn remove(job: &Job, control: &mut Connection) -> anyhow::Result<()> {
    let name = object_name(job);
    drop_slots(job, control)?;
    let Some(record) = read_record(job, control)? else { return Ok(()) };
    // The names are taken from the catalog again, so that the comment cannot inject SQL.
    let members = control.column(&format!(
        "SELECT format('%I.%I', schemaname, tablename) FROM pg_publication_tables WHERE pubname = '{name}'"
    ))?;
    for (table, identity) in record.identities.iter().filter(|(table, _)| members.contains(table)) {
        let identity = if identity == "n" { "NOTHING" } else { "DEFAULT" };
        let sql = format!(
            "ALTER TABLE {table} REPLICA IDENTITY {identity}; ALTER PUBLICATION {name} DROP TABLE ONLY {table}"
        );
        execute_briefly(control, &sql).with_context(|| format!("could not restore the replica identity of {table}"))?;
    }
    control.execute(format!("DROP PUBLICATION {name}")).map(drop)
}
