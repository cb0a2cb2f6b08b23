//! What the caller's key may do. The API's gate refuses what a route's description forbids; the checks here depend on
//! the thing that is meant.

pub(crate) mod bootstrap_keys;
pub(crate) mod superusers;

use control_plane_catalog::{
    Branch, Record,
    caller::{caller_name, key},
    problem::Problem,
};
use ogel_api::v2::Right;
use rusqlite::Transaction;

use crate::branches::lineage::Kept;

pub fn has(right: Right) -> bool {
    key().is_none_or(|key| key.right >= right)
}

/// Whether the request has every right in every project.
pub fn is_unlimited() -> bool {
    key().is_none_or(|key| key.opens_everything())
}

/// Refuses a restricted key. `action` completes "the key may not …".
pub fn check_unlimited(action: &str) -> Result<(), Problem> {
    match caller_name().filter(|_| !is_unlimited()) {
        None => Ok(()),
        Some(name) => Err(Problem::forbidden(format!(
            "key {name:?} is restricted, and may not {action}; hint: use a key with the level `all` for all projects"
        ))),
    }
}

/// Refuses an caller who lacks a right. `deed` ends the sentence "the key may not …".
pub fn check(right: Right, deed: &str) -> Result<(), Problem> {
    match key().filter(|key| key.right < right) {
        None => Ok(()),
        Some(key) => Err(Problem::forbidden(format!(
            "key {:?} has the permission level `{}`, and may not {deed}; hint: use a key with the level `{right}`",
            key.name, key.right
        ))),
    }
}

/// Whether the caller may know of a project.
pub fn sees(project: &str) -> bool {
    key().is_none_or(|key| key.projects.as_ref().is_none_or(|ids| ids.iter().any(|id| id == project)))
}

/// Refuses whoever may not know of a project, in the same words whether it is there or not.
pub fn check_project(project: &str) -> Result<(), Problem> {
    match caller_name().filter(|_| !sees(project)) {
        None => Ok(()),
        Some(name) => Err(Problem::forbidden(format!(
            "key {name:?} has no access to project {project}; hint: use a key for that project"
        ))),
    }
}

/// Refuses a key that is only good for branches a change of the default branch, of a protected one, or of a state that
/// such a one had.
pub fn check_branch(tx: &Transaction<'_>, branch: &Branch) -> Result<(), Problem> {
    let owner = Kept::of(tx, &branch.id)?.and_then(|kept| kept.from);
    let owner = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [owner])?;
    match [branch].into_iter().chain(&owner).find(|one| one.is_default || one.is_protected) {
        Some(guarded) => {
            let what = if guarded.is_default { "the default branch" } else { "the protected branch" };
            check(Right::Write, &format!("change {what} {} or a branch preserved by its resets", guarded.name))
        }
        None => Ok(()),
    }
}
