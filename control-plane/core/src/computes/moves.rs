//! Planned moves of a primary to another host, with its file cache (F9).
//!
//! A replica without an endpoint loads the primary's cached pages on the target host, and its replay drops those that
//! change. It stops after the primary, and leaves its cache to the primary's next start.
//!
//! Moves are in memory only. After a restart of the control plane, the job `unwanted` stops such a replica.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use control_plane_catalog::{Branch, Endpoint, Project, Store, find, problem::Problem};
use futures::{StreamExt, stream};
use ogel_api::{
    compute_moves::{ComputeMove, ComputeMoveState, LoadedPages, PageList},
    host::StopOptions,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{launch::Launcher, start::Starter};
use crate::{hosts::Hosts, projects::locks::ProjectLocks};

/// Up to 256 MB of pages.
const EXTENTS_PER_REQUEST: usize = 16;
/// Each occupies about one core of the pageserver.
const PARALLEL_REQUESTS: usize = 4;
/// A request fails if one of its relations is dropped meanwhile.
const ATTEMPTS: u32 = 3;
const MAX_PASSES: u32 = 32;
/// A pass that loads no more pages is not repeated.
const FEW_PAGES: u64 = 1024;
/// The host enlarges a cache that has filled within this time.
const GROWTH_TIME: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The clients wait while the replica replays the rest.
const MAX_LAG_S: f64 = 2.0;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

const TARGET_FAILED: &str = "that host has stopped or does not respond; hint: try again";
const REPLICA_SUFFIX: &str = "-warm";

type Progress = watch::Sender<ComputeMove>;

/// The running or last move of each endpoint.
#[derive(Default)]
pub struct MoveRegistry(Mutex<HashMap<String, Progress>>);

pub struct ComputeMoves {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub launcher: Arc<Launcher>,
    pub starter: Arc<Starter>,
    pub move_registry: Arc<MoveRegistry>,
}

/// What was true when the move began.
struct Plan {
    project: Project,
    branch: Branch,
    endpoint: Endpoint,
    replica: String,
    from: String,
    to: String,
}

impl MoveRegistry {
    /// Whether this compute is the replica of a running move.
    pub fn is_warming(&self, compute: &str) -> bool {
        let progress = compute.strip_suffix(REPLICA_SUFFIX).and_then(|endpoint| self.find(endpoint).ok());
        progress.is_some_and(|progress| progress.borrow().is_running())
    }

    fn find(&self, endpoint: &str) -> Result<Progress, Problem> {
        self.0.lock().get(endpoint).cloned().ok_or_else(|| Problem::not_found("move of endpoint", endpoint))
    }
}

/// Whether another pass would still load a notable number of pages.
fn is_worth_repeating(previous: Option<LoadedPages>, last: LoadedPages) -> bool {
    let is_growing = previous.is_none_or(|previous| last.without_room < previous.without_room / 100 * 99);
    let is_converging = previous.is_none_or(|previous| last.loaded < previous.loaded / 2);
    last.without_room > 0 && is_growing || last.loaded > FEW_PAGES && is_converging
}

impl ComputeMoves {
    /// Starts a move, or returns the running one if it has the wanted target.
    pub async fn begin(self: &Arc<Self>, project: &str, id: &str, host: Option<&str>) -> Result<ComputeMove, Problem> {
        let (project, branch, endpoint) = self.find(project, id).await?;
        if endpoint.is_read_only || self.launcher.config.follows_copies {
            return Err(Problem::rule("only a primary compute can be moved"));
        }
        if project.direct_ports.is_some() {
            return Err(Problem::rule("a compute with a direct port cannot leave its machine"));
        }
        self.hosts.permit_stop(id, false).await?;
        let mut moves = self.move_registry.0.lock();
        if let Some(running) = moves.get(id).map(|one| one.borrow().clone()).filter(ComputeMove::is_running) {
            return match host.is_none_or(|host| host == running.to) {
                true => Ok(running),
                false => Err(Problem::not_now(format!("the compute is already moving to {}", running.to))),
            };
        }
        let from = self.hosts.responsive_host(id).filter(|_| endpoint.is_awake).ok_or_else(|| {
            Problem::rule(format!(
                "the compute of {} is not running; hint: start it with `ogel compute start`",
                branch.name
            ))
        })?;
        let to = self.hosts.move_target(&from, host, branch.pg_version)?;
        let begun = ComputeMove {
            endpoint: id.to_owned(),
            from: from.clone(),
            to: to.clone(),
            state: ComputeMoveState::Warming,
            source_bytes: 0,
            pass: 1,
            pass_bytes: 0,
            cached_bytes: None,
            error: None,
            warning: None,
        };
        let (this, progress) = (self.clone(), Progress::new(begun.clone()));
        moves.insert(id.to_owned(), progress.clone());
        let plan = Plan { project, branch, endpoint, replica: format!("{id}{REPLICA_SUFFIX}"), from, to };
        ogel_service::task::spawn(async move { this.run(&plan, &progress).await });
        Ok(begun)
    }

    pub async fn get(&self, project: &str, id: &str) -> Result<ComputeMove, Problem> {
        self.find(project, id).await?;
        Ok(self.move_registry.find(id)?.borrow().clone())
    }

    /// Cancels a move that is still warming, and returns its state afterward.
    pub async fn cancel(&self, project: &str, id: &str) -> Result<ComputeMove, Problem> {
        self.find(project, id).await?;
        let progress = self.move_registry.find(id)?;
        leave_warming(&progress, ComputeMoveState::Canceled);
        Ok(progress.borrow().clone())
    }

    async fn find(&self, project: &str, id: &str) -> Result<(Project, Branch, Endpoint), Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with_late_copy(move |tx| {
            let (endpoint, branch) = find::endpoint(tx, &project, &id)?;
            Ok((find::project(tx, &project)?, branch, endpoint))
        });
        found.await
    }

    async fn run(&self, plan: &Plan, progress: &Progress) {
        // A canceled move may have left its replica.
        let _one_replica = self.locks.take_part(&plan.replica).await;
        let mut changes = progress.subscribe();
        let mut outcome = tokio::select! {
            biased;
            _ = changes.wait_for(|one| !one.is_running()) => Ok(()),
            problem = self.until_obsolete(plan) => Err(problem),
            warmed = self.warm(plan, progress) => warmed,
        };
        if outcome.is_ok() && leave_warming(progress, ComputeMoveState::Switching) {
            outcome = self.switch(plan, progress).await;
        } else {
            let _the_job_unwanted_retries = self.hosts.stop(&plan.replica, StopOptions::default()).await;
        }
        progress.send_modify(|one| match outcome {
            _ if !one.is_running() => {}
            Ok(()) => one.state = ComputeMoveState::Done,
            Err(problem) => (one.state, one.error) = (ComputeMoveState::Failed, Some(problem.message)),
        });
        let ComputeMove { endpoint, to, state, error, .. } = progress.borrow().clone();
        tracing::info!(endpoint, to, ?state, error, "the move of a compute has ended");
    }

    /// Returns the current endpoint, if its compute still runs as it did when the move began.
    async fn check_unchanged(&self, plan: &Plan) -> Result<(Project, Endpoint), Problem> {
        let (project, branch, endpoint) = self.find(&plan.project.id, &plan.endpoint.id).await?;
        let is_in_place = self.hosts.place(&endpoint.id, "").is_ok_and(|(host, _)| host == plan.from);
        if !endpoint.is_awake || !is_in_place || branch.timeline != plan.branch.timeline {
            return Err(Problem::rule("the compute was stopped, moved or reset meanwhile"));
        }
        Ok((project, endpoint))
    }

    async fn until_obsolete(&self, plan: &Plan) -> Problem {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(problem) = self.check_unchanged(plan).await {
                return problem;
            }
        }
    }

    async fn warm(&self, plan: &Plan, progress: &Progress) -> Result<(), Problem> {
        let Plan { project, branch, endpoint, replica, to, .. } = plan;
        let mut pages = self.hosts.cached_pages(&endpoint.id).await?;
        self.launcher.run_warming_replica(project, endpoint, (replica, to), branch.served()).await?;
        if self.hosts.responsive_host(replica).as_ref() != Some(to) {
            return Err(Problem::not_now(format!("host {to} is unavailable, or lacks an extension of the project")));
        }
        let mut previous = None;
        for pass in 1..=MAX_PASSES {
            progress.send_modify(|one| (one.pass, one.pass_bytes, one.source_bytes) = (pass, 0, pages.bytes()));
            let last = self.load(replica, &pages, progress).await?;
            if !is_worth_repeating(previous.replace(last), last) {
                break;
            }
            if last.without_room > 0 {
                sleep(GROWTH_TIME).await;
            }
            pages = self.hosts.cached_pages(&endpoint.id).await?;
        }
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while self.hosts.lag(replica).is_some_and(|lag| lag.seconds > MAX_LAG_S) {
            if Instant::now() > deadline {
                return Err(Problem::not_now(format!(
                    "host {to} cannot keep up with the branch's WAL; hint: try again when there are fewer writes"
                )));
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn load(&self, replica: &str, pages: &PageList, progress: &Progress) -> Result<LoadedPages, Problem> {
        let parts: Vec<_> =
            pages.extents.chunks(EXTENTS_PER_REQUEST).map(|part| self.load_part(replica, part)).collect();
        let (mut results, mut total) =
            (stream::iter(parts).buffer_unordered(PARALLEL_REQUESTS), LoadedPages::default());
        while let Some(result) = results.next().await {
            let (bytes, counts) = result?;
            total.loaded = total.loaded.saturating_add(counts.loaded);
            total.without_room = total.without_room.saturating_add(counts.without_room);
            progress.send_modify(|one| one.pass_bytes += bytes);
        }
        Ok(total)
    }

    async fn load_part(&self, replica: &str, extents: &[String]) -> Result<(u64, LoadedPages), Problem> {
        let part = PageList { extents: extents.to_vec() };
        for _ in 1..ATTEMPTS {
            match self.hosts.load_pages(replica, &part).await {
                Ok(counts) => return Ok((part.bytes(), counts)),
                Err(_retried) => sleep(CHECK_INTERVAL).await,
            }
        }
        match self.hosts.load_pages(replica, &part).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Err(Problem::not_now(TARGET_FAILED)),
            counts => Ok((part.bytes(), counts?)),
        }
    }

    async fn switch(&self, plan: &Plan, progress: &Progress) -> Result<(), Problem> {
        let (project, id) = (&plan.project.id, &plan.endpoint.id);
        let guard = self.locks.take(project).await;
        let restart = async {
            let _compute = self.locks.take_part(id).await;
            let (current, endpoint) = self.check_unchanged(plan).await?;
            if !self.hosts.is_running(&plan.replica).await? {
                return Err(Problem::not_now(TARGET_FAILED));
            }
            let stop = self.hosts.permit_stop(id, false).await?;
            // Both keep their caches. If the target fails now, the compute returns to its original host.
            let options = StopOptions { keep_cache: true };
            let _pause = self.launcher.stop_for_restart(&current, &endpoint, options).await?;
            progress.send_modify(|one| one.warning = self.hosts.warn_of_loss(stop));
            let is_ready = self.hosts.stop(&plan.replica, options).await.is_ok_and(|used| used.is_some())
                && self.hosts.move_target(&plan.from, Some(&plan.to), plan.branch.pg_version).is_ok();
            self.hosts.prefer_host(id, if is_ready { &plan.to } else { &plan.from });
            self.starter.run_again(project, endpoint).await
        };
        self.locks.share_with_wakes(project, restart).await?;
        drop(guard);
        match self.hosts.place(id, "")?.0 {
            host if host == plan.to => {}
            host => {
                return Err(Problem::not_now(format!(
                    "that host became unavailable, so the compute has restarted on {host}"
                )));
            }
        }
        let cached_bytes = self.hosts.cached_pages(id).await.ok().map(|pages| pages.bytes());
        progress.send_modify(|one| one.cached_bytes = cached_bytes);
        Ok(())
    }
}

/// Returns whether the move was still warming.
fn leave_warming(progress: &Progress, state: ComputeMoveState) -> bool {
    progress.send_if_modified(|one| {
        let is_warming = one.state == ComputeMoveState::Warming;
        one.state = if is_warming { state } else { one.state };
        is_warming
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(all: &[(u64, u64)]) -> usize {
        let all: Vec<_> = all.iter().map(|&(loaded, without_room)| LoadedPages { loaded, without_room }).collect();
        (0..all.len()).find(|&i| !is_worth_repeating(i.checked_sub(1).map(|i| all[i]), all[i])).expect("an end") + 1
    }

    #[test]
    fn passes_continue_only_while_they_make_progress() {
        assert_eq!(passes(&[(900, 0)]), 1, "a small cache");
        assert_eq!(passes(&[(900_000, 0), (90_000, 0), (9000, 0), (8000, 0)]), 4, "writes at a steady rate");
        assert_eq!(passes(&[(10_000, 90_000), (20_000, 70_000), (70_000, 0)]), 3, "a cache that grows");
        assert_eq!(passes(&[(10_000, 90_000), (10, 90_000)]), 2, "a cache that is too small");
    }
}
