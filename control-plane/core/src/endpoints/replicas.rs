//! Replicas: the endpoints that only read. One that follows runs on its branch's timeline beside the writer, and needs
//! nothing of that compute: neither wakes the other. One that shows a moment gets a timeline of its own at each start.
//!
//! [`crate::computes::followers`] has what a start of one needs.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Database, Endpoint, Record, Role, Store, caller::seen_projects, default_roles, find, problem::Problem,
    start_failures,
};
use ogel_api::{
    catalog::Change,
    reasons::ComputeReason,
    replicas::{Replica, ReplicaKind},
};
use rusqlite::Transaction;

use crate::{
    access::superusers::Superusers, computes::stop::Stopper, hosts::Hosts, projects::locks::ProjectLocks, roles::Roles,
};

/// A list of all projects' replicas ends here.
const MOST_LISTED: u32 = 10_000;

pub struct Replicas {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub stopper: Arc<Stopper>,
    pub roles: Arc<Roles>,
    pub superusers: Arc<Superusers>,
}

/// A replica with what the catalog knows of it.
pub struct FoundReplica {
    /// What people are told, but for the connection string.
    pub replica: Replica,
    pub endpoint: Endpoint,
    pub login: Option<default_roles::DefaultLogin>,
}

fn find(tx: &Transaction<'_>, endpoint: Endpoint) -> Result<FoundReplica, Problem> {
    let branch = find::branch_of(tx, &endpoint)?.ok_or_else(|| Problem::not_found("branch", &endpoint.branch))?;
    let replica = Replica {
        id: endpoint.id.clone(),
        project: find::project(tx, &branch.project)?.name,
        project_id: branch.project,
        branch_id: branch.id,
        branch: branch.name,
        kind: if endpoint.follows { ReplicaKind::Follow } else { ReplicaKind::Moment },
        is_awake: endpoint.is_awake,
        reason_code: ComputeReason::of(&endpoint.reason),
        reason: endpoint.reason.clone(),
        since: endpoint.since,
        lag: None,
        trouble: start_failures::of(tx, &endpoint.id)?,
        connection_string: None,
        created_at: endpoint.created_at,
    };
    Ok(FoundReplica { replica, login: default_roles::default_login(tx, &endpoint.branch)?, endpoint })
}

impl Replicas {
    /// The replicas of a project. Without one, those that are awake in all projects that whoever asks may know of.
    /// Nobody is woken for it.
    pub async fn list(&self, of: Option<String>) -> Result<Vec<FoundReplica>, Problem> {
        let found = self.store.with(move |tx| {
            let all = match of {
                Some(id) => {
                    find::project(tx, &id)?;
                    let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?)
                                 AND is_read_only ORDER BY rowid";
                    Endpoint::all(tx, query, [id])?
                }
                None => {
                    let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch
                                 WHERE is_read_only AND is_awake AND (?1 IS NULL OR project IN (SELECT value FROM json_each(?1)))
                                 ORDER BY endpoint.rowid LIMIT ?2";
                    Endpoint::all(tx, query, (seen_projects(), MOST_LISTED))?
                }
            };
            all.into_iter().map(|endpoint| find(tx, endpoint)).collect::<Result<Vec<_>, _>>()
        });
        let mut found = found.await?;
        for FoundReplica { replica, .. } in &mut found {
            replica.lag = self.hosts.lag(&replica.id).filter(|_| replica.is_awake);
            // A query may hold data, which a key that may run no SQL in this project must not see.
            if let Some(lag) = replica.lag.as_mut().filter(|lag| lag.held_by.is_some())
                && self.superusers.check_sql(&replica.project_id).await.is_err()
            {
                lag.held_by = None;
            }
        }
        Ok(found)
    }

    async fn replica(&self, project: &str, id: &str) -> Result<(Endpoint, Branch), Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let missing = || Problem::not_found("replica", &id);
            let endpoint = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ? AND is_read_only", [&id])?;
            let endpoint = endpoint.ok_or_else(missing)?;
            let branch = find::branch(tx, &project, &endpoint.branch).map_err(|_| missing())?;
            Ok((endpoint, branch))
        });
        found.await
    }

    /// A replica with its branch, the first database and the role that connects to it. The branches of `ogel up` ask
    /// for no password, but the way to a replica does: an owner who has none there gets one.
    pub async fn reach(
        &self,
        project: &str,
        id: &str,
        as_admin: bool,
    ) -> Result<(Endpoint, Branch, Database, Role), Problem> {
        let (replica, branch) = self.replica(project, id).await?;
        let owner = || {
            let branch = branch.clone();
            self.store.with(move |tx| {
                let missing =
                    || Problem::rule(format!("branch {} has no database; hint: create one first", branch.name));
                let database = find::first_database(tx, &branch.id)?.ok_or_else(missing)?;
                let role = match as_admin {
                    true => default_roles::for_operator(tx, &database)?,
                    false => default_roles::for_application(tx, &database)?,
                };
                Ok((role, database))
            })
        };
        let (mut role, database) = owner().await?;
        if role.verifier.is_some() || !find::has_direct_ports(&self.store, project).await? {
            return Ok((replica, branch, database, role));
        }
        // The owner may have got a password by SQL that the catalog has not seen yet. That password stays.
        self.roles.change(project, &branch.id, Vec::new()).await?;
        role = owner().await?.0;
        if role.verifier.is_none() {
            let name = role.name.clone();
            let change = |verifier| Change::ReplacePassword { name, verifier: Some(verifier) };
            role = self.roles.change_with_password(project, &branch.id, &role.name, change).await?.0;
            if !replica.follows {
                // The replica's copy of the branch is older than the password. Its next start makes a new one.
                let _guard = self.locks.take(project).await;
                self.stopper.suspend(project, id).await?;
            }
        }
        Ok((replica, branch, database, role))
    }
}
