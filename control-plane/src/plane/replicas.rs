//! Replicas: the endpoints that only read. One that follows runs on its branch's timeline beside the writer, and needs nothing of that compute: neither
//! wakes the other. One that shows a moment gets a timeline of its own at each start.
//!
//! - `passwords`: who may log in there.

mod passwords;
#[cfg(test)]
mod tests;

use ogel_api::{
    host::Compute,
    replicas::{Replica, ReplicaKind},
    v2::{EndpointType, NewEndpointOptions, PgSettings},
};
use rusqlite::Transaction;

use super::{Plane, Started, access, branch, project};
use crate::{
    hosts::OLDER_HOST,
    problem::Problem,
    store::{Branch, Database, Endpoint, Record, troubles},
};

/// A list of all projects' replicas ends here.
const MOST_LISTED: u32 = 10_000;

/// A replica with what the catalog knows of it.
pub struct FoundReplica {
    /// What is told, but for the connection string.
    pub replica: Replica,
    /// Its row.
    pub endpoint: Endpoint,
    /// The first database of its branch.
    pub database: Option<Database>,
}

/// Refuses a kind of replica for an endpoint that is none.
pub(super) fn check_kind(options: &NewEndpointOptions) -> Result<(), Problem> {
    match options.replica_kind.filter(|_| options.kind == EndpointType::ReadWrite) {
        Some(kind) => Err(Problem::bad_request(format!(
            "replica_kind `{kind}` is for endpoints that only read, so nothing was made: leave it out, or ask for the type read_only"
        ))),
        None => Ok(()),
    }
}

/// Whether a replica that follows takes over a setting of its project or its writer. The others do nothing on a writer, and a replica refuses them.
pub(super) fn takes_over(name: &str) -> bool {
    name != "hot_standby_feedback" && !name.starts_with("recovery_target")
}

fn writer_of(tx: &Transaction<'_>, branch: &str) -> Result<Option<Endpoint>, Problem> {
    Endpoint::one(tx, "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only", [branch])
}

/// The one whose owner connection strings are for.
fn first_database(tx: &Transaction<'_>, branch: &str) -> Result<Option<Database>, Problem> {
    Database::one(tx, "SELECT * FROM database WHERE branch = ? ORDER BY id LIMIT 1", [branch])
}

fn branch_of(tx: &Transaction<'_>, endpoint: &Endpoint) -> Result<Option<Branch>, Problem> {
    Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])
}

fn find(tx: &Transaction<'_>, endpoint: Endpoint) -> Result<FoundReplica, Problem> {
    let branch = branch_of(tx, &endpoint)?.ok_or_else(|| Problem::not_found("branch", &endpoint.branch))?;
    let replica = Replica {
        id: endpoint.id.clone(),
        project: project(tx, &branch.project)?.name,
        project_id: branch.project,
        branch_id: branch.id,
        branch: branch.name,
        kind: if endpoint.follows { ReplicaKind::Follow } else { ReplicaKind::Moment },
        is_awake: endpoint.is_awake,
        reason: endpoint.reason.clone(),
        since: endpoint.since,
        lag: None,
        trouble: troubles::of(tx, &endpoint.id)?,
        connection_string: None,
        created_at: endpoint.created_at,
    };
    Ok(FoundReplica { replica, database: first_database(tx, &endpoint.branch)?, endpoint })
}

impl Plane {
    /// The replicas of a project. Without one, those that are awake in all projects that whoever asks may know of. Nobody is woken for it.
    pub async fn replicas(&self, of: Option<String>) -> Result<Vec<FoundReplica>, Problem> {
        let found = self.store.with(move |tx| {
            let all = match of {
                Some(id) => {
                    project(tx, &id)?;
                    let query = "SELECT * FROM endpoint WHERE branch IN (SELECT id FROM branch WHERE project = ?)
                                 AND is_read_only ORDER BY rowid";
                    Endpoint::all(tx, query, [id])?
                }
                None => {
                    let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch
                                 WHERE is_read_only AND is_awake AND (?1 IS NULL OR project IN (SELECT value FROM json_each(?1)))
                                 ORDER BY endpoint.rowid LIMIT ?2";
                    Endpoint::all(tx, query, (access::seen_projects(), MOST_LISTED))?
                }
            };
            all.into_iter().map(|endpoint| find(tx, endpoint)).collect::<Result<Vec<_>, _>>()
        });
        let mut found = found.await?;
        for FoundReplica { replica, .. } in &mut found {
            replica.lag = self.hosts.lag(&replica.id).filter(|_| replica.is_awake);
            // A query may hold data, which a key that may run no SQL in this project must not see.
            if let Some(lag) = replica.lag.as_mut().filter(|lag| lag.held_by.is_some())
                && self.check_may_look(replica.project_id.clone()).await.is_err()
            {
                lag.held_by = None;
            }
        }
        Ok(found)
    }

    /// What a replica that follows takes from the compute that writes its branch. PostgreSQL replays only with limits as high as the writer's, and with
    /// the libraries whose records and types are in the WAL.
    pub(super) async fn inherited_settings(&self, endpoint: &Endpoint) -> Result<PgSettings, Problem> {
        if !endpoint.follows {
            return Ok(PgSettings::new());
        }
        let branch = endpoint.branch.clone();
        let writer = self.store.with(move |tx| writer_of(tx, &branch)).await?;
        Ok(writer.map(|writer| writer.settings.pg_settings).unwrap_or_default())
    }

    /// Before a replica that follows starts: it replays all WAL since the last checkpoint, so a writer that runs makes one if that is much.
    pub(super) async fn shorten_replay(&self, endpoint: &Endpoint) -> Result<(), Problem> {
        if !endpoint.follows {
            return Ok(());
        }
        let branch = endpoint.branch.clone();
        if let Some(writer) = self.store.with(move |tx| writer_of(tx, &branch)).await?.filter(|writer| writer.is_awake)
        {
            self.hosts.make_start_point(&writer.id, &endpoint.id).await;
        }
        Ok(())
    }

    /// Starts an endpoint that was just entered. Who names no kind of replica gets a moment from a host that cannot follow yet, as before the update
    /// of the control plane. The caller has the project's turn.
    pub(super) async fn start_new(
        &self,
        project: &str,
        id: &str,
        options: &NewEndpointOptions,
    ) -> Result<Started, Problem> {
        const REASON: &str = "it was made";
        match self.start(project, id, REASON).await {
            Err(problem) if problem.code == OLDER_HOST && options.replica_kind.is_none() => {
                tracing::warn!(
                    endpoint = id,
                    "its host or the pageserver is of an older version: the replica shows a moment"
                );
                let changed = id.to_owned();
                let update = "UPDATE endpoint SET follows = 0 WHERE id = ?";
                self.store.with(move |tx| Ok(tx.execute(update, [changed])?)).await?;
                self.start(project, id, REASON).await
            }
            started => started,
        }
    }

    /// Replicas that follow a timeline which their branch has left. One that was out of reach during a reset would show the old state for ever.
    pub(super) async fn left_behind(&self, awake: &[Endpoint], running: &[Compute]) -> Result<Vec<String>, Problem> {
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
                if branch_of(tx, &endpoint)?.is_some_and(|branch| branch.timeline != timeline) {
                    left.push(endpoint.id);
                }
            }
            Ok(left)
        });
        found.await
    }

    /// A replica of a project, with its branch.
    async fn replica(&self, project: &str, id: &str) -> Result<(Endpoint, Branch), Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let missing = || Problem::not_found("replica", &id);
            let endpoint = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ? AND is_read_only", [&id])?;
            let endpoint = endpoint.ok_or_else(missing)?;
            let branch = branch(tx, &project, &endpoint.branch).map_err(|_| missing())?;
            Ok((endpoint, branch))
        });
        found.await
    }
}
