//! One task for each open import sends its order to the host, and acts on the status.

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::{find, imports::StoredImport, problem::Problem, roles};
use fleet::catalog::deletions::Manner;
use ogel_import_api::{
    Import, ImportFinding, ImportState,
    job::{ImportGoal, JobStatus},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{Driver, Imports, Job, Plan};

const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const WAITING_INTERVAL: Duration = Duration::from_secs(1);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);

impl Imports {
    pub async fn resume_all(self: &Arc<Self>) -> Result<(), Problem> {
        for stored in self.store.with_late_copy(StoredImport::open).await? {
            if self.drive(stored.clone()).is_none() {
                let mut ended = StoredImport { plan: None, ..stored };
                ended.shown.progress.state = ImportState::Failed;
                ended.shown.progress.error = Some(format!(
                    "the import was encrypted with another passwords.key; hint: delete its target, and drop the \
                     replication slot and the publication ogel_import_{} on the source",
                    ended.id
                ));
                self.store.with(move |tx| ended.save(tx)).await?;
            }
        }
        Ok(())
    }

    /// Starts the task of an import, unless it has one. Returns none if the import has ended.
    pub(super) fn drive(self: &Arc<Self>, stored: StoredImport) -> Option<Arc<Driver>> {
        let plan: Plan = serde_json::from_str(&self.vault.reveal(&stored.plan?)?).ok()?;
        let mut drivers = self.drivers.0.lock();
        let driver = drivers.entry(stored.id).or_insert_with(|| {
            let job = Job { shown: stored.shown.clone(), plan, active_at: Instant::now(), needs_wake: true };
            let driver = Arc::new(Driver { job: job.into(), shown: Mutex::new(stored.shown), changed: Notify::new() });
            ogel_service::task::spawn(self.clone().run(driver.clone()));
            driver
        });
        Some(driver.clone())
    }

    async fn run(self: Arc<Self>, driver: Arc<Driver>) {
        let mut is_saved = true;
        loop {
            let mut job = driver.job.lock().await;
            let before = (job.plan.clone(), job.shown.progress.state);
            if !before.1.is_final() && is_saved {
                self.advance(&mut job).await;
            }
            let state = job.shown.progress.state;
            // Nobody acts on a new state, or sees it, before it is durable.
            is_saved = is_saved && before == (job.plan.clone(), state) || self.save(&job).await.is_ok();
            if is_saved {
                *driver.shown.lock() = job.shown.clone();
            }
            if is_saved && state.is_final() {
                tracing::info!(import = job.shown.id, ?state, "import ended");
                self.hosts.remove_import(&job.plan.host, &job.shown.id).await;
                let id = job.shown.id.clone();
                drop(job);
                // A request that has read the open import from the catalog must still find this driver.
                tokio::time::sleep(UPLOAD_TIMEOUT).await;
                self.drivers.0.lock().remove(&id);
                return;
            }
            let is_waiting = matches!(state, ImportState::Ready | ImportState::Interrupted | ImportState::Uploading);
            let is_waiting = is_waiting || !is_saved || !job.shown.progress.warnings.is_empty();
            drop(job);
            let _or_timed_out =
                timeout(if is_waiting { WAITING_INTERVAL } else { BUSY_INTERVAL }, driver.changed.notified()).await;
        }
    }

    async fn advance(&self, job: &mut Job) {
        if let Some(ending) = job.plan.ending {
            if let Err(problem) = self.undo(job, ending).await {
                job.shown.progress.warnings = vec![problem.message];
            }
        } else if job.shown.progress.state == ImportState::Uploading {
            if job.active_at.elapsed() > UPLOAD_TIMEOUT {
                job.begin_undo(ImportState::Failed, Some("the upload made no progress for 10 minutes".into()));
            }
        } else {
            match self.poll(job).await {
                Ok(()) => {}
                Err(problem) if job.plan.is_cut_over && problem.status.is_client_error() => {
                    job.shown.progress.state = ImportState::Completed;
                    job.shown.progress.warnings.push(problem.message);
                }
                Err(problem) if problem.status.is_server_error() => {
                    job.needs_wake = true;
                    (job.shown.progress.state, job.shown.progress.error) =
                        (ImportState::Interrupted, Some(problem.message));
                }
                Err(problem) => job.begin_undo(ImportState::Failed, Some(problem.message)),
            }
        }
    }

    async fn poll(&self, job: &mut Job) -> Result<(), Problem> {
        let endpoint = job.plan.endpoint.clone();
        let (project, id) = (job.shown.project.clone(), endpoint.clone());
        let found = self.store.with_late_copy(move |tx| find::endpoint(tx, &project, &id)).await;
        // After a reset, the target lacks changes that the source will not send again.
        match found.map(|(_, branch)| branch.timeline == job.plan.timeline) {
            Ok(true) => {}
            Err(problem) if problem.status.is_server_error() => return Err(problem),
            _ => return Err(Problem::rule("the target branch was deleted, reset or upgraded during the import")),
        }
        // The process also runs without a compute, so that it can watch the source's replication slot.
        if mem::take(&mut job.needs_wake)
            && let Err(problem) = self.waker.wake(&endpoint).await
        {
            tracing::warn!(import = job.shown.id, reason = problem.message, "could not start the target of an import");
        }
        let host;
        (host, job.plan.order.compute) = self.hosts.host_and_name(&endpoint)?;
        if host != job.plan.host {
            self.hosts.remove_import(&mem::replace(&mut job.plan.host, host), &job.shown.id).await;
        }
        let status = self.hosts.order_import(&job.plan.host, &job.shown.id, &job.plan.order).await?;
        if matches!(status.progress.state, ImportState::Ready | ImportState::Verifying | ImportState::Completed)
            && status.progress.state != job.shown.progress.state
        {
            self.learn_catalog(&job.shown, status.progress.databases.clone()).await?;
        }
        job.apply(status);
        Ok(())
    }

    async fn learn_catalog(&self, shown: &Import, databases: Vec<String>) -> Result<(), Problem> {
        let branch = self.known_roles.refresh(&shown.project, &shown.branch_id).await?;
        // Only a key for all projects may claim database names, and only such a key can have created a project.
        let databases = if shown.is_new_project { databases } else { Vec::new() };
        self.store.with(move |tx| roles::named_here(tx, &branch.id, &databases)).await
    }

    async fn undo(&self, job: &mut Job, ending: ImportState) -> Result<(), Problem> {
        let (id, plan) = (&job.shown.id, &mut job.plan);
        let cleanup = if plan.order.source.is_some() && !plan.is_source_unchanged {
            plan.host = self.hosts.host_or_substitute(&plan.host);
            self.hosts.order_import(&plan.host, id, &plan.order).await.map(|status| status.progress)
        } else {
            self.hosts.remove_import(&plan.host, id).await;
            Ok(ogel_import_api::ImportProgress { state: ImportState::Aborted, ..Default::default() })
        };
        let kept = match self.delete_target(&job.shown, plan.was_ready).await {
            Err(problem) if problem.status.is_server_error() => return Err(problem),
            deleted => deleted.err().map(|problem| format!("could not delete the target: {}", problem.message)),
        };
        let failure = match cleanup {
            Ok(progress) if progress.state == ImportState::Aborted => None,
            Ok(progress) if progress.error.is_none() => return Ok(()),
            Ok(progress) => progress.error,
            Err(problem) => Some(problem.message),
        };
        let remains = failure.map(|cause| {
            format!(
                "could not clean up the source ({cause}); the replication slot and the publication ogel_import_{id} \
                 may remain there, and after an interrupted cutover also the database's CONNECTION LIMIT 0, \
                 ALLOW_CONNECTIONS false and default_transaction_read_only"
            )
        });
        if let Some(remains) = remains.clone().filter(|_| !plan.is_forced) {
            return Err(Problem::not_now(remains));
        }
        let progress = &mut job.shown.progress;
        (progress.state, progress.step) = (ending, String::new());
        progress.warnings = kept.into_iter().chain(remains).collect();
        Ok(())
    }

    /// A target that was ready may contain the user's work, so it can be undeleted.
    pub(super) async fn delete_target(&self, shown: &Import, was_ready: bool) -> Result<(), Problem> {
        let manner = if was_ready { Manner::Asked } else { Manner::ForGood };
        let project = shown.project.clone();
        let has_branches = self.store.with(move |tx| {
            Ok(tx.prepare_cached("SELECT 1 FROM branch WHERE project = ? AND NOT is_default")?.exists([project])?)
        });
        if shown.is_new_project && has_branches.await? {
            return Err(Problem::rule("its project has other branches; hint: delete it with `ogel project delete`"));
        }
        let deleted = match shown.is_new_project {
            true => self.projects.delete(&shown.project, manner).await.map(drop),
            false => self.branches.delete(&shown.project, &shown.branch_id, manner).await.map(drop),
        };
        deleted.or_else(|problem| if problem.status == StatusCode::NOT_FOUND { Ok(()) } else { Err(problem) })
    }
}

impl Job {
    fn apply(&mut self, status: JobStatus) {
        let previous = mem::replace(&mut self.shown.progress, status.progress);
        let progress = &mut self.shown.progress;
        // A process that has just started, or cannot reach the target, does not know the earlier findings.
        if progress.databases.is_empty() && !previous.databases.is_empty() {
            let is_new = |note: &ImportFinding| previous.notes.iter().all(|old| old.reason != note.reason);
            let added: Vec<_> = mem::take(&mut progress.notes).into_iter().filter(is_new).collect();
            (progress.left_out, progress.notes) = (previous.left_out, [previous.notes, added].concat());
            (progress.databases, progress.replicates) = (previous.databases, previous.replicates);
        }
        let (state, error) = (progress.state, progress.error.clone());
        progress.error = error.clone().or_else(|| self.plan.refusal.clone());
        self.needs_wake = state == ImportState::Interrupted;
        match state {
            _ if status.is_cutover_refused => {
                self.plan.refusal = error;
                self.set_goal(ImportGoal::Run);
            }
            ImportState::Ready => self.plan.was_ready = true,
            ImportState::Verifying => self.plan.is_cut_over = true,
            ImportState::Failed | ImportState::Checked => {
                self.plan.is_source_unchanged = status.is_source_unchanged && !self.plan.was_ready;
                self.begin_undo(state, error);
            }
            _ => {}
        }
    }
}
