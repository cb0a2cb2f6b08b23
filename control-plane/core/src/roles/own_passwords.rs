//! Branches that do not share passwords with their parent, so that a key with the right `branches` may use them (H42).
//!
//! - The transaction that copies roles to or from such a branch also replaces their passwords ([`Replacement`]).
//! - The new passwords reach PostgreSQL only after the inherited credentials are removed ([`remove_inherited`]). Until
//!   then, they open no compute of the branch.

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{
    Branch, Record, Role, Store,
    problem::Problem,
    roles::POSTGRES,
    secrets::{self, Vault},
};
use jiff::Timestamp;
use ogel_api::{
    catalog::{Authority, Catalog, Change},
    v2::Right,
};
use rusqlite::Transaction;

use crate::{
    access::{self, superusers::Superusers},
    hosts::Hosts,
};

/// The passwords that a branch gets instead of the inherited ones. `None` keeps the inherited ones.
#[derive(Default)]
pub struct Replacement(Option<Vec<Role>>);

impl Replacement {
    /// For a `target` that is about to inherit the roles of `source`. Roles that the target already has keep their
    /// passwords. The others get new ones if the target has its own passwords, and none otherwise.
    pub async fn prepare(store: &Store, vault: &Arc<Vault>, source: &Branch, target: &Branch) -> Result<Self, Problem> {
        if source.id == target.id || !(source.has_own_passwords || target.has_own_passwords) {
            return Ok(Self(None));
        }
        let (source_id, target_id) = (source.id.clone(), target.id.clone());
        let query = "SELECT * FROM role WHERE branch = ?";
        let found = store.with(move |tx| Ok((Role::all(tx, query, [source_id])?, Role::all(tx, query, [target_id])?)));
        let (inherited, existing) = found.await?;
        let mut existing: HashMap<_, _> = existing.into_iter().map(|role| (role.name.clone(), role)).collect();
        let (vault, generates) = (vault.clone(), target.has_own_passwords);
        let replace = move |role: Role| {
            existing.remove(&role.name).or_else(|| {
                let password = (generates && role.verifier.is_some()).then(secrets::password)?;
                Some(Role {
                    verifier: Some(secrets::verifier(&password)),
                    password: Some(vault.close(&password)),
                    ..role
                })
            })
        };
        // Deriving a verifier is slow by design.
        let roles = ogel_service::task::spawn_blocking(move || inherited.into_iter().filter_map(replace).collect());
        Ok(Self(Some(roles.await.map_err(Problem::internal)?)))
    }

    /// Must run in the transaction in which the branch inherits the roles.
    pub fn apply(&self, tx: &Transaction<'_>, branch: &str) -> Result<(), Problem> {
        let Some(roles) = &self.0 else { return Ok(()) };
        let remove = "UPDATE role SET verifier = NULL, password = NULL, updated_at = ?2 WHERE branch = ?1";
        tx.execute(remove, (branch, Timestamp::now().as_microsecond()))?;
        for role in roles {
            let update = "UPDATE role SET verifier = ?3, password = ?4 WHERE branch = ?1 AND name = ?2";
            tx.prepare_cached(update)?.execute((branch, &role.name, &role.verifier, &role.password))?;
        }
        tx.execute("INSERT OR IGNORE INTO password_due (branch) VALUES (?)", [branch])?;
        Ok(())
    }
}

pub fn is_enabled(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    Ok(tx.prepare_cached("SELECT 1 FROM branch WHERE id = ? AND has_own_passwords")?.exists([branch])?)
}

/// Removes the inherited credentials from the compute of a branch whose passwords are due, if it has its own. Removes
/// from `verifiers` the roles that must stay without a password. Returns the compute's catalog in any case.
pub async fn remove_inherited(
    (store, hosts): (&Store, &Hosts),
    (branch, endpoint): (&str, &str),
    verifiers: &mut HashMap<String, Option<String>>,
) -> Result<Catalog, Problem> {
    let id = branch.to_owned();
    let query = "SELECT * FROM role WHERE branch = ? AND name = ?";
    let found = store.with(move |tx| {
        let marked = "SELECT 1 FROM branch JOIN project ON project.id = project WHERE branch.id = ? AND has_superuser";
        Ok((
            is_enabled(tx, &id)?,
            Role::one(tx, query, (&id, POSTGRES))?.is_some() || tx.prepare_cached(marked)?.exists([&id])?,
        ))
    });
    let (true, is_guarded) = found.await? else { return hosts.catalog(endpoint).await };
    let catalog = hosts.change_as(Authority::Superuser, endpoint, vec![Change::RemoveCredentials]).await?;
    // `check_access` recognizes a project with superusers only by that role or by its mark.
    if !is_guarded {
        for role in catalog.roles.iter().filter(|role| role.privileges.as_ref().is_none_or(|has| has.superuser)) {
            verifiers.remove(&role.name);
        }
    }
    Ok(catalog)
}

/// Refuses a request whose key may not read the passwords of the branch with this ID.
pub async fn check_access(superusers: &Superusers, branch: &str) -> Result<(), Problem> {
    if access::is_unlimited() {
        return Ok(());
    }
    access::check(Right::Branches, "read passwords")?;
    let id = branch.to_owned();
    let project = superusers.store.with(move |tx| {
        let branch = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&id])?;
        let branch = branch.ok_or_else(|| Problem::not_found("branch", &id))?;
        if !branch.has_own_passwords {
            let action =
                format!("read the passwords of branch {}, which was not created with --own-passwords", branch.name);
            access::check(Right::Write, &action)?;
        }
        access::check_branch(tx, &branch).map(|()| branch.project)
    });
    let project = project.await?;
    superusers.check_marked(&project, "read passwords").await?;
    superusers.check_sql(&project).await
}
