//! Passwords on replicas. The proxy logs in there with its client's proof, so what it checks against and what the replica has must be the same. A replica
//! that follows gets passwords by the WAL only.

use std::time::Duration;

use futures::future::join_all;
use ogel_api::{
    catalog::{Catalog, Change},
    v2::{EndpointType, NewEndpointOptions},
};
use tokio::time::{sleep, timeout};

use super::{first_database, writer_of};
use crate::{
    plane::{Plane, endpoints::new_endpoint, local::POSTGRES, passwords, role},
    problem::Problem,
    store::{Branch, Database, Endpoint, Project, Record, Role},
};

/// A change of roles is answered after this time, although a replica is still behind. A login goes on without the replica's word.
const PATIENCE: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Whether a replica has the passwords and databases of its writer. It lists the role and the database `postgres` only once that role has a password.
fn has_all(replica: &Catalog, writer: &Catalog) -> bool {
    let mut roles = writer.roles.iter().filter(|role| role.verifier.is_some());
    let mut databases = writer.databases.iter().filter(|database| database.name != POSTGRES);
    roles.all(|role| replica.roles.iter().any(|has| (&has.name, &has.verifier) == (&role.name, &role.verifier)))
        && databases.all(|database| replica.databases.iter().any(|has| has.name == database.name))
}

impl Plane {
    /// Waits a moment for the replicas that follow a branch to have what its writer has: who was given a password uses it at once.
    pub(in crate::plane) async fn until_replicas_have(&self, branch: &str, catalog: &Catalog) -> Result<(), Problem> {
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

    /// The data of a branch that was restored has the passwords of an earlier moment until a writer has run. Where a replica finds such, a compute that
    /// no client can find writes the known ones and ends: the branch's own one may sleep, be off or be missing. The caller has the project's turn.
    pub(in crate::plane) async fn give_replica_passwords(
        &self,
        project: &Project,
        branch: &Branch,
        replica: &str,
    ) -> Result<(), Problem> {
        let id = branch.id.clone();
        let found = self.store.with(move |tx| match passwords::is_due(tx, &id)? {
            true => Ok(Some((Role::all(tx, "SELECT * FROM role WHERE branch = ?", [&id])?, writer_of(tx, &id)?))),
            false => Ok(None),
        });
        let Some((known, writer)) = found.await? else { return Ok(()) };
        // A second writer would fence one that runs, and a door starts when it likes. Both get the passwords by themselves.
        if self.is_local(&project.id) || writer.as_ref().is_some_and(|writer| writer.is_awake) {
            return Ok(());
        }
        if passwords::changes(&known, &self.hosts.catalog(replica).await?).is_empty() {
            return Ok(());
        }
        let settings = writer.map(|writer| writer.settings).unwrap_or_default();
        let options = NewEndpointOptions { settings, ..NewEndpointOptions::of(EndpointType::ReadWrite) };
        let brief = new_endpoint(&branch.id, &options);
        // No timeline is made. The note keeps `tidy` from the compute now, and has it stopped should this end half-way.
        let _noted = self.begin(project.tenant, Some(&brief.id)).await?;
        let id = self.run(project, brief, branch.timeline, "its passwords were set").await?.id;
        let given = self.give_passwords(&branch.id, &id).await;
        self.end(&id).await?;
        if let Some(catalog) = given? {
            self.until_replica_has(replica, &catalog).await;
        }
        Ok(())
    }

    /// The roles of a replica whose writer is a door that does not run; none for other endpoints. A door falls asleep without telling what SQL has changed,
    /// and must not be woken for a reader.
    pub(in crate::plane) async fn roles_beside_sleeping_door(
        &self,
        endpoint: &Endpoint,
        branch: &Branch,
    ) -> Result<Option<Catalog>, Problem> {
        if !endpoint.follows || !self.is_local(&branch.project) {
            return Ok(None);
        }
        let id = branch.id.clone();
        let found = self.store.with(move |tx| Ok((writer_of(tx, &id)?, passwords::is_due(tx, &id)?)));
        // While passwords are due, the data has some that must not open anything.
        let (Some(Endpoint { is_awake: false, .. }), false) = found.await? else { return Ok(None) };
        // Why it does not wake is told to who has logged in.
        if !endpoint.is_awake && self.wake(&endpoint.id).await.is_err() {
            return Ok(None);
        }
        Ok(timeout(PATIENCE, self.hosts.catalog(&endpoint.id)).await.ok().and_then(Result::ok))
    }

    /// A replica with its branch, the first database and the owner of that. The branches of `ogel up` ask for no password, but the way to a replica
    /// does: an owner who has none there gets one.
    pub async fn reach_replica(&self, project: &str, id: &str) -> Result<(Endpoint, Branch, Database, Role), Problem> {
        let (replica, branch) = self.replica(project, id).await?;
        let owner = || {
            let branch = branch.clone();
            self.store.with(move |tx| {
                let missing = || Problem::rule(format!("branch {} has no database: make one first", branch.name));
                let database = first_database(tx, &branch.id)?.ok_or_else(missing)?;
                Ok((role(tx, &branch.id, &database.owner)?, database))
            })
        };
        let (mut role, database) = owner().await?;
        if role.verifier.is_some() || !self.is_local(project) {
            return Ok((replica, branch, database, role));
        }
        // It may have got one by SQL that nobody here has seen yet. That one stays.
        self.change(project, &branch.id, Vec::new()).await?;
        role = owner().await?.0;
        if role.verifier.is_none() {
            let name = role.name.clone();
            let change = |verifier| Change::SetPassword { name, verifier };
            role = self.change_with_password(project, &branch.id, &role.name, change).await?.0;
            if !replica.follows {
                // Its copy is older than the password.
                let _turn = self.turn(project).await;
                self.suspend(project, id).await?;
            }
        }
        Ok((replica, branch, database, role))
    }
}
