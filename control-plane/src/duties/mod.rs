//! What the control plane does by itself. Each duty is a file and a task of its own, with its own pace and its own
//! failure: one that hangs or fails holds up no other. [`task`] has the loop that all of them share.
//!
//! - [`roll_call`]: asks the hosts what runs. The duties below it act on its answer.
//! - [`wanted`]: starts computes that shall run.
//! - [`unwanted`]: stops computes that shall not.
//! - [`sleep`]: puts databases to sleep that nobody uses.
//! - [`wake_ahead`]: wakes databases before their users usually come.
//! - [`tiers`]: has tiers and caches follow the use.
//! - [`slots`]: notes the replication slots of publishers.
//! - [`metering`]: writes down what computes use.
//! - [`data_metering`]: writes down what branches store.
//! - [`drills`]: begins restore drills.
//!
//! [`sleep_released`] does what [`sleep`] would do next, when a proxy says that streams of changes have let go.
//!
//! These need no host:
//!
//! - [`budgets`]: notices when a budget is used up, or a new month has begun.
//! - [`expiry`]: deletes branches at their time.
//! - [`purge`]: lets go of what was deleted long enough ago.
//! - [`deleted_sizes`]: measures what was deleted.
//! - [`leftovers`]: removes timelines that are neither whole nor gone.
//! - [`left_out`]: gives a safekeeper the timelines that were made while it was away.
//! - [`imports`]: resumes imports after a restart.
//! - [`upgrades`]: finishes major upgrades, also after a crash.
//! - [`pageserver_watch`]: finds the pageservers, and notices when one is lost.
//! - [`pageserver_chores`]: gives a lost one's projects to others, has computes follow, and runs moves.
//! - [`pageserver_census`]: learns who serves each project, and writes that down.
//! - [`gone_hosts`]: forgets hosts that have not answered for long.
//! - [`host_power`]: stops and starts the hosts' machines.
//! - [`main_database`]: makes the database of `OGEL_MAIN`.
//! - [`direct_ports`]: publishes the direct ports.
//! - [`door_metering`]: records what their computes use.
//! - [`door_sleep`]: suspends those that are idle.
//! - [`series`]: feeds the charts.
//!
//! Duties run at the same time as each other and as requests. So what a duty has seen only tells it where to look:
//! before it starts, stops or deletes anything, it takes the project's turn and reads the catalog again.
//! [`leftovers`] takes no turn: its timelines belong to no branch, and it leaves alone those that are being made.

mod budgets;
pub mod data_metering;
pub mod deleted_sizes;
mod direct_ports;
mod door_metering;
mod door_sleep;
mod drills;
mod expiry;
mod gone_hosts;
mod host_power;
mod imports;
mod left_out;
pub mod leftovers;
mod main_database;
mod metering;
mod pageserver_census;
mod pageserver_chores;
mod pageserver_watch;
pub mod purge;
pub mod roll_call;
mod series;
mod sleep;
mod sleep_released;
mod slots;
pub mod task;
#[cfg(test)]
mod tests;
mod tiers;
mod unwanted;
mod upgrades;
mod wake_ahead;
pub mod wanted;

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use ogel_service::Shutdown;
use tokio::{sync::Notify, task::JoinHandle};

use self::task::{Tasks, every, every_or};
use crate::{parts::Parts, railway::Railway};

const SECOND: Duration = Duration::from_secs(1);

/// Starts all duties. `settled` is told when the computes that shall run do, as far as they can.
///
/// Returns the tasks that change projects in several steps: a shutdown lets them end their round.
pub fn spawn(
    parts: &Parts,
    platform: Option<Railway>,
    settled: Arc<Notify>,
    shutdown: &Shutdown,
) -> Vec<JoinHandle<()>> {
    let tasks = Tasks { metrics: parts.metrics.clone(), shutdown: shutdown.clone() };
    let caller = roll_call::Caller::new(parts);
    let roll_calls = || caller.roll_calls();
    let making = parts.making.clone();
    let given_up = move || {
        let making = making.clone();
        async move { making.until_leftovers().await }
    };
    let mut awaited = vec![
        tasks.spawn(roll_calls(), unwanted::Unwanted::new(parts)),
        tasks.spawn(roll_calls(), metering::Metering::new(parts)),
        tasks.spawn(every_or(SECOND, given_up), leftovers::Leftovers::new(parts)),
    ];
    tasks.spawn(roll_calls(), wanted::Wanted::new(parts, settled));
    tasks.spawn(roll_calls(), slots::SlotLooks::new(parts));
    tasks.spawn(roll_calls(), data_metering::DataMetering::new(parts));
    // A follower shows a copy as it is, and the original does these.
    if !parts.config.follows_copies {
        awaited.push(tasks.spawn(every(SECOND), expiry::Expiry::new(parts)));
        awaited.push(tasks.spawn(every(SECOND), purge::Purge::new(parts)));
        tasks.spawn(roll_calls(), drills::DueDrills::new(parts));
        tasks.spawn(every(SECOND), upgrades::OpenUpgrades::new(parts));
        tasks.spawn(every(SECOND), imports::OpenImports::new(parts));
    }
    // Without a proxy nobody would wake a compute, or tell of its use.
    if parts.config.proxy.is_some() {
        awaited.push(tasks.spawn(roll_calls(), sleep::Sleep::new(parts)));
        let changes = parts.state_changes.clone();
        let released = move || {
            let changes = changes.clone();
            async move { changes.until_released().await }
        };
        awaited.push(tasks.spawn(every_or(60 * SECOND, released), sleep_released::SleepReleased::new(parts)));
        tasks.spawn(roll_calls(), wake_ahead::WakeAhead::new(parts));
        tasks.spawn(roll_calls(), tiers::TierReviews::new(parts));
    }
    tasks.spawn(every(60 * SECOND), budgets::BudgetReviews::new(parts));
    tasks.spawn(every(SECOND), deleted_sizes::DeletedSizes::new(parts));
    tasks.spawn(every(SECOND), left_out::LeftOut::new(parts));
    tasks.spawn(every(SECOND), gone_hosts::GoneHosts::new(parts));
    tasks.spawn(every(SECOND), series::Charts::new(parts));
    if parts.pageservers.can_be_several() {
        spawn_for_pageservers(&tasks, parts);
    }
    if let Some(platform) = platform {
        // The hosts are told before the first start: from now on a compute waits for a machine when there is none.
        parts.hosts.wait_for_machines();
        tasks.spawn(every(SECOND / 2), host_power::Machines::new(parts, platform));
    }
    if let Some(timeline) = parts.config.main.timeline {
        tasks.spawn(every(SECOND), main_database::MakeMain::new(parts, timeline));
    }
    if parts.config.local_tenant.is_some() {
        spawn_for_direct_ports(&tasks, parts);
    }
    tasks.spawn(every(SECOND), caller);
    awaited
}

fn spawn_for_direct_ports(tasks: &Tasks, parts: &Parts) {
    let hosts = parts.hosts.clone();
    let changed = move || {
        let hosts = hosts.clone();
        async move { hosts.until_doors_change().await }
    };
    tasks.spawn(every_or(SECOND, changed), direct_ports::PublishPorts::new(parts));
    tasks.spawn(every(SECOND / 2), door_sleep::DoorSleep::new(parts));
    tasks.spawn(every(10 * SECOND), door_metering::DoorMetering::new(parts));
}

fn spawn_for_pageservers(tasks: &Tasks, parts: &Parts) {
    let once_several = || {
        let pageservers = parts.pageservers.clone();
        stream::once(async move { pageservers.until_several().await })
    };
    let pageservers = parts.pageservers.clone();
    let news = move || {
        let pageservers = pageservers.clone();
        async move { pageservers.until_news().await }
    };
    let pageservers = parts.pageservers.clone();
    let new_listing = move || {
        let pageservers = pageservers.clone();
        async move { pageservers.until_new_listing().await }
    };
    tasks.spawn(every(SECOND / 2), pageserver_watch::PageserverWatch::new(parts));
    tasks.spawn(once_several().chain(every_or(SECOND / 4, news)), pageserver_chores::PageserverChores::new(parts));
    tasks.spawn(once_several().chain(every_or(SECOND, new_listing)), pageserver_census::PageserverCensus::new(parts));
}
