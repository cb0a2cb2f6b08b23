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

/// Defines `names`: the name `?2`, and all that renames have connected with it in the project `?1`.
const WITH_NAMES: &str = "WITH names (name) AS (
    SELECT ?2 UNION SELECT alias FROM role_alias JOIN names USING (name) WHERE project = ?1)";

/// A role on each live or deleted branch of a project, with whether that branch has its own passwords.
///
/// A branch without a role of that name can have it under an earlier or later one. Names are reused, so such a copy
/// must also have the role's password, or a creation time that identifies it.
pub fn copies_of(tx: &Transaction<'_>, project: &str, role: &str) -> Result<Vec<(Role, bool)>, Problem> {
    let [live, deleted] = ["", "deleted_"].map(|prefix| {
        format!(
            "SELECT branch, role.name, verifier, password, privileges, role.created_at, role.updated_at, has_own_passwords
             FROM {prefix}role AS role JOIN {prefix}branch AS branch ON branch.id = role.branch
             WHERE project = ?1 AND role.name IN names"
        )
    });
    let mut query = tx.prepare_cached(&format!(
        "{WITH_NAMES}, candidate AS ({live} UNION ALL {deleted}), named AS (SELECT * FROM candidate WHERE name = ?2)
         SELECT * FROM candidate WHERE name = ?2 OR branch NOT IN (SELECT branch FROM named)
             AND (verifier IN (SELECT verifier FROM named) OR created_at IN (SELECT created_at FROM named
                 EXCEPT SELECT created_at FROM candidate GROUP BY branch, created_at HAVING count(*) > 1))"
    ))?;
    let copies = query.query_map([project, role], |row| Ok((Role::read(row)?, row.get("has_own_passwords")?)))?;
    Ok(copies.collect::<Result<_, _>>()?)
}

/// Removes a role from all branches.
pub fn remove(tx: &Transaction<'_>, project: &str, role: &str) -> Result<(), Problem> {
    let copies = copies_of(tx, project, role)?;
    for table in ["role", "deleted_role"] {
        let mut delete = tx.prepare_cached(&format!("DELETE FROM {table} WHERE branch = ? AND name = ?"))?;
        for (copy, _) in &copies {
            delete.execute([&copy.branch, &copy.name])?;
        }
    }
    for name in names(tx, project, role)? {
        match name == role || copies.iter().any(|(copy, _)| copy.name == name) {
            true => add(tx, (project, &name), true, false)?,
            false => revoke_passwords(tx, project, &name)?,
        }
    }
    Ok(())
}

/// Stores the new passwords of a role's [`copies_of`].
pub fn replace_passwords(tx: &Transaction<'_>, project: &str, role: &str, copies: &[Role]) -> Result<(), Problem> {
    for table in ["role", "deleted_role"] {
        let update =
            format!("UPDATE {table} SET verifier = ?, password = ?, updated_at = ? WHERE branch = ? AND name = ?");
        for Role { verifier, password, branch, name, .. } in copies {
            tx.prepare_cached(&update)?.execute(params![verifier, password, Time(Timestamp::now()), branch, name])?;
        }
    }
    names(tx, project, role)?.iter().try_for_each(|name| revoke_passwords(tx, project, name))
}

/// Earlier data can have a role under any of these names.
fn names(tx: &Transaction<'_>, project: &str, role: &str) -> Result<Vec<String>, Problem> {
    let mut query = tx.prepare_cached(&format!("{WITH_NAMES} SELECT name FROM names"))?;
    let names = query.query_map([project, role], |row| row.get(0))?;
    Ok(names.collect::<Result<_, _>>()?)
}

/// Leaves a role of this name only the password that the catalog has.
fn revoke_passwords(tx: &Transaction<'_>, project: &str, role: &str) -> Result<(), Problem> {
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
