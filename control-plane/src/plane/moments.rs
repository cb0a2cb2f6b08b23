//! Moments of a branch: those that are kept, and the schema that it had.

use fleet::catalog::{deletions::Manner, ids::Kind, names::check_public_branch};
use jiff::Timestamp;
use ogel_api::{
    catalog::{Change, Database},
    deleted::DeletedKind,
    proxy::Target,
    replicas::ReplicaKind,
    v2::{EndpointType, NewEndpointOptions, PgSettings},
};
use ogel_ids::Lsn;

use super::{
    Making, Plane, branch,
    branches::{Made, check_name, meant, moment, past::state_at},
    catalog, default_branch,
    endpoints::new_endpoint,
    local::POSTGRES,
    new_id, note, note_by_ids, passwords, project,
};
use crate::{
    problem::Problem,
    secrets,
    storage::Source,
    store::{Branch, Endpoint, Operation, Record, Snapshot, Unfinished},
};

/// An LSN, a time, or neither for the present.
type Asked = (Option<String>, Option<String>);

/// A compute that shows a moment. It is listed nowhere, and goes when this is dropped.
pub struct Look {
    /// Its name on its host.
    pub compute: String,
    /// Where it serves SQL.
    pub address: String,
    /// The position that it shows.
    pub lsn: Lsn,
    making: Making,
}

impl Drop for Look {
    fn drop(&mut self) {
        self.making.all.looks.lock().remove(&self.compute);
    }
}

/// How to see a moment with a program of PostgreSQL.
pub struct Shown {
    /// As long as this is there.
    pub look: Look,
    /// The first database.
    pub database: String,
    /// Its owner,
    pub role: String,
    /// with a password that holds there only: the one that it had then may be forgotten.
    pub password: String,
}

impl Plane {
    /// Shows a branch as it was, or as it is.
    pub async fn look_at(&self, branch: &Branch, at: Option<String>) -> Result<Look, Problem> {
        let (asked, then) = (branch.clone(), at.clone());
        let found = self
            .store
            .with(move |tx| Ok((project(tx, &asked.project)?, state_at(tx, &asked, then.as_deref())?.timeline)));
        let (project, state) = found.await?;
        // Passwords are set there, which one that follows cannot do.
        let replica_kind = Some(ReplicaKind::Moment);
        let endpoint = new_endpoint(
            &branch.id,
            &NewEndpointOptions { replica_kind, ..NewEndpointOptions::of(EndpointType::ReadOnly) },
        );
        let making = self.begin(project.tenant, Some(&endpoint.id)).await?;
        let made = self.storage.make(project.tenant, making.timeline, &Source::Branch(state, at)).await?;
        let endpoint = self.run(&project, endpoint, making.timeline, "it was made").await?;
        let address = endpoint.address.ok_or_else(|| Problem::internal("a compute runs at no address"))?;
        let look = Look { compute: endpoint.id, address, lsn: made.start_lsn, making };
        if self.is_local(&project.id) {
            // This compute asks for passwords, and tells of the first role and its database only when that has one.
            let change =
                Change::SetPassword { name: POSTGRES.into(), verifier: secrets::verifier(&secrets::password()) };
            self.hosts.change(&look.compute, vec![change]).await?;
        }
        Ok(look)
    }

    /// A look on which whoever asks will run SQL.
    pub async fn look_for_sql(&self, branch: &Branch, at: String) -> Result<Look, Problem> {
        self.check_may_look(branch.project.clone()).await?;
        self.look_at(branch, Some(at)).await
    }

    /// Shows a branch as it was to whoever logs in there: at the look's address, or through a proxy.
    pub async fn show(&self, project: &str, id: &str, at: String) -> Result<Shown, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| Ok((meant(tx, &project, &id)?, super::project(tx, &project)?.limits)));
        let (branch, limits) = found.await?;
        let look = self.look_for_sql(&branch, at).await?;
        let there = self.hosts.catalog(&look.compute).await?;
        let first = there.databases.into_iter().next();
        let Database { name: database, owner: role } =
            first.ok_or_else(|| Problem::rule("the branch had no database at that time: take a later one"))?;
        let password = secrets::password();
        let verifier = secrets::verifier(&password);
        let change = Change::SetPassword { name: role.clone(), verifier: verifier.clone() };
        self.hosts.change(&look.compute, vec![change]).await?;
        let target = Target {
            endpoint: look.compute.clone(),
            project: branch.project,
            clients: limits.clients,
            addresses: limits.addresses,
            verifier: Some(verifier),
            rounds: None,
            address: Some(look.address.clone()),
            timeline: Some(look.making.timeline),
            is_door: false,
            idle_after_s: None,
        };
        self.making.looks.lock().insert(look.compute.clone(), (role.clone(), target));
        Ok(Shown { look, database, role, password })
    }

    /// Keeps a moment of a branch under a name, however long the history is kept.
    pub async fn snapshot(
        &self,
        project_id: &str,
        id: &str,
        name: Option<String>,
        (lsn, time): Asked,
    ) -> Result<(Snapshot, Operation), Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let at = moment(lsn, time.as_deref())?;
        let then = at.clone();
        let found = self.store.with(move |tx| {
            let branch = branch(tx, &asked, &id)?;
            Ok((project(tx, &asked)?, state_at(tx, &branch, then.as_deref())?.timeline, branch))
        });
        let (project, state, branch) = found.await?;
        let making = self.begin(project.tenant, None).await?;
        self.storage.make(project.tenant, making.timeline, &Source::Branch(state, at)).await?;
        let id = new_id(Kind::Snapshot);
        let snapshot = Snapshot {
            name: name.unwrap_or_else(|| id.clone()),
            id,
            project: project.id,
            branch: branch.id.clone(),
            timeline: making.timeline,
            created_at: began_at,
        };
        let entered = snapshot.clone();
        let operation = self.store.with(move |tx| {
            entered.save(tx)?;
            Unfinished::forget(tx, entered.timeline)?;
            note(tx, "create_branch", &branch, None, began_at)
        });
        Ok((snapshot, operation.await?))
    }

    /// Makes a branch with the state of a snapshot. It has no compute yet.
    pub async fn restore_snapshot(&self, project_id: &str, id: &str, name: Option<String>) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let branch_id = new_id(Kind::Branch);
        let (asked, id, new) = (project_id.to_owned(), id.to_owned(), branch_id.clone());
        let found = self.store.with(move |tx| {
            let found = Snapshot::one(tx, "SELECT * FROM snapshot WHERE project = ? AND id = ?", [&asked, &id])?;
            let snapshot = found.ok_or_else(|| Problem::not_found("snapshot", &id))?;
            let name =
                name.unwrap_or_else(|| format!("{}-{}", snapshot.name, new.rsplit('-').next().unwrap_or_default()));
            check_public_branch(&name).map_err(Problem::bad_request)?;
            check_name(tx, &asked, &name)?;
            Ok((project(tx, &asked)?, branch(tx, &asked, &snapshot.branch).ok(), snapshot, name))
        });
        let (project, source, snapshot, name) = found.await?;
        let making = self.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, making.timeline, &Source::Branch(snapshot.timeline, None)).await?;
        let branch = Branch {
            id: branch_id,
            project: project.id,
            name,
            timeline: making.timeline,
            parent: None,
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: Some(snapshot.created_at),
            is_default: false,
            is_protected: false,
            expires_at: None,
            last_reset_at: None,
            created_at: began_at,
            updated_at: began_at,
        };
        self.add_to_local(&branch, None, &PgSettings::new()).await?;
        let (entered, is_local) = (branch.clone(), self.is_local(project_id));
        let operation = self.store.with(move |tx| {
            entered.save(tx)?;
            // As far as it is known: PostgreSQL says what there is when it runs.
            match source {
                Some(source) => {
                    catalog::inherit(tx, &source.id, &entered.id)?;
                    passwords::keep(tx, &entered.id, is_local)?;
                }
                // Its branch is deleted. Those of the default one stay known where the data has the same.
                None => catalog::inherit(tx, &default_branch(tx, &entered.project)?.id, &entered.id)?,
            }
            Unfinished::forget(tx, entered.timeline)?;
            note(tx, "create_branch", &entered, None, began_at)
        });
        let operations = vec![operation.await?];
        self.catch_up(project_id).await?;
        Ok(Made { branch, endpoints: Vec::new(), operations })
    }

    /// Lets go of a moment.
    pub async fn delete_snapshot(&self, project_id: &str, id: &str, manner: Manner) -> Result<Operation, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let found = Snapshot::one(tx, "SELECT * FROM snapshot WHERE project = ? AND id = ?", [&asked, &id])?;
            Ok((found.ok_or_else(|| Problem::not_found("snapshot", &id))?, project(tx, &asked)?))
        });
        let (snapshot, project) = found.await?;
        let deletion = self.deletion(&project, DeletedKind::Snapshot, (&snapshot.id, &snapshot.name), manner);
        let hidden = self.hide(deletion, move |tx, _| {
            note_by_ids(tx, "delete_timeline", (&project.id, Some(&snapshot.branch)), None, began_at)
        });
        hidden.await
    }

    /// What would make a database again, without its rows: as it is, or as it was.
    pub async fn schema(
        &self,
        project_id: &str,
        id: &str,
        database: &str,
        (lsn, time): Asked,
    ) -> Result<String, Problem> {
        let at = moment(lsn, time.as_deref())?;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = branch(tx, &asked, &id)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";
            let awake = Endpoint::one(tx, query, [&branch.id])?;
            Ok((branch, awake))
        });
        let (branch, awake) = found.await?;
        if let Some(endpoint) = awake.filter(|_| at.is_none()) {
            return self.dump(&endpoint.id, database).await;
        }
        let look = self.look_at(&branch, at).await?;
        self.dump(&look.compute, database).await
    }

    async fn dump(&self, compute: &str, database: &str) -> Result<String, Problem> {
        let catalog = self.hosts.catalog(compute).await?;
        let found = catalog.databases.iter().find(|there| there.name == database);
        let found = found.ok_or_else(|| Problem::not_found("database", database))?;
        self.hosts.schema(compute, database, &found.owner).await
    }
}
