//! From nothing to SQL: storage nodes, the first timeline, the compute.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use futures::future::join_all;
use ogel_api::{
    client::timelines,
    doors::{Does, DoorAction, Doors, RunStates},
    endpoint_cache::{CATALOG_LOST, Import, MAIN},
    postgres::PgMajor,
    storage::pageserver::Source,
};
use ogel_process::node::{Node, Phase};
use serde_json::Value;
use tokio::sync::mpsc::UnboundedSender;

use crate::{
    cluster::{Branch, Cluster},
    layout::HOST,
    protocol::answers::{Address, Started},
    restore,
};

use super::{Daemon, platform::Needs};

/// For a pageserver that has to ask its store.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);

/// Address of a port on this machine.
pub fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub fn is_storage(name: &str) -> bool {
    name == "pageserver" || name.starts_with("safekeeper-")
}

impl Daemon {
    /// Starts what does not run, makes the first timeline when there is none, and answers when SQL works.
    pub async fn bring_up(&self, compute: bool, progress: &UnboundedSender<String>) -> anyhow::Result<Started> {
        let _one_at_a_time = self.up.lock().await;
        let say = |text: &str| {
            let _ = progress.send(text.to_owned());
        };
        let result = self.bring_up_in_order(compute, say).await;
        // Settings come from the shell of the `ogel up` that started the daemon, ports from before. So where a node
        // cannot live with them, and nobody uses the cluster, all stops: the next `ogel up` brings others.
        if result.is_err() {
            let doors = self.doors().await;
            let serves = doors.doors.values().any(|door| door.process.pid.is_some());
            if self.is_stuck(&doors) && !serves {
                self.stop_all(false).await;
            }
        }
        result
    }

    /// Whether a node refuses its settings, or a storage node dies again and again, also when it has just been started
    /// once more. A compute that does may only wait for others.
    fn is_stuck(&self, doors: &Doors) -> bool {
        let refuses = doors.doors.values().any(|door| door.process.phase == Phase::Failed);
        refuses
            || self.all_nodes().iter().any(|(name, node)| {
                let state = node.state();
                state.phase == Phase::Failed || (is_storage(name) && state.restarts > 0)
            })
    }

    async fn bring_up_in_order(&self, compute: bool, say: impl Fn(&str)) -> anyhow::Result<Started> {
        let stopped = |(name, node): &(String, Arc<Node>)| is_storage(name) && node.state().phase != Phase::Running;
        let stopped: Vec<_> = self.all_nodes().into_iter().filter(stopped).collect();
        let mut has_run = stopped.is_empty();
        if !has_run {
            say("starting safekeepers and pageserver");
        }
        for (_, node) in stopped {
            node.start().await?;
        }
        let first = self.all_nodes().into_iter().filter(|(name, _)| is_storage(name));
        join_all(first.map(|(name, _)| async move { self.wait_until_ready(&name).await }))
            .await
            .into_iter()
            .collect::<anyhow::Result<Vec<_>>>()?;

        let mut cluster = self.cluster.lock().await;
        *cluster = cluster.clone().with_current_branches(&self.layout);
        let (is_new, follows) = (!cluster.created, cluster.follows.is_some());
        if is_new {
            say("creating the first timeline");
            self.create(&mut cluster).await.context("could not create the first timeline (run `ogel up` to retry)")?;
        }
        self.check_store(&mut cluster).await?;
        let cached = cluster.branch(MAIN).ok().cloned();
        drop(cluster);
        if follows {
            self.complete_copy().await?;
        } else if !is_new {
            // It looks whether another cluster has taken over while this one was away (H98).
            self.start_copier(&say).await;
            self.await_writes(&say).await?;
        }
        if let Some(main) = cached.as_ref().filter(|_| compute)
            && self.door(main).await.process.phase != Phase::Running
        {
            has_run = false;
            say("starting the compute");
            if let Some(loss) = self.lost_majority().await? {
                bail!("could not start main. {loss}");
            }
        }
        // Its ports stay closed: whoever connects would wake a branch that has still to be made.
        if restore::is_unfinished(&self.layout) {
            return Ok(self.started(None));
        }
        if self.node(HOST)?.state().phase == Phase::Stopped && !self.host.is_up.load(Ordering::Relaxed) {
            self.reset_run_states(compute)?;
        }
        self.have_ready(HOST, &|_: &str| {}).await?;
        let main = self.start_main_and_platform(cached, compute, &say).await?;
        self.wait_for_computes(&say).await;
        self.host.is_up.store(true, Ordering::Relaxed);
        self.open_console(&say).await;
        self.stored_file.due.notify_one();
        self.start_copier(&say).await;
        if has_run {
            say("the cluster is already running");
        }
        Ok(self.started(Some(Address { connection_string: main.url(), branch: main.name })))
    }

    fn started(&self, main: Option<Address>) -> Started {
        Started { main, data: self.layout.root().to_owned(), logs: self.layout.logs() }
    }

    /// Has the host resume the computes that were running when the cluster stopped. The others are suspended.
    fn reset_run_states(&self, compute: bool) -> anyhow::Result<()> {
        let (main, before) = (format!("compute-{MAIN}"), RunStates::read(self.layout.root()).0.into_iter());
        let running = before.filter(|(name, (does, _))| compute && *does == Does::Run && *name != main);
        let mut states = RunStates(running.map(|(name, (does, _))| (name, (does, None))).collect());
        if !compute {
            states.0.insert(main, (Does::Refuse("it was not started".into()), None));
        }
        states.write(self.layout.root()).context("could not write doors.json")
    }

    /// `main` starts from the cache, in parallel with the control plane, and serves even if that fails. It starts
    /// afterwards if the cache was lost, outdated or paused.
    async fn start_main_and_platform(
        &self,
        cached: Option<Branch>,
        compute: bool,
        say: &impl Fn(&str),
    ) -> anyhow::Result<Branch> {
        let (before, because) = (self.current().await.local, "it was started with the cluster");
        let cached = cached.filter(|main| compute && !main.is_paused && !before.is_rolled_back);
        let early = async { Some(self.order(cached.as_ref()?, DoorAction::Start, because).await) };
        let (early, platform) = tokio::join!(early, self.start_platform(Needs::Proxy, say));
        if let Err(error) = &platform {
            say(&format!("could not start the control plane or the proxy: {error:#}"));
        }
        let after = self.current().await;
        if before.mirrored_project().zip(after.local.mirrored_project()).is_some_and(|(before, after)| before != after)
        {
            say(&format!("warning: {CATALOG_LOST}"));
        }
        let main = after.branch(MAIN)?.clone();
        let is_unchanged = cached.is_some_and(|cached| cached.timeline == main.timeline) && !after.local.is_rolled_back;
        match early.filter(|_| is_unchanged) {
            Some(started) => drop(started?),
            None if main.is_paused && platform.is_err() => {
                bail!("cannot start main without the control plane, because its timeline may have been replaced")
            }
            None if compute => drop(self.order(&main, DoorAction::Start, because).await?),
            None => {}
        }
        Ok(main)
    }

    /// Waits for the other computes that the host is resuming. A failure is only reported.
    async fn wait_for_computes(&self, say: &impl Fn(&str)) {
        let (branches, doors) = (self.current().await.local.branches, self.doors().await.doors);
        let is_new = !self.host.is_up.load(Ordering::Relaxed);
        let others = branches.iter().filter(|one| is_new && one.name != MAIN && !one.is_paused);
        let resumed = others.filter(|one| {
            doors.get(&one.node()).is_some_and(|door| door.is_awake || door.process.phase == Phase::Failed)
        });
        let starts: Vec<_> = resumed
            .map(|one| self.order(one, DoorAction::Start, "it was running before the cluster restarted"))
            .collect();
        for error in join_all(starts).await.into_iter().filter_map(Result::err) {
            say(&format!("could not restart a previously running compute: {error:#}"));
        }
    }

    /// A store without this cluster's data is the wrong one: nothing may be written there.
    async fn check_store(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        // Without the cache, `ogel up` has refused to change the store.
        let Ok(main) = cluster.branch(MAIN) else { return Ok(()) };
        let path = format!("/v1/tenant/{}/timeline/{}", cluster.tenant, main.timeline);
        let found =
            self.http.within(STORE_TIMEOUT).get_if_found::<Value>(&local(cluster.pageserver.http_port), &path).await;
        let is_right = match found {
            Ok(found) => found.is_some(),
            // A store that is away says nothing of what it has.
            Err(error) => {
                eprintln!("ogel: could not check whether the object store contains this cluster's data: {error:#}");
                return Ok(());
            }
        };
        let environment = cluster.environment();
        if cluster.store_is(is_right) {
            cluster.save(&self.layout)?;
        }
        if is_right {
            return Ok(());
        }
        self.stop_all(true).await;
        bail!(
            "object store {} does not contain the data of this cluster, so the cluster was stopped before writing to \
             it; hint: restore the objects or set OGEL_REMOTE to the correct store, then repeat `ogel up`",
            environment.remote().map_or_else(|| self.layout.remote_url(), str::to_owned)
        )
    }

    /// Waits until a node serves; its end, or a failure that a restart does not mend, is reported with its last words.
    pub async fn wait_until_ready(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let address = local(node.spec.http_port);
        let Err(error) = node.wait_until_ready(|| self.http.ready_soon(&address)).await else {
            self.ready_pids.lock().extend(node.state().pid.map(|pid| (name.to_owned(), pid)));
            return Ok(());
        };
        Err(anyhow!(error.told(name, self.http.complaint(&address).await)))
    }

    /// Makes the timeline of `main` on the nodes of this cluster. Every step can be repeated; once `created` is
    /// recorded it is never done again.
    async fn create(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let wanted = timelines::Wanted {
            tenant: cluster.tenant,
            timeline: cluster.branch("main")?.timeline,
            pageserver: local(cluster.pageserver.http_port),
            safekeepers: cluster.safekeepers.iter().map(|node| local(node.http_port)).collect(),
            pg_version: cluster.pg_version().unless_default(),
            source: Source::Template,
        };
        let made = timelines::create_timeline(&self.http, &wanted).await?;
        // An attempt that was cut short may have made it with another version.
        cluster.set_pg_version(PgMajor::of_num(made.pg_version_num));
        cluster.created = true;
        cluster.save_with_branches(&self.layout, Import::Nothing)
    }
}
