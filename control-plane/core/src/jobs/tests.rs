//! All jobs at once, as the control plane runs them.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::find;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    platform::Limits,
    v2::{CreateBranch, NewBranch},
};
use ogel_service::Shutdown;
use tokio::time::{sleep, timeout};

use super::runner::{BackgroundJob, JobRunner};
use crate::{
    computes::suspend::{drained::SuspendDrained, idle::SuspendIdle},
    hosts::poll::HostPoller,
    testing::World,
};

fn start_jobs(world: &World) {
    let runner = JobRunner { metrics: world.core.metrics.clone(), shutdown: Shutdown::new() };
    super::spawn(&world.core, None, Arc::default(), &runner, HostPoller::new(&world.core));
}

async fn until(is_so: impl Fn() -> bool) {
    let waited = timeout(Duration::from_secs(30), async {
        while !is_so() {
            sleep(Duration::from_millis(10)).await;
        }
    });
    waited.await.expect("it comes to be so");
}

fn runs(world: &World, id: &str) -> bool {
    world.machines.running.lock().contains_key(id)
}

/// The computes of [`World::enter`] shall run, and sleep after a second.
async fn until_started_and_asleep(world: &World, id: &str) {
    until(|| runs(world, id)).await;
    until(|| !runs(world, id)).await;
    assert_eq!(world.endpoint(id).await.reason, "it was idle");
}

#[tokio::test]
async fn one_that_cannot_be_started_or_stopped_holds_up_no_other() {
    let world = World::new().await;
    let stuck = world.enter("ep-2-stuck").await;
    for id in ["ep-1-broken", "ep-3-hangs", "ep-4"] {
        world.enter(id).await;
    }
    world.machines.broken.lock().insert("ep-1-broken".into(), "shared_buffers is too large".into());
    world.machines.stuck.lock().insert("ep-2-stuck".into());
    world.machines.hanging.lock().insert("ep-3-hangs".into());
    start_jobs(&world);
    until_started_and_asleep(&world, "ep-4").await;
    let (_, failures) = world.core.metrics.of_job("sleep");
    until(|| failures.get() > 0).await;
    let guard = world.core.locks.take(&stuck).await;
    world.core.stopper.want_asleep(&stuck, "ep-2-stuck", Some("it was stopped".into())).await.expect("noted");
    drop(guard);
    let (_, failures) = world.core.metrics.of_job("unwanted");
    until(|| failures.get() > 0).await;
    world.enter("ep-5").await;
    until_started_and_asleep(&world, "ep-5").await;
    assert!(runs(&world, "ep-2-stuck"));
}

#[tokio::test]
async fn a_duty_that_hangs_holds_up_no_other() {
    let world = World::new().await;
    let project = world.enter("ep-busy").await;
    let brief = NewBranch { expires_at: Some(Timestamp::now()), ..NewBranch::default() };
    let brief = CreateBranch { branch: brief, endpoints: Vec::new() };
    world.core.branches.create(&project, brief).await.expect("made");
    // The test holds the lock, as a slow request would. The job `expiry` waits for it.
    let guard = world.core.locks.take(&project).await;
    world.enter("ep").await;
    start_jobs(&world);
    until_started_and_asleep(&world, "ep").await;
    let (rounds, _) = world.core.metrics.of_job("expiry");
    assert_eq!(rounds.get(), 0, "it has hung all the time");
    drop(guard);
    until(|| rounds.get() > 0).await;
}

/// The compute of the first project is gone with its host, and the catalog still wants it awake.
#[tokio::test]
async fn a_budget_that_is_used_up_is_a_reason_to_sleep_and_keeps_no_other_awake() {
    let world = World::new().await;
    let project = world.enter("aa").await;
    let limits = Limits { awake_hours: Some(0), stops: true, ..Limits::default() };
    world.core.projects.set_limits(&project, limits).await.expect("set");
    world.enter("bb").await;
    start_jobs(&world);
    until_started_and_asleep(&world, "bb").await;
    let endpoint = world.endpoint("aa").await;
    assert!(!endpoint.is_awake && endpoint.reason.contains("budget"), "{}", endpoint.reason);
    let refused = world.core.waker.wake("aa").await.expect_err("connections are refused");
    assert!(refused.message.contains("is exhausted"), "{}", refused.message);
}

/// Has a compute of [`World::enter`] run, without any job, until its time to sleep has come.
async fn until_idle(world: &World, id: &str) {
    world.enter(id).await;
    world.core.waker.wake(id).await.expect("it runs");
    let due_at = Timestamp::now() + SignedDuration::from_secs(1);
    until(|| Timestamp::now() > due_at).await;
}

#[tokio::test]
async fn a_compute_that_is_asked_for_while_it_waits_for_its_sleep_stays() {
    let world = World::new().await;
    until_idle(&world, "ep").await;
    let (core, mut job) = (&world.core, SuspendIdle::new(&world.core));
    let poll = HostPoller::new(core).poll().await.expect("the host answers");
    let (_, project) = find::endpoint_and_project(&core.store, "ep").await.expect("read").expect("it is there");
    // The test holds the project's lock, as a wake would.
    let guard = core.locks.take(&project).await;
    let wake = async {
        until(|| core.state_changes.is_due("ep")).await;
        core.state_changes.note_not_due("ep");
        drop(guard);
    };
    tokio::join!(job.round(poll), wake).0.expect("a round");
    assert!(runs(&world, "ep"));
}

#[tokio::test]
async fn a_compute_sleeps_when_its_streams_have_left_and_is_not_due_afterwards() {
    let world = World::new().await;
    until_idle(&world, "ep").await;
    let (changes, mut job) = (&world.core.state_changes, SuspendDrained::new(&world.core));
    for (sleepy, stays) in [(vec![], true), (vec!["ep".into()], false)] {
        changes.note_due(std::iter::empty(), sleepy);
        changes.note_released(["ep".into()].into());
        job.round(()).await.expect("a round");
        assert_eq!(runs(&world, "ep"), stays);
    }
    assert!(!changes.is_due("ep"), "the other duty would stop its next start");
}
