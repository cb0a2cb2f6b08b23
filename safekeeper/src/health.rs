//! The safekeeper's background jobs in the health model.

use std::{sync::Arc, time::Duration};

use ogel_service::{Shutdown, health::Job};
use tokio::time::timeout;

use crate::registry::Registry;

const INTERVAL: Duration = Duration::from_secs(2);

pub const ARCHIVE: Job = Job::critical("archive", "could not archive WAL, which accumulates on the local disk");
pub const DISK_SPACE: Job = Job::critical("disk_space", "could not accept WAL");
pub const PEERS: Job = Job::routine("peers", "could not connect to another safekeeper");
pub const REPAIR: Job = Job::critical("repair", "could not repair corrupt WAL");
pub const STARTUP_SCAN: Job = Job::critical("startup_scan", "could not search the data directory for unarchived WAL");

/// Reports the timelines that wait for disk space or their quota, and the backlog of the archive, until
/// shutdown begins.
pub async fn watch_disk_space(registry: Arc<Registry>, shutdown: Shutdown) {
    while timeout(INTERVAL, shutdown.wait()).await.is_err() {
        let (open, shared) = (registry.open_timelines(), registry.shared());
        if shared.archive.is_some() {
            crate::backlog::regulate(&open, shared.limits).await;
        }
        DISK_SPACE.report_all(
            open.iter().filter_map(|timeline| timeline.space_lack().map(|lack| (timeline.key().to_string(), lack))),
        );
    }
}
