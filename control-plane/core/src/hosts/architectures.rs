//! Keeps each project on one CPU architecture. `char` is signed on x86_64 and unsigned on aarch64, so an index that is
//! sorted by it, as those of pg_trgm are before PostgreSQL 18, omits rows on the other one.
//!
//! A project records the architecture of its first compute. [`RecordArchitectures`] fills it in for older projects.

use std::sync::Arc;

use control_plane_catalog::{Project, Record, Store, problem::Problem};
use ogel_api::postgres::PgMajor;
use ogel_ids::TenantId;
use rusqlite::Transaction;

use super::{Hosts, no_host, poll::HostPoll};
use crate::{Core, jobs::runner::BackgroundJob};

fn project_of(tx: &Transaction<'_>, tenant: TenantId) -> Result<Option<Project>, Problem> {
    Project::one(tx, "SELECT * FROM project WHERE tenant = ?", [tenant.to_string()])
}

fn record(tx: &Transaction<'_>, tenant: TenantId, architecture: &str) -> Result<(), Problem> {
    let update = "UPDATE project SET architecture = ? WHERE tenant = ? AND architecture IS NULL";
    Ok(tx.prepare_cached(update)?.execute((architecture, tenant.to_string())).map(drop)?)
}

impl Hosts {
    /// Returns the host for a compute, and the architecture that the host must have.
    pub(super) async fn choose_for_start(
        &self,
        id: &str,
        tenant: TenantId,
        pg_version: PgMajor,
        is_replica: bool,
    ) -> Result<(String, Option<String>), Problem> {
        let Some(store) = self.catalog.get() else { return Ok((self.choose_host(id, pg_version, None)?, None)) };
        let project = store.with_late_copy(move |tx| project_of(tx, tenant)).await?;
        let recorded = project.as_ref().and_then(|project| project.architecture.clone());
        if recorded.is_some() && self.choose_host(id, pg_version, project.as_ref()).is_err() {
            self.first_poll.wait().await;
        }
        let host = self.choose_host(id, pg_version, project.as_ref())?;
        let own = self.placement.lock().architecture(&host).map(str::to_owned);
        let Some(own) = own.filter(|_| recorded.is_none() && !is_replica) else { return Ok((host, recorded)) };
        // A concurrent start may have recorded another architecture.
        let project = store.with_late_copy(move |tx| record(tx, tenant, &own).and_then(|()| project_of(tx, tenant)));
        Ok((host, project.await?.and_then(|project| project.architecture)))
    }

    fn choose_host(&self, id: &str, pg_version: PgMajor, project: Option<&Project>) -> Result<String, Problem> {
        let architecture = project.and_then(|project| project.architecture.as_deref());
        let is_enabled = |name: &String| project.is_some_and(|project| project.extensions.0.contains_key(name));
        let missing = |platform: &str| self.bundles.count_missing(platform, pg_version, &is_enabled);
        let (placement, now) = (self.placement.lock(), self.now());
        placement.choose_for_project(id, (pg_version.0, architecture), missing, now).ok_or_else(|| {
            match architecture.filter(|_| placement.choose_with(id, pg_version.0, now).is_some()) {
                Some(architecture) => Problem::not_now(format!(
                    "the project's data is for the CPU architecture {architecture}, and no such host is responding"
                )),
                None if placement.choose(id, now).is_some() => Problem::not_now(format!(
                    "no host with PostgreSQL {pg_version} is responding; hint: see `ogel api /ogel/v1/hosts`"
                )),
                None => no_host(),
            }
        })
    }
}

/// Gives a project without an architecture that of its running compute, or else the one that all hosts have.
pub struct RecordArchitectures {
    store: Store,
    hosts: Arc<Hosts>,
}

impl RecordArchitectures {
    pub fn new(core: &Core) -> Self {
        Self { store: core.store.clone(), hosts: core.hosts.clone() }
    }
}

impl BackgroundJob for RecordArchitectures {
    const NAME: &'static str = "architectures";
    const FAILURE: &'static str = "could not record the CPU architectures of projects";
    type Trigger = Arc<HostPoll>;

    async fn round(&mut self, poll: Arc<HostPoll>) -> Result<(), Problem> {
        let (running, common) = {
            let placement = self.hosts.placement.lock();
            let of = |id: &str| Some(placement.architecture(placement.place(id)?)?.to_owned());
            let running: Vec<_> = poll.running.iter().filter_map(|one| Some((one.tenant, of(&one.id)?))).collect();
            (running, placement.common_architecture().map(str::to_owned))
        };
        let recorded = self.store.with_late_copy(move |tx| {
            if !tx.prepare_cached("SELECT 1 FROM project WHERE architecture IS NULL")?.exists([])? {
                return Ok(());
            }
            match common {
                Some(common) => Ok(tx
                    .execute("UPDATE project SET architecture = ? WHERE architecture IS NULL", [common])
                    .map(drop)?),
                None => running.iter().try_for_each(|(tenant, architecture)| record(tx, *tenant, architecture)),
            }
        });
        recorded.await
    }
}
