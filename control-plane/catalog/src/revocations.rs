//! Roles that were removed, or whose password was replaced, on all branches of a project.
//!
//! A revocation changes the catalog's roles at once, also those of deleted branches. It is *pending* on each timeline
//! until PostgreSQL there agrees with the catalog about that role. A reset or restore creates a timeline, so it is
//! pending there again, however old the data is. A role that was created again is in the catalog, and therefore stays.

use jiff::Timestamp;
use ogel_ids::TimelineId;
use rusqlite::{OptionalExtension, Transaction, params};

use crate::{
    Record, Role,
    lost_role_changes::{self, Change},
    password_reads,
    problem::Problem,
    table::table,
    values::{Text, Time},
};

table! {
    /// A revocation that a branch's timeline still lacks.
    struct Pending {
        /// Negative for one of the [`lost_role_changes`].
        id: i64,
        timeline: TimelineId,
        role: String,
        /// The role has been removed at some time, so it is dropped where the catalog does not list it.
        is_removal: bool,
        /// The role was a superuser, and the caller was allowed to manage superusers.
        is_superuser: bool,
    }
}

/// The oldest first.
pub fn pending(tx: &Transaction<'_>, branch: &str) -> Result<Vec<Pending>, Problem> {
    Pending::all(tx, "SELECT * FROM pending_revocation WHERE branch = ? ORDER BY id", [branch])
}

pub fn is_pending(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(!pending(tx, branch)?.is_empty())
}

/// Whether a project has a revocation of this role, or of any.
pub fn exists(tx: &Transaction<'_>, project: &str, role: Option<&str>) -> Result<bool, Problem> {
    Ok(tx
        .prepare_cached("SELECT 1 FROM revocation WHERE project = ? AND role = coalesce(?, role)")?
        .exists((project, role))?)
}

/// Refuses a new password for a role that a removal has disabled, because the password could not be used.
pub fn check_not_disabled(tx: &Transaction<'_>, project: &str, branch: &str, role: &str) -> Result<(), Problem> {
    let found = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, role])?;
    let mut removal = tx.prepare_cached("SELECT 1 FROM revocation WHERE project = ? AND role = ? AND is_removal")?;
    if found.and_then(|found| found.privileges).is_none_or(|has| has.login) || !removal.exists([project, role])? {
        return Ok(());
    }
    Err(Problem::rule(format!(
        "cannot set a password for role {role}, which was disabled when it was removed from all branches; hint: to admit \
         it again, first run ALTER ROLE … LOGIN VALID UNTIL 'infinity'"
    )))
}

/// The ID of the last revocation that a timeline has.
pub fn last_applied(tx: &Transaction<'_>, timeline: TimelineId) -> Result<Option<i64>, Problem> {
    let mut query = tx.prepare_cached("SELECT last_id FROM applied_revocation WHERE to_timeline = ?")?;
    Ok(query.query_row([Text(timeline)], |row| row.get(0)).optional()?)
}

/// Does nothing if the branch has been reset to another timeline, because it is then unknown which one was changed.
pub fn mark_applied(tx: &Transaction<'_>, branch: &str, timeline: TimelineId, last_id: i64) -> Result<(), Problem> {
    let mark =
        "INSERT OR REPLACE INTO applied_revocation SELECT timeline, ?3 FROM branch WHERE id = ?1 AND timeline = ?2";
    Ok(tx.execute(mark, params![branch, Text(timeline), last_id]).map(drop)?)
}

/// Records that a branch's compute has a revocation, and which `change` that has required.
pub fn finish(tx: &Transaction<'_>, branch: &str, applied: &Pending, change: Option<Change>) -> Result<(), Problem> {
    if let Some(change) = change {
        lost_role_changes::note(tx, (branch, &applied.role), change, Timestamp::now())?;
    }
    if applied.id > 0 {
        return mark_applied(tx, branch, applied.timeline, applied.id);
    }
    let delete = "DELETE FROM lost_role_change WHERE id = -?1
                  AND EXISTS (SELECT 1 FROM branch WHERE id = lost_role_change.branch AND timeline = ?2)";
    Ok(tx.execute(delete, params![applied.id, Text(applied.timeline)]).map(drop)?)
}

/// A role on each live or deleted branch of a project, with whether that branch has its own passwords.
pub fn copies_of(tx: &Transaction<'_>, project: &str, role: &str) -> Result<Vec<(Role, bool)>, Problem> {
    let mut all = Vec::new();
    for prefix in ["", "deleted_"] {
        let mut query = tx.prepare_cached(&format!(
            "SELECT role.*, has_own_passwords FROM {prefix}role AS role JOIN {prefix}branch AS branch ON branch.id = role.branch
             WHERE project = ? AND role.name = ?"
        ))?;
        for row in query.query_map([project, role], |row| Ok((Role::read(row)?, row.get("has_own_passwords")?)))? {
            all.push(row?);
        }
    }
    Ok(all)
}

/// Removes a role from all branches.
pub fn remove(tx: &Transaction<'_>, project: &str, role: &str) -> Result<(), Problem> {
    for prefix in ["", "deleted_"] {
        let branches = format!("SELECT id FROM {prefix}branch WHERE project = ?");
        tx.execute(&format!("DELETE FROM {prefix}role WHERE name = ? AND branch IN ({branches})"), [role, project])?;
    }
    add(tx, (project, role), true, false)
}

/// Stores the new passwords of a role's [`copies_of`].
pub fn replace_passwords(tx: &Transaction<'_>, project: &str, role: &str, copies: &[Role]) -> Result<(), Problem> {
    for table in ["role", "deleted_role"] {
        let update =
            format!("UPDATE {table} SET verifier = ?, password = ?, updated_at = ? WHERE branch = ? AND name = ?");
        for Role { verifier, password, branch, .. } in copies {
            tx.prepare_cached(&update)?.execute(params![verifier, password, Time(Timestamp::now()), branch, role])?;
        }
    }
    let is_superuser = copies_of(tx, project, role)?.iter().any(|(copy, _)| copy.is_superuser());
    add(tx, (project, role), false, is_superuser)
}

/// Replaces the role's earlier revocation. The new ID makes it pending on all timelines.
fn add(
    tx: &Transaction<'_>,
    (project, role): (&str, &str),
    is_removal: bool,
    is_superuser: bool,
) -> Result<(), Problem> {
    let add = "INSERT OR REPLACE INTO revocation (project, role, is_removal, is_superuser)
               SELECT ?1, ?2, ?3 OR coalesce(max(is_removal), 0), ?4 FROM revocation WHERE project = ?1 AND role = ?2";
    tx.execute(add, params![project, role, is_removal, is_superuser])?;
    password_reads::note_revocation(tx, project, role)
}
