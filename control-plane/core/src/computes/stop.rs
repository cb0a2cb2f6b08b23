//! Puts computes to sleep, on request or for the job `sleep`. Whoever calls has the project's lock.

use std::sync::Arc;

use control_plane_catalog::{Branch, Endpoint, Store, find, operation_log, problem::Problem};
use jiff::Timestamp;
use ogel_api::{
    doors::DoorAction,
    host::{StopOptions, Suspend},
    reasons::ComputeReason,
};

use super::{runs::ComputeRuns, scheduled_jobs, start::Started, suspend::activity::Activity};
use crate::{
    direct_ports::DirectPorts, hosts::Hosts, replication::slot_watch::SlotWatch, roles::known_roles::KnownRoles,
};

const CLIENT_CONNECTED: &str = "a client connected while it was being suspended";

pub struct Stopper {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub runs: Arc<ComputeRuns>,
    pub activity: Arc<Activity>,
    pub slots: Arc<SlotWatch>,
    pub direct_ports: Arc<DirectPorts>,
    pub known_roles: Arc<KnownRoles>,
}

impl Stopper {
    /// Stops an endpoint's compute, after it has said which roles and databases there are. It sleeps until it is
    /// started, or somebody connects.
    pub async fn suspend(&self, project: &str, id: &str) -> Result<Started, Problem> {
        self.suspend_with(project, id, StopOptions::default()).await
    }

    /// As [`Self::suspend`], but the file cache can be kept.
    pub async fn suspend_with(&self, project: &str, id: &str, options: StopOptions) -> Result<Started, Problem> {
        let (project_id, asked) = (project.to_owned(), id.to_owned());
        let (found, branch) = self.store.with(move |tx| find::endpoint(tx, &project_id, &asked)).await?;
        self.known_roles.refresh(project, &branch.id).await?;
        self.slots.look_at(&found, true).await?;
        if found.is_awake {
            scheduled_jobs::record(&self.store, &self.hosts, (project, id)).await?;
        }
        let reason = ComputeReason::UserSuspended.text();
        if self.hosts.is_door(id) {
            let suspended = self.direct_ports.order(project, &found, DoorAction::Sleep, reason).await?;
            if !options.keep_cache {
                self.hosts.delete_local_cache(id).await?;
            }
            return self.stop((suspended, branch), options).await;
        }
        let wanted = self.want_asleep(project, id, Some(reason.into())).await?;
        self.activity.put_away(id, Timestamp::now(), false).await?;
        self.stop(wanted, options).await
    }

    /// Suspends a compute unless its host finds a client, or data that would be lost. Returns whether it did.
    pub async fn suspend_if_idle(&self, project: &str, id: &str, request: &Suspend) -> Result<bool, Problem> {
        scheduled_jobs::record(&self.store, &self.hosts, (project, id)).await?;
        // The catalog changes first, so that new logins wait for the project's lock. With a direct port, they wait in
        // its queue, and the catalog follows the host.
        let (began_at, follows_host) = (Timestamp::now(), self.hosts.is_door(id));
        if !follows_host {
            // The polled count can be outdated, and the API would show a compute that stays as suspended meanwhile.
            if self.hosts.clients(id).await? > 0 {
                return Ok(false);
            }
            self.want_asleep(project, id, Some(request.because.clone())).await?;
        }
        let done = match self.hosts.suspend(id, request).await {
            // The host may still be stopping the compute, under any client that is admitted now. A second request
            // waits for the first.
            Err(_) if !follows_host => {
                let repeated = self.hosts.suspend(id, request).await;
                // A host that has failed, or no longer has the compute, may have crashed during the shutdown.
                if !repeated.as_ref().is_ok_and(|done| done.used.is_some()) {
                    self.hosts.note_loss(id);
                }
                repeated
            }
            done => done,
        };
        if !done.as_ref().is_ok_and(|done| done.stopped) {
            if !follows_host {
                let reason = match done.as_ref().ok().and_then(|done| done.obstacle.as_ref()) {
                    Some(obstacle) => format!("its suspension was canceled: {}", obstacle.because),
                    None => CLIENT_CONNECTED.into(),
                };
                self.record_wanted_state(project, id, true, reason).await?;
            }
            return done.map(|_| false);
        }
        self.runs.count(id, done?.used).await?;
        let (project, id) = (project.to_owned(), id.to_owned());
        let logged = self.store.with_late_copy(move |tx| {
            operation_log::note(tx, "suspend_compute", &find::endpoint(tx, &project, &id)?.1, Some(&id), began_at)
        });
        logged.await.map(|_| true)
    }

    /// Notes that an endpoint shall sleep, and why; without a reason, that it shall run after all. That waits for no
    /// copy: while the object store is away, a note that counts as failed would end the compute under its clients.
    pub async fn want_asleep(
        &self,
        project: &str,
        id: &str,
        reason: Option<String>,
    ) -> Result<(Endpoint, Branch), Problem> {
        self.record_wanted_state(project, id, reason.is_none(), reason.unwrap_or_else(|| CLIENT_CONNECTED.into())).await
    }

    async fn record_wanted_state(
        &self,
        project: &str,
        id: &str,
        is_awake: bool,
        reason: String,
    ) -> Result<(Endpoint, Branch), Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let noted = self.store.with_late_copy(move |tx| {
            let (before, branch) = find::endpoint(tx, &project, &id)?;
            let now = Timestamp::now();
            let endpoint = match before.is_awake == is_awake {
                true => before,
                false => Endpoint { is_awake, reason, since: now, updated_at: now, ..before },
            };
            endpoint.save(tx)?;
            Ok((endpoint, branch))
        });
        noted.await
    }

    /// Stops the compute of an endpoint that shall sleep.
    async fn stop(&self, (endpoint, branch): (Endpoint, Branch), options: StopOptions) -> Result<Started, Problem> {
        let began_at = Timestamp::now();
        self.runs.end_with(&endpoint.id, options).await?;
        let id = endpoint.id.clone();
        let operation =
            self.store.with(move |tx| operation_log::note(tx, "suspend_compute", &branch, Some(&id), began_at)).await?;
        Ok(Started { endpoint, operation })
    }
}
