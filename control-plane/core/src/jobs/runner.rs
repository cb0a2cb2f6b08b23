//! The loop that runs a job: wait for its trigger, do a round, count it, and log a failure once.

use std::{pin::pin, sync::Arc, time::Duration};

use control_plane_catalog::problem::Problem;
use futures::{Stream, StreamExt, stream};
use ogel_service::{Shutdown, health::Job};
use tokio::{task::JoinHandle, time::sleep};

use crate::metrics::Metrics;

/// A job that runs in rounds. Each round retries the work that the previous one did not complete.
pub trait BackgroundJob: Send + 'static {
    /// The name in the log, the metrics and the health model. A released name never changes.
    const NAME: &'static str;
    /// The message while rounds fail, for the log and `ogel status`.
    const FAILURE: &'static str;
    /// Whether failing rounds put durability or availability at risk.
    const IS_CRITICAL: bool = false;
    /// The event that starts a round.
    type Trigger: Send;

    fn round(&mut self, trigger: Self::Trigger) -> impl Future<Output = Result<(), Problem>> + Send;
}

pub struct JobRunner {
    pub metrics: Arc<Metrics>,
    pub shutdown: Shutdown,
}

impl JobRunner {
    /// Runs a job until shutdown, one round for each trigger. The next trigger is asked for when a round has ended.
    pub fn spawn<J: BackgroundJob>(
        &self,
        triggers: impl Stream<Item = J::Trigger> + Send + 'static,
        mut work: J,
    ) -> JoinHandle<()> {
        let (shutdown, (rounds, failures)) = (self.shutdown.clone(), self.metrics.of_job(J::NAME));
        let job = if J::IS_CRITICAL { Job::critical(J::NAME, J::FAILURE) } else { Job::routine(J::NAME, J::FAILURE) };
        self.shutdown.spawn_lasting(job, async move {
            let (mut triggers, mut said) = (pin!(triggers.take_until(shutdown.wait())), None);
            while let Some(trigger) = triggers.next().await {
                let _attempt = job.begin("");
                let failed = work.round(trigger).await.err().map(|problem| problem.message);
                job.report("", &failed.as_ref().map_or(Ok(()), Err));
                if let Some(reason) = &failed {
                    failures.inc();
                    if failed != said {
                        tracing::warn!(duty = J::NAME, reason, "{}; retrying", J::FAILURE);
                    }
                }
                said = failed;
                rounds.inc();
            }
        })
    }
}

/// A trigger at once, and then one after each pause.
pub fn every(pause: Duration) -> impl Stream<Item = ()> + Send {
    every_or(pause, std::future::pending)
}

/// As [`every`], but a pause also ends when `sooner` does.
pub fn every_or<F: Future<Output = ()> + Send>(
    pause: Duration,
    sooner: impl Fn() -> F + Send,
) -> impl Stream<Item = ()> + Send {
    let pauses = stream::repeat(()).then(move |()| {
        let sooner = sooner();
        async move {
            tokio::select! {
                () = sleep(pause) => {}
                () = sooner => {}
            }
        }
    });
    stream::iter([()]).chain(pauses)
}
