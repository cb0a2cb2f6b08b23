//! The role passwords that each API key has read.
//!
//! A password is identified by its verifier, which has a random salt. A record therefore also covers later branches and
//! a renamed role, and stops matching when the password is replaced.

use jiff::Timestamp;
use ogel_api::keys::KeyPassword;
use rusqlite::{Transaction, params};

use crate::{problem::Problem, values::Time};

pub fn record(tx: &Transaction<'_>, key: i64, verifier: &str, now: Timestamp) -> Result<(), Problem> {
    let mut insert = tx.prepare_cached("INSERT OR IGNORE INTO password_read VALUES (?, ?, ?)")?;
    Ok(insert.execute(params![key, verifier, Time(now)]).map(drop)?)
}

/// The passwords of a current or revoked key that are valid on a live branch, each with its verifier.
pub fn valid(tx: &Transaction<'_>, key: &str) -> Result<Vec<(KeyPassword, String)>, Problem> {
    let missing = || Problem::not_found("API key", key);
    let id: i64 = key.parse().map_err(|_| missing())?;
    let was_issued = "SELECT 1 FROM sqlite_sequence WHERE name = 'api_key' AND ? BETWEEN 1 AND seq";
    if !tx.prepare_cached(was_issued)?.exists([id])? {
        return Err(missing());
    }
    let mut query = tx.prepare_cached(
        "SELECT project.id, project.name, role.name, branch.name, read_at, verifier
         FROM role JOIN password_read USING (verifier) JOIN branch ON branch.id = role.branch
         JOIN project ON project.id = branch.project
         WHERE key_id = ? ORDER BY project.name, project.id, role.name, read_at, verifier, branch.rowid",
    )?;
    let (mut rows, mut all) = (query.query([id])?, Vec::<(KeyPassword, String)>::new());
    while let Some(row) = rows.next()? {
        let (project, role, branch, verifier) = (row.get(0)?, row.get(2)?, row.get(3)?, row.get(5)?);
        match all.last_mut().filter(|(last, of)| (&last.project, &last.role, of) == (&project, &role, &verifier)) {
            Some((last, _)) => last.branches.push(branch),
            None => {
                let (project_name, Time(read_at), branches) = (row.get(1)?, row.get(4)?, vec![branch]);
                let password =
                    KeyPassword { project, project_name, role, branches, read_at, replaced: false, error: None };
                all.push((password, verifier));
            }
        }
    }
    Ok(all)
}

/// Deletes the records of passwords that no live or deleted branch has.
pub fn prune(tx: &Transaction<'_>) -> Result<(), Problem> {
    let delete = "DELETE FROM password_read WHERE verifier NOT IN (
        SELECT verifier FROM role WHERE verifier IS NOT NULL
        UNION SELECT verifier FROM deleted_role WHERE verifier IS NOT NULL)";
    Ok(tx.execute(delete, []).map(drop)?)
}
