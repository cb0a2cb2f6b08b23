//! Projects made, deleted, and given limits.

pub(crate) mod create_main;
pub mod limits;
pub(crate) mod local_import;
pub mod locks;
pub(crate) mod main_database;
pub mod restrictions;

use std::{net::IpAddr, sync::Arc};

use control_plane_catalog::{
    Branch, Project, Record, Role, Store, Unfinished, default_roles,
    deleted::Deletion,
    find,
    new::{HISTORY_S, new_endpoint, new_id, new_project, with_defaults},
    operation_log,
    problem::Problem,
    roles,
    secrets::{self, Vault},
};
use fleet::catalog::{
    branches::project_may_go,
    deletions::Manner,
    ids::Kind,
    names::{as_identifier, check_project, check_public_branch},
};
use ipnet::IpNet;
use jiff::Timestamp;
use ogel_api::{
    catalog::{Authority, Change},
    deleted::DeletedKind,
    platform::Limits,
    postgres::{Newer, PgMajor},
    reasons::ComputeReason,
    roles::RoleAccess,
    slots::ProjectSettings,
    v2::{BareNames, EndpointType, NewEndpointOptions, NewProject},
};
use ogel_ids::{TenantId, TimelineId};
use rust_decimal::Decimal;

use self::{
    locks::{ProjectGuard, ProjectLocks},
    restrictions::Restricted,
};
use crate::{
    access::check_unlimited,
    branches::Made,
    computes::launch::Launcher,
    config::Config,
    deletion::Deletions,
    hosts::Hosts,
    roles::known_roles::KnownRoles,
    storage::{Source, Storage, pending::PendingTimelines},
    usage::budgets::Budgets,
};

/// The role and the database of a project whose name gives none.
const PLAIN_NAME: &str = "app";

pub struct Projects {
    pub config: Arc<Config>,
    pub store: Store,
    pub vault: Arc<Vault>,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub budgets: Arc<Budgets>,
    pub known_roles: Arc<KnownRoles>,
    pub launcher: Arc<Launcher>,
    pub deletions: Arc<Deletions>,
}

fn check_addresses(addresses: &[String]) -> Result<(), Problem> {
    match addresses.iter().find(|text| text.parse::<IpNet>().is_err() && text.parse::<IpAddr>().is_err()) {
        Some(wrong) => Err(Problem::bad_request(format!(
            "invalid IP address or network {wrong:?}; hint: use the form 192.0.2.7 or 10.0.0.0/8"
        ))),
        None => Ok(()),
    }
}

/// The validated address list that the settings request, if they request one.
pub fn allowed_addresses(settings: &ProjectSettings) -> Result<Option<Vec<String>>, Problem> {
    let Some(allowed) = &settings.allowed_ips else { return Ok(None) };
    if allowed.protected_branches_only == Some(true) {
        return Err(Problem::rule(
            "cannot apply allowed_ips to protected branches only; hint: omit protected_branches_only to apply the list \
             to all branches",
        ));
    }
    check_addresses(allowed.ips.as_deref().unwrap_or_default()).map(|()| allowed.ips.clone())
}

impl Projects {
    /// Makes a project with a branch, a running compute, a role and a database.
    pub async fn create(&self, wanted: NewProject) -> Result<(Project, Made), Problem> {
        let began_at = Timestamp::now();
        let (access, authority) = match wanted.superuser {
            true => check_unlimited("create a superuser").map(|()| (RoleAccess::Superuser, Authority::Superuser))?,
            false => (RoleAccess::Owner, Authority::Owner),
        };
        let pg_version = self.new_pg_version(wanted.pg_version).await?;
        let addresses = allowed_addresses(&wanted.settings)?.unwrap_or_default();
        if let Some(seconds) = wanted.history_retention_seconds {
            self.storage.check_retains(seconds).await?;
        }
        let (id, branch_id) = (new_id(Kind::Project), new_id(Kind::Branch));
        let name = wanted.name.map_or_else(|| id.clone(), |name| name.trim().to_owned());
        let branch_name = wanted.branch.name.unwrap_or_else(|| "main".into());
        check_project(&name).map_err(Problem::bad_request)?;
        let _guard = if wanted.only_one { Some(self.reserve(&name).await?) } else { None };
        check_public_branch(&branch_name).map_err(Problem::bad_request)?;
        let plain = as_identifier(&name).filter(|_| name != id).unwrap_or_else(|| PLAIN_NAME.into());
        let database = wanted.branch.database_name.unwrap_or_else(|| plain.clone());
        let role = wanted.branch.role_name.unwrap_or(plain);

        let mut defaults = wanted.default_endpoint_settings;
        defaults.autoscaling_limit_min_cu = wanted.autoscaling_limit_min_cu.or(defaults.autoscaling_limit_min_cu);
        defaults.autoscaling_limit_max_cu = wanted.autoscaling_limit_max_cu.or(defaults.autoscaling_limit_max_cu);
        let project = Project {
            id: id.clone(),
            history_retention_s: wanted.history_retention_seconds.unwrap_or(HISTORY_S),
            defaults,
            limits: Limits { addresses, ..Limits::default() },
            publishes: wanted.settings.enable_logical_replication.unwrap_or_default(),
            has_superuser: wanted.superuser,
            locale: wanted.locale.clone(),
            bare_names: wanted.bare_names.unwrap_or(BareNames::Single),
            created_at: began_at,
            updated_at: began_at,
            ..new_project(TenantId::from_bytes(secrets::random()), &name, pg_version)
        };
        let endpoint =
            with_defaults(new_endpoint(&branch_id, &NewEndpointOptions::of(EndpointType::ReadWrite)), &project);
        let pending = self.pending.begin(project.tenant, Some(&endpoint.id)).await?;
        let served = (pending.timeline, pg_version);
        self.make_timeline(project.tenant, served).await?;
        let endpoint = self.launcher.run(&project, endpoint, served, ComputeReason::Created.text()).await?;
        let password = secrets::password();
        let changes = vec![
            Change::create_role(role.clone(), Some(secrets::verifier(&password)), access),
            Change::CreateDatabase { name: database.clone(), owner: role.clone(), locale: wanted.locale },
        ];
        let there = self.hosts.change_as(authority, &endpoint.id, changes).await?;

        let branch = Branch::root(&id, &branch_id, &branch_name, served, began_at);
        let (entered, sealed) = (project.clone(), self.vault.close(&password));
        let made = self.store.with(move |tx| {
            entered.save(tx)?;
            default_roles::set_admin(tx, &entered.id, &role)?;
            branch.save(tx)?;
            endpoint.save(tx)?;
            roles::enter(tx, &branch.id, &there, began_at)?;
            roles::named_here(tx, &branch.id, &[database])?;
            Role { password: Some(sealed), ..find::role(tx, &branch.id, &role)? }.save(tx)?;
            Unfinished::forget(tx, branch.timeline)?;
            let operations = vec![
                operation_log::note(tx, "create_timeline", &branch, None, began_at)?,
                operation_log::note(tx, "start_compute", &branch, Some(&endpoint.id), began_at)?,
            ];
            Ok(Made { branch, endpoints: vec![endpoint], operations })
        });
        let made = made.await?;
        drop(pending);
        Ok((project, made))
    }

    async fn make_timeline(&self, tenant: TenantId, (timeline, version): (TimelineId, PgMajor)) -> Result<(), Problem> {
        let made = self.storage.make(tenant, timeline, &Source::Template(version)).await?;
        // A request for 17 names no version, and gets the oldest that the pageserver has.
        match PgMajor::of_num(made.pg_version_num) {
            made if made == version => Ok(()),
            made => Err(Problem::rule(format!(
                "could not create the project: the pageserver has no template for PostgreSQL {version}; hint: use \
                 version {made}, or add a template to the pageserver's OGEL_TEMPLATE (--template)"
            ))),
        }
    }

    /// The version of new projects that name none. In a local cluster it is that of `main`, also after its upgrade.
    pub async fn default_pg_version(&self) -> Result<PgMajor, Problem> {
        let main = self.store.with(|tx| Project::one(tx, "SELECT * FROM project WHERE is_builtin", [])).await?;
        let wanted = main.map_or(self.config.pg_version, |main| main.pg_version);
        // During an update the hosts may still be without it.
        let there = self.hosts.pg_versions();
        // Who starts the services by hand and names no version may have given the hosts only a newer one.
        Ok(there.range(..=wanted).next_back().or(there.first()).copied().unwrap_or(wanted))
    }

    /// The newer release of a PostgreSQL that branches have; of several, the one with most security fixes.
    pub async fn newer_postgres(&self) -> Result<Option<Newer>, Problem> {
        let used = self.store.with(|tx| {
            let mut has = tx.prepare_cached("SELECT 1 FROM branch WHERE pg_version = ?")?;
            let used = PgMajor::ALL.map(|version| Ok(has.exists([version.0])?.then_some(version)));
            used.into_iter().collect::<Result<Vec<_>, Problem>>()
        });
        let releases: Vec<String> =
            used.await?.into_iter().filter_map(|version| self.hosts.release(version?)).collect();
        Ok(Newer::most_urgent(releases.iter().map(String::as_str)))
    }

    /// The version of a new project. Refuses one that no compute could run.
    pub async fn new_pg_version(&self, wanted: Option<u32>) -> Result<PgMajor, Problem> {
        self.hosts.learn_pg_versions().await;
        let version = match wanted {
            Some(wanted) => PgMajor(wanted),
            None => self.default_pg_version().await?,
        };
        if !PgMajor::ALL.contains(&version) {
            let there = PgMajor::listed(self.hosts.pg_versions());
            return Err(Problem::rule(format!(
                "could not create the project: PostgreSQL {version} is not available; this cluster has {there}"
            )));
        }
        self.hosts.check_pg_version(version).map(|()| version)
    }

    /// Refuses a name that a project has. One that is being made is not in the catalog yet: whoever wants its name
    /// meanwhile waits for the lock that is returned.
    async fn reserve(&self, name: &str) -> Result<ProjectGuard, Problem> {
        let guard = self.locks.take(&format!("name {name}")).await;
        // Projects could be called `main` before the local one was among them.
        let asked = [name.to_owned()];
        let query = "SELECT * FROM project WHERE name = ? AND NOT is_builtin LIMIT 1";
        match self.store.with(move |tx| Project::one(tx, query, asked)).await? {
            Some(_) => Err(Problem::exists("project", name)),
            None => Ok(guard),
        }
    }

    /// Deletes a project with all that it has, unless one of its branches is protected.
    pub async fn delete(&self, id: &str, manner: Manner) -> Result<(Project, Deletion), Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(id).await;
        let (asked, is_kept) = (id.to_owned(), self.config.main.timeline.map(|main| main.0));
        let found = self.store.with(move |tx| {
            restrictions::check(tx, &asked, Restricted::DeleteProject)?;
            let project = find::project(tx, &asked)?;
            if is_kept == Some(project.tenant) {
                let message =
                    "cannot delete the project that OGEL_MAIN (--main) specifies; hint: remove that setting first";
                return Err(Problem::rule(message));
            }
            let protected = Branch::all(tx, "SELECT * FROM branch WHERE project = ? AND is_protected", [&asked])?;
            let protected: Vec<_> = protected.into_iter().map(|branch| branch.name).collect();
            project_may_go(&project.name, &protected).map_err(Problem::rule)?;
            Ok(project)
        });
        let project = found.await?;
        self.known_roles.refresh_before_hiding(id, None).await?;
        let deletion = self.deletions.deletion(&project, DeletedKind::Project, (id, &project.name), manner);
        self.deletions
            .hide(deletion.clone(), move |tx, deletion| {
                operation_log::note_deletion(tx, "delete_project", deletion, began_at)
            })
            .await?;
        if !deletion.is_kept() {
            self.locks.forget(id);
        }
        Ok((project, deletion))
    }

    /// Sets what a project may have from now on. What it has already stays.
    pub async fn set_limits(&self, id: &str, limits: Limits) -> Result<(), Problem> {
        check_addresses(&limits.addresses)?;
        let is_amount = |text: &String| text.parse::<Decimal>().is_ok_and(|cost| !cost.is_sign_negative());
        if let Some(wrong) = limits.cost.as_ref().filter(|text| !is_amount(text)) {
            return Err(Problem::bad_request(format!(
                "invalid cost {wrong:?}; hint: specify a decimal number, such as 5.00"
            )));
        }
        let _guard = self.locks.take(id).await;
        let id = id.to_owned();
        let saved = self.store.with(move |tx| {
            if limits.stops || limits.computes_awake.is_some() {
                restrictions::check(tx, &id, Restricted::LimitComputes)?;
            }
            Project { limits, ..find::project(tx, &id)? }.save(tx)
        });
        saved.await?;
        self.budgets.review().await
    }
}

#[cfg(test)]
mod tests {
    use control_plane_catalog::names::{self, Name};

    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn who_wants_only_one_gets_no_second() {
        let world = World::new().await;
        world.enter("shop").await;
        let wanted = NewProject { name: Some("shop".into()), only_one: true, ..NewProject::default() };
        let refused = world.core.projects.create(wanted).await.err().expect("it is there");
        assert!(refused.message.contains("project shop already exists"), "{}", refused.message);
    }

    /// The host of these tests tells no versions, as those of earlier releases.
    #[tokio::test]
    async fn a_version_that_no_host_has_is_refused() {
        let world = World::new().await;
        world.core.hosts.look().await.expect("the host answers");
        for (version, said) in [(18, "no host has PostgreSQL 18, only 17"), (16, "this cluster has 17")] {
            let wanted = NewProject { pg_version: Some(version), ..NewProject::default() };
            let refused = world.core.projects.create(wanted).await.err().expect("nothing could run it");
            assert!(refused.message.contains(said), "{}", refused.message);
        }
    }

    #[tokio::test]
    async fn a_project_has_the_version_of_its_default_branch() {
        let world = World::new().await;
        let project = world.enter("shop").await;
        let seen = world.core.store.with(move |tx| {
            let version = || find::project(tx, &project).map(|project| project.pg_version.0);
            let (before, main) = (find::project(tx, &project)?, find::default_branch(tx, &project)?);
            let timeline = TimelineId::from_bytes(secrets::random());
            let old = Branch { id: "old".into(), name: "old".into(), timeline, is_default: false, ..main.clone() };
            let main = Branch { pg_version: PgMajor::V18, ..main };
            main.save(tx)?;
            old.save(tx)?;
            before.save(tx)?;
            let upgraded = version()?;
            Branch { is_default: false, ..main }.save(tx)?;
            Branch { is_default: true, ..old }.save(tx)?;
            Ok([upgraded, version()?])
        });
        assert_eq!(seen.await.expect("saved"), [18, 17]);
    }

    #[tokio::test]
    async fn what_was_deleted_keeps_its_name_in_the_log() {
        let world = World::new().await;
        let project = world.enter("shop").await;
        let id = project.clone();
        let branch = world.core.store.with(move |tx| find::default_branch(tx, &id)).await.expect("there").id;
        let named =
            |ids: [String; 2]| world.core.store.with(move |tx| Ok((names::of(tx, &ids[0])?, names::of(tx, &ids[1])?)));
        let ids = [project.clone(), branch];
        let now = |name: &str| Some(Name::Now(name.into()));
        assert_eq!(named(ids.clone()).await.expect("read"), (now("shop"), now("main")));
        world.core.projects.delete(&project, Manner::ForGood).await.expect("deleted");
        let former = |name: &str| Some(Name::Former(name.into()));
        assert_eq!(named(ids).await.expect("read"), (former("shop"), former("main")));
    }
}
