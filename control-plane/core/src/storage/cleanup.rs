//! Removes the timelines whose creation was abandoned, and those that were deleted permanently.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{Record, Store, Unfinished, find, problem::Problem};
use ogel_ids::{TenantId, TimelineId};

use super::{Storage, later_timelines::LaterTimelines, pending::PendingTimelines};
use crate::{Core, computes::runs::ComputeRuns, direct_ports::DirectPorts, jobs::runner::BackgroundJob};

/// A retired timeline is checked when its pageserver reports it as unused, when another timeline of its tenant is
/// removed here, and otherwise at this interval. A check opens the timeline.
const RECHECK: Duration = Duration::from_secs(6 * 3600);
/// How often the pageservers are asked for unused timelines, while any timeline is retired.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The interval otherwise. The response also has the retention period.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(30);

pub struct TimelineCleanup {
    store: Store,
    storage: Arc<Storage>,
    pending: Arc<PendingTimelines>,
    later_timelines: Arc<LaterTimelines>,
    runs: Arc<ComputeRuns>,
    direct_ports: Arc<DirectPorts>,
    /// Timelines that branches still read, and when each is checked next.
    retired: HashMap<(TenantId, TimelineId), Instant>,
    polled: Option<Instant>,
}

impl BackgroundJob for TimelineCleanup {
    const NAME: &'static str = "leftovers";
    const FAILURE: &'static str = "could not remove all abandoned or deleted timelines";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let (began, mut is_repeated) = (Instant::now(), false);
        self.schedule_unused().await;
        loop {
            let mut all = self.store.with(|tx| Unfinished::all(tx, "SELECT * FROM unfinished", [])).await?;
            self.retired.retain(|_, due| *due > Instant::now());
            all.retain(|one| !self.retired.contains_key(&(one.tenant, one.timeline)));
            // Resets retire ancestors before their branches, so in this order one pass removes a whole chain.
            if std::mem::replace(&mut is_repeated, true) {
                all.reverse();
            }
            if !all.is_empty() {
                // While the object store is away, each of them would wait for it in turn, and so would a stop.
                self.store.until_copied().await?;
            }
            let (mut removed, mut failed) = (false, Ok(()));
            for one in all {
                // A timeline that cannot go keeps no other from it.
                match self.remove(one).await {
                    Ok(is_gone) => removed |= is_gone,
                    Err(problem) => failed = Err(problem),
                }
            }
            // A timeline that is gone may have been the last that read through another.
            if !removed {
                self.pending.note_swept(began);
                return failed;
            }
        }
    }
}

impl TimelineCleanup {
    pub fn new(core: &Core) -> Self {
        Self {
            store: core.store.clone(),
            storage: core.storage.clone(),
            pending: core.pending.clone(),
            later_timelines: core.later_timelines.clone(),
            runs: core.runs.clone(),
            direct_ports: core.direct_ports.clone(),
            retired: HashMap::new(),
            polled: None,
        }
    }

    /// Until an absorbed timeline is deleted, it can keep a branch from absorbing the next ancestor.
    async fn schedule_unused(&mut self) {
        let interval = if self.retired.is_empty() { IDLE_POLL_INTERVAL } else { POLL_INTERVAL };
        if self.polled.is_some_and(|polled| polled.elapsed() < interval) {
            return;
        }
        for unused in self.storage.unused_timelines().await {
            self.retired.remove(&(unused.tenant, unused.timeline));
        }
        self.polled = Some(Instant::now());
    }

    /// Returns whether the timeline could go: not while it is being made, or read by a branch.
    async fn remove(&mut self, Unfinished { timeline, tenant, endpoint }: Unfinished) -> Result<bool, Problem> {
        // A catalog that was rolled back may not know that the timeline is in use (H154).
        if self.pending.contains(timeline) || self.later_timelines.is_rolled_back().await? {
            return Ok(false);
        }
        // The timeline may have become whole while others were removed. The catalog is asked after `pending`, because a
        // timeline is entered there before it counts as made.
        if !self.store.with(move |tx| Unfinished::is_there(tx, timeline)).await? {
            return Ok(false);
        }
        // Its port must be closed first, or the next client would start a compute on it.
        if let Some(project) = self.store.with(move |tx| find::project_of_tenant(tx, tenant)).await? {
            self.direct_ports.refresh(&project.id).await?;
        }
        // In the copy, this may still be the timeline of a branch.
        self.store.until_copied().await?;
        if let Some(endpoint) = endpoint {
            self.runs.end(&endpoint).await?;
        }
        if self.storage.is_read(tenant, timeline).await? {
            self.storage.retire(tenant, timeline).await?;
            self.retired.insert((tenant, timeline), Instant::now() + RECHECK);
            return Ok(false);
        }
        self.storage.remove(tenant, timeline).await?;
        self.retired.retain(|(other, _), _| *other != tenant);
        self.store.with(move |tx| Unfinished::forget(tx, timeline)).await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use axum::{
        Router,
        extract::Request,
        http::{Method, StatusCode},
    };
    use clap::Parser;
    use control_plane_catalog::secrets::random;
    use ogel_service::{Shutdown, http::serve};
    use tokio::{
        net::TcpListener,
        sync::{Semaphore, mpsc::unbounded_channel},
    };

    use super::*;
    use crate::{config::Config, testing::World};

    /// A compute runs on an unfinished timeline when the control plane ends while it starts a read-only compute anew.
    #[tokio::test]
    async fn no_timeline_goes_under_a_compute() {
        let world = World::new().await;
        world.enter("ep").await;
        world.settle().await;
        drop(world.core.pending.begin(TenantId::from_bytes(random()), Some("ep")).await.expect("noted"));
        TimelineCleanup::new(&world.core).round(()).await.expect("removed");
        assert!(!world.machines.running.lock().contains_key("ep"));
    }

    #[tokio::test]
    async fn what_becomes_whole_while_others_are_removed_stays() {
        // A storage that tells what it shall remove, and takes its time.
        let (told, mut removals) = unbounded_channel();
        let may_go_on = Arc::new(Semaphore::new(0));
        let gate = may_go_on.clone();
        let storage = Router::new().fallback(move |request: Request| {
            let (told, gate) = (told.clone(), gate.clone());
            async move {
                if request.method() == Method::DELETE {
                    told.send(request.uri().path().to_owned()).expect("the test listens");
                    gate.acquire().await.expect("open").forget();
                }
                StatusCode::NOT_FOUND
            }
        });
        let port = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = port.local_addr().expect("bound").to_string();
        ogel_service::task::spawn(serve(port, storage, Shutdown::new()));
        let folder = tempfile::tempdir().expect("folder");
        let folder = folder.path().to_str().expect("plain");
        let settings = ["control-plane", "--data-dir", folder, "--pageserver", &address, "--safekeepers", &address];
        let store = Store::open(&Path::new(folder).join("catalog.sqlite"), None).expect("made");
        let core = Core::open(Config::parse_from(settings), store).await.expect("opened");

        let tenant = TenantId::from_bytes(random());
        let given_up = core.pending.begin(tenant, None).await.expect("noted").timeline;
        let made = core.pending.begin(tenant, None).await.expect("noted");
        let mut leftovers = TimelineCleanup::new(&core);
        let tidying = ogel_service::task::spawn(async move { leftovers.round(()).await });
        let removed = removals.recv().await.expect("the first one goes");
        assert!(removed.ends_with(&given_up.to_string()), "{removed}");

        let whole = made.timeline;
        core.store.with(move |tx| Unfinished::forget(tx, whole)).await.expect("entered");
        drop(made);
        may_go_on.add_permits(100);
        tidying.await.expect("ended").expect("tidied");
        while let Ok(removed) = removals.try_recv() {
            assert!(!removed.ends_with(&whole.to_string()), "a whole one is removed: {removed}");
        }
    }
}
