//! Changes of roles and databases. PostgreSQL makes them, and the catalog enters what it has afterwards.

mod all_branches;
pub mod known_roles;
pub mod own_passwords;
pub(crate) mod superuser_sessions;

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Operation, Role, Store, find, operation_log,
    problem::Problem,
    roles,
    secrets::{self, Vault},
};
use jiff::Timestamp;
use ogel_api::catalog::{Authority, Change};

use self::known_roles::KnownRoles;
use crate::{
    access::{self, superusers::Superusers},
    computes::{followers::Followers, start::Starter},
    hosts::Hosts,
    projects::locks::ProjectLocks,
};

pub struct Roles {
    pub superusers: Arc<Superusers>,
    pub store: Store,
    pub vault: Arc<Vault>,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub known_roles: Arc<KnownRoles>,
    pub followers: Arc<Followers>,
    pub starter: Arc<Starter>,
}

impl Roles {
    /// Changes roles and databases of a branch; wakes its compute for that.
    pub async fn change(&self, project: &str, id: &str, changes: Vec<Change>) -> Result<(Branch, Operation), Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project).await;
        let creates_superuser = changes.iter().any(|change| matches!(change, Change::CreateSuperuser { .. }));
        let is_session = |change: &Change| {
            matches!(change, Change::OpenSuperuserSession { .. } | Change::CloseSuperuserSession { .. })
        };
        let authority = match creates_superuser || changes.iter().any(is_session) {
            true => access::check_unlimited("create a superuser").map(|()| Authority::Superuser)?,
            false => self.superusers.authority(project).await?,
        };
        let (branch, endpoint) = self.starter.wake_writer(project, id).await?;
        self.known_roles.give_passwords(&branch.id, &endpoint.id).await?;
        let given = changes.iter().filter_map(|change| match change {
            Change::CreateDatabase { name, .. } | Change::AlterDatabase { new_name: Some(name), .. } => {
                Some(name.clone())
            }
            _ => None,
        });
        let given: Vec<String> = given.collect();
        let catalog = self.hosts.change_as(authority, &endpoint.id, changes).await?;
        let (entered, changed) = (branch.clone(), catalog.clone());
        let operation = self.store.with(move |tx| {
            roles::enter(tx, &entered.id, &catalog, Timestamp::now())?;
            if creates_superuser {
                roles::mark_project(tx, &entered.id)?;
            }
            roles::named_here(tx, &entered.id, &given)?;
            operation_log::note(tx, "apply_config", &entered, Some(&endpoint.id), began_at)
        });
        let operation = operation.await?;
        self.followers.until_replicas_have(&branch.id, &changed).await?;
        Ok((branch, operation))
    }

    /// Changes a role in a way that gives it a password, which is known from then on.
    pub async fn change_with_password(
        &self,
        project: &str,
        id: &str,
        name: &str,
        change: impl FnOnce(String) -> Change,
    ) -> Result<(Role, String, Operation), Problem> {
        let password = secrets::password();
        let verifier = secrets::verifier(&password);
        let (branch, operation) = self.change(project, id, vec![change(verifier)]).await?;
        let (sealed, name) = (self.vault.close(&password), name.to_owned());
        let role = self.store.with(move |tx| {
            let mut role = find::role(tx, &branch.id, &name)?;
            role.password = Some(sealed);
            role.save(tx)?;
            Ok(role)
        });
        Ok((role.await?, password, operation))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::World;

    #[tokio::test]
    async fn a_change_starts_nothing_that_was_stopped() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = world.endpoint("ep").await.branch;
        world.core.endpoints.switch_off(&project, &branch, false).await.expect("stopped");
        let refused = world.core.roles.change(&project, &branch, Vec::new()).await.expect_err("it is off").message;
        assert!(refused.contains("its compute is stopped"), "{refused}");
    }
}
