//! The outcomes of requests that have an `Idempotency-Key`.
//!
//! A trigger records the created object in the transaction that creates it, so no crash can leave an object without
//! its request. The response is added afterward. A request that has created nothing leaves no row, and runs again.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use ogel_api::idempotency::ROUTES;
use rusqlite::{Connection, OptionalExtension, Transaction, params};

use crate::{problem::Problem, values::Time};

/// How long an outcome is kept at least.
pub const KEPT: SignedDuration = SignedDuration::from_hours(24);

tokio::task_local! {
    /// The request for which work is being done. It follows that work to the catalog's thread.
    pub static REQUEST: Option<Arc<Request>>;
}

pub fn current() -> Option<Arc<Request>> {
    REQUEST.try_with(Clone::clone).ok().flatten()
}

pub struct Request {
    /// A hash of the API key's ID and the idempotency key.
    pub id: String,
    /// A hash of the path, the query string and the body.
    pub fingerprint: String,
    /// The table in which it creates a row.
    pub table: &'static str,
}

/// What an earlier request with the same key has done.
#[derive(Default)]
pub struct Outcome {
    /// The ID of the object that it has created, if that still exists.
    pub object: Option<String>,
    /// Its status and its encrypted body.
    pub response: Option<(u16, Vec<u8>)>,
}

/// The triggers and their table are temporary: they are in neither the file nor its copy.
pub(super) fn install(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch("CREATE TEMP TABLE current_request (id, fingerprint, created_at, target)")?;
    for table in BTreeSet::from(ROUTES.map(|(_, table)| table)) {
        connection.execute_batch(&format!(
            "CREATE TEMP TRIGGER requested_{table} AFTER INSERT ON main.{table} BEGIN
                 INSERT INTO idempotent_request (id, fingerprint, created_at, object)
                 SELECT id, fingerprint, created_at, CAST(new.id AS TEXT) FROM current_request
                 WHERE target = '{table}' AND id NOT IN (SELECT id FROM idempotent_request);
             END"
        ))?;
    }
    Ok(())
}

/// Attributes to `request` the object that `work` creates. After an error, the transaction must be rolled back.
pub(super) fn attribute(
    tx: &Transaction<'_>,
    request: Option<&Request>,
    work: impl FnOnce() -> Result<(), Problem>,
) -> Result<(), Problem> {
    let Some(Request { id, fingerprint, table }) = request else { return work() };
    tx.prepare_cached("INSERT INTO current_request VALUES (?, ?, ?, ?)")?.execute(params![
        id,
        fingerprint,
        Time(Timestamp::now()),
        table
    ])?;
    work()?;
    tx.prepare_cached("DELETE FROM current_request")?.execute([])?;
    Ok(())
}

impl Request {
    /// Refuses a key that was used for another request.
    pub fn earlier_outcome(&self, tx: &Transaction<'_>) -> Result<Outcome, Problem> {
        let query = format!(
            "SELECT fingerprint, (SELECT request.object FROM {} WHERE id = request.object), status, response
             FROM idempotent_request AS request WHERE id = ?",
            self.table
        );
        let found = tx.query_row(&query, [&self.id], |row| {
            let response = row.get::<_, Option<u16>>(2)?.zip(row.get::<_, Option<Vec<u8>>>(3)?);
            Ok((row.get::<_, String>(0)?, Outcome { object: row.get(1)?, response }))
        });
        match found.optional()? {
            None => Ok(Outcome::default()),
            Some((fingerprint, _)) if fingerprint != self.fingerprint => Err(Problem::rule(
                "this Idempotency-Key was used for a different request; hint: use a new key for each object",
            )),
            // The object of a failed request was removed again.
            Some((_, Outcome { object: None, response: None })) => {
                tx.execute("DELETE FROM idempotent_request WHERE id = ?", [&self.id])?;
                Ok(Outcome::default())
            }
            Some((_, outcome)) => Ok(outcome),
        }
    }

    pub fn save_response(&self, tx: &Transaction<'_>, status: u16, encrypted: &[u8]) -> Result<(), Problem> {
        tx.execute(
            "INSERT INTO idempotent_request (id, fingerprint, created_at, status, response) VALUES (?1, ?2, ?3, ?4, ?5)
             ON CONFLICT (id) DO UPDATE SET status = ?4, response = ?5",
            params![self.id, self.fingerprint, Time(Timestamp::now()), status, encrypted],
        )?;
        Ok(())
    }
}
