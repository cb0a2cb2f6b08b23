//! The database of `ogel up`, as the project `main`.
//!
//! It is served when there is no control plane, which makes two things different from other projects:
//!
//! - Which timeline has which name counts as `ogel.json` says. A change goes there first, by way of the cluster's daemon (`ogel_api::local`), and the
//!   catalog follows. So a catalog that is lost, or behind after a crash or a time with an older program, never takes back what clients have seen (H38).
//! - Its computes that take writes are doors of the host, which wakes them and puts them to sleep. The catalog takes note, and starts none by itself.
//!
//! - `daemon`: the way there.
//! - `pairs`: which row of the catalog is which branch of the file.
//! - `rows`: the catalog follows.
//! - `hidden`: branches that are deleted, and can be taken back.
//! - `changes`: what is asked for.

mod changes;
mod daemon;
mod hidden;
mod pairs;
mod rows;

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use ogel_api::local::{Change, Database};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::Shutdown;
use parking_lot::Mutex;

use super::{Plane, main_database};
use crate::{
    problem::Problem,
    store::{Branch, Endpoint, Project, Record},
};
use daemon::Daemon;

/// Name of the project, and of its default branch.
const MAIN: &str = "main";
/// Its superuser, and that one's database.
pub const POSTGRES: &str = "postgres";
/// What the host does by itself is in the catalog after this time.
const INTERVAL: Duration = Duration::from_secs(1);
/// As hosts look at other computes.
const MEASURED_EVERY: Duration = Duration::from_secs(10);

/// What is known of it, where there is one.
pub struct Local {
    tenant: TenantId,
    daemon: Daemon,
    /// Id of its project, once the catalog has it.
    project: OnceLock<String>,
    /// The timeline whose door may serve another one already, which the catalog does not know yet. Resets come one after the other.
    replaced: Mutex<Option<TimelineId>>,
}

/// A reset that is between the file and the catalog.
pub struct Replacing<'a>(&'a Local);

impl Drop for Replacing<'_> {
    fn drop(&mut self) {
        *self.0.replaced.lock() = None;
    }
}

impl Local {
    /// That of the cluster in this folder.
    pub fn new(folder: PathBuf, tenant: TenantId) -> Self {
        Self { tenant, daemon: Daemon::new(folder), project: OnceLock::new(), replaced: Mutex::default() }
    }
}

impl Plane {
    /// Whose timelines it has, if there is one.
    pub fn local_tenant(&self) -> Option<TenantId> {
        self.local.as_ref().map(|local| local.tenant)
    }

    /// The id of its project.
    pub fn local_project(&self) -> Option<&str> {
        self.local.as_ref()?.project.get().map(String::as_str)
    }

    /// Whether this is that id.
    pub fn is_local(&self, project: &str) -> bool {
        self.local_project() == Some(project)
    }

    /// Whether this compute is a door of the host. Those that only read are run as for any project.
    pub(super) fn is_door(&self, project: &Project, endpoint: &Endpoint) -> bool {
        self.local_tenant() == Some(project.tenant) && !endpoint.is_read_only
    }

    /// Notes that the door of a timeline gets another one, as long as the answer is held.
    pub(super) fn begin_replacing(&self, project: &str, timeline: TimelineId) -> Option<Replacing<'_>> {
        let local = self.local.as_ref().filter(|_| self.is_local(project))?;
        *local.replaced.lock() = Some(timeline);
        Some(Replacing(local))
    }

    /// Whether that is so.
    pub(super) fn is_being_replaced(&self, timeline: TimelineId) -> bool {
        self.local.as_ref().is_some_and(|local| *local.replaced.lock() == Some(timeline))
    }

    async fn tell_daemon(&self, change: Change) -> Result<Database, Problem> {
        let local = self.local.as_ref().ok_or_else(|| Problem::internal("there is no local database"))?;
        let database = local.daemon.tell(&change).await?;
        match database.tenant == local.tenant {
            true => Ok(database),
            false => Err(Problem::not_now("the cluster's folder has another cluster by now: `ogel restart`")),
        }
    }

    /// Has the catalog follow the file and the computes, if this is the local project. The caller has the project's turn.
    pub async fn catch_up(&self, project: &str) -> Result<(), Problem> {
        if self.is_local(project) { self.read_local().await.map(drop) } else { Ok(()) }
    }

    /// Enters what the daemon has, and returns that.
    async fn read_local(&self) -> Result<Database, Problem> {
        let mut database = self.tell_daemon(Change::Nothing).await?;
        let strays = self.enter_local(&database).await?;
        if !strays.is_empty() {
            for stray in strays {
                database = self.settle_stray(stray, database).await?;
            }
            self.enter_local(&database).await?;
        }
        Ok(database)
    }

    /// Returns the branches that the catalog has and the file has not.
    async fn enter_local(&self, database: &Database) -> Result<Vec<Branch>, Problem> {
        let listed = database.clone();
        // The file has it all, so nobody waits for the catalog's copy.
        let entered = self.store.with_late_copy(move |tx| rows::enter(tx, &listed)).await?;
        if let Some(local) = &self.local {
            local.project.get_or_init(|| entered.project);
        }
        self.hosts.note_doors(entered.doors);
        entered.woken.iter().for_each(|endpoint| self.series.note_woken(endpoint));
        Ok(entered.strays)
    }

    /// A branch that the file does not name was deleted only if its timeline goes, or is gone. Otherwise the file is an old one that somebody has put
    /// back, and gets the branch again.
    async fn settle_stray(&self, stray: Branch, database: Database) -> Result<Database, Problem> {
        let is_deleted = database.unfinished.contains(&stray.timeline)
            || match self.storage.state(database.tenant, stray.timeline).await {
                Ok(timeline) => timeline.state == "deleting",
                Err(problem) if problem.status == StatusCode::NOT_FOUND => true,
                Err(problem) => return Err(problem),
            };
        if is_deleted {
            return self.forget_branch_here(&stray).await.map(|()| database);
        }
        tracing::warn!(branch = stray.name, "ogel.json lacks a branch whose data is there: it is entered again");
        let Branch { timeline, name, .. } = stray;
        self.tell_daemon(Change::Add { timeline, name, parent: None, settings: Default::default() }).await
    }

    /// Whether clients are led to this timeline, or can be again, whatever the catalog says of it.
    pub(super) async fn is_served(&self, tenant: TenantId, timeline: TimelineId) -> Result<bool, Problem> {
        if self.local_tenant() != Some(tenant) {
            return Ok(false);
        }
        let Database { branches, hidden, .. } = self.tell_daemon(Change::Nothing).await?;
        Ok(branches
            .iter()
            .map(|one| one.timeline)
            .chain(hidden.iter().map(|one| one.timeline))
            .any(|one| one == timeline))
    }

    /// Enters it before the first request is answered. What fails is tried again by [`Plane::follow_local`].
    pub async fn open_local(&self) {
        let Some(Local { tenant, project, .. }) = &self.local else { return };
        let tenant = *tenant;
        let opened = async {
            // First, so that no request takes it for a project like others.
            if let Some(known) = self.store.with(move |tx| main_database::find(tx, tenant)).await? {
                project.get_or_init(|| known.id);
            }
            self.read_local().await
        };
        if let Err(problem) = opened.await {
            tracing::warn!(reason = problem.message, "the catalog does not have main as it is; trying again");
        }
    }

    /// Follows until shutdown.
    pub async fn follow_local(self: Arc<Self>, shutdown: Shutdown) {
        let (mut known, mut said, mut measured) = (None, String::new(), Instant::now());
        while !shutdown.has_begun() {
            let round = async {
                self.follow_changes(&mut known).await?;
                self.give_doors_passwords().await?;
                if measured.elapsed() >= MEASURED_EVERY {
                    measured = Instant::now();
                    self.measure_doors().await;
                }
                Ok(())
            };
            let failed = tokio::select! {
                done = round => done.err().map(|problem: Problem| problem.message).unwrap_or_default(),
                () = shutdown.wait() => return,
            };
            if !failed.is_empty() && failed != said {
                tracing::warn!(reason = failed, "the catalog does not have main as it is; trying again");
            }
            said = failed;
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = shutdown.wait() => {}
            }
        }
    }

    async fn follow_changes(&self, known: &mut Option<Database>) -> Result<(), Problem> {
        let now = self.tell_daemon(Change::Nothing).await?;
        let is_as_entered = self.hosts.has_doors_as(now.branches.iter().map(|one| &one.compute));
        if known.take().is_some_and(|known| known == now) && is_as_entered {
            *known = Some(now);
            return Ok(());
        }
        // A request that changes something is between file and catalog until it gives up its turn.
        let _turn = match self.local_project() {
            Some(project) => Some(self.turn(project).await),
            None => None,
        };
        *known = Some(self.read_local().await?);
        Ok(())
    }

    /// A door that was off, or did not start, when its branch was reset gets its passwords as soon as it is seen awake.
    async fn give_doors_passwords(&self) -> Result<(), Problem> {
        let Some(project) = self.local_project().map(str::to_owned) else { return Ok(()) };
        let query = "SELECT branch.* FROM password_due JOIN branch ON branch.id = password_due.branch
                     JOIN endpoint ON endpoint.branch = branch.id WHERE project = ? AND is_awake AND NOT is_read_only";
        for due in self.store.with(move |tx| Branch::all(tx, query, [project])).await? {
            self.refresh_for_copy(&due.project, &due.id).await?;
        }
        Ok(())
    }

    async fn measure_doors(&self) {
        for (endpoint, _) in self.hosts.awake_doors() {
            // One that has just fallen asleep is counted up to the look before.
            if let Ok(used) = self.hosts.used(&endpoint).await {
                self.note_used(endpoint, used);
            }
        }
    }
}
