//! `ogel up`.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::OpenOptionsExt,
    pin::pin,
    process::{Child, Command, ExitCode, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use ogel_api::{endpoint_cache::Import, postgres::PgMajor};
use ogel_process::{log, ports, tree};
use ogel_service::{
    disk_space,
    privacy::{self, Others},
};
use tokio::{
    signal::unix::{self, SignalKind, signal},
    task::JoinHandle,
};

use super::{direct_port, ignored_settings, print, say, text::add_addresses};
use crate::{
    claim::{self, Claim},
    client::{Client, Ended, is_lock_free, stop_daemon, wait_for_end},
    cluster::{
        Cluster, DEFAULT_PORT,
        environment::Environment,
        listen::{self, ListenArgs},
        recovery,
        settings::Settings,
        stored, variables,
    },
    encryption, extensions,
    install::{self, Install},
    layout::Layout,
    protocol::{Request, answers::Started},
    restore, tokens,
};

/// Less free space than this is too little to begin with.
const MIN_FREE_BYTES: u64 = 1 << 30;
/// Where the console is served when SQL has its usual port.
const DEFAULT_CONSOLE_PORT: u16 = 55433;
/// How long the nodes of a killed daemon may take to end by themselves: a compute first gives its last WAL to the
/// safekeepers. Whatever they wait for may have died with the daemon, and each of them may be killed at any time.
const LEFTOVERS_PATIENCE: Duration = Duration::from_secs(10);
/// How long they may take to end at all.
const LEFTOVERS_TIMEOUT: Duration = Duration::from_secs(60);
/// How long ports may be taken that belong to the cluster.
const PORTS_PATIENCE: Duration = Duration::from_secs(2);
/// Where systems do not say from which port on everybody may listen.
const FIRST_OPEN_PORT: u16 = 1024;
/// What a shell says of a command that Ctrl-C has ended.
const INTERRUPTED: u8 = 130;
/// What else listens for Ctrl-C, such as the build of an extension, ends what it has started.
const LAST_WORDS: Duration = Duration::from_millis(300);
/// How long the daemon may take to listen.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `ogel up`.
#[derive(Clone, clap::Args)]
pub struct Args {
    /// SQL port on 127.0.0.1; 0 selects a free port for a new cluster [default: the cluster's current port, or 55432]
    #[arg(long, env = "OGEL_SQL_PORT", value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    listen: ListenArgs,
    /// Create keys and tokens, and require token authentication on the safekeepers and the pageserver
    #[arg(long, env = "OGEL_UP_AUTH")]
    auth: bool,
    /// PostgreSQL major version of a new cluster, used for main and as the default for new projects. To change it
    /// later, use `ogel upgrade` [default: OGEL_PG_VERSION, or the newest installed version]
    #[arg(long, value_name = "MAJOR")]
    pg_version: Option<PgMajor>,
    /// Start the cluster without starting a compute
    #[arg(long)]
    no_compute: bool,
    /// Set a PostgreSQL parameter persistently for all branches of the local project; can be repeated. NAME without a
    /// value restores the default
    #[arg(long = "pg-setting", value_name = "NAME=VALUE")]
    pg_settings: Vec<String>,
    /// Suspend branches other than main after this many seconds without a connection; 0 means never. The value is saved
    /// [default: 900]
    #[arg(long = "suspend-after", alias = "sleep-after", value_name = "SECONDS")]
    sleep_after: Option<u64>,
    /// Apply OGEL_REMOTE, OGEL_RETENTION_S and other storage settings from the environment, even if the cluster was
    /// created with different values
    #[arg(long)]
    accept_environment: bool,
    #[command(flatten)]
    follower: restore::follow::FollowArgs,
    /// Used internally by `ogel restore`
    #[arg(long, hide = true, requires = "no_compute")]
    restoring: bool,
}

/// Ctrl-C ends this command as long as this lives. Once it was listened for anywhere, the system does that no more.
struct EndsWhenInterrupted(JoinHandle<()>);

impl EndsWhenInterrupted {
    fn new() -> anyhow::Result<Self> {
        let mut interrupts = signal(SignalKind::interrupt())?;
        Ok(Self(ogel_service::task::spawn(async move {
            if interrupts.recv().await.is_some() {
                say("interrupted before the cluster was started; hint: start it with `ogel up`");
                tokio::time::sleep(LAST_WORDS).await;
                std::process::exit(INTERRUPTED.into());
            }
        })))
    }
}

impl Drop for EndsWhenInterrupted {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Starts the daemon when none runs, and asks it to bring everything up.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    start(layout, args, json, None).await
}

/// `listener` has recorded any Ctrl-C since a restart stopped the cluster.
async fn start(layout: &Layout, args: &Args, json: bool, listener: Option<unix::Signal>) -> anyhow::Result<ExitCode> {
    if !args.restoring {
        restore::refuse_unfinished(layout)?;
    }
    if layout.is_above() {
        say(&format!(
            "using the cluster in {}; hint: to create a separate cluster in this directory, run `ogel --dir ./.ogel \
             up`",
            layout.root().display()
        ));
    }
    args.follower.begin(layout, args.port).await?;
    let request = Request::Up { compute: !args.no_compute };
    // `ctrl_c()` would listen only from its first poll, which can follow the daemon's first message.
    let mut interrupts = listener.map_or_else(|| signal(SignalKind::interrupt()), Ok)?;
    let up: Started = loop {
        let (mut client, started) = {
            let _while_nothing_runs = EndsWhenInterrupted::new()?;
            reach_daemon(layout, args).await?
        };
        tokio::select! {
            answer = client.ask(&request, say) => match answer {
                // One that others had started was about to end: the next one is this command's own.
                Err(error) if started.is_none() && error.is::<Ended>() => {}
                answer => {
                    let up = answer?;
                    started.iter().try_for_each(|_| variables::save(layout))?;
                    break up;
                }
            },
            _ = interrupts.recv() => {
                // What this command began it also ends; a cluster that was running already stays as it is.
                if let Some(child) = &started {
                    say("interrupted: stopping the processes that were started; hint: run `ogel up` to resume");
                    kill(nix::unistd::Pid::from_raw(i32::try_from(child.id())?), Signal::SIGTERM)?;
                    wait_for_end(layout).await?;
                }
                return Ok(ExitCode::from(INTERRUPTED));
            }
        }
    };
    if !args.no_compute {
        ignored_settings::check_local(layout, "compute-main", &args.pg_settings)?;
    }
    let cluster = Cluster::load_existing(layout)?;
    if cluster.follows.is_none()
        && !args.restoring
        && let Err(error) = extensions::publish::send_pending(layout).await
    {
        say(&format!("warning: {error:#}"));
    }
    if !args.restoring {
        encryption::Saved::load(layout)?.warn_unless_confirmed();
    }
    if cluster.listen.is_set() && !args.no_compute && cluster.follows.is_none() {
        // This generates the password if there is none. It is not printed, because systemd would log it.
        direct_port::password(layout, cluster.branch("main")?).await?;
        say("all ports require a password; hint: print a complete connection string with `ogel url`");
    }
    let mut value = serde_json::to_value(&up)?;
    let (addresses, follows) = (add_addresses(&cluster, &mut value), cluster.follows);
    print(json, &value, |_| {
        if args.no_compute {
            return "the storage services are running; start a compute with `ogel compute start main`".into();
        }
        let url = up.main.map(|main| main.connection_string).unwrap_or_default();
        let (data, logs) = (up.data.display(), up.logs.display());
        let follows = follows.map_or(String::new(), |store| format!("follows: {store}, read-only\n"));
        format!("{url}\n\n{follows}{addresses}data: {data}\nlogs: {logs}")
    });
    Ok(ExitCode::SUCCESS)
}

/// `ogel restart`: what can be refused is refused while the cluster still runs, and one that does not start with new
/// settings gets the old ones back.
pub async fn restart(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let before = Cluster::load(layout)?;
    args.follower.check(layout, before.as_ref())?;
    if let Some(file) = &before {
        if !args.accept_environment {
            recovery::check_local_copy(layout, file, false)?;
        }
        let planned = plan(layout, &Install::find()?, before.clone(), args)?;
        args.listen.check(Some(file), Some(sql_port(&planned))).await?;
        encryption::plan(layout, &planned).await?;
        // A follower's shell has the credentials of the store that it reads.
        if planned.follows.is_none() {
            stored::check_credentials(layout, &planned.environment()).await.context("nothing was stopped")?;
        }
        let port = args.port.filter(|port| ![0, before.as_ref().map_or(0, sql_port)].contains(port));
        if port.is_some_and(|port| !ports::is_free(port)) {
            bail!("port {} of 127.0.0.1 is in use by another process; nothing was stopped", sql_port(&planned));
        }
    }
    let mut interrupts = signal(SignalKind::interrupt())?;
    {
        say("stopping the cluster");
        let mut stopping = pin!(stop_daemon(layout, false));
        tokio::select! {
            stopped = &mut stopping => { stopped?; }
            _ = interrupts.recv() => {
                say("interrupted: the cluster is stopping and will not be restarted (press Ctrl-C again to stop \
                     waiting); hint: start it with `ogel up`");
                tokio::select! {
                    stopped = stopping => { stopped?; }
                    _ = interrupts.recv() => {}
                }
                return Ok(ExitCode::from(INTERRUPTED));
            }
        }
    }
    let started = start(layout, args, json, Some(interrupts)).await;
    let (Err(error), Some(before)) = (&started, before) else { return started };
    let Some(mut cluster) = Cluster::load(layout)?
        .filter(|now| now.local.settings != before.local.settings && !before.local.branches.is_empty())
    else {
        return started;
    };
    say("the cluster could not start with the new settings; restoring the previous settings");
    stop_daemon(layout, true).await?;
    cluster.local.settings = before.local.settings;
    cluster.save_with_branches(layout, Import::Settings)?;
    let args = Args { port: None, pg_settings: Vec::new(), sleep_after: None, ..args.clone() };
    let _restored = run(layout, &args, json).await?;
    bail!("could not apply the new settings: {error:#}")
}

fn sql_port(cluster: &Cluster) -> u16 {
    cluster.branch("main").map_or(0, |main| main.sql_port)
}

/// The daemon that runs, or else a new one, which is returned too.
async fn reach_daemon(layout: &Layout, args: &Args) -> anyhow::Result<(Client, Option<Child>)> {
    if let Some(client) = Client::connect(layout).await? {
        check_running(layout, args)?;
        return Ok((client, None));
    }
    let claim = Claim::take(layout).await?;
    if let Some(client) = find_daemon(layout).await? {
        check_running(layout, args)?;
        return Ok((client, None));
    }
    prepare(layout, args).await?;
    let mut child = start_daemon(layout)?;
    let client = wait_for_daemon(layout, &mut child).await?;
    claim.keep();
    Ok((client, Some(child)))
}

/// Refuses what a cluster that runs already cannot take.
fn check_running(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let cluster = Cluster::load_existing(layout)?;
    recovery::check_local_copy(layout, &cluster, false)?;
    check_pg_version(&cluster, args)?;
    if args.auth && layout.token("admin").is_none() {
        bail!("cannot enable authentication while the cluster is running; hint: run `ogel restart --auth`");
    }
    if args.listen.applied_to(&cluster.listen) != cluster.listen {
        bail!(
            "cannot change --listen (OGEL_SQL_LISTEN) or --public-name (OGEL_PROXY) while the cluster is running; \
             hint: run `ogel restart {}`",
            args.listen.words().join(" ")
        );
    }
    let sleeps_otherwise = args.sleep_after.is_some_and(|after| cluster.sleep_after_s != Some(after));
    let settings = Settings(cluster.local.settings.clone());
    if args.accept_environment || sleeps_otherwise || settings.with(&args.pg_settings)? != settings {
        bail!(
            "cannot change settings while the cluster is running; hint: stop it with `ogel down`, then repeat the \
             command"
        );
    }
    let port = sql_port(&cluster);
    if let Some(other) = args.port.filter(|other| ![0, port].contains(other)) {
        bail!(
            "the cluster is already running on SQL port {port}; hint: to use port {other} (--port, or \
             OGEL_SQL_PORT), stop it with `ogel down`, then repeat the command"
        );
    }
    let shell = cluster.heeded(Environment::of_this_process()?);
    let saved = cluster.environment();
    let changed = saved.replaced_by(&shell).differences(&saved);
    if let Some(name) = ["OGEL_IMPORT_NETWORKS", "OGEL_KEEP_CACHE_S"].iter().find(|name| changed.contains(name)) {
        bail!("cannot change {name} while the cluster is running; hint: run `ogel restart` in this shell");
    }
    if shell.asks_for_passwords() && !cluster.environment().asks_for_passwords() && !cluster.listen.is_set() {
        say("OGEL_AUTH is read only at startup, so the running cluster may still accept connections without a \
             password; hint: run `ogel restart` in this shell");
    }
    if cluster.environment().with_second_store_of(&shell) != cluster.environment() {
        say("OGEL_SECOND_… is read only at startup, so the running cluster keeps its previous backup settings; hint: \
             run `ogel restart` in this shell");
    }
    if encryption::of_shell(layout)? != encryption::of_services(layout)
        || encryption::of_shell(layout)?.key.is_some() && encryption::Saved::load(layout)?.fingerprints.is_empty()
    {
        say(
            "the running cluster does not use the encryption settings of this shell; hint: run `ogel encryption enable`",
        );
    }
    cluster.check_environment(layout, &shell)
}

/// The daemon that another `ogel up` has started meanwhile. One that is about to end is waited for.
async fn find_daemon(layout: &Layout) -> anyhow::Result<Option<Client>> {
    let since = Instant::now();
    loop {
        if since.elapsed() > LEFTOVERS_TIMEOUT {
            bail!(
                "a cluster daemon holds the lock {} but does not accept connections; hint: see {}",
                layout.lock().display(),
                layout.log("ogel").display()
            );
        }
        if let Some(client) = Client::connect(layout).await? {
            return Ok(Some(client));
        }
        if is_lock_free(layout) {
            return Ok(None);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Checks what can be checked before anything is started, and makes the configuration of a new cluster. What refuses
/// comes first: then nothing has been written.
async fn prepare(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let install = Install::find()?;
    let root = layout.root();
    // An earlier control plane may still write the endpoint cache.
    wait_for_leftovers(layout).await?;
    recovery::restore_if_lost(layout).await?;
    let existing = Cluster::load(layout)?;
    existing.iter().try_for_each(|file| recovery::check_local_copy(layout, file, args.accept_environment))?;
    let is_new = existing.is_none();
    let cached = existing.as_ref().map(|cluster| cluster.local.clone());
    if is_new {
        claim::refuse_strangers(layout)?;
    }
    let free = disk_space::free_bytes(root)
        .with_context(|| format!("could not determine the free disk space of {}", root.display()))?;
    if free < MIN_FREE_BYTES {
        bail!(
            "only {} MiB are free for {}, but at least 1 GiB is required; hint: free disk space, or choose another \
             --dir",
            free >> 20,
            root.display()
        );
    }
    if nix::unistd::geteuid().is_root()
        && let Err(folder) = install::reachable_by_others(root)
    {
        bail!(
            "PostgreSQL cannot run as root, and its system user has no permission to access {}; hint: choose another \
             --dir, such as /var/lib/ogel",
            folder.display()
        );
    }
    let mut cluster = plan(layout, &install, existing.clone(), args)?;
    args.listen.check(existing.as_ref(), Some(sql_port(&cluster))).await?;
    let keys = encryption::plan(layout, &cluster).await?;
    if let Some(file) = &existing {
        recovery::check_stored_copy(layout, file, &cluster.environment(), args.accept_environment).await?;
        wait_for_ports(&cluster).await;
    }
    cluster.choose_console_port(DEFAULT_PORT, DEFAULT_CONSOLE_PORT)?;
    cluster.refresh_ports()?.iter().for_each(|moved| say(moved));
    let port = sql_port(&cluster);
    if !ports::is_free(port) {
        let command = if args.restoring { "restore URL" } else { "up" };
        bail!(
            "port {port} of 127.0.0.1 is in use by another process; hint: choose another with `ogel {command} --port N`"
        );
    }
    privacy::create_folder(&layout.logs(), Others::StayOut)
        .with_context(|| format!("could not create {}", layout.logs().display()))?;
    if args.auth || cluster.listen.is_set() {
        tokens::make_cluster_tokens(&layout.auth(), cluster.tenant)?;
    }
    if cluster.environment().asks_for_passwords() && layout.token("admin").is_none() {
        say("OGEL_AUTH protects only the SQL ports: other users of this machine can still read and change all data \
             through the storage services and the compute host; hint: enable their authentication with `ogel restart \
             --auth`");
    }
    extensions::renew(layout, &install, say).await?;
    let is_changed = cached.is_some_and(|cached| cached != cluster.local);
    cluster.save_with_branches(layout, if is_changed { Import::Settings } else { Import::Nothing })?;
    keys.save(layout)
}

/// The cluster as it will be started. Nothing is written, so that it can be asked while one runs.
fn plan(layout: &Layout, install: &Install, existing: Option<Cluster>, args: &Args) -> anyhow::Result<Cluster> {
    if let Some(port) = args.port.filter(|port| *port != 0 && *port < first_open_port()) {
        bail!(
            "PostgreSQL's system user cannot listen on privileged port {port}; hint: choose port {} or higher",
            first_open_port()
        );
    }
    let mut cluster = match existing {
        None => Cluster::generate(args.port.unwrap_or(DEFAULT_PORT))?,
        Some(mut cluster) => {
            cluster.use_sql_port(args.port)?;
            cluster
        }
    };
    if cluster.created {
        check_pg_version(&cluster, args)?;
    } else {
        cluster.set_pg_version(new_pg_version(install, args)?);
    }
    match cluster.branch("main") {
        Ok(main) => _ = install.postgres(main.pg_version)?,
        Err(lost) if !args.pg_settings.is_empty() || args.accept_environment => return Err(lost),
        Err(_) => say("rebuilding endpoints.json from the catalog: main keeps its port"),
    }
    cluster.start_with(layout, Environment::of_this_process()?, args.accept_environment)?;
    let before = Settings(cluster.local.settings.clone());
    let settings = before.with(&args.pg_settings)?;
    if cluster.follows.is_some() && (settings != before || args.sleep_after.is_some()) {
        bail!(
            "cannot change the settings of a follower, which loads them from each backup; hint: change them on the \
             original cluster, or start the follower with OGEL_PG_SETTINGS=\"NAME=VALUE …\""
        );
    }
    if settings != before {
        let mut own = install.clone();
        extensions::use_own_server(layout, &mut own);
        settings.check(&before, &own, cluster.pg_version())?;
        cluster.local.settings = settings.0;
    }
    cluster.listen = args.listen.applied_to(&cluster.listen);
    cluster.sleep_after_s = args.sleep_after.or(cluster.sleep_after_s);
    Ok(cluster)
}

/// The variable is a default for new clusters only, so a shell that has it still starts those of another version.
fn new_pg_version(install: &Install, args: &Args) -> anyhow::Result<PgMajor> {
    match (args.pg_version, std::env::var("OGEL_PG_VERSION").ok().filter(|text| !text.is_empty())) {
        (Some(version), _) => Ok(version),
        (None, Some(text)) => text.parse().map_err(|why| anyhow!("invalid value {text:?} for OGEL_PG_VERSION: {why}")),
        (None, None) => Ok(install.newest().major),
    }
}

/// Refuses another version than the one that `main` has.
fn check_pg_version(cluster: &Cluster, args: &Args) -> anyhow::Result<()> {
    let has = cluster.pg_version();
    let Some(wanted) = args.pg_version.filter(|wanted| *wanted != has && !cluster.local.branches.is_empty()) else {
        return Ok(());
    };
    let way = match wanted > has {
        true => format!("upgrade to {wanted} with `ogel upgrade main`"),
        false => format!("use another --dir for a cluster on {wanted} (`ogel upgrade` cannot downgrade)"),
    };
    bail!(
        "--pg-version applies only to a new cluster, and main already uses PostgreSQL {has}; hint: {way}, or create \
         an empty project with `ogel project create NAME --pg-version {wanted}`"
    )
}

fn first_open_port() -> u16 {
    let told = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    told.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(FIRST_OPEN_PORT)
}

/// The nodes of a daemon that was killed end by themselves, but not at once: until then they hold their ports and
/// folders.
async fn wait_for_leftovers(layout: &Layout) -> anyhow::Result<()> {
    let (since, mut said, mut killed) = (Instant::now(), false, false);
    loop {
        let left = tree::nodes_of(layout.root(), Layout::is_node);
        if left.is_empty() {
            return Ok(());
        }
        if since.elapsed() > LEFTOVERS_TIMEOUT {
            bail!(
                "processes of a previous daemon are still running in {}; hint: terminate them with `kill -9 {}`",
                layout.root().display(),
                left.join(" ")
            );
        }
        if !said {
            say("waiting for the processes of a previous daemon to exit");
            said = true;
        }
        if since.elapsed() > LEFTOVERS_PATIENCE {
            if !killed {
                say("killing the processes of a previous daemon, which did not exit; no committed data is lost");
                killed = true;
            }
            let roots = left.iter().filter_map(|pid| pid.parse().ok());
            tree::signal(&roots.flat_map(tree::descendants).collect::<Vec<_>>(), Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A Postgres outlives its supervisor by a moment, and holds the port of its branch. One that another program has is
/// not waited for long.
async fn wait_for_ports(cluster: &Cluster) {
    let since = Instant::now();
    let is_taken =
        || cluster.local.branches.iter().any(|branch| branch.sql_port != 0 && !ports::is_free(branch.sql_port));
    while since.elapsed() < PORTS_PATIENCE && is_taken() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn start_daemon(layout: &Layout) -> anyhow::Result<Child> {
    use std::os::unix::process::CommandExt;
    let path = layout.log("ogel");
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&path)
        .with_context(|| format!("could not write {}", path.display()))?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--dir").arg(layout.root()).arg("daemon").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command
        .envs(encryption::of_services(layout).variables().into_iter().filter_map(|(name, value)| Some((name, value?))));
    for name in listen::VARIABLES {
        command.env_remove(name);
    }
    // SAFETY: setsid is async-signal-safe and touches no memory; it takes the daemon out of this terminal.
    unsafe {
        command.pre_exec(|| {
            libc::setsid();
            Ok(())
        });
    }
    command.spawn().context("could not start the cluster daemon")
}

async fn wait_for_daemon(layout: &Layout, child: &mut Child) -> anyhow::Result<Client> {
    let since = Instant::now();
    loop {
        if let Some(client) = Client::connect(layout).await? {
            return Ok(client);
        }
        if let Some(status) = child.try_wait()? {
            // Another `ogel up` may have been quicker: then its daemon is ours.
            if let Some(client) = Client::connect(layout).await? {
                return Ok(client);
            }
            bail!("the cluster daemon exited ({status}): {}", log::last_line(&layout.log("ogel")));
        }
        if since.elapsed() > DAEMON_TIMEOUT {
            bail!(
                "the cluster daemon did not accept connections within {} s; hint: see {}",
                DAEMON_TIMEOUT.as_secs(),
                layout.log("ogel").display()
            );
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
