//! Who asks, and what that key may do. The API refuses what a route's description forbids; here is what depends on the thing that is meant.

use std::sync::Arc;

use ogel_api::v2::Right;
use rusqlite::Transaction;

use super::{Plane, branches::past::Kept};
use crate::{
    problem::Problem,
    store::{ApiKey, Branch, Project, Record},
};

tokio::task_local! {
    /// The key that a request has shown. The control plane itself has none, nor has a console that needs no login: both may do everything.
    pub static ASKER: Option<Arc<ApiKey>>;
}

/// The key for which work is being done. On the catalog's thread, whose work that is.
pub fn key() -> Option<Arc<ApiKey>> {
    ASKER.try_with(Clone::clone).ok().flatten()
}

/// The name of that key.
pub fn asker() -> Option<String> {
    key().map(|key| key.name.clone())
}

/// Whether whoever asks has a right.
pub fn has(right: Right) -> bool {
    key().is_none_or(|key| key.right >= right)
}

/// Refuses whoever lacks a right. `deed` ends the sentence "the key may not …".
pub fn check(right: Right, deed: &str) -> Result<(), Problem> {
    match key().filter(|key| key.right < right) {
        None => Ok(()),
        Some(key) => Err(Problem::forbidden(format!(
            "key {:?} has the right `{}`, and may not {deed}: take a key with the right `{right}`",
            key.name, key.right
        ))),
    }
}

/// Whether whoever asks may know of a project.
pub fn sees(project: &str) -> bool {
    key().is_none_or(|key| key.projects.as_ref().is_none_or(|ids| ids.iter().any(|id| id == project)))
}

/// Refuses whoever may not know of a project, in the same words whether it is there or not.
pub fn check_project(project: &str) -> Result<(), Problem> {
    match asker().filter(|_| !sees(project)) {
        None => Ok(()),
        Some(name) => {
            Err(Problem::forbidden(format!("key {name:?} does not open project {project}: take another one")))
        }
    }
}

/// For queries, as `(?1 IS NULL OR id IN (SELECT value FROM json_each(?1)))`: the projects that whoever asks may know of, unless that is all.
pub fn seen_projects() -> Option<String> {
    key()?.projects.as_ref().map(|ids| serde_json::json!(ids).to_string())
}

/// Refuses a key that is only good for branches a change of the default branch, of a protected one, or of a state that such a one had.
pub fn check_branch(tx: &Transaction<'_>, branch: &Branch) -> Result<(), Problem> {
    let owner = Kept::of(tx, &branch.id)?.and_then(|kept| kept.from);
    let owner = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [owner])?;
    match [branch].into_iter().chain(&owner).find(|one| one.is_default || one.is_protected) {
        Some(guarded) => {
            let what = if guarded.is_default { "the default branch" } else { "the protected branch" };
            check(Right::Write, &format!("change {what} {}, or what it was before a reset", guarded.name))
        }
        None => Ok(()),
    }
}

impl Plane {
    /// Refuses a key that may not write a compute of a project whose owner is a superuser. That role runs programs on the host, whichever copy it is
    /// given, and reaches the branch itself from there (H42).
    pub(super) fn check_may_look(&self, project: &Project) -> Result<(), Problem> {
        let with_superuser = [self.local_tenant(), self.config.main.timeline.map(|main| main.0)];
        match with_superuser.contains(&Some(project.tenant)) {
            true => check(Right::Write, &format!("run SQL in project {}, whose owner is a superuser", project.name)),
            false => Ok(()),
        }
    }
}
