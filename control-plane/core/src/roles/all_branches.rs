//! Removes a role, or replaces its password, on all branches of a project. See [`revocations`].

use std::collections::HashMap;

use control_plane_catalog::{
    Branch, Record, Role, default_roles,
    deleted::Deletion,
    find,
    problem::Problem,
    revocations,
    roles::{self, POSTGRES},
    secrets::{self, Vault},
};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::{
    catalog::Authority,
    roles::{RevocationState, RevokedOnBranch, RevokedRole},
};

use super::Roles;

const CONCURRENT_BRANCHES: usize = 4;

/// The branches that cannot wait for the control plane to start their primary: clients may be connected, or can
/// connect to a direct port.
const IN_USE: &str = "SELECT * FROM branch WHERE project = ?
    AND EXISTS (SELECT 1 FROM endpoint WHERE branch = branch.id AND NOT is_read_only AND NOT is_off)
    AND EXISTS (SELECT 1 FROM endpoint WHERE branch = branch.id AND (is_awake OR direct_port IS NOT NULL))";

/// Branches share a new password only if they shared the old one, so that a test branch never gets production's. A
/// role without a password gets one only on the `requested` branch.
fn with_new_passwords(vault: &Vault, copies: Vec<(Role, bool)>, requested: Option<&String>) -> Vec<Role> {
    let mut generated = HashMap::new();
    let replace = |(role, is_own): (Role, bool)| {
        let new = generated.entry((role.verifier.clone(), is_own.then(|| role.branch.clone()))).or_insert_with(|| {
            let password = secrets::password();
            (secrets::verifier(&password), vault.close(&password))
        });
        Role { verifier: Some(new.0.clone()), password: Some(new.1.clone()), ..role }
    };
    copies
        .into_iter()
        .filter(|(role, _)| role.verifier.is_some() || Some(&role.branch) == requested)
        .map(replace)
        .collect()
}

impl Roles {
    pub async fn remove_everywhere(&self, project: &str, name: &str) -> Result<RevokedRole, Problem> {
        let _guard = self.locks.take(project).await;
        let branches: HashMap<_, _> =
            self.copies_of(project, name).await?.into_iter().map(|(role, _)| (role.branch, role.name)).collect();
        let (id, role, names) = (project.to_owned(), name.to_owned(), branches.clone());
        let removed = self.store.with(move |tx| {
            let branch = find::default_branch(tx, &id)?.id;
            let there = names.get(&branch).unwrap_or(&role);
            default_roles::check_removable(tx, &branch, there)?;
            let database = find::first_database(tx, &branch)?;
            let is_built_in = role == POSTGRES || names.values().any(|name| name == POSTGRES);
            if is_built_in || database.is_some_and(|database| database.owner == *there) {
                return Err(Problem::rule(format!(
                    "cannot remove role {role}, which is built in or owns the project's first database; hint: replace \
                     its password instead"
                )));
            }
            if names.is_empty() && !revocations::exists(tx, &id, Some(&role))? {
                return Err(Problem::not_found("role", &role));
            }
            revocations::remove(tx, &id, &role)
        });
        removed.await?;
        self.apply_and_report(project, name, branches, None).await
    }

    /// The result has the new password of `branch`.
    pub async fn replace_password_everywhere(&self, branch: Branch, name: &str) -> Result<RevokedRole, Problem> {
        let _guard = self.locks.take(&branch.project).await;
        let copies = self.copies_of(&branch.project, name).await?;
        let (of, role) = (branch.clone(), name.to_owned());
        self.store.with(move |tx| revocations::check_not_disabled(tx, &of.project, &of.id, &role)).await?;
        let copies = self.with_new_passwords(copies, Some(branch.id.clone())).await?;
        let requested = copies.iter().find(|role| role.branch == branch.id && role.name == name);
        let password = requested.and_then(|role| self.vault.reveal(role.password.as_ref()?));
        let password = password.ok_or_else(|| Problem::not_found("role", name))?;
        let branches = copies.iter().map(|role| (role.branch.clone(), role.name.clone())).collect();
        let (project, role) = (branch.project.clone(), name.to_owned());
        self.store.with(move |tx| revocations::replace_passwords(tx, &project, &role, &copies)).await?;
        self.apply_and_report(&branch.project, name, branches, Some(password)).await
    }

    /// Replaces a password on the live and deleted branches that have it, and keeps a reset from restoring it. The
    /// project can be deleted. Returns the error of a running compute that could not be changed.
    pub async fn replace_one_password(
        &self,
        project: &str,
        name: &str,
        verifier: &str,
    ) -> Result<Option<String>, Problem> {
        let _guard = self.locks.take(project).await;
        let (id, role) = (project.to_owned(), name.to_owned());
        let deleted = self
            .store
            .with(move |tx| Deletion::find(tx, &id, &id)?.map(|_| revocations::copies_of(tx, &id, &role)).transpose());
        let mut copies = match deleted.await? {
            Some(copies) => copies,
            None => self.copies_of(project, name).await?,
        };
        copies.retain(|(role, _)| role.verifier.as_deref() == Some(verifier));
        let copies = self.with_new_passwords(copies, None).await?;
        let (id, role) = (project.to_owned(), name.to_owned());
        self.store.with(move |tx| revocations::replace_passwords(tx, &id, &role, &copies)).await?;
        let Some((id, error)) = self.synchronize_all(project).await?.into_iter().min() else { return Ok(None) };
        let project = project.to_owned();
        let branch = self.store.with(move |tx| find::branch(tx, &project, &id)).await?;
        Ok(Some(format!("branch {}: {error}", branch.name)))
    }

    async fn with_new_passwords(
        &self,
        copies: Vec<(Role, bool)>,
        requested: Option<String>,
    ) -> Result<Vec<Role>, Problem> {
        let vault = self.vault.clone();
        // Deriving a verifier is slow by design.
        ogel_service::task::spawn_blocking(move || with_new_passwords(&vault, copies, requested.as_ref()))
            .await
            .map_err(Problem::internal)
    }

    /// The current [`revocations::copies_of`] a role, if the caller may change them.
    async fn copies_of(&self, project: &str, name: &str) -> Result<Vec<(Role, bool)>, Problem> {
        let authority = self.superusers.authority(project).await?;
        let _the_second_pass_reports_errors = self.synchronize_all(project).await?;
        let (project, role) = (project.to_owned(), name.to_owned());
        let copies = self.store.with(move |tx| revocations::copies_of(tx, &project, &role)).await?;
        if authority == Authority::Owner && copies.iter().any(|(role, _)| role.is_superuser()) {
            return Err(Problem::rule(format!(
                "cannot change role {name}, which is a superuser on a branch; hint: use a role of the project"
            )));
        }
        Ok(copies)
    }

    /// Applies pending revocations to the branches in use, and reads their roles. Returns the errors by branch ID.
    async fn synchronize_all(&self, project: &str) -> Result<HashMap<String, String>, Problem> {
        let id = project.to_owned();
        let branches = self.store.with(move |tx| Branch::all(tx, IN_USE, [id])).await?;
        let results = stream::iter(branches).map(|branch| async move {
            let message = self.synchronize(&branch).await.err()?.message;
            self.known_roles.record_failure(&branch.id, &message);
            Some((branch.id, message))
        });
        Ok(results.buffer_unordered(CONCURRENT_BRANCHES).filter_map(std::future::ready).collect().await)
    }

    async fn synchronize(&self, branch: &Branch) -> Result<(), Problem> {
        let (Branch { id, .. }, endpoint) = self.starter.wake_writer(&branch.project, &branch.id).await?;
        self.known_roles.give_passwords(&id, &endpoint.id).await?;
        let catalog = self.hosts.catalog(&endpoint.id).await?;
        self.followers.until_replicas_have(&id, &catalog).await?;
        self.store.with(move |tx| roles::enter(tx, &id, &catalog, Timestamp::now())).await
    }

    /// `affected` has the role's name by branch ID. Without a `password`, the role was removed.
    async fn apply_and_report(
        &self,
        project: &str,
        name: &str,
        affected: HashMap<String, String>,
        password: Option<String>,
    ) -> Result<RevokedRole, Problem> {
        let mut errors = self.synchronize_all(project).await?;
        let (project, name) = (project.to_owned(), name.to_owned());
        let report = self.store.with(move |tx| {
            let mut branches = Vec::new();
            for branch in Branch::all(tx, "SELECT * FROM branch WHERE project = ? ORDER BY rowid", [project])? {
                let there = affected.get(&branch.id);
                let state = if revocations::is_pending(tx, &branch.id)? {
                    RevocationState::Pending
                } else if password.is_none() && find::role(tx, &branch.id, there.unwrap_or(&name)).is_ok() {
                    RevocationState::Disabled
                } else {
                    RevocationState::Applied
                };
                let error = errors.remove(&branch.id);
                if error.is_some() || there.is_some() {
                    branches.push(RevokedOnBranch { branch: branch.name, state, error });
                }
            }
            Ok(RevokedRole { name, password, branches })
        });
        report.await
    }
}
