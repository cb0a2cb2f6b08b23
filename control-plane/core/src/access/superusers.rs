//! The projects whose owner is a superuser. Only there may an API request name a superuser or a built-in object.
//!
//! A superuser can run programs on the host. So in a *marked* project (`Project::has_superuser`), everything that
//! reveals a password or runs SQL requires an unrestricted key. The project `main` requires only the level `write`.

use std::sync::Arc;

use control_plane_catalog::{Project, Record, Store, find, problem::Problem};
use ogel_api::{catalog::Authority, v2::Right};

use crate::{access, config::Config};

/// Selects the projects that list the role `postgres`. A compute of a project lists it only if it has a password.
const WITH_SUPERUSER: &str = "SELECT * FROM project WHERE EXISTS (
    SELECT 1 FROM branch JOIN role ON role.branch = branch.id WHERE branch.project = project.id AND role.name = 'postgres')";

pub struct Superusers {
    pub config: Arc<Config>,
    pub store: Store,
}

impl Superusers {
    /// The authority of the current request over the roles and databases of a project.
    pub async fn authority(&self, project: &str) -> Result<Authority, Problem> {
        let (project, has_superuser) = self.find(project).await?;
        self.check_mark(&project, "change roles or databases")?;
        // A project that `OGEL_MAIN` once named keeps its superuser, which only an unlimited key may manage.
        let is_allowed = if self.is_main(&project) {
            access::has(Right::Write)
        } else {
            (has_superuser || project.has_superuser) && access::is_unlimited()
        };
        Ok(if is_allowed { Authority::Superuser } else { Authority::Owner })
    }

    /// Requires the right `write` for SQL in a project that has a superuser. That role can run programs on the host
    /// from any copy, and so reach the branch itself (H42).
    pub async fn check_sql(&self, project: &str) -> Result<(), Problem> {
        let (project, has_superuser) = self.find(project).await?;
        self.check_mark(&project, "run SQL")?;
        if has_superuser || self.is_main(&project) {
            access::check(Right::Write, &format!("run SQL in project {}, whose owner is a superuser", project.name))?;
        }
        Ok(())
    }

    /// Refuses a restricted key if the project is marked. `action` completes "the key may not …".
    pub async fn check_marked(&self, project: &str, action: &str) -> Result<(), Problem> {
        if access::is_unlimited() { Ok(()) } else { self.check_mark(&self.find(project).await?.0, action) }
    }

    fn check_mark(&self, project: &Project, action: &str) -> Result<(), Problem> {
        match project.has_superuser && !self.is_main(project) {
            true => access::check_unlimited(&format!("{action} in project {}, which has a superuser", project.name)),
            false => Ok(()),
        }
    }

    /// Logs the other projects in which `postgres` has a password. Earlier releases let a limited key set it.
    pub async fn warn_of_unexpected(&self) -> Result<(), Problem> {
        let projects = self.store.with_late_copy(|tx| Project::all(tx, WITH_SUPERUSER, [])).await?;
        for project in projects.iter().filter(|project| !self.is_main(project)) {
            tracing::warn!(
                project = project.id,
                "the superuser postgres has a password: unless an operator set it, treat the host as compromised"
            );
        }
        Ok(())
    }

    pub fn is_main(&self, project: &Project) -> bool {
        project.is_builtin || self.config.main.timeline.is_some_and(|main| main.0 == project.tenant)
    }

    /// Returns a project, and whether it lists the role `postgres`.
    async fn find(&self, id: &str) -> Result<(Project, bool), Problem> {
        let (id, query) = (id.to_owned(), format!("{WITH_SUPERUSER} AND id = ?"));
        self.store.with(move |tx| Ok((find::project(tx, &id)?, Project::one(tx, &query, [&id])?.is_some()))).await
    }
}
