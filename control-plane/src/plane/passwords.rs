//! Passwords outlive a restore. The data of a branch may have those of an earlier moment; people and programs have the ones that are known here.

use std::time::Duration;

use ogel_api::{
    catalog::{Catalog, Change},
    doors::DoorAction,
};
use rusqlite::Transaction;
use tokio::time::timeout;

use super::Plane;
use crate::{
    problem::Problem,
    store::{Endpoint, Record, Role},
};

/// A branch is made, or reset, although a door does not wake within this time.
const WAKE_PATIENCE: Duration = Duration::from_secs(10);

/// The next compute of a branch gets the passwords that are known. A local one has those of its data, but for the ones that were set here: they open the
/// proxy's port.
pub fn keep(tx: &Transaction<'_>, branch: &str, is_local: bool) -> Result<(), Problem> {
    let insert = "INSERT OR IGNORE INTO password_due (branch)
                  SELECT ?1 WHERE NOT ?2 OR EXISTS (SELECT 1 FROM role WHERE branch = ?1 AND password IS NOT NULL)";
    tx.execute(insert, (branch, is_local))?;
    Ok(())
}

/// Whether the next compute of a branch has still to get them.
pub fn is_due(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM password_due WHERE branch = ?")?.exists([branch])?)
}

/// What PostgreSQL has to be told, so that its roles have the passwords that are known.
pub(super) fn changes(known: &[Role], there: &Catalog) -> Vec<Change> {
    let changes = there.roles.iter().filter_map(|role| {
        let known = known.iter().find(|known| known.name == role.name)?;
        let verifier = known.verifier.clone().filter(|verifier| role.verifier.as_ref() != Some(verifier))?;
        Some(Change::SetPassword { name: role.name.clone(), verifier })
    });
    changes.collect()
}

impl Plane {
    /// Has catalog and PostgreSQL agree on a branch's passwords now: those that are due are given, those that SQL has set are learnt. A door falls
    /// asleep and wakes without telling anybody, so it is woken for that where a password of it is known. The caller has the project's turn.
    pub(super) async fn settle_passwords(&self, project: &str, branch: &str) -> Result<(), Problem> {
        if self.is_local(project) {
            self.catch_up(project).await?;
            let id = branch.to_owned();
            let query = "SELECT * FROM endpoint WHERE branch = ?1 AND NOT (is_read_only OR is_awake OR is_off)
                         AND EXISTS (SELECT 1 FROM role WHERE branch = ?1 AND password IS NOT NULL)";
            if let Some(door) = self.store.with(move |tx| Endpoint::one(tx, query, [id])).await? {
                let wake = self.order_door(project, &door, DoorAction::Start, "its passwords were looked at");
                if !matches!(timeout(WAKE_PATIENCE, wake).await, Ok(Ok(_))) {
                    // A reset starts a door again that is to run, and would fail with that start.
                    let sleep = self.order_door(project, &door, DoorAction::Sleep, "it did not start");
                    let _its_host_may_be_away = timeout(WAKE_PATIENCE, sleep).await;
                }
            }
        }
        self.refresh_for_copy(project, branch).await
    }

    /// Gives a compute that has just started the passwords that are known, if its branch was restored since the last one. Returns what it has then.
    pub(super) async fn give_passwords(&self, branch: &str, endpoint: &str) -> Result<Option<Catalog>, Problem> {
        let id = branch.to_owned();
        let found = self.store.with(move |tx| {
            let is_due = is_due(tx, &id)?;
            Ok(if is_due { Some(Role::all(tx, "SELECT * FROM role WHERE branch = ?", [&id])?) } else { None })
        });
        let Some(mut known) = found.await? else { return Ok(None) };
        if self.hosts.is_door(endpoint) {
            known.retain(|role| role.password.is_some());
        }
        let there = self.hosts.catalog(endpoint).await?;
        let changes = changes(&known, &there);
        let there = if changes.is_empty() { there } else { self.hosts.change(endpoint, changes).await? };
        let id = branch.to_owned();
        let done = self.store.with_late_copy(move |tx| {
            tx.execute("DELETE FROM password_due WHERE branch = ?", [id])?;
            Ok(())
        });
        done.await.map(|()| Some(there))
    }
}
