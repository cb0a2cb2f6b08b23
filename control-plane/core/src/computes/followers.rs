//! What a replica that follows needs from its branch's writer: a recent checkpoint, and passwords.
//!
//! The proxy logs in to a replica with its client's proof, so the catalog and the replica must have the same passwords.
//! A replica gets them by the WAL only.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{
    Branch, Endpoint, Project, Record, Store, find, new::new_endpoint, passwords, problem::Problem, revocations,
    roles::POSTGRES,
};
use futures::future::join_all;
use ogel_api::{
    catalog::Catalog,
    host::Compute,
    v2::{EndpointType, NewEndpointOptions},
};
use tokio::time::{sleep, timeout};

use super::{launch::Launcher, runs::ComputeRuns};
use crate::{hosts::Hosts, roles::known_roles::KnownRoles, storage::pending::PendingTimelines};

/// A change of roles is answered after this time, although a replica is still behind. A login goes on without the
/// replica's word.
pub const PATIENCE: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

pub struct Followers {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub pending: Arc<PendingTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub known_roles: Arc<KnownRoles>,
    pub launcher: Arc<Launcher>,
}

/// Whether a replica has the passwords and databases of its writer. It lists the role and the database `postgres` only
/// once that role has a password.
fn has_all(replica: &Catalog, writer: &Catalog) -> bool {
    let mut roles = writer.roles.iter().filter(|role| role.verifier.is_some());
    let mut databases = writer.databases.iter().filter(|database| database.name != POSTGRES);
    roles.all(|role| replica.roles.iter().any(|has| (&has.name, &has.verifier) == (&role.name, &role.verifier)))
        && databases.all(|database| replica.databases.iter().any(|has| has.name == database.name))
}

impl Followers {
    /// Has a writer that runs make a checkpoint before its replica starts, which replays all WAL since the last one.
    pub async fn shorten_replay(&self, endpoint: &Endpoint) -> Result<(), Problem> {
        if !endpoint.follows {
            return Ok(());
        }
        let branch = endpoint.branch.clone();
        if let Some(writer) =
            self.store.with(move |tx| find::writer_of(tx, &branch)).await?.filter(|writer| writer.is_awake)
        {
            self.hosts.make_start_point(&writer.id, &endpoint.id).await;
        }
        Ok(())
    }

    /// Replicas that follow a timeline which their branch has left. One that was out of reach during a reset would show
    /// the old state for ever.
    pub async fn left_behind(&self, awake: &[Endpoint], running: &[Compute]) -> Result<Vec<String>, Problem> {
        let followers = awake.iter().filter(|endpoint| endpoint.follows).filter_map(|endpoint| {
            Some((endpoint.clone(), running.iter().find(|compute| compute.id == endpoint.id)?.timeline))
        });
        let followers: Vec<_> = followers.collect();
        if followers.is_empty() {
            return Ok(Vec::new());
        }
        let found = self.store.with(move |tx| {
            let mut left = Vec::new();
            for (endpoint, timeline) in followers {
                if find::branch_of(tx, &endpoint)?.is_some_and(|branch| branch.timeline != timeline) {
                    left.push(endpoint.id);
                }
            }
            Ok(left)
        });
        found.await
    }

    /// Waits a moment for the replicas that follow a branch to have what its writer has: who was given a password uses
    /// it at once.
    pub async fn until_replicas_have(&self, branch: &str, catalog: &Catalog) -> Result<(), Problem> {
        let id = branch.to_owned();
        let query = "SELECT * FROM endpoint WHERE branch = ? AND follows AND is_awake";
        let awake = self.store.with(move |tx| Endpoint::all(tx, query, [id])).await?;
        join_all(awake.iter().map(|replica| self.until_replica_has(&replica.id, catalog))).await;
        Ok(())
    }

    async fn until_replica_has(&self, id: &str, catalog: &Catalog) {
        let caught_up = async {
            while self.hosts.catalog(id).await.is_ok_and(|has| !has_all(&has, catalog)) {
                sleep(LOOK_EVERY).await;
            }
        };
        let _it_has_them_when_it_has_caught_up = timeout(PATIENCE, caught_up).await;
    }

    /// The data of a branch that was restored has the passwords of an earlier moment until a writer has run. Where a
    /// replica finds such, a compute that no client can find writes the known ones and ends: the branch's own one may
    /// sleep, be off or be missing. The caller has the project's lock.
    pub async fn give_replica_passwords(
        &self,
        project: &Project,
        branch: &Branch,
        replica: &str,
    ) -> Result<(), Problem> {
        let id = branch.id.clone();
        let found = self.store.with(move |tx| {
            Ok((passwords::due(tx, &id)?, revocations::is_pending(tx, &id)?, find::writer_of(tx, &id)?))
        });
        let (known, has_revocations, writer) = found.await?;
        if known.is_none() && !has_revocations {
            return Ok(());
        }
        // A second writer would fence one that runs, and a door starts when it likes. Both get the passwords by
        // themselves.
        if project.direct_ports.is_some() || writer.as_ref().is_some_and(|writer| writer.is_awake) {
            return Ok(());
        }
        if !has_revocations
            && passwords::changes(&known.unwrap_or_default(), &self.hosts.catalog(replica).await?).is_empty()
        {
            return Ok(());
        }
        let settings = writer.map(|writer| writer.settings).unwrap_or_default();
        let options = NewEndpointOptions { settings, ..NewEndpointOptions::of(EndpointType::ReadWrite) };
        let brief = new_endpoint(&branch.id, &options);
        // No timeline is made. The note keeps the jobs from the compute now, and has it stopped should this end
        // half-way.
        let _noted = self.pending.begin(project.tenant, Some(&brief.id)).await?;
        let id = self.launcher.run(project, brief, branch.served(), "its passwords were set").await?.id;
        let given = self.known_roles.give_passwords(&branch.id, &id).await;
        self.runs.end(&id).await?;
        if let Some(catalog) = given? {
            self.until_replica_has(replica, &catalog).await;
        }
        Ok(())
    }
}
