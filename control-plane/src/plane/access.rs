//! Who asks, and what that key may do. The API refuses what a route's description forbids; here is what depends on the thing that is meant.

use std::sync::Arc;

use ogel_api::v2::Right;
use rusqlite::Transaction;

use super::{Plane, branches::past::Kept, local::POSTGRES, project};
use crate::{
    problem::Problem,
    store::{ApiKey, Branch, Record, Role},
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

/// Refuses a key with limits a setting of PostgreSQL that leads out of its projects. `name` is in small letters.
pub fn check_setting(name: &str) -> Result<(), Problem> {
    match key().filter(|key| !key.opens_everything() && reaches_host(name)) {
        None => Ok(()),
        Some(key) => Err(Problem::forbidden(format!(
            "key {:?} has limits, and may not set {name:?}, which can reach programs or files of the host: leave it out, or take a key without limits",
            key.name
        ))),
    }
}

/// Whether a setting names a program, a library or a file, or lifts a guard of PostgreSQL. Nothing is known of those of extensions, which have a dot.
fn reaches_host(name: &str) -> bool {
    const BEGINNINGS: [&str; 4] = ["allow_", "include", "krb_", "ssl"];
    const ENDS: [&str; 7] = ["_command", "dir", "_directory", "_file", "_libraries", "_library", "_provider"];
    !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
        || BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
        || ENDS.iter().any(|end| name.ends_with(end))
}

impl Plane {
    /// Refuses a key that may not write a compute of a project whose owner is a superuser. That role runs programs on the host, whichever copy it is
    /// given, and reaches the branch itself from there (H42).
    pub(super) async fn check_may_look(&self, id: String) -> Result<(), Problem> {
        let found = self.store.with(move |tx| {
            // One that the settings have named once has that role still. In others it has no password, and is not listed.
            let query =
                "SELECT role.* FROM role JOIN branch ON branch.id = role.branch WHERE project = ? AND role.name = ?";
            Ok((project(tx, &id)?, Role::one(tx, query, [id.as_str(), POSTGRES])?))
        });
        let (project, superuser) = found.await?;
        let with_superuser = [self.local_tenant(), self.config.main.timeline.map(|main| main.0)];
        match superuser.is_some() || with_superuser.contains(&Some(project.tenant)) {
            true => check(Right::Write, &format!("run SQL in project {}, whose owner is a superuser", project.name)),
            false => Ok(()),
        }
    }
}
