//! The role passwords that each API key has read.
//!
//! A password is identified by its verifier, which has a random salt. A record therefore also covers later branches and
//! a renamed role, and stops matching when the password is replaced. The history and the snapshots of a project can
//! still have that password, so one record for each key and role stays as long as the project.

use jiff::Timestamp;
use ogel_api::keys::KeyPassword;
use rusqlite::{Transaction, params};

use crate::{Role, problem::Problem, values::Time};

/// Live and deleted rows together, and the records whose role was dropped.
const TABLES: &str = "WITH
    any_project AS (SELECT id, name FROM project UNION ALL SELECT id, name FROM deleted_project),
    any_branch AS (SELECT id, project, name, 1 AS is_live, rowid AS position FROM branch
        UNION ALL SELECT id, project, name, 0, rowid FROM deleted_branch),
    any_role AS (SELECT branch, name, verifier FROM role UNION ALL SELECT branch, name, verifier FROM deleted_role),
    dropped AS (SELECT rowid AS record, * FROM password_read
        WHERE branch IN (SELECT id FROM any_branch) AND (branch, role) NOT IN (SELECT branch, name FROM any_role))";
/// Excludes the roles of superuser sessions, whose passwords no restore keeps.
const IS_PERMANENT: &str = "role NOT GLOB 'ogel_session_*_*'";

pub fn record(tx: &Transaction<'_>, key: i64, role: &Role, now: Timestamp) -> Result<(), Problem> {
    let mut insert = tx.prepare_cached(
        "INSERT OR IGNORE INTO password_read VALUES (?1, ?2, ?3, ?4, ?5, (SELECT project FROM branch WHERE id = ?4))",
    )?;
    Ok(insert.execute(params![key, role.verifier, Time(now), role.branch, role.name]).map(drop)?)
}

/// The ID of a current or revoked key.
pub fn issued_key(tx: &Transaction<'_>, key: &str) -> Result<i64, Problem> {
    let missing = || Problem::not_found("API key", key);
    let id: i64 = key.parse().map_err(|_| missing())?;
    let was_issued = "SELECT 1 FROM sqlite_sequence WHERE name = 'api_key' AND ? BETWEEN 1 AND seq";
    if tx.prepare_cached(was_issued)?.exists([id])? { Ok(id) } else { Err(missing()) }
}

/// Whether the key can have read passwords before reads were recorded.
pub fn is_incomplete(tx: &Transaction<'_>, key: i64) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM unrecorded_key WHERE ? <= last_id")?.exists([key])?)
}

/// The passwords of a key that are valid, or that an undeletion or a reset would restore, each with its verifier.
pub fn valid(tx: &Transaction<'_>, key: i64) -> Result<Vec<(KeyPassword, String)>, Problem> {
    let mut query = tx.prepare_cached(&format!(
        "{TABLES} SELECT project.id, project.name, role, branch.name, read_at, verifier, is_live AND has_role FROM (
             SELECT key_id, any_role.branch, name AS role, read_at, verifier, 1 AS has_role
             FROM any_role JOIN password_read USING (verifier)
             UNION ALL SELECT key_id, branch, role, read_at, verifier, 0 FROM dropped) AS found
         JOIN any_branch AS branch ON branch.id = found.branch JOIN any_project AS project ON project.id = branch.project
         WHERE key_id = ? ORDER BY project.name, project.id, role, read_at, verifier, position"
    ))?;
    let (mut rows, mut all) = (query.query([key])?, Vec::<(KeyPassword, String)>::new());
    while let Some(row) = rows.next()? {
        let (project, role, verifier) = (row.get(0)?, row.get(2)?, row.get(5)?);
        let same = all.pop_if(|(last, of)| (&last.project, &last.role, &*of) == (&project, &role, &verifier));
        let (project_name, Time(read_at)) = (row.get(1)?, row.get(4)?);
        let new = || KeyPassword { project, project_name, role, read_at, ..KeyPassword::default() };
        let mut password = same.map_or_else(new, |(password, _)| password);
        if row.get(6)? { &mut password.branches } else { &mut password.restorable_on }.push(row.get(3)?);
        all.push((password, verifier));
    }
    Ok(all)
}

/// The roles that have had a password of the key, under any name, and that have no revocation. Earlier data can
/// therefore restore that password. Each has the verifier that the key read last.
pub fn unrevoked(tx: &Transaction<'_>, key: i64) -> Result<Vec<(KeyPassword, String)>, Problem> {
    let mut query = tx.prepare_cached(&format!(
        "{TABLES}, named (project, role, read_at, verifier) AS (
             SELECT project, role, read_at, verifier FROM password_read WHERE key_id = ? AND {IS_PERMANENT}
             UNION SELECT project, alias, read_at, verifier FROM named JOIN role_alias USING (project) WHERE name = role)
         SELECT project, name, role, max(read_at), verifier FROM named JOIN any_project ON id = project
         WHERE (project, role) NOT IN (SELECT project, role FROM revocation) GROUP BY project, role"
    ))?;
    let found = query.query_map([key], |row| {
        let (project, project_name, role, Time(read_at)) = (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
        Ok((KeyPassword { project, project_name, role, read_at, ..KeyPassword::default() }, row.get(4)?))
    })?;
    Ok(found.collect::<Result<_, _>>()?)
}

/// Records that a role was renamed, and has kept its password.
pub(crate) fn note_rename(tx: &Transaction<'_>, branch: &str, old: &str, new: &str) -> Result<(), Problem> {
    let insert = "INSERT OR IGNORE INTO role_alias SELECT project, ?2, ?3 FROM branch WHERE id = ?1";
    tx.execute(insert, [branch, old, new])?;
    Ok(tx.execute(insert, [branch, new, old]).map(drop)?)
}

/// Notes that a role has a revocation, after which no reset restores it with an earlier password.
pub(crate) fn note_revocation(tx: &Transaction<'_>, project: &str, role: &str) -> Result<(), Problem> {
    let update = format!(
        "{TABLES} UPDATE password_read SET branch = NULL
         WHERE role = ?2 AND branch IN (SELECT id FROM any_branch WHERE project = ?1)"
    );
    Ok(tx.execute(&update, [project, role]).map(drop)?)
}

/// Deletes the records of passwords that cannot become valid again.
pub fn prune(tx: &Transaction<'_>) -> Result<(), Problem> {
    let delete = format!(
        "{TABLES} DELETE FROM password_read WHERE rowid NOT IN (SELECT record FROM dropped)
         AND verifier NOT IN (SELECT verifier FROM any_role WHERE verifier IS NOT NULL)
         AND rowid NOT IN (SELECT max(rowid) FROM password_read
             WHERE project IN (SELECT id FROM any_project) AND {IS_PERMANENT} GROUP BY key_id, project, role)"
    );
    tx.execute(&format!("{TABLES} DELETE FROM role_alias WHERE project NOT IN (SELECT id FROM any_project)"), [])?;
    Ok(tx.execute(&delete, []).map(drop)?)
}
