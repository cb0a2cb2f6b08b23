//! Has a host run a compute. Limits, passwords and the catalog are the caller's business.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use control_plane_catalog::{Branch, Endpoint, Project, Record, Store, find, problem::Problem, secrets::Vault};
use jiff::Timestamp;
use ogel_api::{
    doors::DoorAction,
    host::{StopOptions, settings_digest},
    postgres::PgMajor,
    proxy::Awake,
};
use ogel_ids::TimelineId;
use ogel_service::http::ErrorCode;

use super::{
    pauses::{Pause, Pauses},
    quiesce,
    runs::ComputeRuns,
    settings,
    start_failures::StartFailures,
};
use crate::{
    config::Config,
    direct_ports::DirectPorts,
    hosts::{Hosts, Serves},
    pageservers::{Lease, Pageservers},
    storage::later_timelines::LaterTimelines,
};

pub struct Launcher {
    pub config: Arc<Config>,
    pub store: Store,
    pub vault: Arc<Vault>,
    pub pageservers: Arc<Pageservers>,
    pub hosts: Arc<Hosts>,
    pub runs: Arc<ComputeRuns>,
    pub direct_ports: Arc<DirectPorts>,
    pub pauses: Arc<Pauses>,
    pub start_failures: Arc<StartFailures>,
    pub later_timelines: Arc<LaterTimelines>,
}

impl Launcher {
    /// Runs an endpoint's compute on a timeline, and returns the endpoint as it is then. The `reason` counts if it
    /// slept.
    pub async fn run(
        &self,
        project: &Project,
        endpoint: Endpoint,
        (timeline, pg_version): (TimelineId, PgMajor),
        reason: &str,
    ) -> Result<Endpoint, Problem> {
        self.pauses.check_start(&endpoint)?;
        if project.direct_ports.is_some() && !endpoint.is_read_only {
            return self.direct_ports.order(&project.id, &endpoint, DoorAction::Start, reason).await;
        }
        if !endpoint.is_read_only {
            self.later_timelines.check_start(project).await?;
        }
        // Clients of a proxy do not know the port, and somebody else may have it by now. One that runs keeps its own.
        let before = endpoint.address.as_ref().filter(|_| self.config.proxy.is_none());
        let port = before.and_then(|address| address.rsplit(':').next()?.parse().ok());
        let settings = self.settings(project, &endpoint, timeline).await?;
        self.hosts.until_placeable(&endpoint.id, pg_version, endpoint.is_awake).await;
        let moves = self.hosts.should_move(&endpoint.id);
        let mut _pause = None;
        if self.is_outdated(&endpoint, moves, &settings_digest(&settings)).await {
            // A host that is shutting down stops the compute in any case. New settings can wait.
            if !moves && self.hosts.permit_stop(&endpoint.id, false).await.is_err() {
                return Ok(endpoint);
            }
            _pause = Some(self.stop_for_restart(project, &endpoint, StopOptions { keep_cache: !moves }).await?);
        }
        let life = (self.runs.next_number(&endpoint.id).await?, self.vault.ticket_secret(&endpoint.id, timeline));
        let (tenant, follows) = (project.tenant, endpoint.follows || self.config.follows_copies);
        let start = async {
            let lease = self.pageservers.lease(tenant).await?;
            let serves = Serves {
                tenant,
                timeline,
                pg_version,
                follows,
                warms_for: None,
                pageserver: lease.page_address.clone(),
            };
            match self.hosts.start(&endpoint.id, serves.clone(), port, settings.clone(), life.clone()).await {
                Err(problem) if problem.cause == ErrorCode::HostLeaving => {
                    self.hosts.start(&endpoint.id, serves, port, settings, life).await
                }
                started => started,
            }
        };
        let compute = match self.runs.note_start(&endpoint, reason, start).await {
            Ok(compute) => compute,
            Err(problem) => return Err(self.start_failures.note_failure(project, &endpoint, reason, problem).await),
        };
        self.start_failures.note_success(&endpoint.id).await?;
        let (address, now) = (Some(compute.sql_address), Timestamp::now());
        let (reason, since) = if endpoint.is_awake { (endpoint.reason, endpoint.since) } else { (reason.into(), now) };
        Ok(Endpoint { is_awake: true, reason, since, address, updated_at: now, ..endpoint })
    }

    /// Runs the replica `id` that fills a cache for a move of `primary`. It has no endpoint.
    pub async fn run_warming_replica(
        &self,
        project: &Project,
        primary: &Endpoint,
        (id, host): (&str, &str),
        (timeline, pg_version): (TimelineId, PgMajor),
    ) -> Result<(), Problem> {
        let mut replica = Endpoint { id: id.to_owned(), is_read_only: true, follows: true, ..primary.clone() };
        replica.settings.pg_settings.clear();
        let settings = self.settings(project, &replica, timeline).await?;
        self.hosts.prefer_host(id, host);
        self.hosts.make_start_point(&primary.id, id).await;
        let life = (self.runs.next_number(id).await?, self.vault.ticket_secret(id, timeline));
        let (tenant, warms_for) = (project.tenant, Some(primary.id.clone()));
        let lease = self.pageservers.lease(tenant).await?;
        let serves =
            Serves { tenant, timeline, pg_version, follows: true, warms_for, pageserver: lease.page_address.clone() };
        // The preference can expire during the checkpoint.
        self.hosts.prefer_host(id, host);
        self.hosts.start(id, serves, None, settings, life).await.map(drop)
    }

    /// The settings with which a compute would start now.
    pub async fn settings(
        &self,
        project: &Project,
        endpoint: &Endpoint,
        timeline: TimelineId,
    ) -> Result<BTreeMap<String, String>, Problem> {
        let (project, endpoint) = (project.clone(), endpoint.clone());
        self.store.with_late_copy(move |tx| settings::derive(tx, &project, &endpoint, Some(timeline))).await
    }

    /// Whether a running compute has other settings, or `moves` because its host is shutting down.
    async fn is_outdated(&self, endpoint: &Endpoint, moves: bool, digest: &str) -> bool {
        endpoint.is_awake
            && (!moves || self.pauses.is_good_time_to_move())
            && self.hosts.needs_restart(&endpoint.id, digest).await
    }

    /// Whether a compute runs with other settings than a start would give it.
    pub async fn is_restart_pending(&self, endpoint: &Endpoint) -> Result<bool, Problem> {
        let running = self.hosts.running_settings(&endpoint.id);
        let Some(digest) = running.digest.filter(|_| endpoint.is_awake) else {
            return Ok(endpoint.is_awake && running.is_reconfigured);
        };
        let endpoint = endpoint.clone();
        let wanted = self.store.with_late_copy(move |tx| {
            let branch = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])?;
            let Some(branch) = branch else { return Ok(None) };
            let timeline = endpoint.timeline.unwrap_or(branch.timeline);
            settings::derive(tx, &find::project(tx, &branch.project)?, &endpoint, Some(timeline)).map(Some)
        });
        Ok(wanted.await?.is_some_and(|wanted| settings_digest(&wanted) != digest))
    }

    /// Stops a compute between transactions. Its clients wait until the result is dropped.
    pub async fn stop_for_restart(
        &self,
        project: &Project,
        endpoint: &Endpoint,
        options: StopOptions,
    ) -> Result<(Pause, Lease), Problem> {
        // Clients must not wait for a move of the pageserver as well.
        let lease = self.pageservers.lease(project.tenant).await?;
        let began = Instant::now();
        let pause = quiesce::for_restart(&self.hosts, &self.pauses, endpoint).await?;
        pause.forbid_starts();
        let drained_in = began.elapsed();
        self.runs.end_with(&endpoint.id, options).await?;
        tracing::info!(endpoint = endpoint.id, options.keep_cache, ?drained_in, stopped_in = ?began.elapsed(), "restarting a compute");
        Ok((pause, lease))
    }

    /// What a proxy needs to reach a compute.
    pub fn awake_at(&self, id: &str, address: String, timeline: TimelineId) -> Awake {
        let is_door = self.hosts.is_door(id);
        let ticket_secret = if is_door {
            self.direct_ports.ticket_secret(timeline)
        } else {
            Some(self.vault.ticket_secret(id, timeline))
        };
        Awake { address, timeline: Some(timeline), ticket_secret, is_door, last_loss: self.hosts.last_loss(id) }
    }
}
