//! The upgrades that are under way on this host, each a child process `compute upgrade`
//! (see [`compute_migrate::upgrade`]).

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use compute::{
    life::stop::{Stop, StopMode},
    postgres::postmaster,
};
use compute_migrate::upgrade::{Answer, Job, Postgres, folder};
use futures::future::join_all;
use ogel_api::upgrade::{TIME_LIMIT, UpgradeSpec, Upgraded};
use ogel_ids::TimelineId;
use ogel_service::privacy::{self, Others};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Command,
    time::timeout,
};

use super::{computes::Host, control_group, installations::Installation, program::own_program};

/// Each keeps some processors busy, and the clients of all of them wait.
const MAX_AT_ONCE: usize = 8;
/// A child that is cancelled tidies up within this time, or is killed.
const CANCEL_WITHIN: Duration = Duration::from_secs(10);

pub struct Upgrades {
    folder: PathBuf,
    /// By the timeline that each makes.
    running: Mutex<BTreeMap<TimelineId, Running>>,
    is_host_stopping: AtomicBool,
}

#[derive(Clone)]
struct Running {
    uid: u32,
    cancel: Stop,
    /// Asked for when no process and no folder is left.
    ended: Stop,
}

/// Cancels an upgrade whose caller has gone away.
struct CancelOnDrop(Stop);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.ask(StopMode::Fast);
    }
}

impl Upgrades {
    /// In the host's folder.
    pub fn new(data_dir: &Path) -> Self {
        Self { folder: data_dir.join("upgrades"), running: Mutex::default(), is_host_stopping: AtomicBool::new(false) }
    }

    /// Ends and deletes what the upgrades of a killed host have left.
    pub async fn remove_leftovers(&self) {
        for entry in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            if let Err(error) = folder::remove(&entry.path()).await {
                tracing::warn!(error = format!("{error:#}"), "could not remove the temporary files of an upgrade");
            }
        }
    }

    /// The system users that upgrades run as, which no other tenant may get.
    pub fn users(&self) -> Vec<u32> {
        self.running.lock().values().map(|running| running.uid).collect()
    }

    pub fn is_any_running(&self) -> bool {
        !self.running.lock().is_empty()
    }

    /// Answers when nothing of it is left, and tells whether it was under way.
    pub async fn cancel(&self, timeline: TimelineId) -> bool {
        let Some(running) = self.running.lock().get(&timeline).cloned() else { return false };
        running.cancel.ask(StopMode::Fast);
        running.ended.wait(StopMode::Fast).await;
        true
    }

    pub async fn cancel_all(&self) {
        self.is_host_stopping.store(true, Ordering::Relaxed);
        let all: Vec<TimelineId> = self.running.lock().keys().copied().collect();
        join_all(all.into_iter().map(|timeline| self.cancel(timeline))).await;
    }

    fn enter(&self, timeline: TimelineId, uid: u32) -> anyhow::Result<Running> {
        let mut all = self.running.lock();
        ensure!(!all.contains_key(&timeline), "another request has already started this upgrade");
        ensure!(all.len() < MAX_AT_ONCE, "this host has reached its limit of {MAX_AT_ONCE} concurrent upgrades");
        let running = Running { uid, cancel: Stop::default(), ended: Stop::default() };
        all.insert(timeline, running.clone());
        Ok(running)
    }
}

/// Makes `timeline`. An earlier try that is still under way has lost its caller, and is cancelled.
pub async fn run(host: Arc<Host>, timeline: TimelineId, spec: UpgradeSpec) -> anyhow::Result<Upgraded> {
    host.upgrades.cancel(timeline).await;
    let random = getrandom::u32().map_err(|error| anyhow!("could not generate random bytes: {error}"))?;
    privacy::create_folder(&host.upgrades.folder, Others::MayPass)
        .context("could not create the directory for upgrades")?;
    let running = host.with_user_of(spec.tenant, |uid| host.upgrades.enter(timeline, uid))?;
    let job = Job {
        pageserver: spec.pageserver.clone().unwrap_or_else(|| host.config.pageserver.clone()),
        safekeepers: host.config.safekeeper_addresses.clone(),
        spec,
        timeline,
        // The child of a killed host may still be deleting the folder of an earlier try.
        folder: host.upgrades.folder.join(format!("{timeline}-{random:08x}")),
        uid: nix::unistd::geteuid().is_root().then_some(running.uid),
        memory_bytes: host.bounds.memory_bytes(),
        installations: host.installations.iter().map(postgres).collect(),
        failpoint_file: host.upgrades.folder.with_extension("failpoint"),
    };
    let _while_the_caller_waits = CancelOnDrop(running.cancel.clone());
    // A task of its own, which tidies up after the caller has gone.
    let task = ogel_service::task::spawn(async move {
        let group = format!("upgrade-{timeline}");
        let mut outcome = run_child(&job, host.bounds.group(&group), &running.cancel).await;
        if host.upgrades.is_host_stopping.load(Ordering::Relaxed) {
            outcome = outcome.context("the compute host is shutting down");
        }
        if let Err(error) = folder::remove(&job.folder).await {
            tracing::warn!(error = format!("{error:#}"), "could not remove the temporary files of an upgrade");
        }
        host.bounds.ended(&group);
        host.upgrades.running.lock().remove(&timeline);
        running.ended.ask(StopMode::Fast);
        match &outcome {
            Ok(done) => tracing::info!(%timeline, refusal = done.refusal, steps = ?done.steps, "upgrade ended"),
            Err(error) => tracing::warn!(%timeline, error = format!("{error:#}"), "upgrade failed"),
        }
        outcome
    });
    task.await?
}

pub fn postgres(installation: &Installation) -> Postgres {
    let Installation { major, prefix, ext_dir, .. } = installation;
    Postgres { major: major.0, prefix: prefix.clone(), ext_dir: ext_dir.clone() }
}

async fn run_child(job: &Job, group: Option<String>, cancel: &Stop) -> anyhow::Result<Upgraded> {
    let mut command = Command::new(own_program()?);
    command.arg("upgrade").env_clear().envs(group.map(|group| (control_group::ENTERS, group))).current_dir("/");
    command.envs(ogel_tls::VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("could not start the upgrade process")?;
    let (mut input, mut output) =
        child.stdin.take().zip(child.stdout.take()).context("could not open the pipes of the upgrade process")?;
    input
        .write_all(format!("{}\n", serde_json::to_string(job)?).as_bytes())
        .await
        .context("could not send the job to the upgrade process")?;
    let limit = job.spec.time_limit_s.map_or(TIME_LIMIT, |seconds| Duration::from_secs(seconds.into()));
    let mut answer = Vec::new();
    let cut_short = tokio::select! {
        _ = output.read_to_end(&mut answer) => None,
        () = cancel.wait(StopMode::Fast) => Some("the upgrade was cancelled".to_owned()),
        () = tokio::time::sleep(limit) => Some(format!("the upgrade timed out after {} s", limit.as_secs())),
    };
    drop((input, output));
    if timeout(CANCEL_WITHIN, child.wait()).await.is_err() {
        child.start_kill().context("could not kill the upgrade process")?;
    }
    let status = child.wait().await?;
    match (cut_short, serde_json::from_slice::<Answer>(&answer)) {
        (Some(reason), _) => bail!(reason),
        (None, Ok(answer)) => answer.map_err(anyhow::Error::msg),
        (None, Err(_)) => bail!("the upgrade process {}", postmaster::describe(status)),
    }
}
