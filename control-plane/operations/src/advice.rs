//! Advice for a branch, and the measurement of indexes on a temporary copy. The hosts do the work.
//!
//! Neither wakes the branch's compute nor counts as its use (G2). A suspended compute has saved its statistics, so a
//! temporary copy has them too.

use std::{collections::HashSet, sync::Arc, time::Duration};

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Endpoint, Record, Store,
    caller::{self, CALLER},
    find,
    problem::Problem,
};
use control_plane_core::{branches::point_in_time::PointInTime, computes::temporary::TemporaryCompute, hosts::Hosts};
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::advice::{
    Advice, AdviceQuery, AdviceSpec, DEFAULT_DISK_LIMIT_MB, DEFAULT_TIME_LIMIT_S, DEFAULT_UNUSED_DAYS,
    MAX_TIME_LIMIT_S, MeasureLine, MeasureRequest, MeasureSpec, Workload,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::history::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct Advisor {
    store: Store,
    hosts: Arc<Hosts>,
    point_in_time: Arc<PointInTime>,
    /// The projects in which a measurement is running.
    measuring: Mutex<HashSet<String>>,
}

/// A branch with its running primary and all its replicas.
struct Target {
    branch: Branch,
    primary: Option<String>,
    replicas: Vec<Endpoint>,
}

/// A measurement that was admitted. Its project can begin another one when this is dropped.
pub struct Admitted {
    advisor: Arc<Advisor>,
    target: Target,
    time_limit_s: u32,
    disk_limit_mb: u32,
}

/// The compute was suspended, or lost with its host, before or during the request.
fn is_gone(problem: &Problem) -> bool {
    matches!(problem.status, StatusCode::NOT_FOUND | StatusCode::SERVICE_UNAVAILABLE)
}

impl Advisor {
    pub fn new(store: &Store, hosts: &Arc<Hosts>, point_in_time: &Arc<PointInTime>) -> Arc<Self> {
        let (store, hosts, point_in_time) = (store.clone(), hosts.clone(), point_in_time.clone());
        Arc::new(Self { store, hosts, point_in_time, measuring: Mutex::default() })
    }

    async fn target(&self, project: &str, branch: &str) -> Result<Target, Problem> {
        let (project, branch) = (project.to_owned(), branch.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::meant(tx, &project, &branch)?;
            let primary = find::writer_of(tx, &branch.id)?.filter(|one| one.is_awake).map(|one| one.id);
            let mut replicas = Endpoint::all(tx, "SELECT * FROM endpoint WHERE branch = ?", [&branch.id])?;
            replicas.retain(|endpoint| endpoint.is_read_only);
            Ok(Target { branch, primary, replicas })
        });
        found.await
    }

    /// The start runs to its end even if the request is cancelled, and the compute is then removed.
    async fn copy(&self, branch: &Branch) -> Result<TemporaryCompute, Problem> {
        let (point_in_time, branch) = (self.point_in_time.clone(), branch.clone());
        let start = CALLER.scope(caller::key(), async move { point_in_time.look_at(&branch, None).await });
        ogel_service::task::spawn(start).await.map_err(Problem::internal)?
    }

    pub async fn advise(&self, project: &str, branch: &str, query: AdviceQuery) -> Result<Advice, Problem> {
        let Target { branch, primary, replicas } = self.target(project, branch).await?;
        // A static replica has the indexes of its last start, so its scans do not show which ones it will need (G9).
        let replicas = replicas.iter().map(|replica| async move {
            if replica.is_awake && replica.follows { self.hosts.index_use(&replica.id).await.ok() } else { None }
        });
        let spec = AdviceSpec {
            unused_days: query.unused_days.unwrap_or(DEFAULT_UNUSED_DAYS),
            branch_age_s: Timestamp::now()
                .duration_since(branch.last_reset_at.unwrap_or(branch.created_at))
                .as_secs_f64(),
            replicas: join_all(replicas).await,
        };
        if let Some(primary) = primary {
            match self.hosts.advice(&primary, &spec).await {
                Err(problem) if is_gone(&problem) => {}
                advice => return advice,
            }
        }
        let copy = self.copy(&branch).await?;
        self.hosts.advice(&copy.compute, &spec).await
    }

    pub async fn admit(
        self: &Arc<Self>,
        project: &str,
        branch: &str,
        request: &MeasureRequest,
    ) -> Result<Admitted, Problem> {
        let time_limit_s = request.time_limit_s.unwrap_or(DEFAULT_TIME_LIMIT_S);
        let disk_limit_mb = request.disk_limit_mb.unwrap_or(DEFAULT_DISK_LIMIT_MB);
        if !(1..=MAX_TIME_LIMIT_S).contains(&time_limit_s) {
            return Err(Problem::bad_request(format!("time_limit_s must be between 1 and {MAX_TIME_LIMIT_S}")));
        }
        if disk_limit_mb == 0 {
            return Err(Problem::bad_request("disk_limit_mb must be at least 1"));
        }
        let target = self.target(project, branch).await?;
        self.point_in_time.superusers.check_sql(project).await?;
        if !self.measuring.lock().insert(target.branch.project.clone()) {
            return Err(Problem::rule("another measurement is running in this project; hint: wait until it has ended"));
        }
        Ok(Admitted { advisor: self.clone(), target, time_limit_s, disk_limit_mb })
    }
}

impl Admitted {
    /// The copy is removed when this future ends or is dropped, and by the job `cleanup` after a crash (G8).
    pub async fn measure(self, output: Output) -> Result<MeasureLine, Problem> {
        let hosts = &self.advisor.hosts;
        output.progress("creating a temporary copy of the branch".into()).await;
        let copy = self.advisor.copy(&self.target.branch).await?;
        let workload = self.workload(&copy).await?;
        let spec = MeasureSpec { workload, time_limit_s: self.time_limit_s, disk_limit_mb: self.disk_limit_mb };
        let report_steps = async {
            let mut reported = None;
            loop {
                sleep(POLL_INTERVAL).await;
                let step = hosts.measure_step(&copy.compute).await;
                if let Some(step) = step.filter(|step| reported.as_ref() != Some(step)) {
                    output.progress(reported.insert(step).clone()).await;
                }
            }
        };
        tokio::select! {
            measured = hosts.measure(&copy.compute, &spec) => measured.map(MeasureLine::Measurement),
            never = report_steps => never,
        }
    }

    /// The copy has the statistics of a suspended primary.
    async fn workload(&self, copy: &TemporaryCompute) -> Result<Workload, Problem> {
        let hosts = &self.advisor.hosts;
        match hosts.workload(self.target.primary.as_ref().unwrap_or(&copy.compute)).await {
            Err(problem) if is_gone(&problem) => hosts.workload(&copy.compute).await,
            workload => workload,
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.advisor.measuring.lock().remove(&self.target.branch.project);
    }
}
