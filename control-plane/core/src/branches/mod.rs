//! Creates and deletes branches.

pub(crate) mod expiry;
pub mod lineage;
mod paused_jobs;
pub mod point_in_time;
mod recover;
pub mod replace;
mod reset;
pub mod restore;
pub(crate) mod snapshots;
mod states;

use std::sync::Arc;

use control_plane_catalog::{
    Branch, Endpoint, Operation, Record, Store, Unfinished, caller,
    deleted::Deletion,
    find,
    new::{check_kind, new_endpoint, new_id},
    operation_log, passwords,
    problem::Problem,
    revocations, roles,
};
use fleet::catalog::{branches, deletions::Manner, ids::Kind};
use jiff::Timestamp;
use ogel_api::{
    deleted::DeletedKind,
    postgres::PgMajor,
    v2::{CreateBranch, EndpointType, NewEndpointOptions},
};
use ogel_ids::TenantId;
use rusqlite::Transaction;

use crate::{
    access,
    computes::{settings, start::Starter},
    deletion::{Deletions, removals::Removals},
    direct_ports::ports,
    projects::{
        limits::check_branches,
        locks::ProjectLocks,
        restrictions::{self, Restricted},
    },
    roles::{
        known_roles::KnownRoles,
        own_passwords::{self, Replacement},
    },
    storage::{Source, Storage, pending::PendingTimelines},
};

pub struct Branches {
    pub store: Store,
    pub storage: Arc<Storage>,
    pub locks: Arc<ProjectLocks>,
    pub pending: Arc<PendingTimelines>,
    pub removals: Arc<Removals>,
    pub known_roles: Arc<KnownRoles>,
    pub starter: Arc<Starter>,
    pub deletions: Arc<Deletions>,
}

/// A branch that was made, with what was made for it.
pub struct Made {
    pub branch: Branch,
    pub endpoints: Vec<Endpoint>,
    pub operations: Vec<Operation>,
}

/// A branch that was deleted, as it was.
pub struct Removed {
    pub branch: Branch,
    pub deletion: Deletion,
    pub operation: Operation,
}

/// A branch, and the names of those that were made from it.
pub struct BranchWithChildren(pub Branch, pub Vec<String>);

impl BranchWithChildren {
    pub fn find(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        Self::of(tx, project, id, |_, _| true)
    }

    /// A branch with the children that keep it from going. An older one was not made from it: it was restored, while
    /// this one began to keep what it had. Nor was another one that keeps such a state.
    fn find_for_deletion(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        Self::of(tx, project, id, |branch, child| {
            let is_state = |reset| reset >= branch.created_at && reset < child.created_at;
            child.created_at >= branch.created_at && !child.last_reset_at.is_some_and(is_state)
        })
    }

    /// As [`Self::find_for_deletion`], but a branch that only keeps a state can go whoever was made from it: the
    /// storage has the data as long as somebody reads it.
    fn find_unless_kept(tx: &Transaction<'_>, project: &str, id: &str) -> Result<Self, Problem> {
        let found = find::branch(tx, project, id)?;
        match lineage::Kept::of(tx, &found.id)? {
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
        let branch = find::branch(tx, project, id)?;
        let children = Branch::all(tx, "SELECT * FROM branch WHERE parent = ?", [&branch.id])?.into_iter();
        let children = children.filter(|child| counts(&branch, child)).map(|child| child.name).collect();
        Ok(Self(branch, children))
    }

    /// The branch as the rules of `fleet` see it.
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
        (Some(_), Some(_)) => Err(Problem::bad_request("cannot specify both an LSN and a time")),
        (Some(lsn), None) => Ok(Some(lsn)),
        (None, Some(time)) => Ok(Some(parse_time(time)?.to_string())),
        (None, None) => Ok(None),
    }
}

fn parse_time(text: &str) -> Result<Timestamp, Problem> {
    let next = "use the form 2026-11-21T10:59:00Z";
    text.parse().map_err(|error| Problem::bad_request(format!("invalid time {text:?}: {error}; hint: {next}")))
}

/// Refuses a name that a branch of the project has already.
pub fn check_name(tx: &Transaction<'_>, project: &str, name: &str) -> Result<(), Problem> {
    match Branch::one(tx, "SELECT * FROM branch WHERE project = ? AND name = ?", [project, name])? {
        Some(_) => Err(Problem::exists("branch", name)),
        None => Ok(()),
    }
}

fn check_endpoints(wanted: &[NewEndpointOptions]) -> Result<(), Problem> {
    wanted.iter().try_for_each(check_kind)?;
    if wanted.iter().filter(|endpoint| endpoint.kind == EndpointType::ReadWrite).count() > 1 {
        return Err(Problem::bad_request("a branch can have only one read_write endpoint"));
    }
    Ok(())
}

impl Branches {
    /// Makes a branch, at once, whatever its size.
    pub async fn create(&self, project_id: &str, wanted: CreateBranch) -> Result<Made, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let CreateBranch { branch: wanted, endpoints: computes } = wanted;
        check_endpoints(&computes)?;
        let id = new_id(Kind::Branch);
        let name = wanted.name.unwrap_or_else(|| id.trim_start_matches("br-").to_owned());
        let parent_time = wanted.parent_timestamp.as_deref().map(parse_time).transpose()?;
        let at = moment(wanted.parent_lsn, wanted.parent_timestamp.as_deref())?;
        let (asked, parent_id, new_name, then) = (project_id.to_owned(), wanted.parent_id, name.clone(), at.clone());
        let found = self.store.with(move |tx| {
            restrictions::check_branch_name(tx, &asked, &new_name)?;
            let project = find::project(tx, &asked)?;
            check_branches(tx, &project)?;
            let parent = match parent_id {
                Some(id) => find::branch(tx, &asked, &id)?,
                None => find::default_branch(tx, &asked)?,
            };
            access::check_source(tx, &parent)?;
            check_name(tx, &asked, &new_name)?;
            Ok((project, lineage::state_at(tx, &parent, then.as_deref())?.timeline, parent))
        });
        let (project, state, parent) = found.await?;
        // The branch gets the passwords that are known: those that SQL has set a moment ago are among them.
        let (is_of_the_past, of) = (at.is_some(), parent.clone());
        match is_of_the_past {
            true => self.known_roles.settle_passwords(project_id, &parent.id).await?,
            false => self.known_roles.refresh_unless_hung(project_id, &parent.id).await?,
        }
        let found = self.store.with(move |tx| {
            Ok((revocations::last_applied(tx, state)?, own_passwords::choose(tx, &of, wanted.own_passwords)?))
        });
        let (applied, (has_own_passwords, keeps_credentials)) = found.await?;
        let pending = self.pending.begin(project.tenant, None).await?;
        let made = self.storage.make(project.tenant, pending.timeline, &Source::Branch(state, at)).await?;
        let branch = Branch {
            id,
            project: project.id.clone(),
            name,
            timeline: pending.timeline,
            pg_version: PgMajor::of_num(made.pg_version_num),
            parent: Some(parent.id.clone()),
            parent_lsn: Some(made.start_lsn.to_string()),
            parent_time: parent_time.or(Some(began_at)),
            is_default: false,
            is_protected: wanted.protected,
            has_own_passwords,
            keeps_credentials,
            created_by_key: caller::key_id(),
            expires_at: wanted.expires_at,
            last_reset_at: None,
            created_at: began_at,
            updated_at: began_at,
        };
        let endpoints: Vec<Endpoint> = computes.iter().map(|options| new_endpoint(&branch.id, options)).collect();
        let ids: Vec<String> = endpoints.iter().map(|one| one.id.clone()).collect();
        let replacement = match wanted.own_passwords {
            Some(false) => Replacement::default(),
            _ => Replacement::for_child(&self.store, &self.starter.launcher.vault, &parent, &branch).await?,
        };
        let operation = self.enter((&branch, replacement), &parent, endpoints, is_of_the_past).await?;
        drop(pending);
        if let Some(last_id) = applied.filter(|_| !is_of_the_past) {
            let (id, timeline) = (branch.id.clone(), branch.timeline);
            self.store.with_late_copy(move |tx| revocations::mark_applied(tx, &id, timeline, last_id)).await?;
        }
        if is_of_the_past || branch.has_own_passwords {
            self.known_roles.settle_passwords(project_id, &branch.id).await?;
        }
        self.start_all(Made { branch, endpoints: Vec::new(), operations: vec![operation] }, &ids, &computes).await
    }

    /// Enters a branch that stands for its parent, such as the result of a trial upgrade.
    pub async fn enter_copy(&self, copy: &Branch, parent: &Branch) -> Result<Operation, Problem> {
        let replacement = Replacement::for_copy(&self.store, &self.starter.launcher.vault, parent, copy).await?;
        self.enter((copy, replacement), parent, Vec::new(), false).await
    }

    /// Enters a new branch with its endpoints, and with the roles and databases of its parent.
    async fn enter(
        &self,
        (branch, replacement): (&Branch, Replacement),
        parent: &Branch,
        endpoints: Vec<Endpoint>,
        is_of_the_past: bool,
    ) -> Result<Operation, Problem> {
        let (entered, parent) = (branch.clone(), parent.id.clone());
        let operation = self.store.with(move |tx| {
            entered.save(tx)?;
            roles::inherit(tx, &parent, &entered.id)?;
            replacement.apply(tx, &entered.id)?;
            // The data of the present has the current passwords, which may be newer than the known ones.
            if is_of_the_past || passwords::knows_all(tx, &parent)? || passwords::is_due(tx, &parent)? {
                passwords::keep(tx, &entered.id)?;
            }
            let project = find::project(tx, &entered.project)?;
            endpoints.into_iter().try_for_each(|endpoint| settings::inherit(tx, &project, endpoint)?.save(tx))?;
            ports::assign(tx, &entered.project)?;
            Unfinished::forget(tx, entered.timeline)?;
            operation_log::note(tx, "create_branch", &entered, None, entered.created_at)
        });
        operation.await
    }

    /// Starts the endpoints of a new branch. The branch goes again when one of them does not start.
    async fn start_all(&self, mut made: Made, ids: &[String], options: &[NewEndpointOptions]) -> Result<Made, Problem> {
        for (id, options) in ids.iter().zip(options) {
            match self.starter.start_new(None, &made.branch.project, id, options).await {
                Ok(started) => {
                    made.endpoints.push(started.endpoint);
                    made.operations.push(started.operation);
                }
                Err(problem) => {
                    self.removals.forget_branch(&made.branch).await?;
                    return Err(problem);
                }
            }
        }
        Ok(made)
    }

    /// Deletes a branch that nobody needs.
    pub async fn delete(&self, project: &str, id: &str, manner: Manner) -> Result<Removed, Problem> {
        self.delete_if(project, id, manner, BranchWithChildren::find_for_deletion).await
    }

    /// Deletes a branch, or a state that a reset has kept, also when other branches were made from that.
    pub async fn delete_branch_or_state(&self, project: &str, id: &str, manner: Manner) -> Result<Removed, Problem> {
        self.delete_if(project, id, manner, BranchWithChildren::find_unless_kept).await
    }

    /// Deletes a branch whose time is over, unless somebody has put it off.
    pub async fn delete_expired(&self, project: &str, id: &str, now: Timestamp) -> Result<(), Problem> {
        let is_over = move |tx: &Transaction<'_>, project: &str, id: &str| {
            let found = BranchWithChildren::find_for_deletion(tx, project, id)?;
            match found.0.expires_at.is_some_and(|at| at <= now) {
                true => Ok(found),
                false => Err(Problem::rule("the expiration of the branch was postponed")),
            }
        };
        self.delete_if(project, id, Manner::Expired, is_over).await.map(drop)
    }

    async fn delete_if(
        &self,
        project_id: &str,
        id: &str,
        manner: Manner,
        find: impl Fn(&Transaction<'_>, &str, &str) -> Result<BranchWithChildren, Problem> + Send + 'static,
    ) -> Result<Removed, Problem> {
        let began_at = Timestamp::now();
        let _guard = self.locks.take(project_id).await;
        let (asked, id) = (project_id.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let found = find(tx, &asked, &id)?;
            access::check_branch(tx, &found.0)?;
            if found.0.is_default {
                restrictions::check(tx, &asked, Restricted::DeleteDefaultBranch)?;
            }
            Ok((found, find::project(tx, &asked)?))
        });
        let (mut found, project) = found.await?;
        if project.has_fixed_parents {
            found.1 = self.readers_of(project.tenant, &found.0).await?;
        }
        found.rules().may_go().map_err(Problem::rule)?;
        let branch = found.0;
        let deletion = self.deletions.deletion(&project, DeletedKind::Branch, (&branch.id, &branch.name), manner);
        let deleted = branch.clone();
        let noted = move |tx: &Transaction<'_>| operation_log::note(tx, "delete_branch", &deleted, None, began_at);
        let operation = if deletion.is_kept() {
            self.known_roles.refresh_before_hiding(project_id, Some(&branch.id)).await?;
            self.deletions.hide(deletion.clone(), move |tx, _| noted(tx)).await?
        } else {
            self.removals.forget_branch(&branch).await?;
            if project.is_builtin {
                // Scripts rely on the disk space being free when the command returns.
                self.pending.sweep().await;
            }
            self.store.with(noted).await?
        };
        // An expiration is no API request, and a deleted branch must not accept commits.
        self.starter.launcher.direct_ports.publish_changes(project_id).await?;
        Ok(Removed { branch, deletion, operation })
    }

    /// The branches that read the current timeline of a branch. Those of a state that a reset has kept do not count.
    async fn readers_of(&self, tenant: TenantId, branch: &Branch) -> Result<Vec<String>, Problem> {
        let id = branch.id.clone();
        if self.store.with(move |tx| lineage::Kept::of(tx, &id)).await?.is_some() {
            return Ok(Vec::new());
        }
        let readers = self.storage.state(tenant, branch.timeline).await?.branches;
        let named = self.store.with(move |tx| {
            let mut names = Vec::new();
            for (timeline, lsn) in readers {
                let reader = Branch::one(tx, "SELECT * FROM branch WHERE timeline = ?", [timeline.to_string()])?;
                names.extend(reader.map(|reader| format!("{} (from {lsn})", reader.name)));
            }
            Ok(names)
        });
        named.await
    }
}
