//! Enables extensions in projects. Preloading applies to all branches, and restarts the running computes.

use std::sync::Arc;

use control_plane_catalog::{Project, Store, default_roles, find, problem::Problem, roles};
use ogel_api::{
    catalog::CatalogQuery,
    extensions::{CreateExtension, EnableExtension, Needs, Setup},
};

use super::Extensions;
use crate::{
    computes::{scheduled_jobs::expect_jobs, start::Starter},
    hosts::{Hosts, bundles},
    projects::locks::ProjectLocks,
    roles::known_roles::KnownRoles,
};

const CRON: &str = "pg_cron";
const CRON_GUARD: &str = "ogel.cron_for_owners";

pub struct ProjectExtensions {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub known_roles: Arc<KnownRoles>,
    pub starter: Arc<Starter>,
    pub extensions: Arc<Extensions>,
}

impl ProjectExtensions {
    /// Gives a project whose owner is no superuser the enabled extensions of another one.
    pub fn inherit(project: &mut Project, source: &Project) {
        for (name, mut setup) in source.extensions.0.clone() {
            setup.settings.entry(CRON_GUARD.into()).and_modify(|value| *value = "on".into());
            project.extensions.0.insert(name, setup);
        }
    }

    /// What enabling the extension would involve.
    pub async fn needs(&self, project: &str, name: &str, wanted: &EnableExtension) -> Result<Needs, Problem> {
        let (project, branch) = (project.to_owned(), wanted.branch.clone().unwrap_or("-".into()));
        let version = self.store.with(move |tx| find::meant(tx, &project, &branch)).await?.pg_version;
        let (host, _) = self.extensions.hosts_with(version).await?.swap_remove(0);
        self.hosts.bundles.before_start(self.hosts.http(), &host).await;
        let mut needs: Needs =
            self.hosts.http().get(&host, &format!("/v1/extensions/{name}?pg_version={version}")).await?;
        if wanted.preload && !needs.setup.libraries.contains(&needs.name) {
            needs.setup.libraries.push(needs.name.clone());
            needs.is_reviewed = false;
        }
        Ok(needs)
    }

    /// After a failure the project has its previous settings. It stays marked, because the library may have run.
    pub async fn enable(&self, project: &str, name: &str, wanted: EnableExtension) -> Result<Needs, Problem> {
        let mut needs = self.needs(project, name, &wanted).await?;
        let (_guard, id) = (self.locks.take(project).await, project.to_owned());
        let branch = self.store.with(move |tx| find::meant(tx, &id, wanted.branch.as_deref().unwrap_or("-"))).await?;
        let (_, endpoint) = self.starter.wake_writer(project, &branch.id).await?;
        let (of, marks) = (self.known_roles.refresh(project, &branch.id).await?, !needs.is_reviewed);
        let found = self.store.with(move |tx| {
            let database = match &wanted.database {
                Some(name) => find::database(tx, &of.id, name)?,
                None => find::first_database(tx, &of.id)?
                    .ok_or_else(|| Problem::rule("the branch has no database; hint: create one first"))?,
            };
            let owner = find::role(tx, &of.id, &database.owner).ok().and_then(|role| role.privileges);
            let is_of_superuser = owner.is_some_and(|owner| owner.superuser);
            if marks || is_of_superuser {
                roles::mark_project(tx, &of.id)?;
            }
            let role = default_roles::maintainer(tx, &database).ok().map(|role| role.name);
            Ok((database.name, is_of_superuser, CatalogQuery { role }))
        });
        let (database, is_of_superuser, as_role) = found.await?;
        if needs.setup.libraries.iter().any(|library| library == CRON) {
            let id = endpoint.id.clone();
            self.store.with(move |tx| expect_jobs(tx, &id)).await?;
            let for_owners = if is_of_superuser { "off" } else { "on" };
            let settings =
                [("cron.database_name", &*database), ("cron.use_background_workers", "on"), (CRON_GUARD, for_owners)];
            needs.setup.settings.extend(settings.map(|(name, value)| (name.into(), value.into())));
        }
        let before = self.save(project, &needs.name, Some(needs.setup.clone())).await?;
        let restarts = before.clone().unwrap_or_default() != needs.setup;
        let created = async {
            self.restart_if(restarts, project).await?;
            let ((host, path), request) = (
                self.hosts.place(&endpoint.id, &format!("/create-extension{as_role}"))?,
                CreateExtension { needs: needs.clone(), database },
            );
            Ok(self.hosts.http().within(bundles::TIMEOUT).post(&host, &path, &request).await?)
        };
        let outcome = created.await;
        if outcome.is_err() {
            self.save(project, &needs.name, before).await?;
            self.restart_if(restarts, project).await?;
        }
        outcome
    }

    /// Stops preloading the extension. Its objects remain in the databases.
    pub async fn disable(&self, project: &str, name: &str) -> Result<Setup, Problem> {
        let _guard = self.locks.take(project).await;
        let before =
            self.save(project, name, None).await?.ok_or_else(|| Problem::not_found("enabled extension", name))?;
        self.restart_if(before != Setup::default(), project).await.map(|()| before)
    }

    /// Refuses a change whose restart would lose rows.
    async fn check_restart(&self, project: &str, name: &str, setup: Setup) -> Result<(), Problem> {
        let (id, name) = (project.to_owned(), name.to_owned());
        let before = self.store.with(move |tx| Ok(find::project(tx, &id)?.extensions.0.remove(&name))).await?;
        if before.unwrap_or_default() == setup { Ok(()) } else { self.starter.permit_restarts(project).await }
    }

    /// Returns the previous setup.
    async fn save(&self, project: &str, name: &str, setup: Option<Setup>) -> Result<Option<Setup>, Problem> {
        self.check_restart(project, name, setup.clone().unwrap_or_default()).await?;
        let (id, name) = (project.to_owned(), name.to_owned());
        let saved = self.store.with(move |tx| {
            let mut project: Project = find::project(tx, &id)?;
            let before = project.extensions.0.remove(&name);
            // The project's own settings may go on preloading pg_cron. No extension can have this name.
            if let Some(value) = setup.as_ref().and_then(|setup| setup.settings.get(CRON_GUARD)) {
                let guard = Setup { settings: [(CRON_GUARD.into(), value.clone())].into(), ..Setup::default() };
                project.extensions.0.insert("(cron guard)".into(), guard);
            }
            project.extensions.0.extend(setup.map(|setup| (name, setup)));
            project.save(tx).map(|()| before)
        });
        saved.await
    }

    async fn restart_if(&self, is_needed: bool, project: &str) -> Result<(), Problem> {
        if is_needed {
            self.starter.apply_settings(project, "the project's extensions were changed").await
        } else {
            Ok(())
        }
    }
}
