//! The computes behind direct ports, as processes of the cluster. The host runs them, and the control plane decides
//! which exist. Nothing here needs the control plane.

use std::{path::PathBuf, sync::atomic::AtomicBool, time::Duration};

use anyhow::{anyhow, bail};
use nix::sys::signal::Signal;
use ogel_api::{
    client,
    client::optional,
    doors::{Door, DoorAction, Doors, Reason},
    host::Computes,
    platform::Why,
    reasons::ComputeReason,
    suspension::{Assessment, LONGEST_TRANSFER, Loss, assessment_path},
};
use ogel_health::process::ProcessReport;
use ogel_process::{node::Phase, tree};
use ogel_service::shared_memory;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    sync::mpsc::UnboundedSender,
    time::{Instant, sleep},
};

use super::{Daemon, bring_up::local};
use crate::{
    cluster::Branch,
    layout::HOST,
    protocol::answers::{Address, Stopped, WhyAnswer},
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// For computes that no host looks after any more.
const STRAYS_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// What the daemon knows of the host.
#[derive(Default)]
pub struct Host {
    pub port: u16,
    /// Whether `ogel up` has succeeded, and the cluster has not been stopped since.
    pub is_up: AtomicBool,
    /// Its last report.
    pub known: Mutex<Doors>,
}

impl Daemon {
    /// What all computes do. Those of a host that hangs keep running; those of one that has exited do not.
    pub(super) async fn doors(&self) -> Doors {
        let since = Instant::now();
        while matches!(self.host_phase(), Phase::Running | Phase::Restarting) && since.elapsed() < ANSWER_TIMEOUT {
            if let Ok(doors) = self.http.within(ANSWER_TIMEOUT).get::<Doors>(&local(self.host.port), "/v1/doors").await
            {
                *self.host.known.lock() = doors.clone();
                return doors;
            }
            sleep(PAUSE).await;
        }
        self.last_known_doors()
    }

    fn last_known_doors(&self) -> Doors {
        match self.host_phase() {
            Phase::Running | Phase::Frozen => self.host.known.lock().clone(),
            _ => Doors::default(),
        }
    }

    /// As [`Self::doors`], for a listing: if the host hangs, it shows the last known states.
    pub(super) async fn optional_doors(&self) -> Doors {
        let (sources, doors) = ([self.source("host", self.host.port)], async { anyhow::Ok(self.doors().await) });
        let doors = optional::wait("current compute states", &sources, 2 * ANSWER_TIMEOUT, doors).await;
        doors.and_then(Result::ok).unwrap_or_else(|| self.last_known_doors())
    }

    /// Has the host act on a compute. Starting one also starts the host.
    pub(super) async fn order(&self, branch: &Branch, action: DoorAction, because: &str) -> anyhow::Result<Door> {
        match self.host_phase() {
            Phase::Running | Phase::Restarting => {}
            Phase::Frozen => {
                bail!("the host of {} is frozen; hint: resume it with `ogel chaos resume host`", branch.node())
            }
            _ if action == DoorAction::Start => self.start(HOST).await?,
            _ => return Ok(Door::default()),
        }
        self.wait_until_ready(HOST).await?;
        let ordered = client::doors::order(&self.http, &local(self.host.port), &branch.node(), action, because).await;
        let door = ordered.map_err(|refusal| anyhow!(refusal.error))?;
        self.host.known.lock().doors.insert(branch.node(), door.clone());
        Ok(door)
    }

    /// Answers with the address of the branch's compute when that serves; starts a stopped one if `start`.
    pub(super) async fn connect(
        &self,
        branch: &str,
        start: bool,
        progress: &UnboundedSender<String>,
    ) -> anyhow::Result<Address> {
        let branch = self.current().await.branch(branch)?.clone();
        let address = Address { branch: branch.name.clone(), connection_string: branch.url() };
        let door = self.optional_doors().await.doors.remove(&branch.node());
        let Door { process, http_port, wakes, .. } = door.unwrap_or_default();
        match process.phase {
            Phase::Running | Phase::Restarting => {}
            // Only the supervisor is: Postgres goes on.
            Phase::Frozen => return Ok(address),
            Phase::Stopped | Phase::Failed if start => {
                let _ = progress.send(format!("starting the compute of {}", branch.name));
                self.order(&branch, DoorAction::Start, "a client connected").await?;
                return Ok(address);
            }
            // Whoever connects wakes it.
            Phase::Stopped if wakes => return Ok(address),
            Phase::Fenced => bail!(
                "could not connect to branch {0}: its compute was fenced by another compute; hint: make it the \
                 primary again with `ogel compute start {0}`",
                branch.name
            ),
            _ => bail!("the compute of {0} is stopped; hint: start it with `ogel compute start {0}`", branch.name),
        }
        // One that serves does so even while it waits for a quorum; that it is not ready then must keep nobody from
        // looking.
        let status: Value =
            self.http.within(ANSWER_TIMEOUT).get(&local(http_port), "/v1/status").await.unwrap_or_default();
        if ProcessReport::of(&status).state != "running" {
            if !start {
                bail!("the compute of {} is not ready yet", branch.name);
            }
            self.order(&branch, DoorAction::Start, "a client connected").await?;
        }
        Ok(address)
    }

    /// Why a compute is running or not, and whether a client would resume it.
    pub(super) async fn why(&self, branch: &str) -> anyhow::Result<WhyAnswer> {
        let cluster = self.current().await;
        let branch = cluster.branch(branch)?.clone();
        let door = self.optional_doors().await.doors.remove(&branch.node()).unwrap_or_default();
        let (Reason { text: reason, since }, is_awake) = (door.explain(self.began), door.process.phase.is_awake());
        let (http, host) = (self.http.within(ANSWER_TIMEOUT), local(self.host.port));
        let sources = [self.source("host", self.host.port), self.source("pageserver", cluster.pageserver.http_port)];
        let path = assessment_path(&branch.node());
        let work = async { anyhow::Ok(http.get(&host, &path).await.unwrap_or_default()) };
        let work = match is_awake && branch.sleeps_after_s.is_some() {
            true => optional::wait("current activity", &sources, 2 * ANSWER_TIMEOUT, work).await,
            false => None,
        };
        let assessment: Assessment = work.and_then(Result::ok).unwrap_or_default();
        let (stop_warning, obstacle) = (assessment.stop_warning(), assessment.obstacle);
        let listed = http.get::<Computes>(&host, "/v1/computes?direct_ports=true");
        let listed = optional::wait("recent losses", &sources[..1], ANSWER_TIMEOUT, listed).await;
        let why = Why {
            stop_warning,
            last_loss: listed.and_then(|listed| listed.ok()?.losses.remove(&branch.node())),
            endpoint: branch.node(),
            branch: branch.name,
            is_read_only: false,
            is_awake,
            is_off: !is_awake && !door.wakes,
            reason_code: ComputeReason::of(&reason),
            reason,
            since,
            sleeps_after_s: branch.sleeps_after_s,
            outlook: None,
            obstacle: obstacle.as_ref().map(|obstacle| obstacle.kind),
            busy: obstacle.map(|obstacle| obstacle.because),
            trouble: None,
        };
        Ok(WhyAnswer { why: why.into(), wakes: !is_awake && door.wakes })
    }

    /// Refuses a stop that would empty unlogged tables. A compute that does not respond can be stopped.
    pub(super) async fn permit_stop(&self, node: &str, accept_loss: bool) -> anyhow::Result<()> {
        let (http, host) = (self.http.within(ANSWER_TIMEOUT), local(self.host.port));
        let assessment: Assessment = http.get(&host, &assessment_path(node)).await.unwrap_or_default();
        assessment.permit_stop(node, accept_loss).map(drop).map_err(|refusal| anyhow!(refusal))
    }

    /// Reports the computes whose shutdown has failed to save their state since this time.
    pub(super) fn warn_of_losses(&self, since: jiff::Timestamp, progress: &UnboundedSender<String>) {
        for (id, loss) in Loss::read_all(&self.layout.data(HOST)).into_iter().filter(|(_, loss)| loss.at >= since) {
            let _ = progress.send(format!("warning: {id}: {}", loss.text()));
        }
    }

    fn host_phase(&self) -> Phase {
        self.node(HOST).map_or(Phase::Stopped, |host| host.state().phase)
    }

    /// What the compute of a branch does.
    pub(super) async fn door(&self, branch: &Branch) -> Door {
        self.doors().await.doors.remove(&branch.node()).unwrap_or_default()
    }

    /// Ends all computes and gives their ports back. Tells which took too long.
    pub(super) async fn end_computes(&self, immediate: bool) -> Vec<String> {
        // One that hangs, or is about to come back, ends them when it is stopped.
        if self.host_phase() != Phase::Running || !self.http.ready(&local(self.host.port)).await {
            return Vec::new();
        }
        let path = format!("/v1/doors?immediate={immediate}");
        match self.http.within(LONGEST_TRANSFER).delete::<Stopped>(&local(self.host.port), &path).await {
            Ok(stopped) => stopped.cut_short,
            Err(refusal) => {
                eprintln!("ogel: could not stop the computes; they will stop with their host: {}", refusal.error);
                Vec::new()
            }
        }
    }

    /// Ends computes that have not heard of the end of a host before this one, and what killed ones leave in the
    /// kernel.
    pub(super) async fn end_strays(&self, immediate: bool) {
        let left = || tree::nodes_of(self.layout.root(), |name| name.starts_with("compute-"));
        let pids = |left: Vec<String>| left.iter().filter_map(|pid| pid.parse().ok()).collect::<Vec<i32>>();
        let since = Instant::now();
        if !immediate {
            tree::signal(&pids(left()), Signal::SIGTERM);
            while since.elapsed() < STRAYS_TIMEOUT && !left().is_empty() {
                sleep(PAUSE).await;
            }
        }
        let all: Vec<i32> = pids(left()).into_iter().flat_map(tree::descendants).collect();
        tree::signal(&all, Signal::SIGKILL);
        while since.elapsed() < STRAYS_TIMEOUT * 2 && !tree::alive(&all).is_empty() {
            sleep(PAUSE).await;
        }
        self.remove_shared_memory();
    }

    /// Of computes that were killed with their host.
    pub(super) fn remove_shared_memory(&self) {
        let inside = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let computes = inside(self.layout.root().to_owned());
        let computes = computes.filter(|entry| entry.file_name().to_string_lossy().starts_with("compute-"));
        computes.for_each(|compute| shared_memory::remove_of_compute(&compute.path()));
    }
}
