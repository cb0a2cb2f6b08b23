//! Makes the database that is there from the first start: project `main`, with the superuser `postgres`. Its data may
//! be older than the catalog: the storage was there first, or the catalog was lost.

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Endpoint, Record, Role, Store, Unfinished,
    deleted::Deletion,
    find,
    new::{new_endpoint, new_id, new_project},
    problem::Problem,
    secrets::Vault,
};
use fleet::catalog::ids::Kind;
use ogel_api::{
    catalog::Change,
    postgres::PgMajor,
    reasons::ComputeReason,
    v2::{EndpointType, NewEndpointOptions},
};
use ogel_pgwire::scram::Verifier;
use postgres_protocol::password::scram_sha_256;
use rusqlite::Transaction;

use super::{locks::ProjectLocks, main_database::MainDatabase};
use crate::{
    Core,
    computes::start::Starter,
    config::{Config, MainTimeline},
    deletion::Deletions,
    jobs::runner::BackgroundJob,
    roles::Roles,
    storage::{Source, Storage},
};

const NAME: &str = "main";
const SUPERUSER: &str = "postgres";
/// The password of the examples.
const KNOWN_PASSWORD: &str = "postgres";

pub struct CreateMain {
    config: Arc<Config>,
    store: Store,
    vault: Arc<Vault>,
    storage: Arc<Storage>,
    locks: Arc<ProjectLocks>,
    main_database: Arc<MainDatabase>,
    starter: Arc<Starter>,
    roles: Arc<Roles>,
    deletions: Arc<Deletions>,
    timeline: MainTimeline,
}

impl BackgroundJob for CreateMain {
    const NAME: &'static str = "main_database";
    const FAILURE: &'static str = "could not initialize the project main";
    const IS_CRITICAL: bool = true;
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        if self.main_database.is_there() {
            return Ok(());
        }
        let tried = self.make_main(self.timeline).await;
        self.main_database.note(&tried);
        tried
    }
}

impl CreateMain {
    pub fn new(core: &Core, timeline: MainTimeline) -> Self {
        Self {
            config: core.config.clone(),
            store: core.store.clone(),
            vault: core.vault.clone(),
            storage: core.storage.clone(),
            locks: core.locks.clone(),
            main_database: core.main_database.clone(),
            starter: core.starter.clone(),
            roles: core.roles.clone(),
            deletions: core.deletions.clone(),
            timeline,
        }
    }

    /// Makes the database as the settings have it. Each step is left out when it was done before.
    async fn make_main(&self, MainTimeline(tenant, timeline): MainTimeline) -> Result<(), Problem> {
        let wrong = |error: anyhow::Error| Problem::rule(format!("{error:#}"));
        let (settings, password) =
            (self.config.main.settings().map_err(wrong)?, self.config.password().map_err(wrong)?);
        if let Some(hidden) = self.store.with(move |tx| find_deleted(tx, MainTimeline(tenant, timeline))).await? {
            // The deleted project is taken back: a new one would lose its timeline when the deleted one's time is over
            // (H40).
            self.deletions.undelete(&hidden.project, &hidden.id).await?;
            tracing::warn!(project = hidden.id, "undeleted the project that OGEL_MAIN specifies");
        }
        if self.store.with(move |tx| find::project_of_tenant(tx, tenant)).await?.is_none() {
            let made =
                self.storage.make_everywhere(tenant, timeline, &Source::Template(self.config.pg_version)).await?;
            // Data that was there already keeps its version, whatever the setting says by now.
            let pg_version = PgMajor::of_num(made.pg_version_num);
            let sleeps_after_s = self.config.main.sleeps_after_s;
            self.store.with(move |tx| enter(tx, MainTimeline(tenant, timeline), pg_version, sleeps_after_s)).await?;
        }
        let settings = settings.into_iter().map(|(name, value)| (name, value.into())).collect();
        let found = self.store.with(move |tx| {
            let project = find::project_of_tenant(tx, tenant)?.ok_or_else(|| Problem::not_found("project", NAME))?;
            let mut endpoint = find::writer(tx, &project.id, None)?;
            let is_new = endpoint.settings.pg_settings != settings;
            if is_new {
                endpoint.settings.pg_settings = settings;
                endpoint.save(tx)?;
            }
            Ok((project.id, endpoint, is_new))
        });
        let (project, endpoint, has_new_settings) = found.await?;
        let mut role = self.superuser(&endpoint.branch).await?;
        // A restored local project lists its superuser without a password. A start reads the actual roles.
        if role.as_ref().is_none_or(|role| role.verifier.is_none()) || has_new_settings && endpoint.is_awake {
            let _guard = self.locks.take(&project).await;
            self.starter.start(&project, &endpoint.id, ComputeReason::Created.text()).await?;
            role = self.superuser(&endpoint.branch).await?;
        }
        if role.is_none() {
            let password = password.as_ref().map(|password| password.reveal()).ok_or_else(|| {
                Problem::rule("role postgres has no password; hint: set OGEL_PASSWORD, and restart the control plane")
            })?;
            self.check_password(|| password == KNOWN_PASSWORD)?;
            let verifier = scram_sha_256(password.as_bytes());
            let change = Change::SetPassword { name: SUPERUSER.into(), verifier };
            let (branch, _) = self.roles.change(&project, &endpoint.branch, vec![change]).await?;
            let sealed = self.vault.close(password);
            let entered = self.store.with(move |tx| {
                let role = find::role(tx, &branch.id, SUPERUSER)?;
                Role { password: Some(sealed), ..role }.save(tx)
            });
            return entered.await;
        }
        let verifier = role.and_then(|role| role.verifier).and_then(|verifier| verifier.parse::<Verifier>().ok());
        self.check_password(|| verifier.is_some_and(|verifier| verifier.keys_of(KNOWN_PASSWORD).is_some()))
    }

    async fn superuser(&self, branch: &str) -> Result<Option<Role>, Problem> {
        let branch = branch.to_owned();
        let query = "SELECT * FROM role WHERE branch = ? AND name = ?";
        self.store.with(move |tx| Role::one(tx, query, [branch.as_str(), SUPERUSER])).await
    }

    fn check_password(&self, is_known: impl FnOnce() -> bool) -> Result<(), Problem> {
        match self.config.open_address() {
            Some(address) if is_known() => Err(Problem::rule(format!(
                "the database is exposed to other machines on {address}, but role postgres still has the example \
                 password; hint: publish it on 127.0.0.1 until you have changed the password (OGEL_PASSWORD before \
                 the first start, ALTER ROLE afterwards)"
            ))),
            _ => Ok(()),
        }
    }
}

/// The deletion that hides the database's project. One whose time is over has to end first.
fn find_deleted(
    tx: &Transaction<'_>,
    MainTimeline(tenant, timeline): MainTimeline,
) -> Result<Option<Deletion>, Problem> {
    if find::project_of_tenant(tx, tenant)?.is_none() && Unfinished::is_there(tx, timeline)? {
        return Err(Problem::not_now(
            "OGEL_MAIN specifies a permanently deleted project whose data is still being removed",
        ));
    }
    Deletion::one(tx, "SELECT * FROM deletion WHERE id = project AND tenant = ?", [tenant.to_string()])
}

fn enter(
    tx: &Transaction<'_>,
    MainTimeline(tenant, timeline): MainTimeline,
    pg_version: PgMajor,
    sleeps_after_s: u32,
) -> Result<(), Problem> {
    let project = new_project(tenant, NAME, pg_version);
    let branch = Branch::root(&project.id, &new_id(Kind::Branch), NAME, (timeline, pg_version), project.created_at);
    // A timeout of less than zero means never, as in the API.
    let suspend_s = if sleeps_after_s == 0 { -1 } else { i64::from(sleeps_after_s) };
    let endpoint = new_endpoint(&branch.id, &NewEndpointOptions::of(EndpointType::ReadWrite));
    project.save(tx)?;
    branch.save(tx)?;
    Endpoint { suspend_s: Some(suspend_s), ..endpoint }.save(tx)
}
