//! Imports from a dump file or a running server. The work is done by a process on the target's host.
//!
//! - `create`: creates the target project or branch.
//! - `drive`: keeps the process running, and deletes the target of an import that fails (H116).

mod create;
mod drive;
pub mod resume;

use std::{collections::HashMap, sync::Arc, time::Instant};

use axum::body::Bytes;
use control_plane_catalog::{Store, imports::StoredImport, problem::Problem, secrets::Vault};
use control_plane_core::{
    access, branches::Branches, computes::wake::Waker, config::Config, hosts::Hosts, projects::Projects,
    replication::Publishing, roles::known_roles::KnownRoles,
};
use ogel_ids::TimelineId;
use ogel_import_api::{
    Import, ImportCutover, ImportState, UploadSize,
    job::{ImportGoal, ImportOrder},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub struct Imports {
    pub config: Arc<Config>,
    pub store: Store,
    pub vault: Arc<Vault>,
    pub hosts: Arc<Hosts>,
    pub known_roles: Arc<KnownRoles>,
    pub waker: Arc<Waker>,
    pub projects: Arc<Projects>,
    pub branches: Arc<Branches>,
    pub publishing: Arc<Publishing>,
    pub roles: Arc<control_plane_core::roles::Roles>,
    pub drivers: Arc<Drivers>,
}

/// The imports that this process has driven, by ID.
#[derive(Default)]
pub struct Drivers(Mutex<HashMap<String, Arc<Driver>>>);

struct Driver {
    job: tokio::sync::Mutex<Job>,
    /// A copy that can be read while the job waits for a host. Progress is saved only when the state changes.
    shown: Mutex<Import>,
    changed: Notify,
}

struct Job {
    shown: Import,
    plan: Plan,
    /// When a part of the file last arrived.
    active_at: Instant,
    needs_wake: bool,
}

/// The private state of an open import.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Plan {
    order: ImportOrder,
    endpoint: String,
    timeline: TimelineId,
    host: String,
    /// The initial copy has finished.
    was_ready: bool,
    /// Clients may have written to the target, so it is never deleted.
    is_cut_over: bool,
    /// Why the last cutover was refused.
    refusal: Option<String>,
    /// The state in which the import ends after it has been undone.
    ending: Option<ImportState>,
    is_source_unchanged: bool,
    /// The import ends even if the source cannot be cleaned up.
    is_forced: bool,
}

impl Job {
    fn set_goal(&mut self, goal: ImportGoal) {
        self.plan.order.goal = goal;
        self.plan.order.attempt += 1;
    }

    fn begin_undo(&mut self, ending: ImportState, error: Option<String>) {
        self.set_goal(ImportGoal::Abort);
        self.plan.ending = Some(ending);
        let progress = &mut self.shown.progress;
        (progress.state, progress.step, progress.error) = (ImportState::Aborting, "cleaning up".into(), error);
        (progress.done_bytes, progress.total_bytes, progress.lag_bytes, progress.warnings) = Default::default();
    }

    fn require(&self, is_allowed: bool, action: &str) -> Result<(), Problem> {
        let state = serde_json::json!(self.shown.progress.state);
        is_allowed.then_some(()).ok_or_else(|| Problem::rule(format!("cannot {action}: the import's state is {state}")))
    }
}

impl Imports {
    pub async fn list(&self) -> Result<Vec<Import>, Problem> {
        let stored = self.store.with_late_copy(StoredImport::visible).await?;
        Ok(stored.into_iter().map(|stored| self.current(stored)).collect())
    }

    pub async fn show(&self, id: String) -> Result<Import, Problem> {
        Ok(self.current(self.find(id).await?))
    }

    fn current(&self, stored: StoredImport) -> Import {
        self.drivers.0.lock().get(&stored.id).map_or(stored.shown, |driver| driver.shown.lock().clone())
    }

    async fn find(&self, id: String) -> Result<StoredImport, Problem> {
        let stored = self.store.with_late_copy(move |tx| StoredImport::find(tx, &id)).await?;
        access::check_project(&stored.project).map(|()| stored)
    }

    async fn driver(self: &Arc<Self>, id: String) -> Result<Arc<Driver>, Problem> {
        let stored = self.find(id).await?;
        let ended = format!(
            "the import has ended{}",
            stored.shown.progress.error.iter().map(|error| format!(": {error}")).collect::<String>()
        );
        if stored.plan.is_some() {
            self.roles.superusers.check_marked(&stored.project, "import").await?;
        }
        self.drive(stored).ok_or_else(|| Problem::rule(ended))
    }

    /// Applies a request to an open import, and saves it.
    async fn change(
        self: &Arc<Self>,
        id: String,
        change: impl FnOnce(&mut Job) -> Result<(), Problem>,
    ) -> Result<Import, Problem> {
        let driver = self.driver(id).await?;
        let mut job = driver.job.lock().await;
        job.require(!job.shown.progress.state.is_final(), "change the import")?;
        change(&mut job)?;
        let saved = self.save(&job).await;
        *driver.shown.lock() = job.shown.clone();
        driver.changed.notify_one();
        saved.map(|()| job.shown.clone())
    }

    async fn save(&self, job: &Job) -> Result<(), Problem> {
        let shown = job.shown.clone();
        let plan = serde_json::to_string(&job.plan).map_err(Problem::internal)?;
        let plan = (!shown.progress.state.is_final()).then(|| self.vault.close(&plan));
        let stored = StoredImport { id: shown.id.clone(), project: shown.project.clone(), plan, shown };
        self.store.with(move |tx| stored.save(tx).and_then(|()| StoredImport::prune(tx))).await
    }

    pub async fn upload(self: &Arc<Self>, id: String, offset: u64, part: Bytes) -> Result<UploadSize, Problem> {
        let driver = self.driver(id).await?;
        let mut job = driver.job.lock().await;
        job.require(job.shown.progress.state == ImportState::Uploading, "upload a file")?;
        // The compute must stay on the host that has the file.
        self.waker.wake(&job.plan.endpoint).await?;
        let size = self.hosts.upload_part(&job.plan.host, &job.shown.id, offset, part).await?;
        (job.active_at, job.shown.progress.done_bytes) = (Instant::now(), size.size_bytes);
        Ok(size)
    }

    pub async fn start(self: &Arc<Self>, id: String, size_bytes: u64) -> Result<Import, Problem> {
        let start = |job: &mut Job| {
            job.require(job.shown.progress.state == ImportState::Uploading, "start the import")?;
            (job.plan.order.file_bytes, job.shown.progress.state) = (size_bytes, ImportState::Running);
            Ok(())
        };
        self.change(id, start).await
    }

    pub async fn cut_over(self: &Arc<Self>, id: String, wanted: ImportCutover) -> Result<Import, Problem> {
        let check = |job: &Job| {
            let is_waiting = job.plan.was_ready && job.plan.order.goal == ImportGoal::Run;
            job.require(is_waiting, "cut over before the import is ready")
        };
        if wanted.checksum_mb_per_s.is_some_and(|rate| rate == 0 || wanted.skip_checksums) {
            return Err(Problem::bad_request("checksum_mb_per_s must be positive, and excludes skip_checksums"));
        }
        if wanted.way_back.is_some() {
            let project = self.change(id.clone(), |job| check(job)).await?.project;
            self.publishing.let_publish(&project, true).await?;
        }
        let cut_over = |job: &mut Job| {
            check(job)?;
            job.set_goal(ImportGoal::Cutover);
            (job.plan.order.cutover, job.plan.refusal) = (wanted, None);
            (job.shown.progress.state, job.shown.progress.error) = (ImportState::CuttingOver, None);
            Ok(())
        };
        self.change(id, cut_over).await
    }

    pub async fn resume(self: &Arc<Self>, id: String) -> Result<Import, Problem> {
        let resume = |job: &mut Job| {
            if job.shown.progress.state == ImportState::Interrupted && job.plan.order.source.is_some() {
                job.set_goal(job.plan.order.goal);
                (job.shown.progress.state, job.shown.progress.error) = (job.plan.order.goal.initial_state(), None);
            }
            Ok(())
        };
        let resumed = self.change(id.clone(), resume).await;
        // The automatic retry may have finished the import.
        let shown = self.show(id).await?;
        if shown.progress.state.is_final() { Ok(shown) } else { resumed }
    }

    pub async fn abort(self: &Arc<Self>, id: String, force: bool) -> Result<Import, Problem> {
        let abort = |job: &mut Job| {
            job.require(!job.plan.is_cut_over, "abort after the cutover")?;
            match job.plan.ending {
                None => job.begin_undo(ImportState::Aborted, None),
                Some(_) => job.set_goal(ImportGoal::Abort),
            }
            job.plan.is_forced = force;
            job.shown.progress.warnings.clear();
            Ok(())
        };
        self.change(id, abort).await
    }
}
