//! The rows of the audit log.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use ogel_api::audit::{AUTHENTICATE, AuditEntry, AuditFilter, AuditOutcome};
use rusqlite::{OptionalExtension, Transaction, params};
use serde_json::json;

use crate::{
    Record, find, names,
    problem::Problem,
    secrets,
    table::table,
    values::{Json, Time},
};

/// Equal requests are counted in one entry for this long.
const WINDOW: SignedDuration = SignedDuration::from_hours(1);
/// The entries for errors of one key in a window, after which further ones lose their address, object and details.
const MAX_ERRORS: u32 = 1000;
/// The same for requests without a valid key.
pub const MAX_UNAUTHENTICATED: u32 = 50;

table! {
    /// See [`AuditEntry`].
    #[derive(Default)]
    struct Entry in "audit" {
        id: i64 = Never,
        at: Timestamp,
        last_at: Timestamp,
        count: i64,
        key_id: Option<i64>,
        key: Option<String>,
        address: Option<String>,
        via: Option<String>,
        action: String,
        project: Option<String>,
        object: BTreeMap<String, String>,
        details: BTreeMap<String, String>,
        status: Option<u32>,
        ms: u32,
        /// Identifies equal requests, if they share this entry.
        fingerprint: Option<String>,
    }
}

impl Entry {
    /// Replaces the IDs in `object` with names, which stay meaningful after a deletion.
    fn resolve_names(&mut self, tx: &Transaction<'_>) -> Result<(), Problem> {
        let mut look_up = |from: &str, to: &str, query: &str| {
            let Some(id) = self.object.get(from) else { return Ok(()) };
            let found = tx.prepare_cached(query)?.query_row([id], |row| row.get(0)).optional()?;
            self.object.extend(found.map(|value| (to.to_owned(), value)));
            Ok::<_, Problem>(())
        };
        look_up("endpoint", "branch", "SELECT branch FROM endpoint WHERE id = ?")?;
        look_up("import", "project", "SELECT project FROM import WHERE id = ?")?;
        look_up("snapshot", "snapshot", "SELECT name FROM snapshot WHERE id = ?")?;
        look_up("deleted", "deleted", "SELECT name FROM deletion WHERE id = ?")?;
        self.project = self.project.take().or_else(|| self.object.get("project").cloned());
        if let (Some(project), Some(named)) = (&self.project, self.object.get_mut("branch"))
            && find::project(tx, project).is_ok()
            && let Ok(branch) = find::meant(tx, project, named)
        {
            *named = branch.name;
        }
        for (_, id) in self.object.iter_mut().filter(|(kind, _)| ["project", "branch"].contains(&kind.as_str())) {
            if let Some(names::Name::Now(name) | names::Name::Former(name)) = names::of(tx, id)? {
                *id = name;
            }
        }
        Ok(())
    }

    /// Stores a request that is about to run.
    pub fn begin(mut self, tx: &Transaction<'_>) -> Result<Self, Problem> {
        self.resolve_names(tx)?;
        self.save(tx)?;
        Ok(Self { id: tx.last_insert_rowid(), ..self })
    }

    /// Stores the outcome of a request after [`Self::begin`].
    pub fn finish(mut self, tx: &Transaction<'_>) -> Result<(), Problem> {
        if AuditOutcome::of(self.status) == AuditOutcome::Refused {
            tx.prepare_cached("DELETE FROM audit WHERE id = ?")?.execute([self.id])?;
            return self.aggregate(tx);
        }
        self.resolve_names(tx)?;
        let Self { id, project, object, details, status, ms, .. } = self;
        let update = "UPDATE audit SET project = ?, object = ?, details = ?, status = ?, ms = ? WHERE id = ?";
        Ok(tx
            .prepare_cached(update)?
            .execute(params![project, Json(object), Json(details), status, ms, id])
            .map(drop)?)
    }

    /// Counts a completed request in a recent equal entry, or else stores it.
    pub fn aggregate(mut self, tx: &Transaction<'_>) -> Result<(), Problem> {
        self.resolve_names(tx)?;
        if self.add_to_equal(tx)? {
            return Ok(());
        }
        let max = if self.action == AUTHENTICATE { MAX_UNAUTHENTICATED } else { MAX_ERRORS };
        let excess = "SELECT 1 FROM audit WHERE status >= 400 AND key_id IS ? AND at > ? LIMIT 1 OFFSET ?";
        if self.status >= Some(400)
            && tx.prepare_cached(excess)?.exists((self.key_id, Time(self.at - WINDOW), max - 1))?
        {
            (self.address, self.via, self.project, self.object, self.details) = Default::default();
            if self.add_to_equal(tx)? {
                return Ok(());
            }
        }
        self.save(tx)
    }

    fn add_to_equal(&mut self, tx: &Transaction<'_>) -> Result<bool, Problem> {
        let Self { key_id, address, via, action, project, object, details, status, .. } = &self;
        let compared = json!([key_id, address, via, action, project, object, details, status]);
        self.fingerprint = Some(secrets::hash(&compared.to_string()));
        let update = "UPDATE audit SET count = count + ?, last_at = max(last_at, ?)
                      WHERE id = (SELECT max(id) FROM audit WHERE fingerprint = ? AND at BETWEEN ? AND ?)";
        let values =
            params![self.count, Time(self.last_at), self.fingerprint, Time(self.at - WINDOW), Time(self.at + WINDOW)];
        Ok(tx.prepare_cached(update)?.execute(values)? > 0)
    }
}

impl From<Entry> for AuditEntry {
    fn from(entry: Entry) -> Self {
        Self {
            outcome: AuditOutcome::of(entry.status),
            id: entry.id,
            at: entry.at,
            last_at: entry.last_at,
            count: entry.count,
            key_id: entry.key_id,
            key: entry.key,
            address: entry.address,
            via: entry.via,
            action: entry.action,
            project: entry.project,
            object: entry.object,
            details: entry.details,
            status: entry.status,
            ms: entry.ms,
        }
    }
}

/// The newest entries before a time in microseconds, or before any time if that is 0. `project` is an ID, a current
/// name, or the name at the time of the request.
pub fn list(
    tx: &Transaction<'_>,
    project: Option<&str>,
    filter: &AuditFilter,
    (before, limit): (i64, u32),
) -> Result<Vec<AuditEntry>, Problem> {
    let query = "SELECT * FROM audit WHERE at < ?1
        AND (?2 IS NULL OR ?2 IN (project, object ->> 'project') OR project IN (SELECT id FROM project WHERE name = ?2))
        AND (?3 IS NULL OR ?3 IN (key, CAST(key_id AS TEXT))) AND (?4 IS NULL OR last_at >= ?4)
        AND (NOT ?5 OR status IN (401, 403)) ORDER BY at DESC LIMIT ?6";
    let before = if before == 0 { i64::MAX } else { before };
    let values = params![before, project, filter.key, filter.since.map(Time), filter.refused, limit];
    Ok(Entry::all(tx, query, values)?.into_iter().map(AuditEntry::from).collect())
}

/// Deletes a batch of the entries whose last request was before a time.
pub fn prune(tx: &Transaction<'_>, before: Timestamp) -> Result<(), Problem> {
    let delete = "DELETE FROM audit WHERE id IN (SELECT id FROM audit WHERE at < ?1 AND last_at < ?1 LIMIT 5000)";
    Ok(tx.prepare_cached(delete)?.execute([Time(before)]).map(drop)?)
}
