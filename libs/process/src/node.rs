//! One process: started, watched, restarted with growing pauses, stopped.

use std::{
    ffi::OsString,
    fmt,
    fs::{self, OpenOptions},
    net::TcpListener,
    ops::RangeInclusive,
    os::fd::AsRawFd,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
pub use ogel_api::process::{Phase, State};
use ogel_api::suspension::LONGEST_TRANSFER;
use ogel_service::shared_memory;
use ogel_util::Backoff;
use tokio::{
    process::{Child, Command},
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{folder, launcher, log, stop_progress, tree};

/// First and longest pause before a process that died is started again.
const RESTART_PAUSE: Backoff = Backoff::from_millis(200, 10_000);
/// A process that lived this long starts with the first pause again.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// Exit code of a process that refuses its configuration: starting it again would not help.
const EXIT_BAD_CONFIGURATION: i32 = 2;
/// Exit code of a supervisor that a newer compute has fenced: it never campaigns again by itself.
const EXIT_FENCED: i32 = 41;

/// How long a node may take to serve; long enough for a machine under load.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two looks at a node that is not ready yet. A client may be waiting for it: so the looks of the first moments follow each other closely.
const POLL: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(5);
/// One that was restarted this often while somebody waits for it will not start.
const PATIENCE_RESTARTS: u32 = 3;

/// Tells a process the number of the descriptor by which it has its clients' socket.
const LISTEN_FD: &str = "OGEL_LISTEN_FD";

/// A socket that a process gets at its starts, and that stays open when it ends.
type Lent = Arc<Mutex<Option<Arc<TcpListener>>>>;

/// How to run a node.
#[derive(Debug, Clone)]
pub struct Spec {
    /// Its name: `safekeeper-1`, `pageserver`, `compute-main`.
    pub name: String,
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Variables that it must see with this value, or not at all, whatever the daemon's own say.
    pub environment: Vec<(&'static str, Option<String>)>,
    /// Its data folder.
    pub data: PathBuf,
    /// Where its output goes.
    pub log: PathBuf,
    /// How long a clean stop may take before it is killed, unless it reports progress.
    pub stop_timeout: Duration,
    /// Port of its HTTP.
    pub http_port: u16,
}

/// A node that does not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotReady {
    /// Whether it has ended, or only takes too long.
    pub has_ended: bool,
    /// With which exit, unless it was stopped.
    pub exit: Option<String>,
    /// The last line that it has printed.
    pub last_words: String,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.has_ended, &self.exit) {
            (true, Some(exit)) => write!(f, "exited ({exit})"),
            (true, None) => f.write_str("was stopped"),
            (false, _) => write!(f, "is not ready after {} s", READY_TIMEOUT.as_secs()),
        }
    }
}

impl NotReady {
    /// For people. `complaint` is what the node itself says that it waits for.
    pub fn told(&self, name: &str, complaint: Option<String>) -> String {
        let reason = complaint.filter(|_| !self.has_ended).unwrap_or_else(|| self.last_words.clone());
        format!("{name} {self}: {reason} (full log: `ogel logs {name}`)")
    }
}

enum Order {
    Start,
    Stop { patient: bool },
    Kill { forget: bool },
    Freeze,
    Command(PathBuf, Vec<OsString>),
    Environment(Vec<(&'static str, Option<String>)>),
}

/// Handle of a node's task.
pub struct Node {
    /// How it is run.
    pub spec: Spec,
    orders: mpsc::Sender<(Order, oneshot::Sender<anyhow::Result<()>>)>,
    state: watch::Receiver<State>,
    clients: Lent,
}

impl Node {
    /// Starts the task; the process waits for [`Node::start`].
    pub fn spawn(spec: Spec) -> Node {
        let (orders, inbox) = mpsc::channel(16);
        let (publish, state) = watch::channel(State::default());
        let clients = Lent::default();
        let task = Task {
            spec: spec.clone(),
            clients: clients.clone(),
            child: None,
            started: Instant::now(),
            restart: None,
            pause: RESTART_PAUSE.min,
            publish,
        };
        ogel_service::task::spawn(task.run(inbox));
        Node { spec, orders, state, clients }
    }

    /// From its next start on it has this socket for its clients, who wait in it while nothing runs; or none.
    pub fn serve_clients_of(&self, socket: Option<Arc<TcpListener>>) {
        *self.clients.lock().unwrap_or_else(PoisonError::into_inner) = socket;
    }

    /// Tells of each change of what it does.
    pub fn changes(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    /// What it does now.
    pub fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Waits until it serves, as `is_ready` tells. Its end, or a failure that a restart does not mend, ends that.
    pub async fn wait_until_ready<F>(&self, is_ready: impl Fn() -> F) -> Result<(), NotReady>
    where
        F: Future<Output = bool>,
    {
        let (since, restarts) = (Instant::now(), self.state().restarts);
        while !is_ready().await {
            let State { phase, last_exit, last_words, restarts: now, .. } = self.state();
            let has_ended =
                matches!(phase, Phase::Failed | Phase::Stopped | Phase::Fenced) || now > restarts + PATIENCE_RESTARTS;
            let may_go_on =
                || since.elapsed() < LONGEST_TRANSFER && stop_progress::is_recent(&self.spec.data, READY_TIMEOUT);
            if has_ended || since.elapsed() > READY_TIMEOUT && !may_go_on() {
                let last_words = last_words.filter(|_| has_ended).unwrap_or_else(|| log::last_line(&self.spec.log));
                return Err(NotReady { has_ended, exit: last_exit, last_words });
            }
            sleep((since.elapsed() / 100).clamp(*POLL.start(), *POLL.end())).await;
        }
        Ok(())
    }

    /// Starts it when it does not run; wakes it when it is frozen.
    pub async fn start(&self) -> anyhow::Result<()> {
        self.order(Order::Start).await
    }

    /// Replaces [`Spec::environment`] from its next start on.
    pub async fn set_environment(&self, variables: Vec<(&'static str, Option<String>)>) -> anyhow::Result<()> {
        self.order(Order::Environment(variables)).await
    }

    /// Replaces [`Spec::program`] and [`Spec::args`] from its next start on.
    pub async fn set_command(&self, program: PathBuf, args: Vec<OsString>) -> anyhow::Result<()> {
        self.order(Order::Command(program, args)).await
    }

    /// Stops it cleanly; kills it when that takes too long. `patient` waits three times as long.
    pub async fn stop(&self, patient: bool) -> anyhow::Result<()> {
        self.order(Order::Stop { patient }).await
    }

    /// Kills it and all its descendants. `forget` deletes its folder.
    pub async fn kill(&self, forget: bool) -> anyhow::Result<()> {
        self.order(Order::Kill { forget }).await
    }

    /// Freezes it; its descendants go on.
    pub async fn freeze(&self) -> anyhow::Result<()> {
        self.order(Order::Freeze).await
    }

    async fn order(&self, order: Order) -> anyhow::Result<()> {
        let (done, wait) = oneshot::channel();
        let gone = || format!("{} is no longer supervised", self.spec.name);
        self.orders.send((order, done)).await.with_context(gone)?;
        wait.await.with_context(gone)?
    }
}

struct Task {
    spec: Spec,
    clients: Lent,
    child: Option<Child>,
    started: Instant,
    restart: Option<Instant>,
    pause: Duration,
    publish: watch::Sender<State>,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<(Order, oneshot::Sender<anyhow::Result<()>>)>) {
        let mut rotation = Instant::now() + log::ROTATION_INTERVAL;
        loop {
            let restart = self.restart;
            tokio::select! {
                order = inbox.recv() => {
                    let Some((order, done)) = order else { return };
                    let _ = done.send(self.carry_out(order).await);
                }
                status = ended(&mut self.child) => self.on_exit(status),
                () = sleep_until(rotation), if self.child.is_some() => {
                    log::rotate_or_report(&self.spec.log).await;
                    rotation = Instant::now() + log::ROTATION_INTERVAL;
                }
                () = async { sleep_until(restart.unwrap_or_else(Instant::now)).await }, if restart.is_some() => {
                    self.restart = None;
                    self.publish.send_modify(|state| state.restarts += 1);
                    if let Err(error) = self.launch().await {
                        eprintln!("ogel: {error:#}");
                        self.plan_restart();
                    }
                }
            }
        }
    }

    async fn carry_out(&mut self, order: Order) -> anyhow::Result<()> {
        match order {
            Order::Start => {
                if let Some(pid) = self.pid() {
                    tree::signal(&[pid], Signal::SIGCONT);
                    self.phase(Phase::Running);
                    return Ok(());
                }
                self.restart = None;
                self.pause = RESTART_PAUSE.min;
                self.launch().await
            }
            Order::Stop { patient } => {
                self.stop(self.spec.stop_timeout * if patient { 3 } else { 1 }).await;
                Ok(())
            }
            Order::Kill { forget } => {
                self.kill().await;
                if forget {
                    folder::delete(&self.spec.data)
                        .with_context(|| format!("could not delete {}", self.spec.data.display()))?;
                }
                Ok(())
            }
            Order::Environment(variables) => {
                self.spec.environment = variables;
                Ok(())
            }
            Order::Command(program, args) => {
                (self.spec.program, self.spec.args) = (program, args);
                Ok(())
            }
            Order::Freeze => {
                let Some(pid) = self.pid() else { bail!("{} is not running", self.spec.name) };
                tree::freeze(pid).await;
                self.phase(Phase::Frozen);
                Ok(())
            }
        }
    }

    async fn launch(&mut self) -> anyhow::Result<()> {
        let spec = &self.spec;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&spec.log)
            .with_context(|| format!("could not write {}", spec.log.display()))?;
        let mut command = Command::new(&spec.program);
        command.args(&spec.args).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        give(&mut command, &spec.environment);
        let clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let lent = clients.as_ref().map(|socket| socket.as_raw_fd());
        give(&mut command, &[(LISTEN_FD, lent.map(|number| number.to_string()))]);
        // SAFETY: these are bare system calls, allowed between fork and exec. The first makes the node end with the daemon, the second has it keep
        // a descriptor that is open until it has started.
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM);
                if lent.is_some_and(|number| libc::fcntl(number, libc::F_SETFD, 0) != 0) {
                    return Err(std::io::Error::last_os_error());
                }
                Ok(())
            });
        }
        let child = launcher::start(command).await;
        drop(clients);
        let child = child.with_context(|| format!("could not run {}", self.spec.program.display()))?;
        self.started = Instant::now();
        self.child = Some(child);
        self.phase(Phase::Running);
        Ok(())
    }

    fn on_exit(&mut self, status: std::io::Result<ExitStatus>) {
        self.child = None;
        let code = status.as_ref().ok().and_then(ExitStatus::code);
        let text = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let last_words = log::last_line(&self.spec.log);
        self.publish.send_modify(|state| (state.last_exit, state.last_words) = (Some(text), Some(last_words)));
        match code {
            Some(EXIT_BAD_CONFIGURATION) => self.phase(Phase::Failed),
            Some(EXIT_FENCED) => self.phase(Phase::Fenced),
            // One that was told to stop does not come by here: whoever sent this one a signal meant nothing by it, or a restart.
            _ => self.plan_restart(),
        }
    }

    fn plan_restart(&mut self) {
        if self.started.elapsed() > HEALTHY_AFTER {
            self.pause = RESTART_PAUSE.min;
        }
        self.restart = Some(Instant::now() + self.pause);
        self.pause = RESTART_PAUSE.after(self.pause);
        self.phase(Phase::Restarting);
    }

    async fn stop(&mut self, limit: Duration) {
        if let Some(pid) = self.pid() {
            tree::signal(&[pid], Signal::SIGCONT);
            tree::signal(&[pid], Signal::SIGTERM);
            let began = Instant::now();
            let cut_short = loop {
                let is_late = timeout(limit, ended(&mut self.child)).await.is_err();
                let may_go_on = began.elapsed() < LONGEST_TRANSFER;
                if !(is_late && may_go_on && stop_progress::is_recent(&self.spec.data, limit)) {
                    break is_late;
                }
            };
            if cut_short {
                eprintln!("ogel: {} did not stop within {limit:?}; killing it", self.spec.name);
            }
            self.publish.send_modify(|state| state.cut_short = cut_short);
        }
        self.kill().await;
    }

    async fn kill(&mut self) {
        self.restart = None;
        if let Some(pid) = self.pid() {
            // Freeze the parent first: it could start new processes between the reading and the killing.
            tree::freeze(pid).await;
            let mut all = tree::descendants(pid);
            while !all.is_empty() {
                tree::signal(&all, Signal::SIGKILL);
                let _ = timeout(Duration::from_millis(5), ended(&mut self.child)).await;
                all = tree::alive(&all);
            }
            self.remove_shared_memory();
        }
        self.child = None;
        self.phase(Phase::Stopped);
    }

    /// Of the killed compute, or of all computes of a killed host. Their directories may be deleted next.
    fn remove_shared_memory(&self) {
        shared_memory::remove_of_compute(&self.spec.data);
        let computes = fs::read_dir(self.spec.data.join("computes")).into_iter().flatten().flatten();
        computes.for_each(|compute| shared_memory::remove_of_compute(&compute.path()));
    }

    fn pid(&self) -> Option<i32> {
        self.child.as_ref()?.id().and_then(|pid| i32::try_from(pid).ok())
    }

    fn phase(&self, phase: Phase) {
        let pid = self.pid();
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.pid = pid;
        });
    }
}

/// Has a program see each variable with this value, or not at all, whatever this process has.
pub fn give(command: &mut Command, variables: &[(&'static str, Option<String>)]) {
    for (name, value) in variables {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

/// Waits for the child's end, for ever when there is none.
async fn ended(child: &mut Option<Child>) -> std::io::Result<ExitStatus> {
    match child {
        Some(child) => child.wait().await,
        None => std::future::pending().await,
    }
}
