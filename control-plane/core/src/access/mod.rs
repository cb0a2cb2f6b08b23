//! What the caller's key may do. The API's gate refuses what a route's description forbids; the checks here depend on
//! the thing that is meant.

pub mod audit_log;
pub(crate) mod bootstrap_keys;
pub mod ended_keys;
pub(crate) mod superusers;

use std::collections::HashSet;

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Endpoint, Record,
    caller::{caller_name, key},
    problem::Problem,
};
use ogel_api::v2::{KeyScope, NOT_OWN_BRANCH, Right};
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
    check_creator(branch)?;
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

/// Whether the caller has an on-call key.
pub fn is_on_call() -> bool {
    key().is_some_and(|key| key.scope == KeyScope::OnCall)
}

/// Whether the caller's key is limited to the branches that it created.
pub fn has_only_own_branches() -> bool {
    key().is_some_and(|key| key.own_branches)
}

/// Refuses such a key a branch that it did not create. The branch may be a deleted one.
pub fn check_creator(branch: &Branch) -> Result<(), Problem> {
    match key().filter(|key| key.own_branches && branch.created_by_key != Some(key.id)) {
        None => Ok(()),
        Some(key) => Err(Problem::new(
            StatusCode::FORBIDDEN,
            NOT_OWN_BRANCH,
            format!(
                "key {:?} can use only the branches that it created; hint: run `ogel branch create NAME -p {}`",
                key.name, branch.project
            ),
        )),
    }
}

/// As [`check_creator`], but the key also loses a branch that has become protected or the default.
pub fn check_own(tx: &Transaction<'_>, branch: &Branch) -> Result<(), Problem> {
    if has_only_own_branches() { check_branch(tx, branch) } else { Ok(()) }
}

/// Refuses a branch that the caller may not copy. Every key may copy the default branch.
pub fn check_source(tx: &Transaction<'_>, branch: &Branch) -> Result<(), Problem> {
    if branch.is_default { Ok(()) } else { check_own(tx, branch) }
}

/// Whether lists show a branch to the caller.
pub fn sees_branch(branch: &Branch) -> bool {
    branch.is_default || check_creator(branch).is_ok()
}

/// The branches of a project that lists show to the caller, in order of creation.
pub fn visible_branches(tx: &Transaction<'_>, project: &str) -> Result<Vec<Branch>, Problem> {
    let all = Branch::all(tx, "SELECT * FROM branch WHERE project = ? ORDER BY rowid", [project])?;
    Ok(all.into_iter().filter(sees_branch).collect())
}

/// The endpoints of those branches, in order of creation.
pub fn visible_endpoints(tx: &Transaction<'_>, project: &str) -> Result<Vec<Endpoint>, Problem> {
    let branches: HashSet<_> = visible_branches(tx, project)?.into_iter().map(|branch| branch.id).collect();
    let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?) ORDER BY rowid";
    Ok(Endpoint::all(tx, query, [project])?
        .into_iter()
        .filter(|endpoint| branches.contains(&endpoint.branch))
        .collect())
}
