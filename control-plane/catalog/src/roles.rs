//! Roles and databases as PostgreSQL has told them. The catalog needs them while the compute sleeps.

use std::collections::HashMap;

use jiff::Timestamp;
use ogel_api::{
    catalog::Catalog,
    roles::{Privileges, SESSION_ROLE},
};
use rusqlite::Transaction;

use crate::{
    Database, Record, Role, caller::seen_projects, lost_role_changes, password_reads, problem::Problem, revocations,
};

/// The superuser of every PostgreSQL, and its database.
pub const POSTGRES: &str = "postgres";

/// Enters what PostgreSQL says. A password that was set here stays known as long as PostgreSQL checks against the same
/// verifier.
pub fn enter(tx: &Transaction<'_>, branch: &str, catalog: &Catalog, now: Timestamp) -> Result<(), Problem> {
    enter_only(tx, branch, catalog, None, now)
}

/// As [`enter`], but if a role is named, the other roles stay as they are.
pub fn enter_only(
    tx: &Transaction<'_>,
    branch: &str,
    catalog: &Catalog,
    only: Option<&str>,
    now: Timestamp,
) -> Result<(), Problem> {
    let known = match only {
        Some(name) => Role::all(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, name])?,
        None => Role::all(tx, "SELECT * FROM role WHERE branch = ?", [branch])?,
    };
    // A superuser session can create others. Those that an operator has created on the host mark nothing, as in
    // earlier releases: `access/superusers.rs` keeps restricted keys away from them.
    let is_superuser = |privileges: &Option<Privileges>| privileges.as_ref().is_some_and(|has| has.superuser);
    let has_session = known.iter().any(|role| role.name.starts_with(SESSION_ROLE) && is_superuser(&role.privileges));
    let mut unseen: HashMap<&str, &Role> = known.iter().map(|role| (role.name.as_str(), role)).collect();
    // PostgreSQL still has the revoked credentials of these roles.
    let pending = revocations::pending(tx, branch)?;
    let is_current = |name: &str| pending.iter().all(|revocation| revocation.role != name);
    unseen.retain(|name, _| is_current(name));
    for role in catalog.roles.iter().filter(|role| is_current(&role.name) && only.is_none_or(|name| name == role.name))
    {
        let before = unseen.remove(role.name.as_str());
        let privileges = role.privileges.clone();
        if has_session && is_superuser(&privileges) && role.name != POSTGRES && !role.name.starts_with(SESSION_ROLE) {
            mark_project(tx, branch)?;
        }
        if before.is_none_or(|before| before.verifier != role.verifier) {
            let (branch, name, verifier) = (branch.to_owned(), role.name.clone(), role.verifier.clone());
            let created_at = before.map_or(now, |before| before.created_at);
            Role { branch, name, verifier, password: None, privileges, created_at, updated_at: now }.save(tx)?;
        } else if let Some(before) = before.filter(|before| before.privileges != privileges) {
            Role { privileges, ..before.clone() }.save(tx)?;
        }
    }
    for (name, gone) in unseen {
        if let Some(renamed) =
            catalog.roles.iter().find(|role| gone.verifier.is_some() && role.verifier == gone.verifier)
        {
            password_reads::note_rename(tx, branch, name, &renamed.name)?;
            // `revocations::copies_of` recognizes the role by this time on branches with other passwords.
            let update = "UPDATE role SET created_at = ?3 WHERE branch = ?1 AND name = ?2";
            tx.execute(update, (branch, &renamed.name, gone.created_at.as_microsecond()))?;
        }
        tx.prepare_cached("DELETE FROM role WHERE branch = ? AND name = ?")?.execute([branch, name])?;
        lost_role_changes::note(tx, (branch, name), lost_role_changes::Change::Deletion, now)?;
    }
    let known = Database::all(tx, "SELECT * FROM database WHERE branch = ?", [branch])?;
    for database in known.iter().filter(|known| !catalog.databases.iter().any(|there| there.name == known.name)) {
        tx.execute("DELETE FROM database WHERE id = ?", [database.id])?;
    }
    for database in &catalog.databases {
        if !known.iter().any(|known| (&known.name, &known.owner) == (&database.name, &database.owner)) {
            let (name, owner) = (database.name.clone(), database.owner.clone());
            Database { id: 0, branch: branch.to_owned(), name, owner, created_at: now, updated_at: now }.save(tx)?;
        }
    }
    Ok(())
}

/// Records permanently that the project of this branch has a superuser.
pub fn mark_project(tx: &Transaction<'_>, branch: &str) -> Result<(), Problem> {
    let update = "UPDATE project SET has_superuser = 1 WHERE NOT has_superuser AND id = (SELECT project FROM branch WHERE id = ?)";
    Ok(tx.prepare_cached(update)?.execute([branch]).map(drop)?)
}

/// Replaces the roles of `child` with those of a deleted branch that had its own passwords. Returns whether `source` is
/// such a branch.
pub fn inherit_deleted(tx: &Transaction<'_>, source: &str, child: &str) -> Result<bool, Problem> {
    let exists =
        tx.prepare_cached("SELECT 1 FROM deleted_branch WHERE id = ? AND has_own_passwords")?.exists([source])?;
    if exists {
        tx.execute("DELETE FROM role WHERE branch = ?", [child])?;
        tx.execute(
            "INSERT INTO role SELECT ?2, name, verifier, password, created_at, updated_at, privileges
             FROM deleted_role WHERE branch = ?1",
            [source, child],
        )?;
    }
    Ok(exists)
}

/// Gives a branch the roles and databases of its parent.
pub fn inherit(tx: &Transaction<'_>, parent: &str, child: &str) -> Result<(), Problem> {
    tx.execute(
        "INSERT INTO role SELECT ?2, name, verifier, password, created_at, updated_at, privileges
         FROM role WHERE branch = ?1",
        [parent, child],
    )?;
    tx.execute(
        "INSERT INTO database (branch, name, owner, created_at, updated_at, by_api)
         SELECT ?2, name, owner, created_at, updated_at, by_api FROM database WHERE branch = ?1 ORDER BY id",
        [parent, child],
    )?;
    lost_role_changes::inherit(tx, parent, child)
}

/// Notes that databases were given these names here, not by SQL. A key for some projects claims no name that another
/// project has: programs that name only that database would be shut out.
pub fn named_here(tx: &Transaction<'_>, branch: &str, names: &[String]) -> Result<(), Problem> {
    let update = "UPDATE database SET by_api = 1 WHERE branch = ?1 AND name = ?2 AND (?3 IS NULL OR NOT EXISTS (
                      SELECT 1 FROM database JOIN branch ON branch.id = database.branch
                      WHERE database.name = ?2 AND project NOT IN (SELECT value FROM json_each(?3))))";
    let (mut statement, seen) = (tx.prepare_cached(update)?, seen_projects());
    names.iter().try_for_each(|name| Ok(statement.execute((branch, name, &seen)).map(drop)?))
}
