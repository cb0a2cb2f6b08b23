//! Endpoints, the computes of branches: added, deleted, and switched off.
//!
//! A compute that is off does not wake for whoever connects. It tells with which command it starts.

pub mod logins;
pub mod replicas;

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Endpoint, Record, Store, Unfinished, find,
    new::{check_kind, new_endpoint, texts},
    operation_log,
    problem::Problem,
};
use jiff::Timestamp;
use ogel_api::{
    branches::SwitchedOff,
    copies::{DISPOSABLE, READ_ONLY, REDACT_CREDENTIALS},
    doors::DoorAction,
    postgres::PgMajor,
    reasons::ComputeReason,
    slots::OWNERS_PUBLISH,
    v2::{EndpointType, NewEndpointOptions, PgSettings, with_changes},
};
use rusqlite::{Transaction, params};

use crate::{
    computes::{
        setting_rules, settings,
        start::{Started, Starter},
        stop::Stopper,
    },
    config::Config,
    direct_ports::DirectPorts,
    hosts::Hosts,
    projects::{
        locks::ProjectLocks,
        restrictions::{self, Restricted},
    },
    storage::pending::PendingTimelines,
};

/// Whose version of PostgreSQL has to know a setting.
#[derive(Clone)]
pub enum SettingsOf {
    NewProject(PgMajor),
    /// The defaults of an existing project.
    Project(String),
    /// Without a branch, the project's default one.
    Branch {
        project: String,
        branch: Option<String>,
        /// Whether the new endpoint is a replica that replays WAL.
        follows: bool,
    },
    Endpoint {
        project: String,
        id: String,
    },
}

impl SettingsOf {
    /// Returns the version, the stored settings, and whether the compute replays WAL.
    fn find(self, tx: &Transaction<'_>) -> Result<(PgMajor, PgSettings, bool), Problem> {
        let none = PgSettings::new();
        Ok(match self {
            Self::NewProject(version) => (version, none, false),
            Self::Project(id) => {
                let project = find::project(tx, &id)?;
                (project.pg_version, project.defaults.pg_settings, false)
            }
            Self::Branch { project, branch: Some(id), follows } => {
                (find::branch(tx, &project, &id)?.pg_version, none, follows)
            }
            Self::Branch { project, branch: None, follows } => (find::project(tx, &project)?.pg_version, none, follows),
            Self::Endpoint { project, id } => {
                let (endpoint, branch) = find::endpoint(tx, &project, &id)?;
                (branch.pg_version, endpoint.settings.pg_settings, endpoint.follows)
            }
        })
    }
}

pub struct Endpoints {
    pub config: Arc<Config>,
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub direct_ports: Arc<DirectPorts>,
    pub starter: Arc<Starter>,
    pub stopper: Arc<Stopper>,
}

impl Endpoints {
    /// Refuses settings that would keep a compute from starting, or that whoever asks may not choose.
    pub async fn check_settings(&self, wanted: &PgSettings, of: SettingsOf) -> Result<(), Problem> {
        if wanted.is_empty() {
            return Ok(());
        }
        let settings = texts(wanted);
        if let Some(name) =
            settings.keys().find(|name| [DISPOSABLE, READ_ONLY, REDACT_CREDENTIALS].contains(&name.trim()))
        {
            return Err(Problem::rule(format!("cannot set {name}: it is reserved for temporary copies of a branch")));
        }
        // Whoever took this setting away again would leave the owners their REPLICATION, without the guard (H70).
        if settings.keys().any(|name| name.trim() == OWNERS_PUBLISH) {
            return Err(Problem::rule(format!(
                "{OWNERS_PUBLISH} cannot be set directly, because it protects physical replication from project \
                 owners; hint: enable logical replication with `ogel project publish PROJECT`"
            )));
        }
        let (pg_version, stored, follows) = self.store.with(move |tx| of.find(tx)).await?;
        setting_rules::check(wanted, &stored, follows)?;
        self.hosts.check_settings(settings, pg_version).await
    }

    /// As [`Self::check_settings`], for an update that either `replaces` the settings of a project or an endpoint, or
    /// `changes` some of them.
    pub async fn check_update(
        &self,
        replaces: Option<&PgSettings>,
        changes: Option<&PgSettings>,
        of: SettingsOf,
    ) -> Result<(), Problem> {
        let Some(changes) = changes else {
            return self.check_settings(replaces.unwrap_or(&PgSettings::new()), of).await;
        };
        let asked = of.clone();
        let (_, stored, _) = self.store.with(move |tx| asked.find(tx)).await?;
        self.check_settings(&with_changes(stored, changes), of).await
    }

    /// Adds an endpoint to a branch. It sleeps until it is started, or somebody connects.
    async fn enter(&self, project: &str, id: &str, options: &NewEndpointOptions) -> Result<Endpoint, Problem> {
        check_kind(options)?;
        let (project, id, options) = (project.to_owned(), id.to_owned(), options.clone());
        let entered = self.store.with(move |tx| {
            let branch = find::branch(tx, &project, &id)?;
            let endpoint = settings::inherit(tx, &find::project(tx, &project)?, new_endpoint(&branch.id, &options))?;
            check_writers(tx, &branch, &endpoint)?;
            endpoint.save(tx)?;
            Ok(endpoint)
        });
        entered.await
    }

    /// Adds an endpoint to a branch and starts it.
    pub async fn add(&self, project: &str, id: &str, options: &NewEndpointOptions) -> Result<Started, Problem> {
        let mut guard = self.locks.take(project).await;
        let id = self.enter(project, id, options).await?.id;
        let started = self.starter.start_new(Some(&mut guard), project, &id, options).await;
        if started.is_err() {
            self.store.with(move |tx| Ok(tx.execute("DELETE FROM endpoint WHERE id = ?", [id])?)).await?;
        }
        started
    }

    /// Stops an endpoint's compute and forgets the endpoint. Also returns a warning if the stop has lost data.
    pub async fn delete(&self, project_id: &str, id: &str) -> Result<(Started, Option<String>), Problem> {
        let _guard = self.locks.take(project_id).await;
        let (project, named) = (project_id.to_owned(), id.to_owned());
        self.store.with(move |tx| find::endpoint(tx, &project, &named)).await?;
        if self.hosts.is_door(id) {
            let project = project_id.to_owned();
            self.store.with(move |tx| restrictions::check(tx, &project, Restricted::DeletePrimary)).await?;
        }
        let stop = self.hosts.permit_stop(id, false).await?;
        let Started { endpoint, operation } = self.stopper.suspend(project_id, id).await?;
        let (project_id, deleted) = (project_id.to_owned(), endpoint.clone());
        let removed = self.store.with(move |tx| {
            if let Some(timeline) = deleted.timeline {
                Unfinished { timeline, tenant: find::project(tx, &project_id)?.tenant, endpoint: None }.save(tx)?;
            }
            tx.execute("DELETE FROM endpoint WHERE id = ?", [&deleted.id])?;
            Ok(())
        });
        removed.await?;
        self.pending.request_cleanup();
        Ok((Started { endpoint, operation }, self.hosts.warn_of_loss(stop)))
    }

    /// Stops the compute of a branch. Whoever connects is told so until somebody starts it.
    pub async fn switch_off(&self, project: &str, id: &str, accept_loss: bool) -> Result<SwitchedOff, Problem> {
        let _guard = self.locks.take(project).await;
        let (asked, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::meant(tx, &asked, &id)?;
            Ok((find::writer(tx, &asked, Some(&branch.id))?, branch))
        });
        let (endpoint, branch) = found.await?;
        let stop = self.hosts.permit_stop(&endpoint.id, accept_loss).await?;
        if self.hosts.is_door(&endpoint.id) {
            self.direct_ports.order(project, &endpoint, DoorAction::Stop, ComputeReason::UserStopped.text()).await?;
            let warning = self.hosts.warn_of_loss(stop);
            return Ok(SwitchedOff { branch: branch.name, endpoint: endpoint.id, warning });
        }
        if !endpoint.is_awake {
            let _the_job_kept_caches_retries = self.stopper.runs.end(&endpoint.id).await;
        }
        let suspension =
            if endpoint.is_awake { Some(self.stopper.suspend(project, &endpoint.id).await?.operation) } else { None };
        let warning = self.hosts.warn_of_loss(stop);
        let noted = self.store.with(move |tx| {
            let reason = if endpoint.is_awake { ComputeReason::UserStopped.text() } else { endpoint.reason.as_str() };
            if let Some(operation) = suspension {
                tx.execute("UPDATE operation SET action = 'stop_compute' WHERE id = ?", [operation.id])?;
            } else if !find::is_off(tx, &endpoint.id)? {
                operation_log::note(tx, "stop_compute", &branch, Some(&endpoint.id), Timestamp::now())?;
            }
            // A compute that is off does not wake by itself when its users usually come, either.
            tx.execute("UPDATE habit SET planned_at = NULL, look_at = NULL WHERE endpoint = ?", [&endpoint.id])?;
            tx.execute("UPDATE endpoint SET is_off = 1, reason = ?2 WHERE id = ?1", params![endpoint.id, reason])?;
            Ok(SwitchedOff { branch: branch.name, endpoint: endpoint.id, warning })
        });
        noted.await
    }

    /// The compute of a branch that takes writes, made if there is none. With `starts` it is started, also when it is
    /// off.
    pub async fn reach(&self, project: &str, id: &str, starts: bool) -> Result<(Branch, Endpoint), Problem> {
        let (asked, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::meant(tx, &asked, &id)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only";
            Ok((Endpoint::one(tx, query, [&branch.id])?, branch))
        });
        let (endpoint, branch) = found.await?;
        let endpoint = match endpoint {
            // States that resets have kept have none. Who only asks how to reach one may want to set something before
            // it starts.
            None => {
                let options = NewEndpointOptions::of(EndpointType::ReadWrite);
                if starts || self.config.proxy.is_none() {
                    self.add(project, &branch.id, &options).await?.endpoint
                } else {
                    let _guard = self.locks.take(project).await;
                    self.enter(project, &branch.id, &options).await?
                }
            }
            // A compute that shall run already is started too: it may have failed.
            Some(endpoint) if starts => {
                let _guard = self.locks.take(project).await;
                self.starter.start(project, &endpoint.id, ComputeReason::UserStarted.text()).await?.endpoint
            }
            Some(endpoint) => endpoint,
        };
        Ok((branch, endpoint))
    }
}

/// Two computes that write one branch would fence each other.
fn check_writers(tx: &Transaction<'_>, branch: &Branch, endpoint: &Endpoint) -> Result<(), Problem> {
    let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only";
    match Endpoint::one(tx, query, [&branch.id])? {
        Some(other) if !endpoint.is_read_only => Err(Problem::rule(format!(
            "branch {} already has a read_write endpoint ({}), and can have only one; hint: create a read_only \
             endpoint",
            branch.name, other.id
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use ogel_api::branches::ResetBranch;

    use crate::testing::World;

    #[tokio::test]
    async fn what_is_off_does_not_wake() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        world.core.endpoints.switch_off(&project, "main", false).await.expect("stopped");
        for _ in 0..2 {
            let refused = world.core.waker.wake("ep").await.expect_err("it is off").message;
            assert!(refused.contains("is stopped; hint: start it with `ogel compute start main -p ep`"), "{refused}");
            world.settle().await;
            assert!(world.machines.running.lock().is_empty());
            // Switching off a compute that is off already succeeds.
            world.core.endpoints.switch_off(&project, "main", false).await.expect("stopped");
        }
        let (_, endpoint) = world.core.endpoints.reach(&project, "-", true).await.expect("started");
        assert!(endpoint.is_awake);
        // Asleep is not off, also when it was off before.
        world.core.stopper.suspend(&project, "ep").await.expect("it sleeps");
        world.core.waker.wake("ep").await.expect("somebody connects");
    }

    #[tokio::test]
    async fn a_kept_state_starts_when_somebody_wants_it() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let back = ResetBranch { from: None, at: Some("0/1000000".into()), keep: true };
        let state = world.core.restorer.reset(&project, "main", back).await.expect("reset").kept_as.expect("kept");
        let (_, asked) = world.core.endpoints.reach(&project, &state, false).await.expect("there");
        assert!(!asked.is_awake && !world.machines.running.lock().contains_key(&asked.id));
        let (_, started) = world.core.endpoints.reach(&project, &state, true).await.expect("started");
        assert!(started.is_awake && started.id == asked.id);
    }
}
