//! Branches that do not share passwords with their parent. A `branches` key may use such a branch if it is also
//! *redacted*, and so has none of the parent's credentials for other systems (H42).
//!
//! - The transaction that copies roles to or from such a branch also replaces their passwords ([`Replacement`]).
//! - The new passwords reach PostgreSQL only after the inherited credentials are removed ([`remove_inherited`]). Until
//!   then, they open no compute of the branch.

use std::{collections::HashMap, sync::Arc};

use control_plane_catalog::{
    Branch, Record, Role, Store,
    imports::StoredImport,
    passwords,
    problem::Problem,
    roles::POSTGRES,
    secrets::{self, Vault},
};
use jiff::Timestamp;
use ogel_api::{
    catalog::{Authority, Catalog, Change},
    v2::Right,
};
use ogel_service::http::ErrorCode;
use rusqlite::Transaction;

use crate::{
    access::{self, superusers::Superusers},
    hosts::Hosts,
};

/// Decides whether a new child of `parent` has its own passwords, and whether it then keeps the stored credentials.
/// `wanted` is the request's field `own_passwords`.
pub fn choose(tx: &Transaction<'_>, parent: &Branch, wanted: Option<bool>) -> Result<(bool, bool), Problem> {
    // Until its first start, a branch's data has the inherited credentials. A child that shared its passwords would
    // keep those credentials, and so reveal them to anyone who knows the passwords.
    let is_limited = !access::has(Right::Write);
    let must_redact = access::has_only_own_branches() || parent.is_redacted() || parent.has_own_passwords && is_limited;
    match wanted {
        Some(false) if must_redact => {
            let cause = if parent.is_redacted() { "it was created with --own-passwords" } else { "the key is limited" };
            return Err(Problem::rule(format!(
                "cannot give a new branch the passwords of branch {}, because {cause}; hint: omit --parent-passwords \
                 or own_passwords, and update an earlier release of ogel, which always sends that field",
                parent.name
            )));
        }
        // The child must be isolated from the branches that its parent is isolated from.
        Some(false) => return Ok((parent.has_own_passwords, parent.has_own_passwords)),
        Some(true) => return Ok((true, false)),
        None => {}
    }
    // A key below `write` could not use the branch otherwise.
    if must_redact || is_limited {
        return Ok((true, false));
    }
    // Replacing passwords starts a branch with a direct port, which is needless while no role has one.
    let mut with_password = tx.prepare_cached("SELECT 1 FROM role WHERE branch = ? AND verifier IS NOT NULL")?;
    let own = passwords::knows_all(tx, &parent.id)? || with_password.exists([&parent.id])?;
    Ok((own, own))
}

/// The passwords that a branch gets instead of the inherited ones. `None` keeps the inherited ones.
#[derive(Default)]
pub struct Replacement(Option<Vec<Role>>);

impl Replacement {
    /// For a `target` that is about to inherit the roles of `source`. Roles that the target already has keep their
    /// passwords. The others get new ones if the target has its own passwords, and none otherwise. Only the branch of
    /// an import gives its parent those roles with their passwords.
    pub async fn prepare(store: &Store, vault: &Arc<Vault>, source: &Branch, target: &Branch) -> Result<Self, Problem> {
        if source.id == target.id || !(source.has_own_passwords || target.has_own_passwords) {
            return Ok(Self(None));
        }
        let (source_id, target_id) = (source.id.clone(), target.id.clone());
        let query = "SELECT * FROM role WHERE branch = ?";
        let is_child = source.has_own_passwords && !source.is_default && source.parent.as_ref() == Some(&target.id);
        let found = store.with(move |tx| {
            let is_imported = is_child && StoredImport::has_filled(tx, &source_id)?;
            Ok((Role::all(tx, query, [source_id])?, Role::all(tx, query, [target_id])?, is_imported))
        });
        let (inherited, existing, is_imported) = found.await?;
        let mut existing: HashMap<_, _> = existing.into_iter().map(|role| (role.name.clone(), role)).collect();
        let (vault, generates) = (vault.clone(), target.has_own_passwords);
        Self::compute(inherited, move |role| match existing.remove(&role.name) {
            Some(own) if passwords::may_pass_on(&own, &role) => Some(own),
            None if is_imported => Some(role),
            _ if generates => with_new_password(&vault, role),
            _ => None,
        })
        .await
    }

    /// New passwords for all roles of a branch that have one.
    pub async fn renew(store: &Store, vault: &Arc<Vault>, branch: &str) -> Result<Self, Problem> {
        let (id, vault) = (branch.to_owned(), vault.clone());
        let roles = store.with(move |tx| Role::all(tx, "SELECT * FROM role WHERE branch = ?", [id])).await?;
        Self::compute(roles, move |role| with_new_password(&vault, role)).await
    }

    /// Deriving a verifier is slow by design.
    async fn compute(
        roles: Vec<Role>,
        replace: impl FnMut(Role) -> Option<Role> + Send + 'static,
    ) -> Result<Self, Problem> {
        let roles = ogel_service::task::spawn_blocking(move || roles.into_iter().filter_map(replace).collect());
        Ok(Self(Some(roles.await.map_err(Problem::internal)?)))
    }

    /// For a new `child`, which gets the passwords of its `parent` unless it has its own.
    pub async fn for_child(
        store: &Store,
        vault: &Arc<Vault>,
        parent: &Branch,
        child: &Branch,
    ) -> Result<Self, Problem> {
        if child.has_own_passwords { Self::prepare(store, vault, parent, child).await } else { Ok(Self(None)) }
    }

    /// For a `copy` that stands for its `source`, such as a restored snapshot, and so keeps its passwords. Those of a
    /// redacted branch are replaced, because a `branches` key can read the copy's even if the source is protected.
    pub async fn for_copy(store: &Store, vault: &Arc<Vault>, source: &Branch, copy: &Branch) -> Result<Self, Problem> {
        if source.is_redacted() { Self::prepare(store, vault, source, copy).await } else { Ok(Self(None)) }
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
        tx.execute("INSERT OR REPLACE INTO password_due (branch, is_exclusive) VALUES (?, 1)", [branch])?;
        Ok(())
    }
}

/// Returns none for a role without a password.
fn with_new_password(vault: &Vault, role: Role) -> Option<Role> {
    let password = role.verifier.is_some().then(secrets::password)?;
    Some(Role { verifier: Some(secrets::verifier(&password)), password: Some(vault.close(&password)), ..role })
}

/// [`Branch::is_redacted`] for the branch with this ID.
pub fn is_redacted(tx: &Transaction<'_>, branch: &str) -> Result<bool, Problem> {
    let query = "SELECT 1 FROM branch WHERE id = ? AND has_own_passwords AND NOT keeps_credentials";
    Ok(tx.prepare_cached(query)?.exists([branch])?)
}

/// Removes the inherited credentials from the compute of a branch whose passwords are due, if it has its own. Adjusts
/// `verifiers` for the roles that must have no password. Returns the compute's catalog in any case.
pub async fn remove_inherited(
    (store, hosts): (&Store, &Hosts),
    (branch, endpoint): (&str, &str),
    verifiers: &mut passwords::Verifiers,
) -> Result<Catalog, Problem> {
    let id = branch.to_owned();
    let query = "SELECT * FROM role WHERE branch = ? AND name = ?";
    let found = store.with(move |tx| {
        let marked = "SELECT 1 FROM branch JOIN project ON project.id = project WHERE branch.id = ? AND has_superuser";
        Ok((
            Branch::one(tx, "SELECT * FROM branch WHERE id = ? AND has_own_passwords", [&id])?,
            Role::one(tx, query, (&id, POSTGRES))?.is_some() || tx.prepare_cached(marked)?.exists([&id])?,
            tx.prepare_cached("SELECT 1 FROM password_due WHERE branch = ? AND is_exclusive")?.exists([&id])?,
        ))
    });
    let (branch, is_guarded, is_exclusive) = found.await?;
    let Some(branch) = branch else {
        let catalog = hosts.catalog(endpoint).await?;
        // A role that another branch had only at an earlier time must not bring its password from there.
        for role in catalog.roles.iter().filter(|role| is_exclusive && role.verifier.is_some()) {
            verifiers.entry(role.name.clone()).or_default();
        }
        return Ok(catalog);
    };
    if branch.keeps_credentials {
        return remove_stored_passwords(hosts, endpoint, verifiers).await;
    }
    let catalog = hosts.change_as(Authority::Superuser, endpoint, vec![Change::RemoveCredentials]).await?;
    // `check_access` recognizes a project with superusers only by that role or by its mark.
    if !is_guarded {
        for role in catalog.roles.iter().filter(|role| role.privileges.as_ref().is_none_or(|has| has.superuser)) {
            verifiers.remove(&role.name);
        }
    }
    Ok(catalog)
}

/// Removes only the copies of the passwords that are about to be replaced.
async fn remove_stored_passwords(
    hosts: &Hosts,
    endpoint: &str,
    verifiers: &mut passwords::Verifiers,
) -> Result<Catalog, Problem> {
    let catalog = hosts.catalog(endpoint).await?;
    let mut roles = Vec::new();
    for role in catalog.roles.iter().filter(|role| role.verifier.is_some()) {
        // A role that only the data of an earlier time has must not keep the parent's password either.
        if *verifiers.entry(role.name.clone()).or_default() != role.verifier {
            roles.push(role.name.clone());
        }
    }
    if roles.is_empty() {
        return Ok(catalog);
    }
    match hosts.change_as(Authority::Superuser, endpoint, vec![Change::RemoveStoredPasswords { roles }]).await {
        // During a rolling upgrade, the host may not know this change yet.
        Err(problem) if problem.cause == ErrorCode::Unsupported => {
            hosts.change_as(Authority::Superuser, endpoint, vec![Change::RemoveCredentials]).await
        }
        changed => changed,
    }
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
        if !branch.is_redacted() {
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
