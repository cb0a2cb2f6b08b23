//! What was deleted and can be taken back. Its rows move to twin tables (`deleted_branch` for `branch`), where no other
//! query finds them.
//!
//! A timeline is named by a live row, by a twin's, or by `unfinished`, and each function here moves it in one
//! transaction. So what can be taken back is never being removed (H40).
//!
//! - `links`: who was whose parent.

mod links;

use jiff::Timestamp;
use ogel_api::{deleted::DeletedKind, reasons::ComputeReason};
use ogel_ids::{TenantId, TimelineId};
use rusqlite::{Transaction, params};

use crate::{
    Branch, Project, Record,
    problem::Problem,
    storage_usage::Stored,
    table::table,
    values::{Text, Time},
};

/// Tables whose rows belong to a branch, and those whose rows belong to an endpoint. `trouble` is not kept: the next
/// start tells anew.
const OF_BRANCH: [&str; 4] = ["endpoint", "role", "database", "password_due"];
const OF_ENDPOINT: [&str; 4] = ["habit", "standing", "counted", "sent"];

/// All tables that have a twin, each behind those that it refers to.
fn tables() -> impl Iterator<Item = &'static str> {
    ["project", "branch", "snapshot"].into_iter().chain(OF_BRANCH).chain(OF_ENDPOINT)
}

table! {
    /// A project, a branch or a snapshot that is hidden.
    struct Deletion in "deletion" {
        /// The id of what is hidden.
        id: String,
        kind: DeletedKind,
        project: String,
        tenant: TenantId,
        name: String,
        deleted_at: Timestamp,
        kept_until: Timestamp,
        /// The branch went at its own time, and nobody asked for that now.
        has_expired: bool,
        by: Option<String>,
    }
}

impl Deletion {
    /// The deletion with this id in a project.
    pub fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Option<Self>, Problem> {
        Self::one(tx, "SELECT * FROM deletion WHERE project = ? AND id = ?", [project, id])
    }

    /// Whether what was deleted can be taken back at all.
    pub fn is_kept(&self) -> bool {
        self.kept_until > self.deleted_at
    }

    /// Takes the rows of what is deleted out of their tables. Returns the ids of its endpoints, whose computes have to
    /// stop.
    pub fn hide(&self, tx: &Transaction<'_>) -> Result<Vec<String>, Problem> {
        let Self { id, kind, .. } = self;
        self.save(tx)?;
        match kind {
            DeletedKind::Project => {
                self.copy(tx, "project", "id = ?1")?;
                self.copy(tx, "snapshot", "project = ?1")?;
                self.copy_branches(tx, "project = ?1")?;
                // Branches name their parents, so they cannot go one by one.
                tx.execute("UPDATE branch SET parent = NULL WHERE project = ?", [id])?;
            }
            DeletedKind::Branch => {
                self.copy_branches(tx, "id = ?1")?;
                links::cut(tx, id)?;
            }
            DeletedKind::Snapshot => self.copy(tx, "snapshot", "id = ?1")?,
        }
        tx.execute(&format!("DELETE FROM {kind} WHERE id = ?"), [id])?;
        let mut endpoints = tx.prepare_cached("SELECT id FROM deleted_endpoint WHERE deletion = ?")?;
        Ok(endpoints.query_map([id], |row| row.get(0))?.collect::<rusqlite::Result<_>>()?)
    }

    fn copy(&self, tx: &Transaction<'_>, table: &str, which: &str) -> Result<(), Problem> {
        let columns = columns(tx, table)?;
        let copy = format!(
            "INSERT INTO deleted_{table} (deletion, {columns}) SELECT ?1, {columns} FROM {table} WHERE {which} ORDER BY {}",
            // Lists are in the order in which things were made. `sent` has no rowid.
            if table == "sent" { "endpoint" } else { "rowid" }
        );
        Ok(tx.execute(&copy, [&self.id]).map(drop)?)
    }

    fn copy_branches(&self, tx: &Transaction<'_>, which: &str) -> Result<(), Problem> {
        self.copy(tx, "branch", which)?;
        for table in OF_BRANCH {
            self.copy(tx, table, "branch IN (SELECT id FROM deleted_branch WHERE deletion = ?1)")?;
        }
        for table in OF_ENDPOINT {
            self.copy(tx, table, "endpoint IN (SELECT id FROM deleted_endpoint WHERE deletion = ?1)")?;
        }
        // A compute that shows a moment gets a new timeline at each start.
        let copies = "INSERT OR IGNORE INTO unfinished (timeline, tenant)
                      SELECT timeline, ?2 FROM deleted_endpoint WHERE deletion = ?1 AND timeline IS NOT NULL";
        tx.execute(copies, params![self.id, Text(self.tenant)])?;
        tx.execute(
            "UPDATE deleted_endpoint SET timeline = NULL, is_awake = 0 WHERE deletion = ? AND is_read_only AND NOT follows",
            [&self.id],
        )?;
        tx.execute("UPDATE deleted_habit SET planned_at = NULL, look_at = NULL WHERE deletion = ?", [&self.id])?;
        Ok(())
    }

    /// Has the hidden computes come back asleep.
    pub fn put_to_sleep(&self, tx: &Transaction<'_>) -> Result<(), Problem> {
        let update = "UPDATE deleted_endpoint SET is_awake = 0, reason = ?3, since = ?2
                      WHERE deletion = ?1 AND is_awake";
        Ok(tx.execute(update, params![self.id, Time(self.deleted_at), ComputeReason::Undeleted.text()]).map(drop)?)
    }

    /// Puts the hidden rows back, under a name that is free.
    pub fn bring_back(&self, tx: &Transaction<'_>, name: &str) -> Result<(), Problem> {
        let Self { id, kind, .. } = self;
        tx.execute(&format!("UPDATE deleted_{kind} SET name = ?2 WHERE deletion = ?1 AND id = ?1"), [id, name])?;
        match kind {
            // Programs that name only the database go on reaching the project that has taken that name (H39).
            DeletedKind::Project => {
                let yield_names = "UPDATE deleted_database SET by_api = 0 WHERE deletion = ? AND name IN
                                   (SELECT database.name FROM database JOIN branch ON branch.id = branch WHERE by_api AND is_default)";
                tx.execute(yield_names, [id])?;
            }
            DeletedKind::Branch => {
                // The branch loses its expiry, or it would go again at once.
                tx.execute("UPDATE deleted_branch SET expires_at = NULL WHERE deletion = ?", [id])?;
                links::avoid_deleted(tx, id)?;
            }
            DeletedKind::Snapshot => {}
        }
        for table in tables() {
            let columns = columns(tx, table)?;
            let copy = format!(
                "INSERT INTO {table} ({columns}) SELECT {columns} FROM deleted_{table} WHERE deletion = ? ORDER BY rowid"
            );
            tx.execute(&copy, [id])?;
        }
        if *kind == DeletedKind::Branch {
            links::repair(tx, id)?;
        }
        self.strike(tx)
    }

    /// The point of no return: its timelines are handed to the job `cleanup`. A project takes along what was deleted
    /// in it before.
    pub fn purge(&self, tx: &Transaction<'_>) -> Result<(), Problem> {
        if self.kind == DeletedKind::Project {
            let inside = Self::all(tx, "SELECT * FROM deletion WHERE project = ?1 AND id <> ?1", [&self.id])?;
            inside.iter().try_for_each(|deletion| deletion.purge(tx))?;
            tx.execute("DELETE FROM operation WHERE project = ?", [&self.id])?;
            tx.execute("DELETE FROM upgrade WHERE project = ?", [&self.id])?;
            tx.execute("DELETE FROM revocation WHERE project = ?", [&self.id])?;
            tx.execute("DELETE FROM masking WHERE project = ?", [&self.id])?;
            tx.execute("DELETE FROM destination WHERE project = ?", [&self.id])?;
        }
        let endpoints = "SELECT id FROM deleted_endpoint WHERE deletion = ?";
        tx.execute(&format!("DELETE FROM failed_cron_job WHERE endpoint IN ({endpoints})"), [&self.id])?;
        for table in ["deleted_branch", "deleted_snapshot"] {
            let hand_over = format!(
                "INSERT OR IGNORE INTO unfinished (timeline, tenant) SELECT timeline, ?2 FROM {table} WHERE deletion = ?1"
            );
            tx.execute(&hand_over, params![self.id, Text(self.tenant)])?;
        }
        links::forget(tx, &self.id)?;
        self.strike(tx)
    }

    fn strike(&self, tx: &Transaction<'_>) -> Result<(), Problem> {
        for table in tables() {
            tx.execute(&format!("DELETE FROM deleted_{table} WHERE deletion = ?"), [&self.id])?;
        }
        Ok(tx.execute("DELETE FROM deletion WHERE id = ?", [&self.id]).map(drop)?)
    }

    /// The branches that the deletion hides, as they were.
    pub fn branches(&self, tx: &Transaction<'_>) -> Result<Vec<Branch>, Problem> {
        Branch::all(tx, "SELECT * FROM deleted_branch WHERE deletion = ? ORDER BY rowid", [&self.id])
    }

    /// The project that the deletion hides, as it was.
    pub fn hidden_project(&self, tx: &Transaction<'_>) -> Result<Option<Project>, Problem> {
        Project::one(tx, "SELECT * FROM deleted_project WHERE deletion = ?", [&self.id])
    }

    /// What the hidden branches store, once all are measured.
    pub fn kib(&self, tx: &Transaction<'_>) -> Result<Option<u64>, Problem> {
        let query = "SELECT iif(count(kib) = count(*), sum(kib), NULL) FROM deleted_branch WHERE deletion = ?";
        let kib: Option<i64> = tx.prepare_cached(query)?.query_row([&self.id], |row| row.get(0))?;
        Ok(kib.map(i64::cast_unsigned))
    }
}

fn columns(tx: &Transaction<'_>, table: &str) -> Result<String, Problem> {
    let query = "SELECT group_concat(name, ', ' ORDER BY cid) FROM pragma_table_info(?)";
    Ok(tx.prepare_cached(query)?.query_row([table], |row| row.get(0))?)
}

/// The deleted branches of a project that is there: their timelines, with their ids.
pub fn timelines(tx: &Transaction<'_>, project: &str) -> Result<Vec<(TimelineId, String)>, Problem> {
    let query = "SELECT timeline, deletion.id FROM deletion JOIN deleted_branch ON deletion = deletion.id WHERE deletion.project = ?";
    let mut query = tx.prepare_cached(query)?;
    let rows = query.query_map([project], |row| Ok((row.get::<_, Text<_>>(0)?.0, row.get(1)?)))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}

/// Some hidden branches whose size is not known yet, with their tenants.
pub fn unmeasured(tx: &Transaction<'_>, most: u32) -> Result<Vec<(TenantId, Branch)>, Problem> {
    // The order is random: a branch that the storage does not answer for must not keep the others waiting.
    let query = "SELECT tenant, deleted_branch.* FROM deleted_branch JOIN deletion ON deletion.id = deletion
                 WHERE kib IS NULL ORDER BY random() LIMIT ?";
    let mut query = tx.prepare_cached(query)?;
    let rows = query.query_map([most], |row| Ok((row.get::<_, Text<_>>("tenant")?.0, Branch::read(row)?)))?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}

/// Notes what a hidden branch stores.
pub fn note_size(tx: &Transaction<'_>, branch: &str, kib: u64) -> Result<(), Problem> {
    let mut update = tx.prepare_cached("UPDATE deleted_branch SET kib = ?2 WHERE id = ?1 AND kib IS NULL")?;
    Ok(update.execute(params![branch, i64::try_from(kib).unwrap_or(i64::MAX)]).map(drop)?)
}

/// What the hidden branches store that were made before a moment.
pub fn stored(tx: &Transaction<'_>, before: Timestamp) -> Result<Vec<Stored>, Problem> {
    let mut query =
        tx.prepare_cached("SELECT id, project, kib FROM deleted_branch WHERE kib > 0 AND created_at < ?")?;
    let rows = query.query_map([Time(before)], |row| {
        Ok(Stored { branch: row.get(0)?, project: row.get(1)?, kib: row.get::<_, i64>(2)?.cast_unsigned() })
    })?;
    Ok(rows.collect::<rusqlite::Result<_>>()?)
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;
    use crate::migrate;

    /// A column or a table that a later migration adds would be lost by an undelete.
    #[test]
    fn all_that_goes_with_a_project_has_a_twin() {
        let mut connection = Connection::open_in_memory().expect("opened");
        migrate(&mut connection).expect("made");
        let tx = connection.transaction().expect("begun");
        for table in tables() {
            let (own, twin) =
                (columns(&tx, table).expect("read"), columns(&tx, &format!("deleted_{table}")).expect("read"));
            let missing: Vec<_> =
                own.split(", ").filter(|column| !twin.split(", ").any(|one| one == *column)).collect();
            assert!(missing.is_empty(), "deleted_{table} lacks {missing:?}");
        }
        let query = "SELECT DISTINCT name FROM sqlite_schema, pragma_foreign_key_list(name) WHERE type = 'table'";
        let mut query = tx.prepare(query).expect("understood");
        let dependent =
            query.query_map([], |row| row.get::<_, String>(0)).expect("read").map(|name| name.expect("read"));
        let without: Vec<_> = dependent.filter(|name| !tables().any(|table| table == name)).collect();
        assert_eq!(without, ["trouble"]);
    }
}
