//! The schedule of the background jobs. Each job is defined in the directory of its resource and runs in its own task,
//! so one that hangs or fails delays no other.
//!
//! Jobs run concurrently with each other and with requests, so a job's observations can be outdated. Before it starts,
//! stops or deletes anything, a job takes the project's lock and reads the catalog again. `TimelineCleanup` takes no
//! lock: its timelines belong to no branch, and it skips those that are pending.

pub mod runner;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use tokio::{sync::Notify, task::JoinHandle};

use self::runner::{JobRunner, every, every_or};
use crate::{
    Core,
    access::ended_keys::EndedKeys,
    branches::expiry::Expiry,
    computes::{
        failed_cron_jobs::WatchCronJobs,
        hand_over::HandOverComputes,
        start_missing::StartMissing,
        stop_stray::StopStray,
        suspend::{drained::SuspendDrained, idle::SuspendIdle},
        tier_review::TierReviews,
        wake_ahead::WakeAhead,
        wake_for_jobs::WakeForJobs,
    },
    deletion::purge::Purge,
    direct_ports::publish::PublishPorts,
    hosts::{
        architectures::RecordArchitectures, expiry::HostExpiry, kept_caches::KeptCacheReview, log_purge::LogPurge,
        poll::HostPoller, power::Machines, railway::Railway,
    },
    pageservers::{
        failover::PageserverFailover, failure_detection::FailureDetection, secondaries::AssignSecondaries,
        tenant_scan::TenantScan,
    },
    projects::create_main::CreateMain,
    replication::slot_poll::SlotPoll,
    roles::superuser_sessions::EndSuperuserSessions,
    storage::{
        cleanup::TimelineCleanup, safekeeper_readiness::SafekeeperReadiness, safekeeper_repair::SafekeeperRepair,
    },
    usage::{
        budget_review::BudgetReviews, compute_metering::ComputeMetering, deleted_sizes::DeletedSizes,
        storage_metering::StorageMetering, store_sizes::ListObjectStore,
    },
};

pub const SECOND: Duration = Duration::from_secs(1);

/// Starts the jobs of the core. `settled` is notified when all computes that should run have started or failed.
///
/// Returns the tasks that change projects in several steps: a shutdown lets them end their round.
pub fn spawn(
    core: &Core,
    platform: Option<Railway>,
    settled: Arc<Notify>,
    runner: &JobRunner,
    poller: HostPoller,
) -> Vec<JoinHandle<()>> {
    let polls = || poller.polls();
    let pending = core.pending.clone();
    let given_up = move || {
        let pending = pending.clone();
        async move { pending.until_cleanup_requested().await }
    };
    let mut awaited = vec![
        runner.spawn(polls(), StopStray::new(core)),
        runner.spawn(polls(), HandOverComputes::new(core)),
        runner.spawn(polls(), ComputeMetering::new(core)),
        runner.spawn(every_or(SECOND, given_up), TimelineCleanup::new(core)),
    ];
    runner.spawn(polls(), StartMissing::new(core, settled));
    runner.spawn(every(10 * SECOND), KeptCacheReview::new(core));
    runner.spawn(every(5 * SECOND), core.extensions.clone());
    runner.spawn(polls(), SlotPoll::new(core));
    runner.spawn(polls(), StorageMetering::new(core));
    // A follower shows a copy as it is, and the original does these.
    if !core.config.follows_copies {
        awaited.push(runner.spawn(every(SECOND), Expiry::new(core)));
        awaited.push(runner.spawn(every(SECOND), Purge::new(core)));
        runner.spawn(every(SECOND), WakeForJobs::new(core));
        runner.spawn(every(core.config.minutes(1).unsigned_abs()), WatchCronJobs::new(&core.store, &core.hosts));
        runner.spawn(every(SECOND), EndSuperuserSessions(core.roles.clone()));
        runner.spawn(every(SECOND), EndedKeys::new(core));
        runner.spawn(every(10 * SECOND), LogPurge::new(core));
        runner.spawn(polls(), RecordArchitectures::new(core));
    }
    // Without a proxy nobody would wake a compute, or tell of its use.
    if core.config.proxy.is_some() {
        awaited.push(runner.spawn(polls(), SuspendIdle::new(core)));
        let changes = core.state_changes.clone();
        let released = move || {
            let changes = changes.clone();
            async move { changes.until_released().await }
        };
        awaited.push(runner.spawn(every_or(60 * SECOND, released), SuspendDrained::new(core)));
        runner.spawn(polls(), WakeAhead::new(core));
        runner.spawn(polls(), TierReviews::new(core));
    }
    runner.spawn(every(60 * SECOND), BudgetReviews::new(core));
    let listing = ListObjectStore::new(&core.config, &core.hosts, &core.store_sizes);
    runner.spawn(every(core.config.minutes(1).unsigned_abs()), listing);
    runner.spawn(every(SECOND), DeletedSizes::new(core));
    runner.spawn(every(SECOND), core.audit_log.clone());
    runner.spawn(every(SECOND), SafekeeperRepair::new(core));
    runner.spawn(every(SECOND), SafekeeperReadiness::new(core));
    runner.spawn(every(SECOND), HostExpiry::new(core));
    if core.pageservers.can_be_several() {
        spawn_for_pageservers(runner, core);
    }
    if let Some(platform) = platform {
        // The hosts are told before the first start: from now on a compute waits for a machine when there is none.
        core.hosts.wait_for_machines();
        runner.spawn(every(SECOND / 2), Machines::new(core, platform));
    }
    if let Some(timeline) = core.config.main.timeline {
        runner.spawn(every(SECOND), CreateMain::new(core, timeline));
    }
    if core.config.local_tenant.is_some() {
        spawn_for_direct_ports(runner, core);
    }
    runner.spawn(every(SECOND), poller);
    awaited
}

fn spawn_for_direct_ports(runner: &JobRunner, core: &Core) {
    let hosts = core.hosts.clone();
    let changed = move || {
        let hosts = hosts.clone();
        async move { hosts.until_doors_change().await }
    };
    runner.spawn(every_or(SECOND, changed), PublishPorts::new(core));
}

fn spawn_for_pageservers(runner: &JobRunner, core: &Core) {
    let once_several = || {
        let pageservers = core.pageservers.clone();
        stream::once(async move { pageservers.until_several().await })
    };
    let pageservers = core.pageservers.clone();
    let news = move || {
        let pageservers = pageservers.clone();
        async move { pageservers.until_news().await }
    };
    let pageservers = core.pageservers.clone();
    let new_listing = move || {
        let pageservers = pageservers.clone();
        async move { pageservers.until_new_listing().await }
    };
    runner.spawn(every(SECOND / 2), FailureDetection::new(core));
    runner.spawn(once_several().chain(every_or(SECOND / 4, news)), PageserverFailover::new(core));
    runner.spawn(once_several().chain(every_or(SECOND, new_listing)), TenantScan::new(core));
    runner.spawn(once_several().chain(every(SECOND / 2)), AssignSecondaries::new(core));
}
