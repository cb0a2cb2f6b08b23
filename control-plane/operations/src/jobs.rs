//! The schedule of this crate's background jobs.

use std::sync::Arc;

use control_plane_core::{
    hosts::{poll::HostPoller, railway::Railway},
    jobs::{
        self, SECOND,
        runner::{JobRunner, every},
    },
};
use ogel_service::Shutdown;
use tokio::{sync::Notify, task::JoinHandle};

use crate::{
    Parts, imports::resume::ResumeImports, masked::schedule::MaskingSchedule,
    notifications::delivery::DeliverNotifications, restore_tests::schedule::RestoreTestSchedule,
    series::collect::CollectSeries, sql::key_expiry::KeyExpiry, upgrades::completion::CompleteUpgrades,
};

/// Starts the jobs of this crate, and then calls [`jobs::spawn`].
pub fn spawn(
    parts: &Parts,
    platform: Option<Railway>,
    settled: Arc<Notify>,
    shutdown: &Shutdown,
) -> Vec<JoinHandle<()>> {
    let runner = JobRunner { metrics: parts.metrics.clone(), shutdown: shutdown.clone() };
    let poller = HostPoller::new(parts);
    // A follower serves a copy unchanged, and the original cluster runs these jobs.
    if !parts.config.follows_copies {
        runner.spawn(poller.polls(), RestoreTestSchedule::new(parts));
        runner.spawn(every(SECOND), CompleteUpgrades::new(parts));
        runner.spawn(every(SECOND), ResumeImports::new(parts));
        runner.spawn(every(SECOND), MaskingSchedule(parts.masked.clone()));
    }
    runner.spawn(every(SECOND), DeliverNotifications(parts.notifications.clone()));
    runner.spawn(every(SECOND), CollectSeries::new(parts));
    runner.spawn(every(SECOND), KeyExpiry { store: parts.store.clone(), sessions: parts.sql.clone() });
    jobs::spawn(parts, platform, settled, &runner, poller)
}
