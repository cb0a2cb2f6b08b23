//! Branches made and deleted.
//!
//! - [`past`]: which state a branch had when.
//! - [`restore`]: branches taken back.
//! - [`reset`]: the same, as people ask for it.
//! - [`off`]: computes that are stopped on purpose.
//! - [`states`]: what there is.

pub mod off;
pub mod past;
mod reset;
mod restore;
mod states;

use fleet::catalog::{branches, deletions::Manner, ids::Kind};
use jiff::Timestamp;
use ogel_api::{
    deleted::DeletedKind,
    local::Change,
    v2::{CreateBranch, EndpointType},
};
use rusqlite::Transaction;

use super::{
    Plane, access, branch, catalog, endpoints::new_endpoint, limits::check_branches, new_id, note, passwords, project,
    replicas,
};
use crate::{
    problem::Problem,
    storage::Source,
    store::{Branch, Endpoint, Operation, Record, Unfinished, deleted::Deletion},
};

/// A branch that was made, with what was made for it.
pub struct Made {
    /// The branch.
    pub branch: Branch,
    /// Its computes.
    pub endpoints: Vec<Endpoint>,
    /// What was done.
    pub operations: Vec<Operation>,
}

/// A branch that was deleted.
pub struct Removed {
    /// As it was.
    pub branch: Branch,
    /// For how long it can be taken back.
    pub deletion: Deletion,
    /// What was done.
    pub operation: Operation,
}

/// A branch, and the names of those that were made from it.
pub struct BranchWithChildren(pub Branch, pub Vec<String>);

impl BranchWithChildren {
    /// Finds them.
    pub fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        Self::of(tx, project, id, |_, _| true)
    }

    /// Those that keep it from going. An older one was not made from it: it was restored, while this one began to keep what it had. Nor was another one
    /// that keeps such a state.
    fn find_for_deletion(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        Self::of(tx, project, id, |branch, child| {
            let is_state = |reset| reset >= branch.created_at && reset < child.created_at;
            child.created_at >= branch.created_at && !child.last_reset_at.is_some_and(is_state)
        })
    }

    /// As before, but one that only keeps a state can go whoever was made from it: the storage has the data as long as somebody reads it.
    fn find_unless_kept(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        let found = branch(tx, project, id)?;
        match past::Kept::of(tx, &found.id)? {
            Some(_) => Ok(Self(found, Vec::new())),
            None => Self::find_for_deletion(tx, project, id),
        }
    }

    fn of(
        tx: &Transaction<'_>,
        project: &str,
        id: &str,
        counts: fn(&Branch, &Branch) -> bool,
    ) -> Result<Self, Problem> {
        let branch = branch(tx, project, id)?;
        let children = Branch::all(tx, "SELECT * FROM branch WHERE parent = ?", [&branch.id])?.into_iter();
        let children = children.filter(|child| counts(&branch, child)).map(|child| child.name).collect();
        Ok(Self(branch, children))
    }

    /// What decides what may be done to it.
    pub fn rules(&self) -> branches::Branch<'_> {
        let Self(branch, children) = self;
        branches::Branch {
            name: &branch.name,
            is_default: branch.is_default,
            is_protected: branch.is_protected,
            children,
        }
    }
}

/// The moment that a request names: an LSN, a time, or neither for the present.
pub fn moment(lsn: Option<String>, time: Option<&str>) -> Result<Option<String>, Problem> {
    match (lsn, time) {
        (Some(_), Some(_)) => {
            Err(Problem::bad_request("both an LSN and a time are given: give one of them, or neither"))
        }
        (Some(lsn), None) => Ok(Some(lsn)),
        (None, Some(time)) => Ok(Some(parse_time(time)?.to_string())),
        (None, None) => Ok(None),
    }
}

fn parse_time(text: &str) -> Result<Timestamp, Problem> {
    let next = "write it as 2026-11-21T10:59:00Z";
    text.parse().map_err(|error| Problem::bad_request(format!("{text:?} is not a time: {error}; {next}")))
}

/// Whether a project has no branch of this name yet.
pub fn check_name(tx: &Transaction<'_>, project: &str, name: &str) -> Result<(), Problem> {
    match Branch::one(tx, "SELECT * FROM branch WHERE project = ? AND name = ?", [project, name])? {
        Some(_) => Err(Problem::exists("branch", name)),
        None => Ok(()),
    }
}

/// What a request without a branch means.
pub fn default_branch(tx: &Transaction<'_>, project: &str) -> Result<Branch, Problem> {
    let found = Branch::one(tx, "SELECT * FROM branch WHERE project = ? AND is_default", [project])?;
    found.ok_or_else(|| Problem::internal(format!("project {project} has no default branch")))
}

/// Stands for the default branch. No branch can be called so.
const DEFAULT: &str = "-";

/// A branch by id or name, or the default one.
pub fn meant(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Branch, Problem> {
    if id == DEFAULT { default_branch(tx, project) } else { branch(tx, project, id) }
}

impl Plane {
    /// Makes a branch, at once, whatever its size.
    pub async fn create_branch(&self, project_id: &str, wanted: CreateBranch) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let CreateBranch { branch: wanted, endpoints: computes } = wanted;
        computes.iter().try_for_each(replicas::check_kind)?;
        if computes.iter().filter(|endpoint| endpoint.kind == EndpointType::ReadWrite).count() > 1 {
            return Err(Problem::bad_request("a branch can have one compute that takes writes: ask for one"));
        }
        let id = new_id(Kind::Branch);
        let name = wanted.name.unwrap_or_else(|| id.trim_start_matches("br-").to_owned());
        self.check_branch_name(project_id, &name)?;
        let parent_time = wanted.parent_timestamp.as_deref().map(parse_time).transpose()?;
        let at = moment(wanted.parent_lsn, wanted.parent_timestamp.as_deref())?;
        let (asked, parent_id, new_name, then) = (project_id.to_owned(), wanted.parent_id, name.clone(), at.clone());
        let found = self.store.with(move |tx| {
            let project = project(tx, &asked)?;
            check_branches(tx, &project)?;
            let parent = match parent_id {
                Some(id) => branch(tx, &asked, &id)?,
                None => default_branch(tx, &asked)?,
            };
            check_name(tx, &asked, &new_name)?;
            Ok((project, past::state_at(tx, &parent, then.as_deref())?.timeline, parent))
        });
        let (project, state, parent) = found.await?;
        // The branch gets the passwords that are known: those that SQL has set a moment ago are among them.
        let is_of_the_past = at.is_some();
        match is_of_the_past {
            true => self.settle_passwords(project_id, &parent.id).await?,
            false => self.refresh_for_copy(project_id, &parent.id).await?,
        }
        let making = self.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, making.timeline, &Source::Branch(state, at)).await?;
        let branch = Branch {
            id,
            project: project.id.clone(),
            name,
            timeline: making.timeline,
            parent: Some(parent.id.clone()),
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: parent_time.or(Some(began_at)),
            is_default: false,
            is_protected: wanted.protected,
            expires_at: wanted.expires_at,
            last_reset_at: None,
            created_at: began_at,
            updated_at: began_at,
        };
        let endpoints: Vec<Endpoint> = computes.iter().map(|options| new_endpoint(&branch.id, options)).collect();
        let writer = endpoints.iter().find(|endpoint| !endpoint.is_read_only);
        let settings = writer.map(|writer| writer.settings.pg_settings.clone()).unwrap_or_default();
        self.add_to_local(&branch, Some(parent.timeline), &settings).await?;
        let is_local = self.is_local(project_id);
        let (entered, ids) = (branch.clone(), endpoints.iter().map(|one| one.id.clone()).collect::<Vec<_>>());
        let operation = self.enter_change(project_id, move |tx| {
            entered.save(tx)?;
            catalog::inherit(tx, &parent.id, &entered.id)?;
            // A local one that is made of the present has them in its data.
            if !is_local || is_of_the_past || passwords::is_due(tx, &parent.id)? {
                passwords::keep(tx, &entered.id, is_local)?;
            }
            endpoints.iter().try_for_each(|endpoint| endpoint.save(tx))?;
            Unfinished::forget(tx, entered.timeline)?;
            note(tx, "create_branch", &entered, None, began_at)
        });
        let mut made = Made { branch, endpoints: Vec::new(), operations: vec![operation.await?] };
        drop(making);
        self.catch_up(project_id).await?;
        if is_local && is_of_the_past {
            self.settle_passwords(project_id, &made.branch.id).await?;
        }
        for (id, options) in ids.iter().zip(&computes) {
            match self.start_new(project_id, id, options).await {
                Ok(started) => {
                    made.endpoints.push(started.endpoint);
                    made.operations.push(started.operation);
                }
                Err(problem) => {
                    self.forget_branch(&made.branch).await?;
                    return Err(problem);
                }
            }
        }
        Ok(made)
    }

    /// Deletes a branch that nobody needs.
    pub async fn delete_branch(&self, project: &str, id: &str, manner: Manner) -> Result<Removed, Problem> {
        self.delete_branch_if(project, id, manner, BranchWithChildren::find_for_deletion).await
    }

    /// Deletes a branch, or a state that a reset has kept, also when other branches were made from that.
    pub async fn delete_branch_or_state(&self, project: &str, id: &str, manner: Manner) -> Result<Removed, Problem> {
        self.delete_branch_if(project, id, manner, BranchWithChildren::find_unless_kept).await
    }

    /// Deletes a branch whose time is over, unless somebody has put it off.
    pub(super) async fn delete_expired_branch(&self, project: &str, id: &str, now: Timestamp) -> Result<(), Problem> {
        let is_over = move |tx: &Transaction<'_>, project: &str, id: &str| {
            let found = BranchWithChildren::find_for_deletion(tx, project, id)?;
            match found.0.expires_at.is_some_and(|at| at <= now) {
                true => Ok(found),
                false => Err(Problem::rule("its time was put off")),
            }
        };
        self.delete_branch_if(project, id, Manner::Expired, is_over).await.map(drop)
    }

    async fn delete_branch_if(
        &self,
        project_id: &str,
        id: &str,
        manner: Manner,
        find: impl Fn(&Transaction<'_>, &str, &str) -> Result<BranchWithChildren, Problem> + Send + 'static,
    ) -> Result<Removed, Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let found = find(tx, &asked, &id)?;
            access::check_branch(tx, &found.0)?;
            Ok((found, project(tx, &asked)?))
        });
        let (mut found, project) = found.await?;
        if self.is_local(project_id) {
            found.1 = self.local_readers(&found.0).await?;
        }
        found.rules().may_go().map_err(Problem::rule)?;
        let branch = found.0;
        let deletion = self.deletion(&project, DeletedKind::Branch, (&branch.id, &branch.name), manner);
        let deleted = branch.clone();
        let noted = move |tx: &Transaction<'_>| note(tx, "delete_branch", &deleted, None, began_at);
        let operation = if deletion.is_kept() {
            self.refresh_before_hiding(project_id, Some(&branch.id)).await?;
            let Deletion { deleted_at, kept_until, .. } = deletion;
            self.change_local(project_id, Change::Hide { timeline: branch.timeline, deleted_at, kept_until }).await?;
            self.hide(deletion.clone(), move |tx, _| noted(tx)).await?
        } else {
            self.forget_branch(&branch).await?;
            self.enter_change(project_id, noted).await?
        };
        Ok(Removed { branch, deletion, operation })
    }

    async fn forget_branch(&self, branch: &Branch) -> Result<(), Problem> {
        self.change_local(&branch.project, Change::Remove { timeline: branch.timeline }).await?;
        self.forget_branch_here(branch).await
    }

    /// Takes a branch out of the catalog. The timeline of a local one is removed by the daemon.
    pub(super) async fn forget_branch_here(&self, branch: &Branch) -> Result<(), Problem> {
        let (deleted, own) = (branch.clone(), Some(branch.timeline).filter(|_| !self.is_local(&branch.project)));
        let endpoints = self.enter_change(&branch.project, move |tx| {
            let endpoints = Endpoint::all(tx, "SELECT * FROM endpoint WHERE branch = ?", [&deleted.id])?;
            let tenant = project(tx, &deleted.project)?.tenant;
            let timelines = endpoints.iter().filter_map(|endpoint| endpoint.timeline).chain(own);
            timelines.into_iter().try_for_each(|timeline| Unfinished { timeline, tenant, endpoint: None }.save(tx))?;
            // Not below themselves: one of them may be the parent.
            for table in ["branch", "deleted_branch"] {
                let query = format!("UPDATE {table} SET parent = nullif(?1, id) WHERE parent = ?2");
                tx.execute(&query, [deleted.parent.as_ref(), Some(&deleted.id)])?;
            }
            tx.execute("DELETE FROM deleted_link WHERE branch = ?1 OR target = ?1", [&deleted.id])?;
            tx.execute("DELETE FROM branch WHERE id = ?", [&deleted.id])?;
            Ok(endpoints)
        });
        for endpoint in endpoints.await? {
            let _later = self.end(&endpoint.id).await;
        }
        self.making.ended.notify_one();
        Ok(())
    }
}
