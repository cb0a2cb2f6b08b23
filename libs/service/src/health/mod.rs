//! The health of this process: the results of its background jobs, and the expiry of its credentials.
//!
//! The state is global, like the log, so that a job can report from wherever it runs. The control plane collects it
//! from all services for `ogel status`, `ogel doctor`, the console and the alerts.

pub mod credentials;
mod tracker;

use std::{collections::BTreeMap, fmt::Display, sync::LazyLock, time::Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tracker::Tracker;
use utoipa::ToSchema;

static JOBS: Mutex<BTreeMap<&'static str, (Job, Tracker)>> = Mutex::new(BTreeMap::new());

/// A kind of background work. It fails or succeeds separately for each *subject*, such as a timeline or a peer.
#[derive(Debug, Clone, Copy)]
pub struct Job {
    name: &'static str,
    /// What a failure means for the operator. `None` for a task that can fail only by stopping the process.
    failure: Option<&'static str>,
    is_critical: bool,
}

/// A running attempt of a job. It ends when this is dropped.
#[must_use]
pub struct Attempt {
    job: Job,
    number: u64,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.job.update(|tracker, _| tracker.end(self.number));
    }
}

/// The state of a background job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobState {
    /// The name of the job, which is unique within its service.
    pub name: String,
    /// Whether a persistent failure puts durability or availability at risk.
    pub is_critical: bool,
    /// Seconds since the last success; null if there was none since the service started.
    pub last_success_s: Option<u64>,
    /// The most serious current failure.
    pub failure: Option<JobFailure>,
    /// The work that waits for the job; absent if the job does not measure it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<JobBacklog>,
}

/// The work that waits for a background job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobBacklog {
    /// The amount for all subjects; null if it is not known.
    pub bytes: Option<u64>,
    /// The age of the oldest waiting work, in seconds; null if it is not known.
    pub age_s: Option<u64>,
    /// The lowest limit on a timeline's WAL, in bytes per second, that the service requests because of the backlog.
    pub wal_rate_limit: Option<u64>,
}

impl JobBacklog {
    /// A backlog of which only the amount is known.
    pub fn of_bytes(bytes: u64) -> Self {
        Self { bytes: Some(bytes), ..Self::default() }
    }
}

/// A failure of a background job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobFailure {
    /// How long the failure has lasted.
    pub kind: JobFailureKind,
    /// The timeline or peer that it concerns; empty if it concerns the whole job.
    pub subject: String,
    /// The number of other subjects for which the job fails.
    pub other_subjects: usize,
    /// The last error.
    pub error: String,
    /// Seconds since the first error.
    pub age_s: u64,
}

/// How long a failure has lasted, in ascending order of importance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobFailureKind {
    /// It has just begun, and a retry may end it.
    Recent,
    /// The last attempt succeeded, but the job has failed repeatedly in the last minutes.
    Intermittent,
    /// Retries have not ended it.
    Persistent,
}

impl Job {
    /// A job whose persistent failure puts durability or availability at risk. `failure` precedes its errors.
    pub const fn critical(name: &'static str, failure: &'static str) -> Self {
        Self { name, failure: Some(failure), is_critical: true }
    }

    /// A job whose persistent failure is a warning.
    pub const fn routine(name: &'static str, failure: &'static str) -> Self {
        Self { name, failure: Some(failure), is_critical: false }
    }

    /// A task without results of its own, such as a listener. It works for as long as the process responds.
    pub const fn continuous(name: &'static str) -> Self {
        Self { name, failure: None, is_critical: true }
    }

    /// The name in the log and in `ogel status`.
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Lists the job before its first result.
    pub fn register(self) {
        self.update(|_, _| {});
    }

    /// Starts a task that reports to this job, and that may end. See also [`crate::Shutdown::spawn_lasting`].
    pub fn spawn(self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.register();
        let task = crate::task::spawn(task);
        crate::task::spawn(async move {
            if let Err(error) = task.await
                && error.is_panic()
            {
                self.fail("", format!("{error}; hint: report this as a bug, and restart the service"));
            }
        })
    }

    /// Records the start of an attempt whose work is bounded, so that a hang is reported as a failure.
    pub fn begin(self, subject: impl Display) -> Attempt {
        let subject = subject.to_string();
        Attempt { job: self, number: self.update(|tracker, now| tracker.begin(subject, now)) }
    }

    /// Records the result of an attempt.
    pub fn report<T, E: Display>(self, subject: impl Display, result: &Result<T, E>) {
        match result {
            Ok(_) => self.succeed(subject),
            Err(error) => self.fail(subject, error),
        }
    }

    /// Records a success, which ends a failure of this subject.
    pub fn succeed(self, subject: impl Display) {
        if let Some(error) = injected_error() {
            return self.fail(subject, error);
        }
        self.update(|tracker, now| tracker.succeed(subject, now));
    }

    /// Records a failure, which lasts until the subject succeeds or is forgotten.
    pub fn fail(self, subject: impl Display, error: impl Display) {
        let (subject, error) = (subject.to_string(), format!("{error:#}"));
        self.update(|tracker, now| tracker.fail(subject, error, now));
    }

    /// Records a pass over all subjects: these have failed with these errors, and all others have succeeded.
    pub fn report_all(self, failures: impl IntoIterator<Item = (String, String)>) {
        let injected = injected_error().map(|error| (String::new(), error.to_owned()));
        let failures = failures.into_iter().chain(injected).collect();
        self.update(|tracker, now| tracker.replace(failures, now));
    }

    /// Records the work that currently waits.
    pub fn set_backlog(self, backlog: JobBacklog) {
        self.update(|tracker, _| tracker.backlog = Some(backlog));
    }

    /// Forgets the failures of subjects that no longer exist.
    pub fn retain(self, exists: impl Fn(&str) -> bool) {
        self.update(|tracker, _| tracker.retain(exists));
    }

    fn update<T>(self, change: impl FnOnce(&mut Tracker, Instant) -> T) -> T {
        let mut jobs = JOBS.lock();
        let (_, tracker) = jobs.entry(self.name).or_insert_with(|| (self, Tracker::default()));
        change(tracker, Instant::now())
    }

    fn state(self, tracker: &Tracker, now: Instant) -> JobState {
        let (name, is_critical) = (self.name.to_owned(), self.is_critical);
        let Some(meaning) = self.failure else {
            return JobState { name, is_critical, last_success_s: Some(0), failure: None, backlog: None };
        };
        let failure =
            tracker.failure(now).map(|found| JobFailure { error: format!("{meaning}: {}", found.error), ..found });
        JobState {
            name,
            is_critical,
            last_success_s: tracker.last_success_s(now),
            failure,
            backlog: tracker.backlog.clone(),
        }
    }
}

/// With `OGEL_FAILPOINT=jobs`, a development build records every result as a failure. Release builds never do.
fn injected_error() -> Option<&'static str> {
    static IS_SET: LazyLock<bool> = LazyLock::new(|| std::env::var("OGEL_FAILPOINT").is_ok_and(|name| name == "jobs"));
    (cfg!(debug_assertions) && *IS_SET).then_some("the failpoint \"jobs\" is set")
}

/// The state of all jobs of this process.
pub fn jobs() -> Vec<JobState> {
    let now = Instant::now();
    JOBS.lock().values().map(|(job, tracker)| job.state(tracker, now)).collect()
}
