//! What has to be done by itself: what is neither whole nor gone is removed, branches and what was deleted go at their time, what shall be awake is, and restore drills are held.

use std::{sync::Arc, time::Duration};

use fleet::budget::Stage;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::host::ComputeState;
use ogel_service::Shutdown;
use tokio::sync::Notify;

use super::{Plane, troubles::is_due};
use crate::{
    problem::Problem,
    store::{Branch, Endpoint, Host, Record, Unfinished, troubles},
};

/// How often it is looked at.
const INTERVAL: Duration = Duration::from_secs(1);
/// Computes that are started, or stopped, at once.
const PARALLEL: usize = 4;
/// Computes that shall run, but for the doors of the local tenant (?1): two starters of one compute would fence each other.
const AWAKE: &str = "
    SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch JOIN project ON project.id = branch.project
    WHERE is_awake AND (is_read_only OR project.tenant IS NOT ?1)";

impl Plane {
    /// Tidies until shutdown. `settled` is told when all has been looked at once, with the host there: what shall be awake is, unless it cannot be.
    pub async fn run_tidy(self: Arc<Self>, settled: Arc<Notify>, shutdown: Shutdown) {
        let mut said = String::new();
        while !shutdown.has_begun() {
            let failed = match self.tidy(&settled).await {
                Ok(()) => String::new(),
                Err(problem) => problem.message,
            };
            if !failed.is_empty() && failed != said {
                tracing::warn!(reason = failed, "not everything is as it shall be; trying again");
            }
            said = failed;
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.making.ended.notified() => {}
                () = shutdown.wait() => {}
            }
        }
    }

    /// Each of these is done, whatever becomes of the others; the first failure is returned. No start is waited for: one may take its time.
    pub(super) async fn tidy(self: &Arc<Self>, settled: &Arc<Notify>) -> Result<(), Problem> {
        let deleted = self.delete_expired().await;
        let purged = self.purge_due(Timestamp::now()).await;
        let removed = self.remove_unfinished().await;
        let forgotten = self.forget_gone_hosts().await;
        let awake = self.keep_awake(settled).await;
        let drilled = self.drill_when_due().await;
        let measured = self.measure_deleted().await;
        deleted.and(purged).and(removed).and(forgotten).and(awake).and(drilled).and(measured)
    }

    async fn forget_gone_hosts(&self) -> Result<(), Problem> {
        let mut done = Ok(());
        for host in self.hosts.gone().into_iter().filter(|host| !self.config.hosts.contains(host)) {
            tracing::info!(
                host,
                "a host is forgotten that has not answered for long: one that comes back makes itself known again"
            );
            done = done.and(self.forget_host(&host).await);
        }
        done
    }

    /// A host has gone for good. One that runs makes itself known again.
    pub async fn forget_host(&self, address: &str) -> Result<(), Problem> {
        let forgotten = address.to_owned();
        self.store.with(move |tx| Host::forget(tx, &forgotten)).await?;
        self.hosts.remove(address);
        Ok(())
    }

    async fn delete_expired(&self) -> Result<(), Problem> {
        let now = Timestamp::now();
        let expired = self
            .store
            .with(move |tx| {
                Branch::all(
                    tx,
                    "SELECT * FROM branch WHERE expires_at IS NOT NULL AND expires_at <= ?",
                    [now.as_microsecond()],
                )
            })
            .await?;
        for branch in expired {
            match self.delete_expired_branch(&branch.project, &branch.id, now).await {
                Ok(_) => tracing::info!(branch = branch.id, name = branch.name, "branch deleted at its time"),
                // It was locked, or has got branches of its own: then it stays, and is looked at again.
                Err(problem) => {
                    tracing::debug!(branch = branch.id, reason = problem.message, "branch is past its time")
                }
            }
        }
        Ok(())
    }

    /// Removes what is neither whole nor gone, as far as no branch reads through it.
    pub(super) async fn remove_unfinished(&self) -> Result<(), Problem> {
        loop {
            let all = self.store.with(|tx| Unfinished::all(tx, "SELECT * FROM unfinished", [])).await?;
            let (mut removed, mut failed) = (false, Ok(()));
            for one in all {
                // One that cannot go keeps nobody from the others.
                match self.remove(one).await {
                    Ok(is_gone) => removed |= is_gone,
                    Err(problem) => failed = Err(problem),
                }
            }
            // One that is gone may have been the last that read through another.
            if !removed {
                return failed;
            }
        }
    }

    /// Tells whether it could go: not while it is being made, or read by a branch.
    async fn remove(&self, Unfinished { timeline, tenant, endpoint }: Unfinished) -> Result<bool, Problem> {
        if self.making.timelines.lock().contains(&timeline) {
            return Ok(false);
        }
        // It may have become whole while others were removed. In this order: what was made is entered before it counts as made.
        if !self.store.with(move |tx| Unfinished::is_there(tx, timeline)).await? {
            return Ok(false);
        }
        // Whoever has made it may have ended between `ogel.json` and the catalog (H38).
        if self.is_served(tenant, timeline).await? {
            return self.store.with(move |tx| Unfinished::forget(tx, timeline)).await.map(|()| false);
        }
        if let Some(endpoint) = endpoint {
            self.end(&endpoint).await?;
        }
        if self.storage.is_read(tenant, timeline).await? {
            return Ok(false);
        }
        self.storage.remove(tenant, timeline).await?;
        self.sweep_local(tenant).await?;
        self.store.with(move |tx| Unfinished::forget(tx, timeline)).await?;
        Ok(true)
    }

    /// Starts computes that shall run and do not, as after a restart of the host, and stops those that shall not. One that cannot be started or stopped
    /// keeps nobody from the others.
    async fn keep_awake(self: &Arc<Self>, settled: &Arc<Notify>) -> Result<(), Problem> {
        // In this order: what runs was written down before it was started.
        let running = self.hosts.look().await?;
        let counted = self.count(&running).await;
        let local = self.local_tenant().map(|tenant| tenant.to_string());
        let found = self.store.with(|tx| {
            let awake = Endpoint::all(tx, AWAKE, [local])?;
            Ok((awake, Unfinished::all(tx, "SELECT * FROM unfinished", [])?, troubles::all(tx)?))
        });
        let (awake, unfinished, mut resting) = found.await?;
        let now = Timestamp::now();
        resting.retain(|one| !is_due(&one.trouble, now));
        let is_awake = |id: &str| awake.iter().any(|endpoint| endpoint.id == id);
        let is_made = |id: &str| unfinished.iter().any(|made| made.endpoint.as_deref() == Some(id));
        let left = running.iter().filter(|compute| !is_awake(&compute.id) && !is_made(&compute.id));
        let left = stream::iter(left.map(|compute| compute.id.clone()).collect::<Vec<_>>());
        let stopped = left.map(|id| async move { self.settle(&id, true).await });
        let stopped: Vec<_> = stopped.buffer_unordered(PARALLEL).collect().await;
        let left_behind = self.left_behind(&awake, &running).await?;
        // One that has failed is started anew, also when another compute had taken its branch: here it is known which one is wanted (H18).
        let runs = |id: &str| running.iter().any(|compute| compute.id == id && compute.state != ComputeState::Failed);
        let runs = |id: &String| runs(id) && !left_behind.contains(id);
        let asleep = awake.iter().filter(|endpoint| !runs(&endpoint.id) && self.hosts.is_surely_down(&endpoint.id));
        let asleep = asleep.filter(|endpoint| !resting.iter().any(|one| one.endpoint == endpoint.id));
        self.start_all(asleep.map(|endpoint| endpoint.id.clone()).collect(), settled);
        let followed = self.watch_slots().await.and(self.follow_habits(&awake, &running).await);
        counted.and(stopped.into_iter().collect::<Result<(), _>>()).and(followed)
    }

    /// Begins to start computes. Tells `settled` when each of them runs, or cannot.
    fn start_all(self: &Arc<Self>, mut ids: Vec<String>, settled: &Arc<Notify>) {
        ids.retain(|id| self.starting.lock().insert(id.clone()));
        let (plane, settled) = (self.clone(), settled.clone());
        tokio::spawn(async move {
            let plane = &plane;
            let starts = stream::iter(ids).for_each_concurrent(PARALLEL, |id| async move {
                if let Err(problem) = plane.settle(&id, false).await {
                    tracing::warn!(endpoint = id, reason = problem.message, "a compute does not start; trying again");
                }
                plane.starting.lock().remove(&id);
            });
            starts.await;
            settled.notify_one();
        });
    }

    /// Looks once more when nobody changes the endpoint's project, and does what is missing then.
    async fn settle(&self, id: &str, runs: bool) -> Result<(), Problem> {
        let _turn = match self.whose(id).await? {
            Some((_, project)) => Some(self.turn(&project).await),
            None => None,
        };
        match self.whose(id).await? {
            Some((endpoint, _)) if endpoint.is_awake && runs => Ok(()),
            Some((endpoint, project)) if endpoint.is_awake => {
                if self.project_stage(&project) == Stage::Stopped {
                    let reason = "the budget of its project is used up for this month";
                    return self.want_asleep(&project, id, Some(reason.into())).await.map(drop);
                }
                self.start(&project, id, "").await.map(drop)
            }
            _ if runs => self.end(id).await,
            _ => Ok(()),
        }
    }

    /// An endpoint with the id of its project, if there is one.
    pub(super) async fn whose(&self, id: &str) -> Result<Option<(Endpoint, String)>, Problem> {
        let id = id.to_owned();
        let found = self.store.with(move |tx| {
            let Some(endpoint) = Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [&id])? else {
                return Ok(None);
            };
            let branch = Branch::one(tx, "SELECT * FROM branch WHERE id = ?", [&endpoint.branch])?;
            Ok(branch.map(|branch| (endpoint, branch.project)))
        });
        found.await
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
    use ogel_api::platform::Limits;
    use ogel_ids::TenantId;
    use ogel_service::http::serve;
    use tokio::{net::TcpListener, sync::Semaphore, sync::mpsc::unbounded_channel};

    use super::*;
    use crate::{config::Config, plane::testing::World, secrets::random, store::Store};

    /// Tidies until it is so. Returns what the last round has said.
    async fn tidy_until(world: &World, is_so: impl AsyncFn() -> bool) -> Result<(), Problem> {
        let rounds = async {
            loop {
                let done = world.plane.tidy(&Arc::default()).await;
                if is_so().await {
                    return done;
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), rounds).await.expect("it comes to be so")
    }

    #[tokio::test]
    async fn one_that_cannot_be_started_or_stopped_holds_up_no_other() {
        let world = World::new().await;
        for id in ["ep-1-broken", "ep-2-stuck", "ep-3"] {
            world.enter(id).await;
        }
        world.machines.broken.lock().insert("ep-1-broken".into(), "shared_buffers is too large".into());
        world.machines.stuck.lock().insert("ep-2-stuck".into());
        let runs = |id: &str| world.machines.running.lock().contains_key(id);
        drop(tidy_until(&world, async || runs("ep-2-stuck") && runs("ep-3")).await);
        let said = tidy_until(&world, async || !runs("ep-3")).await.expect_err("one cannot be stopped");
        assert!(said.message.contains("does not end"), "{}", said.message);
        // Nor does one whose start hangs.
        world.enter("ep-4-hangs").await;
        world.enter("ep-5").await;
        world.machines.hanging.lock().insert("ep-4-hangs".into());
        drop(tidy_until(&world, async || runs("ep-5")).await);
        drop(tidy_until(&world, async || !runs("ep-5")).await);
        assert!(!world.endpoint("ep-3").await.is_awake && runs("ep-2-stuck"));
    }

    /// As when the control plane ends while it starts a read-only compute anew.
    #[tokio::test]
    async fn no_timeline_goes_under_a_compute() {
        let world = World::new().await;
        world.enter("ep").await;
        world.settle().await;
        drop(world.plane.begin(TenantId::from_bytes(random()), Some("ep")).await.expect("noted"));
        world.plane.remove_unfinished().await.expect("removed");
        assert!(!world.machines.running.lock().contains_key("ep"));
    }

    #[tokio::test]
    async fn a_budget_that_is_used_up_is_a_reason_to_sleep() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let limits = Limits { awake_hours: Some(0), stops: true, ..Limits::default() };
        world.plane.set_limits(&project, limits).await.expect("set");
        world.settle().await;
        let endpoint = world.endpoint("ep").await;
        assert!(!endpoint.is_awake && endpoint.reason.contains("budget"), "{}", endpoint.reason);
        let refused = world.plane.wake("ep").await.expect_err("nobody is let in");
        assert!(refused.message.contains("used up"), "{}", refused.message);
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
        tokio::spawn(serve(port, storage, Shutdown::new()));
        let folder = tempfile::tempdir().expect("folder");
        let folder = folder.path().to_str().expect("plain");
        let settings = ["control-plane", "--data-dir", folder, "--pageserver", &address, "--safekeepers", &address];
        let store = Store::open(&Path::new(folder).join("catalog.sqlite"), None).expect("made");
        let plane = Plane::open(Config::parse_from(settings), store).await.expect("opened");

        let tenant = TenantId::from_bytes(random());
        let given_up = plane.begin(tenant, None).await.expect("noted").timeline;
        let made = plane.begin(tenant, None).await.expect("noted");
        let tidy = plane.clone();
        let tidying = tokio::spawn(async move { tidy.remove_unfinished().await });
        let removed = removals.recv().await.expect("the first one goes");
        assert!(removed.ends_with(&given_up.to_string()), "{removed}");

        let whole = made.timeline;
        plane.store.with(move |tx| Unfinished::forget(tx, whole)).await.expect("entered");
        drop(made);
        may_go_on.add_permits(100);
        tidying.await.expect("ended").expect("tidied");
        while let Ok(removed) = removals.try_recv() {
            assert!(!removed.ends_with(&whole.to_string()), "a whole one is removed: {removed}");
        }
    }
}
