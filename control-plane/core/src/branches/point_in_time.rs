//! A branch shown as it was, on a compute of its own.

use std::sync::Arc;

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Endpoint, Record, Store, default_roles, find, new::new_endpoint, problem::Problem, roles::POSTGRES, secrets,
};
use ogel_api::{
    catalog::{Authority, Catalog, Change, Database},
    copies::{READ_ONLY, REDACT_CREDENTIALS},
    postgres::PgMajor,
    proxy::Target,
    reasons::ComputeReason,
    replicas::ReplicaKind,
    v2::{EndpointType, NewEndpointOptions, Right},
};

use super::{lineage::state_at, moment};
use crate::{
    access::{self, superusers::Superusers},
    computes::{
        launch::Launcher,
        temporary::{MINIMAL_PREWARM, TemporaryCompute, TemporaryComputes},
    },
    direct_ports::DirectPorts,
    hosts::Hosts,
    storage::{Source, Storage, pending::PendingTimelines},
    usage::budgets::Budgets,
};

/// An LSN, a time, or neither for the present.
pub type RecoveryTarget = (Option<String>, Option<String>);

/// How to see a moment with a program of PostgreSQL, as long as `look` is held.
pub struct Shown {
    pub look: TemporaryCompute,
    /// The first database of the branch.
    pub database: String,
    /// The owner of that database.
    pub role: String,
    /// A password for this look only: the one that the role had then may be forgotten.
    pub password: String,
}

/// Who runs SQL on a temporary compute.
#[derive(Clone, Copy, PartialEq, Eq)]
enum User {
    /// OgelBase, which may write to the copy.
    Internal,
    Client,
    DirectClient,
}

pub struct PointInTime {
    pub superusers: Arc<Superusers>,
    pub budgets: Arc<Budgets>,
    pub store: Store,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub temporary: Arc<TemporaryComputes>,
    pub pending: Arc<PendingTimelines>,
    pub direct_ports: Arc<DirectPorts>,
    pub launcher: Arc<Launcher>,
}

impl PointInTime {
    /// Shows a branch as it was, or as it is.
    pub async fn look_at(&self, branch: &Branch, at: Option<String>) -> Result<TemporaryCompute, Problem> {
        self.start(branch, at, User::Internal).await
    }

    /// Shows a branch as it was, on a direct port. Any user of the machine can connect there as any role.
    pub async fn show_directly(&self, project: &str, id: &str, at: String) -> Result<TemporaryCompute, Problem> {
        if !access::is_unlimited() || !find::has_direct_ports(&self.store, project).await? {
            return Err(Problem::forbidden(
                "a direct port is available only in the local project, with an unrestricted API key",
            ));
        }
        let (project, id) = (project.to_owned(), id.to_owned());
        let branch = self.store.with(move |tx| find::meant(tx, &project, &id)).await?;
        self.start(&branch, Some(at), User::DirectClient).await
    }

    async fn start(&self, branch: &Branch, at: Option<String>, user: User) -> Result<TemporaryCompute, Problem> {
        let (asked, then) = (branch.clone(), at.clone());
        let found = self.store.with(move |tx| {
            access::check_source(tx, &asked)?;
            let lists_postgres = find::role(tx, &asked.id, POSTGRES).is_ok();
            Ok((find::project(tx, &asked.project)?, state_at(tx, &asked, then.as_deref())?, lists_postgres))
        });
        let (project, state, lists_postgres) = found.await?;
        // Passwords are set there, which one that follows cannot do.
        let replica_kind = Some(ReplicaKind::Moment);
        let mut endpoint = new_endpoint(
            &branch.id,
            &NewEndpointOptions { replica_kind, ..NewEndpointOptions::of(EndpointType::ReadOnly) },
        );
        endpoint.settings.pg_settings.insert(MINIMAL_PREWARM.0.into(), MINIMAL_PREWARM.1.into());
        if user == User::Internal {
            endpoint.settings.pg_settings.insert(READ_ONLY.into(), "off".into());
        }
        let is_redacted = !access::has(Right::Write);
        if is_redacted {
            endpoint.settings.pg_settings.insert(REDACT_CREDENTIALS.into(), "on".into());
        }
        if !access::is_unlimited() {
            self.budgets.check(&project)?;
        }
        let reservation = self.temporary.reserve(&project.id, &endpoint.id)?;
        let pending = self.pending.begin(project.tenant, Some(&endpoint.id)).await?;
        let made = self.storage.make(project.tenant, pending.timeline, &Source::Temporary(state.timeline, at)).await?;
        let served = (pending.timeline, PgMajor::of_num(made.pg_version_num));
        if let Some(policy) = project.direct_ports.clone().filter(|_| user == User::DirectClient) {
            return reservation.hold(
                self.direct_ports.open_temporary(state, policy, served).await?,
                made.start_lsn,
                pending,
            );
        }
        let endpoint = self.launcher.run(&project, endpoint, served, ComputeReason::Created.text()).await?;
        let address = endpoint.address.ok_or_else(|| Problem::internal("the temporary compute has no address"))?;
        let look = reservation.hold(address, made.start_lsn, pending)?;
        if is_redacted {
            // The setting leaves password hashes, which the static replicas of a branch with its own passwords need.
            // No client has a password for this compute yet.
            self.hosts.change_as(Authority::Superuser, &look.compute, vec![Change::RemoveCredentials]).await?;
        }
        if project.is_builtin || is_redacted && lists_postgres {
            // This compute asks for passwords, and tells of the first role and its database only when that has one.
            let change =
                Change::SetPassword { name: POSTGRES.into(), verifier: secrets::verifier(&secrets::password()) };
            self.hosts.change_as(Authority::Superuser, &look.compute, vec![change]).await?;
        }
        Ok(look)
    }

    /// As [`Self::look_at`], for a caller who will run SQL there. The compute refuses writes.
    pub async fn look_for_sql(&self, branch: &Branch, at: String) -> Result<TemporaryCompute, Problem> {
        self.superusers.check_sql(&branch.project).await?;
        self.start(branch, Some(at), User::Client).await
    }

    /// Lets a role log in to a look with a new password. Returns the password and its verifier.
    pub async fn allow_login(
        &self,
        project: &str,
        look: &TemporaryCompute,
        role: &str,
    ) -> Result<(String, String), Problem> {
        // An unlimited key controls the host anyway, and no other key learns this password.
        let authority =
            if access::is_unlimited() { Authority::Superuser } else { self.superusers.authority(project).await? };
        let password = secrets::password();
        let verifier = secrets::verifier(&password);
        let change = Change::SetPassword { name: role.to_owned(), verifier: verifier.clone() };
        self.hosts.change_as(authority, &look.compute, vec![change]).await?;
        Ok((password, verifier))
    }

    /// Shows a branch as it was to whoever logs in there: at the look's address, or through a proxy.
    pub async fn show(&self, project: &str, id: &str, at: String) -> Result<Shown, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found =
            self.store.with(move |tx| Ok((find::meant(tx, &project, &id)?, find::project(tx, &project)?.limits)));
        let (branch, limits) = found.await?;
        let look = self.look_for_sql(&branch, at).await?;
        let there = self.hosts.catalog(&look.compute).await?;
        let first = there.databases.first().cloned();
        let Database { name: database, owner } = first
            .ok_or_else(|| Problem::rule("the branch had no database at that time; hint: specify a later time"))?;
        let role = self.maintainer(&branch.project, &there, &owner).await?;
        let (password, verifier) = self.allow_login(&branch.project, &look, &role).await?;
        let target = Target {
            last_loss: None,
            endpoint: look.compute.clone(),
            project: branch.project,
            clients: limits.clients,
            addresses: limits.addresses,
            verifier: Some(verifier),
            rounds: None,
            address: Some(look.address.clone()),
            timeline: Some(look.timeline()),
            is_door: false,
            idle_after_s: None,
        };
        look.open_to(role.clone(), target);
        Ok(Shown { look, database, role, password })
    }

    /// The SQL that would make a database again, without its rows: as it is, or as it was.
    pub async fn schema(
        &self,
        project_id: &str,
        id: &str,
        database: &str,
        (lsn, time): RecoveryTarget,
    ) -> Result<String, Problem> {
        let at = moment(lsn, time.as_deref())?;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::branch(tx, &asked, &id)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";
            let awake = Endpoint::one(tx, query, [&branch.id])?;
            Ok((branch, awake))
        });
        let (branch, awake) = found.await?;
        let missing = || Problem::not_found("database", database);
        if let Some(endpoint) = awake.filter(|_| at.is_none()) {
            match self.dump(project_id, &endpoint.id, database).await {
                // The primary may have been suspended, or lost with its host, before or during the dump.
                Err(problem) if matches!(problem.status, StatusCode::NOT_FOUND | StatusCode::SERVICE_UNAVAILABLE) => {}
                dump => {
                    let dump = dump?.ok_or_else(missing)?;
                    // These statements contain passwords, which are redacted on a disposable compute.
                    let has_credentials =
                        dump.contains("\nCREATE USER MAPPING ") || dump.contains("\nCREATE SUBSCRIPTION ");
                    if access::has(Right::Write) || !has_credentials {
                        return Ok(dump);
                    }
                }
            }
        }
        let look = self.look_at(&branch, at).await?;
        self.dump(project_id, &look.compute, database).await?.ok_or_else(missing)
    }

    /// Returns `None` if the database does not exist.
    async fn dump(&self, project: &str, compute: &str, database: &str) -> Result<Option<String>, Problem> {
        let catalog = self.hosts.catalog(compute).await?;
        let Some(found) = catalog.databases.iter().find(|there| there.name == database) else { return Ok(None) };
        let role = self.maintainer(project, &catalog, &found.owner).await?;
        self.hosts.schema(compute, database, &role).await.map(Some)
    }

    /// The default role for a database with this owner, on a compute with this catalog.
    pub async fn maintainer(&self, project: &str, catalog: &Catalog, owner: &str) -> Result<String, Problem> {
        let project = project.to_owned();
        let admin = self.store.with(move |tx| default_roles::admin_name(tx, &project)).await?;
        Ok(default_roles::maintainer_in(catalog, &admin, owner))
    }
}
