//! Opens temporary computes of a source, and runs the process that reads them. The source's own compute is not used.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::{
    Branch, Project, Store, default_roles, find,
    problem::Problem,
    secrets::{self, Vault},
};
use control_plane_core::{branches::point_in_time::PointInTime, computes::temporary::TemporaryCompute, hosts::Hosts};
use ogel_ids::Lsn;
use ogel_import_api::{
    ImportProgress,
    job::{ImportGoal, ImportOrder},
    masking::{MaskingRefresh, RefreshDetails},
    masking_job::{MaskingGoal, MaskingOrder, MaskingResult, READER, SourceDatabase},
};
use parking_lot::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A job can take hours, so it survives a short outage of the network.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Sources {
    pub store: Store,
    pub vault: Arc<Vault>,
    pub hosts: Arc<Hosts>,
    pub point_in_time: Arc<PointInTime>,
}

/// The source as the catalog describes it.
pub struct Origin {
    pub project: Project,
    pub branch: Branch,
    /// The database and the role of its connection strings.
    database: Option<String>,
    pub owner: Option<String>,
}

/// The source at one position.
pub struct State {
    pub look: TemporaryCompute,
    pub url: String,
    pub databases: Vec<SourceDatabase>,
}

pub struct Job<'a> {
    /// A job replaces any other with this ID on its host.
    pub id: String,
    /// The job runs on the host of this compute.
    pub compute: &'a str,
    pub owner: &'a str,
}

/// The live state of a refresh.
#[derive(Default)]
pub struct Progress {
    pub details: Mutex<RefreshDetails>,
    is_cancelled: AtomicBool,
}

impl Progress {
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub fn check_cancelled(&self) -> Result<(), Problem> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(Problem::rule("the refresh was cancelled")) } else { Ok(()) }
    }

    pub fn step(&self, step: &str) {
        self.details.lock().progress.step = step.to_owned();
    }

    pub fn copy_to(&self, refresh: &mut MaskingRefresh) {
        let details = self.details.lock().clone();
        (refresh.is_full, refresh.is_incomplete) =
            (details.full_reason.is_some(), !details.progress.left_out.is_empty());
        refresh.details = Some(details);
    }
}

impl Sources {
    pub async fn find(&self, project: String, branch: Option<String>) -> Result<Origin, Problem> {
        let found = self.store.with(move |tx| {
            let project = find::project(tx, &project)?;
            let branch = find::meant(tx, &project.id, branch.as_deref().unwrap_or("-"))?;
            let database = find::first_database(tx, &branch.id)?;
            let owner = database.as_ref().and_then(|database| default_roles::maintainer(tx, database).ok());
            Ok(Origin { project, branch, database: database.map(|one| one.name), owner: owner.map(|role| role.name) })
        });
        found.await
    }

    pub async fn open(&self, origin: &Origin, at: Option<Lsn>) -> Result<State, Problem> {
        let look = self.point_in_time.look_at(&origin.branch, at.map(|lsn| lsn.to_string())).await?;
        let password = secrets::password();
        let mut databases = self.hosts.prepare_masking(&look.compute, secrets::verifier(&password)).await?.databases;
        databases.sort_by_key(|database| Some(&database.name) != origin.database.as_ref());
        Ok(State { url: format!("postgres://{READER}:{password}@{}", look.address), look, databases })
    }

    pub fn order(&self, origin: &Origin, state: &State, goal: MaskingGoal, rules: Option<String>) -> MaskingOrder {
        MaskingOrder {
            goal,
            source: state.url.clone(),
            databases: state.databases.clone(),
            rules,
            key: self.vault.masking_key(origin.project.tenant),
            record: None,
            earlier_rules: None,
            compared: Vec::new(),
            is_approved: false,
            approve: Vec::new(),
            privileged_extensions: Vec::new(),
        }
    }

    /// An error can quote values of the source, so it must not be logged (M6).
    pub async fn run(&self, job: Job<'_>, order: MaskingOrder, progress: &Progress) -> Result<MaskingResult, Problem> {
        let (host, compute) = self.hosts.host_and_name(job.compute)?;
        let order = ImportOrder {
            goal: ImportGoal::Run,
            attempt: u32::from_be_bytes(secrets::random()),
            compute,
            owner: job.owner.to_owned(),
            default_database: "postgres".into(),
            is_new_project: true,
            source: None,
            networks: Vec::new(),
            file_bytes: 0,
            options: Default::default(),
            cutover: Default::default(),
            masking: Some(order),
        };
        let result = self.follow(&host, &job.id, &order, progress).await;
        self.hosts.remove_import(&host, &job.id).await;
        result
    }

    /// The order is sent only once. A host that has restarted would run it again on a partly filled target.
    async fn follow(
        &self,
        host: &str,
        id: &str,
        order: &ImportOrder,
        progress: &Progress,
    ) -> Result<MaskingResult, Problem> {
        let (mut status, mut heard_at) = (self.hosts.order_import(host, id, order).await?, Instant::now());
        while !status.progress.state.is_final() {
            tokio::time::sleep(POLL_INTERVAL).await;
            progress.check_cancelled()?;
            match self.hosts.import_status(host, id).await {
                Ok(newer) => (status, heard_at) = (newer, Instant::now()),
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {
                    return Err(Problem::not_now(format!("host {host} restarted during the job; hint: try again")));
                }
                Err(problem) if heard_at.elapsed() > OUTAGE_TIMEOUT => return Err(problem),
                Err(_) => {}
            }
            progress.details.lock().progress = ImportProgress { state: Default::default(), ..status.progress.clone() };
        }
        match status.progress.error {
            Some(error) => Err(Problem::rule(error)),
            None => status.masking.ok_or_else(|| Problem::not_now(format!("host {host} does not support masking"))),
        }
    }
}
