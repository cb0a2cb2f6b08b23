//! Applies a branch's pending [`revocations`] to its running primary.

use std::sync::Arc;

use control_plane_catalog::{
    Record, Role, Store, lost_role_changes,
    problem::Problem,
    revocations::{self, Pending},
};
use ogel_api::catalog::{self, Authority, Catalog, Change};

use crate::{hosts::Hosts, projects::locks::ProjectLocks};

pub struct Revoker {
    store: Store,
    hosts: Arc<Hosts>,
    /// By branch. A login applies revocations without the project's lock.
    locks: Arc<ProjectLocks>,
}

impl Revoker {
    pub fn new(store: &Store, hosts: &Arc<Hosts>) -> Self {
        Self { store: store.clone(), hosts: hosts.clone(), locks: Arc::default() }
    }

    /// Returns the compute's roles and databases afterwards, unless nothing was pending.
    pub async fn apply(&self, branch: &str, endpoint: &str) -> Result<Option<Catalog>, Problem> {
        if self.pending(branch).await?.is_empty() {
            return Ok(None);
        }
        let _guard = self.locks.take(branch).await;
        let (pending, mut catalog) = (self.pending(branch).await?, self.hosts.catalog(endpoint).await?);
        for (revocation, known) in pending {
            let mut change = None;
            if let Some(found) = catalog.roles.iter().find(|role| role.name == revocation.role) {
                let is_removed = must_remove(&revocation, known.as_ref(), found);
                if let Some(changed) = self.revoke(endpoint, &revocation, known, found).await? {
                    catalog = changed;
                    change = Some(match is_removed {
                        true => lost_role_changes::Change::Removal,
                        false => lost_role_changes::Change::Password,
                    });
                }
            }
            let id = branch.to_owned();
            self.store.with_late_copy(move |tx| revocations::finish(tx, &id, &revocation, change)).await?;
        }
        self.locks.forget(branch);
        Ok(Some(catalog))
    }

    /// Each pending revocation, with the role as the catalog has it.
    async fn pending(&self, branch: &str) -> Result<Vec<(Pending, Option<Role>)>, Problem> {
        let (branch, query) = (branch.to_owned(), "SELECT * FROM role WHERE branch = ? AND name = ?");
        let found = self.store.with_late_copy(move |tx| {
            let with_role = |one: Pending| Role::one(tx, query, [&branch, &one.role]).map(|role| (one, role));
            revocations::pending(tx, &branch)?.into_iter().map(with_role).collect()
        });
        found.await
    }

    async fn revoke(
        &self,
        endpoint: &str,
        revocation: &Pending,
        known: Option<Role>,
        found: &catalog::Role,
    ) -> Result<Option<Catalog>, Problem> {
        let change = |change| self.hosts.change_as(Authority::Superuser, endpoint, vec![change]);
        let (name, has) = (found.name.clone(), found.privileges.as_ref());
        if must_remove(revocation, known.as_ref(), found) {
            let disabled = change(Change::disable_role(name.clone())).await?;
            if disabled.roles.iter().all(|role| role.name != name) {
                return Ok(Some(disabled));
            }
            // A role whose objects cannot be transferred stays disabled, and is listed as such.
            return Ok(Some(change(Change::DropRole { name }).await.unwrap_or(disabled)));
        }
        // The password of an ordinary role must not authenticate a superuser of the same name.
        let is_allowed = |known: &Role| {
            has.is_none_or(|has| !has.superuser)
                || known.is_superuser() && (revocation.is_superuser || known.verifier == found.verifier)
        };
        match known.filter(is_allowed).and_then(|known| known.verifier) {
            verifier if verifier == found.verifier => Ok(None),
            verifier => change(Change::ReplacePassword { name, verifier }).await.map(Some),
        }
    }
}

fn must_remove(revocation: &Pending, known: Option<&Role>, found: &catalog::Role) -> bool {
    let has_regained_login = |known: &Role| {
        known.privileges.as_ref().zip(found.privileges.as_ref()).is_some_and(|(known, has)| has.login && !known.login)
    };
    revocation.is_removal && known.is_none_or(has_regained_login)
}
