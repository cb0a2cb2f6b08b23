//! Keeps revoked credentials invalid after the restore of a cluster (H155).
//!
//! The catalog reaches the object store before the WAL, so it can know of role changes that the restored data lacks. It
//! can also lack a change that SQL has made, so it prevails only for the roles that changed after the last restored
//! commit. Such a *lost* change is pending on its branch, like a revocation.

use jiff::{SignedDuration, Timestamp};
use ogel_api::roles::SESSION_ROLE;
use ogel_ids::{TenantId, TimelineId};
use rusqlite::{Transaction, params};

use crate::{
    problem::Problem,
    values::{Text, Time},
};

/// The data is assumed to lag behind the catalog by less than this.
const LONGEST_LAG: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Defines `change` and `any_branch`, which include deleted branches and projects.
const WITH_CHANGES: &str = "
    WITH change (branch, name, at) AS (
        SELECT branch, name, updated_at FROM role UNION ALL SELECT branch, name, updated_at FROM deleted_role
        UNION ALL SELECT branch, name, changed_at FROM role_change),
    any_project AS (SELECT id, name, tenant FROM project UNION ALL SELECT id, name, tenant FROM deleted_project),
    any_branch AS (
        SELECT branch.id, tenant, timeline, any_project.name || '/' || branch.name AS title FROM any_project JOIN (
            SELECT id, name, project, timeline FROM branch
            UNION ALL SELECT id, name, project, timeline FROM deleted_branch) AS branch ON project = any_project.id)";

/// Keeps the later of two changes of a role.
const MERGE: &str = "ON CONFLICT DO UPDATE SET changed_at = max(changed_at, excluded.changed_at),
    deleted_at = max(deleted_at, excluded.deleted_at),
    is_removal = iif(excluded.deleted_at > deleted_at, excluded.is_removal, is_removal)";

/// A change that leaves no time in the role's own row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A revocation has replaced the password.
    Password,
    /// The role was dropped or renamed.
    Deletion,
    /// A revocation has dropped or disabled the role.
    Removal,
}

/// Records a change that PostgreSQL has committed.
pub fn note(tx: &Transaction<'_>, (branch, role): (&str, &str), change: Change, now: Timestamp) -> Result<(), Problem> {
    if !role.starts_with(SESSION_ROLE) {
        tx.prepare_cached("DELETE FROM role_change WHERE changed_at < ?")?.execute([Time(now - LONGEST_LAG)])?;
        let mut insert =
            tx.prepare_cached(&format!("INSERT INTO role_change VALUES (?1, ?2, ?3, ?3 * ?4, ?5) {MERGE}"))?;
        insert.execute(params![branch, role, Time(now), change != Change::Password, change == Change::Removal])?;
    }
    Ok(())
}

/// A branch that has its parent's data can lack the same changes.
pub fn inherit(tx: &Transaction<'_>, parent: &str, child: &str) -> Result<(), Problem> {
    let changes = "INSERT INTO role_change
        SELECT ?2, name, changed_at, deleted_at, is_removal FROM role_change WHERE branch = ?1";
    tx.execute(&format!("{changes} {MERGE}"), [parent, child])?;
    let lost = "INSERT OR IGNORE INTO lost_role_change (branch, name, is_removal)
        SELECT ?2, name, is_removal FROM lost_role_change WHERE branch = ?1";
    Ok(tx.execute(lost, [parent, child]).map(drop)?)
}

/// The timelines whose roles have changed recently, each with the time of the last change.
pub fn last_changes(tx: &Transaction<'_>) -> Result<Vec<(TenantId, TimelineId, Timestamp)>, Problem> {
    let mut query = tx.prepare(&format!(
        "{WITH_CHANGES} SELECT tenant, timeline, max(at) FROM change JOIN any_branch ON id = change.branch
         GROUP BY id HAVING max(at) > (SELECT max(at) FROM change) - ?"
    ))?;
    let rows = query.query_map([LONGEST_LAG.as_secs() * 1_000_000], |row| {
        Ok((row.get::<_, Text<_>>(0)?.0, row.get::<_, Text<_>>(1)?.0, row.get::<_, Time>(2)?.0))
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Makes the changes after each timeline's last commit pending. Returns the roles that can exist again, without a
/// password. Another connection can repeat it.
pub fn repeat(tx: &Transaction<'_>, last_commits: &[(TimelineId, Timestamp)]) -> Result<Vec<String>, Problem> {
    tx.execute_batch("CREATE TEMP TABLE last_commit (of_timeline TEXT PRIMARY KEY, committed_at INTEGER)")?;
    for &(timeline, at) in last_commits {
        tx.prepare_cached("INSERT OR REPLACE INTO last_commit VALUES (?, ?)")?.execute((Text(timeline), Time(at)))?;
    }
    let with = format!(
        "{WITH_CHANGES}, restored AS (
             SELECT id AS branch, title, committed_at FROM any_branch JOIN last_commit ON of_timeline = timeline),
         deleted AS (SELECT * FROM role_change JOIN restored USING (branch) WHERE deleted_at > committed_at)"
    );
    tx.execute_batch(&format!(
        "{with} INSERT OR REPLACE INTO lost_role_change (branch, name, is_removal)
         SELECT DISTINCT branch, name, (branch, name) IN (SELECT branch, name FROM deleted WHERE is_removal)
         FROM change JOIN restored USING (branch) WHERE at > committed_at"
    ))?;
    // The password of a role that was created again must not authenticate its predecessor.
    for table in ["role", "deleted_role"] {
        tx.execute_batch(&format!(
            "{with} UPDATE {table} SET verifier = NULL, password = NULL
             WHERE (branch, name) IN (SELECT branch, name FROM deleted)"
        ))?;
    }
    // The catalog stops listing `postgres` when it loses its password.
    let mut query = tx.prepare(&format!(
        "{with} SELECT name || ' on ' || title FROM deleted
         WHERE name <> 'postgres' AND (NOT is_removal OR (branch, name) IN (SELECT branch, name FROM role))
         ORDER BY title, name"
    ))?;
    Ok(query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}
