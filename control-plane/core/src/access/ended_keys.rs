//! Ends the access of a revoked or expired key to the branches that it was limited to.
//!
//! Each branch is stopped, which ends its sessions, and gets new passwords. Its data stays.

use std::sync::Arc;

use control_plane_catalog::{Branch, Record, Store, find, problem::Problem, secrets::Vault};
use futures::future::join_all;
use jiff::Timestamp;
use rusqlite::Transaction;

use crate::{
    Core, endpoints::Endpoints, jobs::runner::BackgroundJob, projects::locks::ProjectLocks,
    roles::own_passwords::Replacement,
};

/// The `created_by_key` of a branch whose key has ended, until the branch has new passwords.
const ENDED: i64 = -1;

/// Hands the live and deleted branches of a key with `own_branches` to [`EndedKeys`]. Applications can depend on a
/// protected or default branch, so that stays as it is.
pub fn mark_branches(tx: &Transaction<'_>, key: i64) -> Result<(), Problem> {
    for table in ["branch", "deleted_branch"] {
        let update = format!(
            "UPDATE {table} SET created_by_key = iif(is_protected OR is_default, NULL, ?1) WHERE created_by_key = ?2"
        );
        tx.execute(&update, [ENDED, key])?;
    }
    Ok(())
}

pub struct EndedKeys {
    store: Store,
    vault: Arc<Vault>,
    locks: Arc<ProjectLocks>,
    endpoints: Arc<Endpoints>,
}

impl EndedKeys {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            vault: core.vault.clone(),
            locks: core.locks.clone(),
            endpoints: core.endpoints.clone(),
        }
    }

    /// A deleted branch follows when it is undeleted.
    pub async fn lock_out(&self) -> Result<(), Problem> {
        let found = self.store.with_late_copy(|tx| {
            let query = "SELECT id FROM api_key
                         WHERE own_branches AND expires_at <= ? AND +id IN (SELECT created_by_key FROM branch)";
            let mut expired = tx.prepare_cached(query)?;
            let keys = expired.query_map([Timestamp::now().as_microsecond()], |row| row.get(0))?;
            for key in keys.collect::<Result<Vec<i64>, _>>()? {
                mark_branches(tx, key)?;
            }
            Branch::all(tx, "SELECT * FROM branch WHERE created_by_key = ?", [ENDED])
        });
        let branches = found.await?;
        join_all(branches.iter().map(|branch| self.lock_out_of(branch))).await.into_iter().collect()
    }

    async fn lock_out_of(&self, branch: &Branch) -> Result<(), Problem> {
        let id = branch.id.clone();
        let needs_stop = self.store.with(move |tx| Ok(is_marked(tx, &id)? && find::writer_of(tx, &id)?.is_some()));
        if needs_stop.await? {
            self.endpoints.switch_off(&branch.project, &branch.id, false).await.map_err(|problem| Problem {
                message: format!("branch {} of project {}: {}", branch.name, branch.project, problem.message),
                ..problem
            })?;
        }
        let _guard = self.locks.take(&branch.project).await;
        let (id, replacement) = (branch.id.clone(), Replacement::renew(&self.store, &self.vault, &branch.id).await?);
        let replaced = self.store.with(move |tx| {
            // The revocation and the job can both get here.
            if is_marked(tx, &id)? {
                replacement.apply(tx, &id)?;
                tx.execute("UPDATE branch SET created_by_key = NULL WHERE id = ?", [&id])?;
            }
            Ok(())
        });
        replaced.await
    }
}

fn is_marked(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM branch WHERE id = ? AND created_by_key = ?")?.exists((branch, ENDED))?)
}

impl BackgroundJob for EndedKeys {
    const NAME: &'static str = "own_branches";
    const FAILURE: &'static str = "could not end the access of a revoked or expired API key to its branches";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.lock_out().await
    }
}
