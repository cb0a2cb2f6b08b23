//! Has a host run a compute. Limits, passwords and the catalog are the caller's business.

use std::sync::Arc;

use control_plane_catalog::{
    Endpoint, Project, Store, find, problem::Problem, secrets::Vault, upgrades::rehearsal_settings,
};
use jiff::Timestamp;
use ogel_api::{
    copies::{BRANCH_KEY, KEPT_STATE, REDACT_CREDENTIALS},
    doors::DoorAction,
    postgres::PgMajor,
    proxy::Awake,
    v2::PgSettings,
};
use ogel_ids::TimelineId;

use super::{pauses::Pauses, runs::ComputeRuns, settings::settings, start_failures::StartFailures};
use crate::{
    branches::lineage,
    config::Config,
    direct_ports::DirectPorts,
    hosts::{Hosts, Serves},
    pageservers::Pageservers,
    roles::own_passwords,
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
        // Clients of a proxy do not know the port, and somebody else may have it by now. One that runs keeps its own.
        let before = endpoint.address.as_ref().filter(|_| self.config.proxy.is_none());
        let port = before.and_then(|address| address.rsplit(':').next()?.parse().ok());
        let settings = settings(project, &self.inherited_settings(&endpoint, timeline).await?, &endpoint);
        let life = (self.runs.next_number(&endpoint.id).await?, self.vault.ticket_secret(&endpoint.id, timeline));
        let (tenant, follows) = (project.tenant, endpoint.follows || self.config.follows_copies);
        let start = async {
            let lease = self.pageservers.lease(tenant).await?;
            let serves = Serves { tenant, timeline, pg_version, follows, pageserver: lease.page_address.clone() };
            self.hosts.start(&endpoint.id, serves, port, settings, life).await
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

    /// What a replica that follows takes from the compute that writes its branch. PostgreSQL replays only with limits
    /// as high as the writer's, and with the libraries whose records and types are in the WAL. Below
    /// those are the settings of a timeline that the rehearsal of an upgrade has left (H87).
    async fn inherited_settings(&self, endpoint: &Endpoint, timeline: TimelineId) -> Result<PgSettings, Problem> {
        let followed = endpoint.follows.then(|| endpoint.branch.clone());
        let branch = endpoint.branch.clone();
        let found = self.store.with_late_copy(move |tx| {
            let mut settings = rehearsal_settings(tx, timeline)?;
            let writer = followed.map(|branch| find::writer_of(tx, &branch)).transpose()?.flatten();
            settings.extend(writer.into_iter().flat_map(|writer| writer.settings.pg_settings));
            if lineage::is_retired(tx, &branch)? {
                settings.insert(KEPT_STATE.into(), "on".into());
            }
            if tx.prepare_cached("SELECT 1 FROM branch WHERE id = ? AND NOT is_default")?.exists([&branch])? {
                settings.insert(BRANCH_KEY.into(), branch.as_str().into());
            }
            // The parent's saved statements can contain credentials.
            if own_passwords::is_enabled(tx, &branch)? {
                settings.insert(REDACT_CREDENTIALS.into(), "on".into());
            }
            Ok(settings)
        });
        found.await
    }

    /// What a proxy needs to reach a compute.
    pub fn awake_at(&self, id: &str, address: String, timeline: TimelineId) -> Awake {
        let is_door = self.hosts.is_door(id);
        let ticket_secret = if is_door {
            self.direct_ports.ticket_secret(timeline)
        } else {
            Some(self.vault.ticket_secret(id, timeline))
        };
        Awake { address, timeline: Some(timeline), ticket_secret, is_door }
    }
}
