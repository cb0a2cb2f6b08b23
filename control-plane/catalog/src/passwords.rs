//! Passwords outlive a restore. The data of a branch may have those of an earlier moment; people and programs have the
//! ones that are known here.

use std::collections::HashMap;

use ogel_api::{
    catalog::{Catalog, Change},
    roles::SESSION_ROLE,
};
use rusqlite::Transaction;

use crate::{Record, Role, problem::Problem, revocations, roles::POSTGRES};

/// Matches the branches that have a direct port. Their computes are suspended without reporting what SQL has changed.
const DIRECT: &str = "SELECT 1 FROM branch JOIN project ON project.id = project
    WHERE branch.id = ?1 AND direct_ports IS NOT NULL";
/// Matches the roles of such a branch whose password survives a restore: it was set through the API, or was removed.
/// The other roles keep the password in the restored data, unless the branch has its own passwords.
const MANAGED: &str = "(role.password IS NOT NULL OR role.verifier IS NULL AND role.updated_at > role.created_at
    OR (SELECT has_own_passwords FROM branch WHERE branch.id = role.branch))";

/// Whether the catalog learns of every password that SQL sets on a branch.
pub fn knows_all(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(!tx.prepare_cached(DIRECT)?.exists([branch])?)
}

/// The roles of a branch whose passwords survive a restore.
pub fn surviving(tx: &Transaction<'_>, branch: &str) -> Result<Vec<Role>, Problem> {
    let query = format!("SELECT * FROM role WHERE branch = ?1 AND (?2 OR {MANAGED})");
    Role::all(tx, &query, (branch, knows_all(tx, branch)?))
}

/// Has the next compute of a branch get the passwords that are known.
pub fn keep(tx: &Transaction<'_>, branch: &str) -> Result<(), Problem> {
    if knows_all(tx, branch)? || !surviving(tx, branch)?.is_empty() {
        tx.execute("INSERT OR IGNORE INTO password_due (branch) VALUES (?)", [branch])?;
    }
    Ok(())
}

fn is_ordinary(role: &Role) -> bool {
    role.privileges.as_ref().is_some_and(|has| !has.superuser)
}

/// The password of an ordinary role must not authenticate a superuser of the same name.
pub fn may_pass_on(role: &Role, namesake: &Role) -> bool {
    !(is_ordinary(role) && namesake.privileges.as_ref().is_some_and(|has| has.superuser))
}

/// Puts back the passwords of a branch that has just inherited the roles of another one. `before` is the result of
/// [`surviving`] before that. If the data `is_current`, it has only the inherited roles.
pub fn retain(tx: &Transaction<'_>, branch: &str, before: Vec<Role>, is_current: bool) -> Result<(), Problem> {
    // The superuser is listed only while it has a password.
    if knows_all(tx, branch)? && !before.is_empty() && before.iter().all(|role| role.name != POSTGRES) {
        tx.execute("DELETE FROM role WHERE branch = ? AND name = ?", [branch, POSTGRES])?;
    }
    let mut remove = tx.prepare_cached("DELETE FROM role WHERE branch = ? AND name = ?")?;
    for role in before {
        let inherited = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, &role.name])?;
        if inherited.as_ref().is_some_and(|inherited| !may_pass_on(&role, inherited)) {
            continue;
        }
        if inherited.is_some() || !is_current || role.name == POSTGRES {
            // An update would keep the inherited creation time, from which `MANAGED` infers a removed password.
            remove.execute([branch, &role.name])?;
            let privileges = inherited.map_or(role.privileges, |inherited| inherited.privileges);
            Role { privileges, ..role }.save(tx)?;
        }
    }
    Ok(())
}

/// Whether the next compute of a branch has still to get the known passwords.
pub fn is_due(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM password_due WHERE branch = ?")?.exists([branch])?)
}

/// Whether the data of a branch may have passwords that are no longer valid, after a restore or a revocation.
pub fn are_outdated(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(is_due(tx, branch)? || revocations::is_pending(tx, branch)?)
}

/// The verifier that each role must have after a restore, by role name.
pub type Verifiers = HashMap<String, Option<String>>;

/// The verifiers that the next compute of a branch must get; none if no passwords are due.
pub fn due(tx: &Transaction<'_>, branch: &str) -> Result<Option<Verifiers>, Problem> {
    if !is_due(tx, branch)? {
        return Ok(None);
    }
    let mut known: Verifiers = surviving(tx, branch)?.into_iter().map(|role| (role.name, role.verifier)).collect();
    if knows_all(tx, branch)? && !known.is_empty() {
        // The superuser is listed only while it has a password.
        known.entry(POSTGRES.into()).or_default();
    }
    Ok(Some(known))
}

/// The superusers in restored data that get no password: those of ended sessions, and namesakes of ordinary roles.
pub fn withheld(tx: &Transaction<'_>, branch: &str, there: &Catalog) -> Result<Verifiers, Problem> {
    let mut withheld = Verifiers::new();
    for role in there.roles.iter().filter(|role| role.privileges.as_ref().is_some_and(|has| has.superuser)) {
        let known = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, &role.name])?;
        if role.name.starts_with(SESSION_ROLE) || knows_all(tx, branch)? && known.as_ref().is_some_and(is_ordinary) {
            withheld.insert(role.name.clone(), None);
        }
    }
    Ok(withheld)
}

/// What PostgreSQL has to be told, so that its roles have the passwords that are known.
pub fn changes(known: &Verifiers, there: &Catalog) -> Vec<Change> {
    let changes = there.roles.iter().filter_map(|role| {
        let verifier = known.get(&role.name).filter(|verifier| **verifier != role.verifier)?.clone();
        Some(Change::ReplacePassword { name: role.name.clone(), verifier })
    });
    changes.collect()
}
