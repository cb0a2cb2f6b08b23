//! The daemon: owns the cluster's processes, restarts those that die, and serves the commands over the folder's socket.

mod bring_up;
mod console_door;
mod copies;
mod facts;
mod follow;
mod host;
mod jobs;
mod keys;
mod platform;
mod replace;
mod restore_tests;
mod specs;
mod status;
mod takeover;

use std::{
    collections::BTreeMap,
    fs,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context, bail};
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    client::http::Http,
    doors::{Door, DoorAction},
    postgres::PgMajor,
};
use ogel_process::{
    node::{Node, Phase, State},
    ports,
};
use ogel_service::{auth::TokenSource, privacy};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    signal::unix::{SignalKind, signal},
    sync::{Mutex, OnceCell, mpsc, watch},
};

use crate::{
    cluster::{Branch, Cluster},
    extensions,
    install::Install,
    layout::{CONTROL_PLANE, COPIER, HOST, Layout, PROXY},
    protocol::{
        BranchRequest, NodeAction, Reply, Request, UNKNOWN_REQUEST,
        answers::{Answer, BringingOver, NodeState, Stopped},
    },
    restore,
};
use platform::Needs;

/// Longest request line; ours are far shorter.
const MAX_REQUEST_BYTES: u64 = 64 * 1024;

/// Everything that the daemon knows.
pub struct Daemon {
    layout: Layout,
    cluster: Mutex<Cluster>,
    install: Install,
    nodes: BTreeMap<String, Arc<Node>>,
    http: Http,
    /// Bringing up is one job at a time; a second `ogel up` waits here and then finds everything done.
    up: Mutex<()>,
    ended: watch::Sender<bool>,
    /// What runs the computes.
    host: host::Host,
    /// Whether browsers can come in.
    console_is_open: AtomicBool,
    began: Timestamp,
    /// The release of each installed PostgreSQL.
    releases: OnceCell<BTreeMap<PgMajor, String>>,
    /// The last process of each node that has become ready.
    ready_pids: parking_lot::Mutex<BTreeMap<String, i32>>,
    /// `ogel.json` as the object store has it.
    stored_file: copies::StoredFile,
    follower: follow::Follower,
    /// After a takeover.
    bringing_over: parking_lot::Mutex<BringingOver>,
}

/// Rotates the daemon's log. Each [`Node`] rotates the log of its service.
async fn rotate_own_log(path: std::path::PathBuf) {
    loop {
        tokio::time::sleep(ogel_process::log::ROTATION_INTERVAL).await;
        ogel_process::log::rotate_or_report(&path).await;
    }
}

/// Runs until asked to stop.
pub async fn run(layout: Layout) -> anyhow::Result<ExitCode> {
    privacy::keep_private();
    let lock =
        fs::File::create(layout.lock()).with_context(|| format!("could not create {}", layout.lock().display()))?;
    if lock.try_lock().is_err() {
        bail!("another daemon is already running the cluster in {}", layout.root().display());
    }
    let cluster = match restore::follow::is_next_ready(&layout) {
        // The last daemon may have been killed while it changed copies.
        true => restore::follow::put_in_place(&layout)?,
        false => Cluster::load_existing(&layout)?,
    };
    let token = layout.token("admin").map_or(TokenSource::None, TokenSource::File);
    let mut install = Install::find()?;
    install.share_extension(&layout.extension())?;
    extensions::use_own_server(&layout, &mut install);
    extensions::link::create(&layout, &mut install)?;
    let (_folder, socket) = layout.socket()?;
    let _ = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket).context("could not listen on ogel.sock")?;
    let host = host::Host { port: cluster.platform.host_port, ..host::Host::default() };
    let nodes = specs::all(&layout, &cluster, &install)?
        .into_iter()
        .map(|spec| (spec.name.clone(), Arc::new(Node::spawn(spec))))
        .collect();
    let (ended, mut end) = watch::channel(false);
    let http = Http::new(&token)?;
    let daemon = Arc::new(Daemon {
        layout,
        cluster: Mutex::new(cluster),
        install,
        nodes,
        http,
        up: Mutex::default(),
        ended,
        host,
        console_is_open: AtomicBool::new(false),
        began: Timestamp::now(),
        releases: OnceCell::new(),
        ready_pids: parking_lot::Mutex::default(),
        stored_file: copies::StoredFile::default(),
        follower: follow::Follower::default(),
        bringing_over: parking_lot::Mutex::default(),
    });
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    jobs::CLUSTER_FILE.spawn(Arc::clone(&daemon).keep_file_stored());
    jobs::FOLLOWER.spawn(Arc::clone(&daemon).follow_copies());
    jobs::FAILOVER_COPY.spawn(Arc::clone(&daemon).bring_over());
    jobs::RESTORE_TEST.spawn(Arc::clone(&daemon).run_restore_tests());
    ogel_process::log::ROTATION.spawn(rotate_own_log(daemon.layout.log("ogel")));
    jobs::PUBLISHER.spawn(jobs::publish(daemon.layout.root().join(ogel_diagnostics::health::DAEMON_FILE)));
    loop {
        tokio::select! {
            connection = listener.accept() => {
                let (stream, _) = connection.context("could not accept a connection on ogel.sock")?;
                ogel_service::task::spawn(Arc::clone(&daemon).serve(stream));
                continue;
            }
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = end.changed() => break,
        }
        daemon.stop_all(false).await;
        break;
    }
    let _ = fs::remove_file(&socket);
    drop(lock);
    Ok(ExitCode::SUCCESS)
}

/// Warns the client of the data that `request` has omitted.
async fn with_omissions<T>(request: impl Future<Output = T>, progress: &mpsc::UnboundedSender<String>) -> T {
    let (answer, omitted) = ogel_api::client::optional::collect(request).await;
    let _client_may_have_left = omitted.map(|omitted| progress.send(ogel_api::client::optional::warning(&omitted)));
    answer
}

impl Daemon {
    /// Answers the requests of one connection.
    async fn serve(self: Arc<Self>, stream: UnixStream) {
        let (read, mut write) = stream.into_split();
        let mut lines = BufReader::new(tokio::io::AsyncReadExt::take(read, MAX_REQUEST_BYTES)).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let (progress, mut texts) = mpsc::unbounded_channel();
            let daemon = Arc::clone(&self);
            let request = serde_json::from_str(&line).context(UNKNOWN_REQUEST);
            let (up, down) = (matches!(request, Ok(Request::Up { .. })), matches!(request, Ok(Request::Down { .. })));
            let mut answer = ogel_service::task::spawn(async move { daemon.carry_out(request?, &progress).await });
            // The request is carried out even when the one who asked goes away: nothing is left half-made.
            let reply = loop {
                tokio::select! {
                    biased;
                    Some(text) = texts.recv() => {
                        let _ = send(&mut write, &Reply::Progress { text }).await;
                    }
                    result = &mut answer => break match result {
                        Ok(Ok(value)) => Reply::Done { value },
                        Ok(Err(error)) => Reply::Failed { error: format!("{error:#}") },
                        Err(error) => Reply::Failed { error: format!("the daemon failed: {error}") },
                    },
                }
            };
            // A daemon whose `up` has failed and left nothing running only keeps its old environment.
            let last = down || up && matches!(reply, Reply::Failed { .. }) && self.all_are_stopped();
            if last && let Ok((_folder, socket)) = self.layout.socket() {
                // Whoever comes now starts another daemon.
                let _ = fs::remove_file(socket);
            }
            let sent = send(&mut write, &reply).await;
            if last {
                let _ = self.ended.send(true);
            }
            if sent.is_err() {
                break;
            }
        }
    }

    async fn carry_out(&self, request: Request, progress: &mpsc::UnboundedSender<String>) -> anyhow::Result<Answer> {
        Ok(match request {
            Request::Up { compute } => Answer::Up(self.bring_up(compute, progress).await?),
            Request::Down { immediate } => {
                let began = jiff::Timestamp::now();
                let mut cut_short = self.stop_all(immediate).await;
                if !immediate {
                    self.warn_of_losses(began, progress);
                }
                let nodes = self.all_nodes().into_iter().filter(|(_, node)| !immediate && node.state().cut_short);
                cut_short.extend(nodes.map(|(name, _)| name));
                Answer::Down(Stopped { stopped: true, cut_short })
            }
            Request::Status => Answer::Status(Box::new(self.status().await?)),
            Request::Connect { branch, start } => Answer::Connect(self.connect(&branch, start, progress).await?),
            Request::ReplaceSafekeeper { number } => {
                Answer::ReplaceSafekeeper(self.replace_safekeeper(number, progress).await?)
            }
            Request::Why { branch } => Answer::Why(Box::new(with_omissions(self.why(&branch), progress).await?)),
            Request::Platform => Answer::Platform(self.serve_projects(Needs::Proxy, progress).await?),
            Request::ControlPlane => Answer::Platform(self.serve_projects(Needs::Api, progress).await?),
            Request::Branch(BranchRequest::List) => Answer::Branches {
                branches: with_omissions(self.branches_with_times(&self.current().await), progress).await,
            },
            Request::ApplyKeys => Answer::ApplyKeys(self.apply_keys(progress).await?),
            Request::Node { node, action, accept_loss } => {
                let began = jiff::Timestamp::now();
                if action == NodeAction::Stop && node.starts_with("compute-") {
                    self.permit_stop(&node, accept_loss).await?;
                }
                let state = self.act(&node, action).await?;
                if action == NodeAction::Stop {
                    self.warn_of_losses(began, progress);
                }
                Answer::Node(NodeState { state, node })
            }
        })
    }

    /// The configuration, with the branches that the control plane has published last.
    async fn current(&self) -> Cluster {
        self.cluster.lock().await.clone().with_current_branches(&self.layout)
    }

    /// Starts a node, unless another program has its port: that would answer in its place.
    async fn start(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let port = node.spec.http_port;
        if node.state().phase == Phase::Stopped && ports::is_served(port) {
            bail!(
                "port {port} of 127.0.0.1, which belongs to {name}, is in use by another process, possibly a copy of \
                 this cluster; hint: stop that process, or assign a new port with `ogel down` and `ogel up`"
            );
        }
        node.start().await
    }

    fn node(&self, name: &str) -> anyhow::Result<Arc<Node>> {
        self.nodes.get(name).cloned().with_context(|| format!("{name} does not belong to this cluster"))
    }

    fn names(&self) -> Vec<String> {
        self.all_nodes().into_iter().map(|(name, _)| name).collect()
    }

    fn all_nodes(&self) -> Vec<(String, Arc<Node>)> {
        self.nodes.iter().map(|(name, node)| (name.clone(), node.clone())).collect()
    }

    fn all_are_stopped(&self) -> bool {
        self.all_nodes()
            .iter()
            .all(|(_, node)| matches!(node.state().phase, Phase::Stopped | Phase::Failed | Phase::Fenced))
    }

    async fn act(&self, name: &str, action: NodeAction) -> anyhow::Result<State> {
        let branches = self.current().await.local.branches;
        if let Some(branch) = branches.iter().find(|branch| branch.node() == name) {
            return Ok(self.act_on_compute(branch, action).await?.process);
        }
        let node = self.node(name).with_context(|| {
            let computes: Vec<_> = branches.iter().map(Branch::node).collect();
            format!(
                "there is no node {name:?}; hint: specify one of {}, {}",
                computes.join(", "),
                self.names().join(", ")
            )
        })?;
        match action {
            NodeAction::Start => {
                let thawed = node.state().phase == Phase::Frozen;
                self.start(name).await?;
                if !thawed {
                    self.wait_until_ready(name).await?;
                }
            }
            NodeAction::Stop => node.stop(false).await?,
            NodeAction::Kill => node.kill(false).await?,
            NodeAction::KillAndForget => node.kill(true).await?,
            NodeAction::Freeze => node.freeze().await?,
            NodeAction::Wipe => {
                node.kill(true).await?;
                self.start(name).await?;
                self.wait_until_ready(name).await?;
            }
        }
        if name == HOST && node.state().phase == Phase::Stopped {
            self.remove_shared_memory();
        }
        Ok(node.state())
    }

    async fn act_on_compute(&self, branch: &Branch, action: NodeAction) -> anyhow::Result<Door> {
        let (action, because) = match action {
            NodeAction::Start => (DoorAction::Start, "a user started it"),
            NodeAction::Stop => (DoorAction::Stop, "somebody has stopped it"),
            NodeAction::Freeze => (DoorAction::Freeze, "somebody has stopped it"),
            NodeAction::Kill => (DoorAction::Kill, "a user killed it"),
            NodeAction::KillAndForget => (DoorAction::Forget, "a user killed it"),
            NodeAction::Wipe => {
                self.order(branch, DoorAction::Forget, "a user killed it").await?;
                (DoorAction::Start, "a user started it")
            }
        };
        self.order(branch, action, because).await
    }

    /// Stops computes first, so that their last WAL finds a quorum, then the pageserver, then the safekeepers. Before
    /// all, the control plane: it would start them again. Tells which computes took too long.
    async fn stop_all(&self, immediate: bool) -> Vec<String> {
        let _not_while_copies_change = self.follower.changing.lock().await;
        if !immediate {
            self.store_file_soon().await;
        }
        let was_up = self.host.is_up.swap(false, Ordering::Relaxed);
        self.stop_kinds([COPIER, CONTROL_PLANE, PROXY], immediate).await;
        let cut_short = self.end_computes(immediate).await;
        self.stop_kinds([HOST], immediate).await;
        self.end_strays(immediate).await;
        if was_up && !immediate {
            self.archive_last_wal().await;
        }
        self.stop_kinds(["pageserver", "safekeeper-"], immediate).await;
        cut_short
    }

    /// One kind after the other.
    async fn stop_kinds<const N: usize>(&self, kinds: [&str; N], immediate: bool) {
        for kind in kinds {
            let nodes = self.all_nodes().into_iter().filter(|(name, _)| name.starts_with(kind));
            let stops = nodes
                .map(|(_, node)| async move { if immediate { node.kill(false).await } else { node.stop(true).await } });
            for result in join_all(stops).await {
                if let Err(error) = result {
                    eprintln!("ogel: {error:#}");
                }
            }
        }
    }
}

async fn send(stream: &mut (impl AsyncWriteExt + Unpin), reply: &Reply<Answer>) -> anyhow::Result<()> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    Ok(stream.write_all(&line).await?)
}
