//! Wakes suspended computes for their pg_cron jobs.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{Endpoint, Record, Store, find, problem::Problem};
use futures::{StreamExt, stream};
use jiff::Timestamp;

use super::{start::Starter, start_failures::StartFailures};
use crate::{Core, jobs::runner::BackgroundJob, projects::locks::ProjectLocks, usage::budgets::Budgets};

/// How long before a job its compute is started. pg_cron does not run a job whose minute began before its own start.
const LEAD: Duration = Duration::from_secs(30);
const PARALLEL: usize = 8;

pub struct WakeForJobs {
    store: Store,
    locks: Arc<ProjectLocks>,
    budgets: Arc<Budgets>,
    start_failures: Arc<StartFailures>,
    starter: Arc<Starter>,
}

/// A schedule is also read again if the branch was reset since, or if the compute ran and stopped without a suspension.
const DUE: &str = "
    SELECT endpoint.* FROM next_job JOIN endpoint ON endpoint.id = endpoint JOIN branch ON branch.id = branch
    WHERE (due_at <= ?1 OR read_at < last_reset_at OR read_at + 60000000 < since)
        AND NOT (is_awake OR is_off OR is_read_only) AND endpoint.id = coalesce(?2, endpoint.id) ORDER BY due_at";

impl BackgroundJob for WakeForJobs {
    const NAME: &'static str = "cron_wake";
    const FAILURE: &'static str = "could not wake all computes for their pg_cron jobs";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let wakes = stream::iter(self.due(None).await?).map(|endpoint| self.wake(endpoint.id));
        wakes.buffer_unordered(PARALLEL).collect::<Vec<_>>().await.into_iter().collect()
    }
}

impl WakeForJobs {
    pub fn new(core: &Core) -> Self {
        let Core { store, locks, budgets, start_failures, starter, .. } = core;
        Self {
            store: store.clone(),
            locks: locks.clone(),
            budgets: budgets.clone(),
            start_failures: start_failures.clone(),
            starter: starter.clone(),
        }
    }

    async fn due(&self, only: Option<String>) -> Result<Vec<Endpoint>, Problem> {
        self.store
            .with_late_copy(move |tx| Endpoint::all(tx, DUE, ((Timestamp::now() + LEAD).as_microsecond(), only)))
            .await
    }

    /// The row remains until the next suspension replaces it.
    async fn wake(&self, id: String) -> Result<(), Problem> {
        let Some((_, project)) = find::endpoint_and_project(&self.store, &id).await? else { return Ok(()) };
        let _guard = self.locks.take(&project).await;
        let project = self.store.with_late_copy(move |tx| find::project(tx, &project)).await?;
        if self.due(Some(id.clone())).await?.is_empty() || self.budgets.check(&project).is_err() {
            return Ok(());
        }
        self.start_failures.check(&id).await?;
        self.starter.start(&project.id, &id, "a pg_cron job was due").await.map(drop)
    }
}
