//! The job that assesses the cluster for notifications.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::problem::Problem;
use control_plane_core::jobs::runner::{BackgroundJob, JobRunner, every};
use control_plane_operations::Parts;
use ogel_service::Shutdown;
use tokio::time::timeout;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub struct WatchHealth(Arc<Parts>);

impl WatchHealth {
    pub fn spawn(parts: &Arc<Parts>, shutdown: &Shutdown) {
        let runner = JobRunner { metrics: parts.metrics.clone(), shutdown: shutdown.clone() };
        runner.spawn(every(parts.config.minutes(1).unsigned_abs() / 6), Self(parts.clone()));
    }
}

impl BackgroundJob for WatchHealth {
    const NAME: &'static str = "notification_watch";
    const FAILURE: &'static str = "could not read the destinations of notifications";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let notifications = &self.0.notifications;
        let reloaded = timeout(RELOAD_TIMEOUT, notifications.reload()).await;
        if notifications.has_subscribers() {
            notifications.observe(super::all_findings(&self.0).await);
        }
        reloaded.unwrap_or_else(|_| Err(Problem::not_now("the catalog did not respond in time")))
    }
}
