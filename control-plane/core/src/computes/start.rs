//! Starts computes. Whoever calls has the project's lock.

use std::{pin::pin, sync::Arc, time::Duration};

use control_plane_catalog::{
    Branch, Endpoint, Operation, Project, Record, Store, Unfinished, find, operation_log, problem::Problem, roles,
};
use futures::future::try_join_all;
use jiff::Timestamp;
use ogel_api::{reasons::ComputeReason, v2::NewEndpointOptions};
use ogel_ids::TimelineId;
use tokio::time::timeout;

use super::{followers::Followers, launch::Launcher};
use crate::{
    hosts::{Hosts, OLDER_HOST},
    projects::{
        limits::check_awake,
        locks::{ProjectGuard, ProjectLocks},
    },
    roles::known_roles::KnownRoles,
    storage::{Source, Storage, pending::PendingTimelines},
    usage::budgets::Budgets,
};

/// A replica that takes longer to open goes on without its project's lock: its replay can take a minute.
const PATIENCE: Duration = Duration::from_millis(500);

/// An endpoint after a start or a stop, with the entry in the log.
pub struct Started {
    pub endpoint: Endpoint,
    pub operation: Operation,
}

pub struct Starter {
    pub store: Store,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub budgets: Arc<Budgets>,
    pub known_roles: Arc<KnownRoles>,
    pub launcher: Arc<Launcher>,
    pub followers: Arc<Followers>,
}

/// A name as it can be typed; an id where that would need quoting, or mean the local database.
fn typed<'a>(name: &'a str, id: &'a str) -> &'a str {
    let is_plain = name.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
    if is_plain && !name.starts_with('-') && name != "main" { name } else { id }
}

impl Starter {
    /// Starts an endpoint's compute, for a reason that people are told. One that runs is left alone; one that shows a
    /// moment gets the present one.
    pub async fn start(&self, project_id: &str, id: &str, reason: &str) -> Result<Started, Problem> {
        let began_at = Timestamp::now();
        let (project, mut endpoint, branch) = self.find_startable(project_id, id).await?;
        let mut pending = None;
        let old = endpoint.timeline;
        if endpoint.shows_a_moment() {
            // The note names the endpoint: should this end half-way, the compute is stopped before its timeline goes.
            let made = self.pending.begin(project.tenant, Some(&endpoint.id)).await?;
            self.storage.make(project.tenant, made.timeline, &Source::Branch(branch.timeline, None)).await?;
            endpoint.timeline = Some(made.timeline);
            pending = Some(made);
        }
        self.followers.shorten_replay(&endpoint).await?;
        let timeline = endpoint.timeline.unwrap_or(branch.timeline);
        let endpoint = self.launcher.run(&project, endpoint, (timeline, branch.pg_version), reason).await?;
        let started = self.enter((project, endpoint, branch), old, began_at).await;
        drop(pending);
        started
    }

    /// As [`Starter::start`], but others get the project's `guard` while a replica that follows is slow to open.
    pub async fn start_in(
        &self,
        guard: &mut ProjectGuard,
        project_id: &str,
        id: &str,
        reason: &str,
    ) -> Result<Started, Problem> {
        if !find::endpoint_and_project(&self.store, id).await?.is_some_and(|(endpoint, _)| endpoint.follows) {
            return self.start(project_id, id, reason).await;
        }
        let (began_at, opening) = (Timestamp::now(), guard.begin_opening(id).await);
        if opening.has_waited {
            // Where that start has failed, nobody waits as long once more.
            self.launcher.start_failures.check(id).await?;
        }
        loop {
            let (project, before, branch) = self.find_startable(project_id, id).await?;
            let settings = self.launcher.settings(&project, &before, branch.timeline).await?;
            let mut opened = pin!(async {
                self.followers.shorten_replay(&before).await?;
                self.launcher.run(&project, before.clone(), branch.served(), reason).await
            });
            let ran = match timeout(PATIENCE, &mut opened).await {
                Ok(ran) => return self.enter((project.clone(), ran?, branch.clone()), None, began_at).await,
                Err(_slow) => guard.without(opened).await,
            };
            // The endpoint may have been changed or deleted meanwhile, and its branch reset. The job `stop_stray` stops
            // what is left then.
            let (project, now, branch_now) = self.find_startable(project_id, id).await?;
            let Endpoint { is_awake, reason, since, address, updated_at, .. } = ran?;
            if before.is_awake && !now.is_awake {
                return Err(Problem::not_now(format!(
                    "compute {id} was suspended while it was starting; hint: try again"
                )));
            }
            if branch_now.timeline == branch.timeline
                && settings == self.launcher.settings(&project, &now, branch.timeline).await?
            {
                let awake = Endpoint { is_awake, reason, since, address, updated_at, ..now };
                return self.enter((project, awake, branch_now), None, began_at).await;
            }
        }
    }

    /// An endpoint, unless the limits or the budget of its project forbid its start.
    async fn find_startable(&self, project_id: &str, id: &str) -> Result<(Project, Endpoint, Branch), Problem> {
        let (project_id, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let (endpoint, branch) = find::endpoint(tx, &project_id, &id)?;
            let project = find::project(tx, &project_id)?;
            check_awake(tx, &project, &endpoint)?;
            Ok((project, endpoint, branch))
        });
        let found = found.await?;
        self.budgets.check(&found.0)?;
        Ok(found)
    }

    /// Gives a compute that runs its passwords, and enters it in the catalog. `old` is the timeline that it had before.
    async fn enter(
        &self,
        (project, endpoint, branch): (Project, Endpoint, Branch),
        old: Option<TimelineId>,
        began_at: Timestamp,
    ) -> Result<Started, Problem> {
        if endpoint.follows {
            self.followers.give_replica_passwords(&project, &branch, &endpoint.id).await?;
        } else if endpoint.shows_a_moment() && branch.has_own_passwords {
            // If no primary has run yet, the copy has the passwords of the parent.
            self.known_roles.set_due_passwords(&branch.id, &endpoint.id).await?;
        }
        let catalog = match endpoint.is_read_only {
            true => None,
            false => Some(match self.known_roles.give_passwords(&branch.id, &endpoint.id).await? {
                Some(catalog) => catalog,
                None => self.hosts.catalog(&endpoint.id).await?,
            }),
        };
        let entered = endpoint.clone();
        // A client may wait for a replica that follows, of which nothing is lost with the catalog's last change.
        let operation = self.store.with_copy_if(!endpoint.follows, move |tx| {
            entered.save(tx)?;
            if let Some(timeline) = old.filter(|_| entered.is_read_only) {
                Unfinished { timeline, tenant: project.tenant, endpoint: None }.save(tx)?;
            }
            if let Some(catalog) = catalog {
                roles::enter(tx, &branch.id, &catalog, Timestamp::now())?;
            }
            if let Some(timeline) = entered.timeline {
                Unfinished::forget(tx, timeline)?;
            }
            operation_log::note(tx, "start_compute", &branch, Some(&entered.id), began_at)
        });
        Ok(Started { endpoint, operation: operation.await? })
    }

    /// Starts an endpoint that was just entered. A replica of no named kind shows a moment if its host cannot follow
    /// yet, as before the update of the control plane. A `guard` is given up as by [`Starter::start_in`].
    pub async fn start_new(
        &self,
        guard: Option<&mut ProjectGuard>,
        project: &str,
        id: &str,
        options: &NewEndpointOptions,
    ) -> Result<Started, Problem> {
        let started = match guard {
            Some(guard) => self.start_in(guard, project, id, ComputeReason::Created.text()).await,
            None => self.start(project, id, ComputeReason::Created.text()).await,
        };
        match started {
            Err(problem) if problem.code == OLDER_HOST && options.replica_kind.is_none() => {
                tracing::warn!(
                    endpoint = id,
                    "starting a static replica, because the host or the pageserver is too old to support streaming \
                     replicas"
                );
                let changed = id.to_owned();
                let update = "UPDATE endpoint SET follows = 0 WHERE id = ?";
                self.store.with(move |tx| Ok(tx.execute(update, [changed])?)).await?;
                self.start(project, id, ComputeReason::Created.text()).await
            }
            started => started,
        }
    }

    /// Starts a writer as it fell asleep. A client waits for that: roles and databases are known, and the copy of the
    /// catalog may come later.
    pub async fn rise(&self, project_id: &str, endpoint: Endpoint) -> Result<Endpoint, Problem> {
        let (began_at, project_id) = (Timestamp::now(), project_id.to_owned());
        let (branch_id, sleeping) = (endpoint.branch.clone(), endpoint.clone());
        let found = self.store.with(move |tx| {
            let project = find::project(tx, &project_id)?;
            check_awake(tx, &project, &sleeping)?;
            let branch = find::branch(tx, &project_id, &branch_id)?;
            Ok((project, branch))
        });
        let (project, branch) = found.await?;
        self.budgets.check(&project)?;
        let endpoint =
            self.launcher.run(&project, endpoint, branch.served(), ComputeReason::ClientConnected.text()).await?;
        let (awake, catalog) = (endpoint.clone(), self.known_roles.give_passwords(&branch.id, &endpoint.id).await?);
        let entered = self.store.with_late_copy(move |tx| {
            awake.save(tx)?;
            catalog.map_or(Ok(()), |catalog| roles::enter(tx, &branch.id, &catalog, Timestamp::now()))?;
            operation_log::note(tx, "start_compute", &branch, Some(&awake.id), began_at)
        });
        entered.await?;
        Ok(endpoint)
    }

    /// Refuses a change of a project's settings whose restarts would empty unlogged tables.
    pub async fn permit_restarts(&self, project: &str) -> Result<(), Problem> {
        let running = self.running_endpoints(project).await?;
        try_join_all(running.iter().map(|endpoint| self.hosts.permit_stop(&endpoint.id, false))).await.map(drop)
    }

    /// Primaries come first.
    async fn running_endpoints(&self, project: &str) -> Result<Vec<Endpoint>, Problem> {
        let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch
                     WHERE project = ? AND is_awake ORDER BY is_read_only";
        let id = project.to_owned();
        self.store.with(move |tx| Endpoint::all(tx, query, [id])).await
    }

    /// Restarts the running computes of a project whose settings have changed.
    pub async fn apply_settings(&self, project: &str, reason: &str) -> Result<(), Problem> {
        let direct_ports = &self.launcher.direct_ports;
        direct_ports.refresh(project).await?;
        for endpoint in self.running_endpoints(project).await? {
            // A host does not restart a compute with a direct port when its settings change.
            if self.hosts.is_door(&endpoint.id) {
                direct_ports
                    .order(project, &endpoint, ogel_api::doors::DoorAction::SleepIfReconfigured, reason)
                    .await?;
            }
            let restart = async {
                let _compute = self.locks.take_part(&endpoint.id).await;
                self.run_again(project, endpoint).await
            };
            self.locks.share_with_wakes(project, restart).await?;
        }
        Ok(())
    }

    /// Has a compute run that shall run: mostly it does, and nothing is noted.
    pub async fn run_again(&self, project_id: &str, endpoint: Endpoint) -> Result<Endpoint, Problem> {
        let (project_id, branch_id) = (project_id.to_owned(), endpoint.branch.clone());
        let found = self
            .store
            .with(move |tx| Ok((find::project(tx, &project_id)?, find::branch(tx, &project_id, &branch_id)?)));
        let (project, branch) = found.await?;
        let served = match endpoint.timeline {
            // The branch may have got another version since this copy of it was made.
            Some(copy) => (copy, self.storage.pg_version(project.tenant, copy).await?.unwrap_or(branch.pg_version)),
            None => branch.served(),
        };
        let before = endpoint.address.clone();
        let endpoint = self.launcher.run(&project, endpoint, served, "").await?;
        if endpoint.address != before {
            let moved = endpoint.clone();
            // Its clients are waiting. If the change is lost, the next wake finds the address again.
            self.store.with_late_copy(move |tx| moved.save(tx)).await?;
        }
        // Whoever has begun to start it may not have come that far.
        if !endpoint.is_read_only
            && let Some(catalog) = self.known_roles.give_passwords(&branch.id, &endpoint.id).await?
        {
            self.store.with(move |tx| roles::enter(tx, &branch.id, &catalog, Timestamp::now())).await?;
        }
        Ok(endpoint)
    }

    /// Returns when the primary of a branch accepts requests. The catalog only tells whether it should be running.
    pub async fn wake_writer(&self, project: &str, id: &str) -> Result<(Branch, Endpoint), Problem> {
        self.launcher.direct_ports.refresh(project).await?;
        let (project_id, id) = (project.to_owned(), id.to_owned());
        let (branch, endpoint) = self
            .store
            .with(move |tx| {
                let branch = find::branch(tx, &project_id, &id)?;
                let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only LIMIT 1";
                let endpoint = Endpoint::one(tx, query, [&branch.id])?.filter(|endpoint| !endpoint.is_read_only);
                let missing = || {
                    format!("branch {} has no primary compute; hint: create a read_write endpoint first", branch.name)
                };
                let endpoint = endpoint.ok_or_else(|| Problem::rule(missing()))?;
                Ok((branch, endpoint))
            })
            .await?;
        // A compute that an upgrade has stopped is awake in the catalog.
        self.launcher.pauses.check_start(&endpoint)?;
        if endpoint.is_awake {
            // Starting a running compute would restart it if its settings have changed, unless it has a direct port.
            let is_ready = !self.hosts.is_door(&endpoint.id) && self.hosts.is_running(&endpoint.id).await?;
            return Ok((branch, if is_ready { endpoint } else { self.run_again(project, endpoint).await? }));
        }
        self.check_not_off(&endpoint.id).await?;
        let started = self.start(project, &endpoint.id, "its roles or databases were changed").await?;
        Ok((branch, started.endpoint))
    }

    /// Refuses to wake a compute that is off.
    pub async fn check_not_off(&self, endpoint: &str) -> Result<(), Problem> {
        let id = endpoint.to_owned();
        let found = self.store.with(move |tx| {
            let Some(endpoint) = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ? AND is_off", [&id])? else {
                return Ok(None);
            };
            let branch = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])?;
            branch.map(|branch| Ok((find::project(tx, &branch.project)?, branch))).transpose()
        });
        let Some((project, branch)) = found.await? else { return Ok(()) };
        Err(Problem::rule(format!(
            "connections to {0} are refused: its compute is stopped; hint: start it with `ogel compute start {0} -p \
             {1}`",
            branch.name,
            if project.is_builtin { &project.name } else { typed(&project.name, &project.id) }
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_can_be_copied() {
        assert_eq!([typed("Größe", "id"), typed("my shop", "id"), typed("-x", "id")], ["Größe", "id", "id"]);
    }
}
