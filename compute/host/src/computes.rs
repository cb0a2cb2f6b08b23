//! The registry of a host's computes, with or without a direct port.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashMap, HashSet},
    fs,
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, anyhow, bail, ensure};
use compute::{exit_code, life::preflight::IN_USE};
use futures::future::join_all;
use ogel_api::{
    client::http::Http,
    host::{Compute, ComputeSpec, ComputeState, Lag, StopOptions, Stopped},
    ignored_settings::IgnoredSetting,
    postgres::PgMajor,
    proxy::TicketSecret,
};
use ogel_ids::{TenantId, TimelineId};
use ogel_process::{
    log,
    node::{Node, Phase, Spec},
    ports::{self, FreePorts},
    priority,
    tree::Processes,
};
use ogel_service::{
    auth::{Claims, Scope, SigningKey, TokenSource, sign},
    durable_file,
    handover::Handover,
    http::ApiError,
    privacy::{self, Others},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

use super::{
    bounds::Bounds,
    cache_budget::kept::CacheStore,
    clients::Clients,
    config::Config,
    counter::Counter,
    cpu_share::CpuShare,
    direct_port::{DirectPort, Ports},
    entry::Entry,
    extensions::{store::BundleStore, workers},
    folders::EndedFolders,
    imports::Imports,
    installations::{Installation, Installations},
    program::{STOP_TIMEOUT, own_program},
    readiness::{self, Readiness},
    server_log::{self, Archive},
    settings,
    socket::Socket,
    start_point,
    suspension::Suspensions,
    switch::{self, PageserverOrder},
    upgrades::Upgrades,
    users::Users,
};

/// For deleting the folders of computes when the host ends.
const TIDY_WITHIN: Duration = Duration::from_secs(3);
/// What the supervisor or the system says of a port that another program has.
const PORT_IS_TAKEN: [&str; 2] = [IN_USE, "Address already in use"];
/// For a replica to tell its lag.
const LAG_WITHIN: Duration = Duration::from_secs(1);
/// A replica that takes longer to start may wait for a checkpoint: the last one may lie before the history that is
/// kept.
const REPLICA_PATIENCE: Duration = Duration::from_secs(2);
/// So often another one is tried.
const PORT_TRIES: usize = 3;
/// The host's token lives as long as the host.
const TOKEN_S: u64 = 10 * 365 * 24 * 3600;
/// A supervisor that takes longer is stopped without its cache.
const KEEP_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What is new with each life of a compute.
#[derive(Debug)]
pub struct Life {
    /// Higher than all before; none: by the host's clock.
    pub number: Option<u64>,
    /// By which it knows proxies.
    pub ticket_secret: Option<TicketSecret>,
}

/// All of them.
pub struct Host {
    pub config: Config,
    /// Shows the host's token to the computes.
    pub http: Http,
    computes: Mutex<BTreeMap<String, Arc<Entry>>>,
    /// Starts and stops of one compute come one after the other.
    turns: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    pub clients: Clients,
    /// What computes run.
    pub installations: Installations,
    /// Some computes may get less of the processors than others.
    shares_cpu: bool,
    pub bounds: Bounds,
    pub upgrades: Upgrades,
    pub imports: Imports,
    pub bundles: BundleStore,
    users: Mutex<Users>,
    pub ended: Arc<EndedFolders>,
    pub kept_caches: CacheStore,
    pub server_logs: Archive,
    pub ports: Ports,
    pub handover: Handover,
    pub suspensions: Suspensions,
}

impl Host {
    /// The way into a compute's PostgreSQL.
    pub fn socket(&self, id: &str) -> Result<Socket, ApiError> {
        let socket = Socket::of(&self.folder(id), self.running(id)?.sql_port);
        socket.map_err(|error| ApiError::unavailable(format!("{error:#}"), "try again when the compute is running"))
    }

    /// The compute of this name, or the answer for whoever has asked for one that is not here.
    pub fn running(&self, id: &str) -> Result<Arc<Entry>, ApiError> {
        let unknown =
            || ApiError::not_found(format!("compute {id} is not running on this host"), "start it with a PUT request");
        self.find(id).filter(|entry| !entry.is_dormant()).ok_or_else(unknown)
    }

    /// With none yet.
    pub fn new(mut config: Config) -> anyhow::Result<Self> {
        let bundles = BundleStore::open(&mut config).context("could not prepare the added extensions")?;
        // Each tenant's PostgreSQL is a user of its own, who must reach its folder and nobody else's files.
        for (folder, others) in [("computes", Others::MayPass), ("tokens", Others::StayOut), ("logs", Others::StayOut)]
        {
            privacy::create_folder(&config.data_dir.join(folder), others)
                .with_context(|| format!("could not create directory {folder}"))?;
        }
        privacy::create_folder(&config.data_dir.join(crate::activity::DIRECTORY), Others::StayOut)
            .context("could not create the directory for the activity history")?;
        let (private, public) = SigningKey::generate();
        let key = config.data_dir.join("host.key");
        durable_file::replace_secret(&key, private.as_bytes()).context("could not write host.key")?;
        fs::write(config.data_dir.join("host.pub"), public).context("could not write host.pub")?;
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let claims = Claims { scope: Scope::Admin, tenant: None, timeline: None, exp: now_s + TOKEN_S };
        let http = Http::new(&TokenSource::Text(sign(&SigningKey::load(&key)?, &claims)))?;
        let (installations, shares_cpu) = (config.installations.clone(), priority::can_be_raised());
        let (computes, turns, clients) = Default::default();
        let bounds = Bounds::new(config.limits);
        let ended = EndedFolders::new(config.data_dir.join("ended"))
            .map(Arc::new)
            .context("could not delete the compute directories of a previous run")?;
        let upgrades = Upgrades::new(&config.data_dir);
        let imports = Imports::new(&config.data_dir).context("could not prepare the directory for imports")?;
        Ok(Self {
            kept_caches: CacheStore::new(&config, ended.clone())
                .context("could not prepare the directory for kept caches")?,
            server_logs: Archive::new(&config.data_dir, config.server_log_bytes)
                .context("could not prepare the directory for server logs")?,
            upgrades,
            imports,
            bundles,
            users: Mutex::default(),
            handover: Handover::default(),
            suspensions: Suspensions::new(&config.data_dir),
            ports: Ports::new(&config.data_dir),
            config,
            http,
            installations,
            computes,
            turns,
            clients,
            shares_cpu,
            bounds,
            ended,
        })
    }

    /// The major version of a compute that runs.
    pub fn pg_version(&self, id: &str) -> Result<PgMajor, ApiError> {
        Ok(self.running(id)?.spec.pg_version)
    }

    /// The PostgreSQL that such a compute runs.
    pub fn installation_of(&self, id: &str) -> Result<&Installation, ApiError> {
        self.installations.get(self.pg_version(id)?).map_err(|error| ApiError::internal(error, "report this as a bug"))
    }

    /// Data folder of a compute.
    pub fn folder(&self, id: &str) -> PathBuf {
        self.find(id)
            .map_or_else(|| self.config.data_dir.join("computes").join(id), |entry| entry.node.spec.data.clone())
    }

    /// One compute.
    pub fn find(&self, id: &str) -> Option<Arc<Entry>> {
        self.computes.lock().get(id).cloned()
    }

    /// All computes, including suspended ones that have a direct port.
    pub fn all(&self) -> Vec<Arc<Entry>> {
        self.computes.lock().values().cloned().collect()
    }

    /// All that have a process, with its number.
    pub fn counters(&self) -> Vec<(i32, Arc<Entry>)> {
        self.all().into_iter().filter_map(|entry| Some((entry.pid()?, entry))).collect()
    }

    /// What the process of each does.
    pub fn phases(&self) -> Vec<Phase> {
        self.all().iter().filter(|entry| !entry.is_dormant()).map(|entry| entry.phase()).collect()
    }

    /// Whether processors are shared out by the priority of processes: there are no control groups, and what is taken
    /// can be given back.
    pub fn shares_by_priority(&self) -> bool {
        self.shares_cpu && !self.bounds.has_groups()
    }

    /// Sets what a compute gets of busy processors, and tells what it has.
    pub async fn share_cpu(&self, entry: &Arc<Entry>, percent: u32) -> u32 {
        if self.bounds.share_cpu(&entry.node.spec.name, percent) {
            return percent;
        }
        if !self.shares_cpu {
            return priority::FULL_PERCENT;
        }
        entry.cpu_share.set(percent);
        let entry = entry.clone();
        let given = ogel_service::task::spawn_blocking(move || {
            entry.node.state().pid.map(|pid| entry.cpu_share.give(pid, &LazyCell::new(Processes::now)))
        });
        let _ended_meanwhile = given.await;
        percent
    }

    /// What all of them do. How many clients they have may be some seconds old.
    pub async fn list(&self, with_direct_ports: bool) -> Vec<Compute> {
        let mut all = self.all();
        all.retain(|entry| !entry.is_dormant());
        if all.is_empty() {
            return Vec::new();
        }
        let clients = self.clients.lately().await;
        let clients = |entry: &Entry| clients.get(&entry.sql_port).copied().unwrap_or_default();
        for port in all.iter().filter(|entry| clients(entry) > 0).filter_map(|entry| entry.direct.as_ref()) {
            port.note_client(Duration::ZERO);
        }
        all.retain(|entry| with_direct_ports || entry.direct.is_none());
        let max_age = readiness::max_age(all.len());
        join_all(all.iter().map(|entry| self.describe(entry, clients(entry), max_age))).await
    }

    /// What one of them does, and how many clients it has.
    pub async fn describe_one(&self, entry: &Entry) -> Compute {
        let clients = self.clients.now().await.get(&entry.sql_port).copied().unwrap_or_default();
        self.describe(entry, clients, Duration::ZERO).await
    }

    async fn ask_ready(&self, entry: &Entry, max_age: Duration) -> bool {
        let (Some(pid), now) = (entry.pid(), Instant::now()) else { return false };
        if entry.readiness.was_ready(pid, max_age, now) {
            return true;
        }
        let is_ready = self.http.ready(&entry.address()).await;
        entry.readiness.note(pid, is_ready, now);
        is_ready
    }

    async fn describe(&self, entry: &Entry, clients: u32, max_age: Duration) -> Compute {
        let process = entry.node.state();
        let is_ready = async { process.phase == Phase::Running && self.ask_ready(entry, max_age).await };
        let (is_ready, used) = tokio::join!(is_ready, switch::used(&self.http, entry));
        let state = match process.phase {
            _ if is_ready => ComputeState::Running,
            Phase::Running | Phase::Restarting | Phase::Frozen => ComputeState::Starting,
            Phase::Failed | Phase::Fenced | Phase::Stopped => ComputeState::Failed,
        };
        Compute {
            id: entry.id.clone(),
            tenant: entry.spec.tenant,
            timeline: entry.spec.timeline,
            state,
            sql_address: self.sql_address(entry),
            idle_ms: entry.direct.as_ref().map(DirectPort::idle_ms),
            clients,
            restarts: process.restarts,
            used: entry.counter.read(),
            error: (!is_ready).then(|| {
                let last = log::last_line(&entry.node.spec.log);
                last.strip_prefix(exit_code::LAST_WORDS).unwrap_or(&last).to_owned()
            }),
            lag: if is_ready && entry.spec.follows { self.lag(entry).await } else { None },
            failing_workers: if is_ready { workers::failing(&entry.node.spec.data) } else { Vec::new() },
            pageserver: used.pageserver,
            settings_digest: entry.direct.is_none().then(|| ogel_api::host::settings_digest(&entry.spec.settings)),
            is_reconfigured: entry.direct.as_ref().is_some_and(DirectPort::is_reconfigured),
            last_loss: self.suspensions.last_loss(&entry.id),
            ignored_settings: if is_ready { IgnoredSetting::read_all(&entry.node.spec.data) } else { Vec::new() },
        }
    }

    async fn lag(&self, entry: &Entry) -> Option<Lag> {
        #[derive(serde::Deserialize)]
        struct Status {
            lag: Option<Lag>,
        }
        self.http.within(LAG_WITHIN).get::<Status>(&entry.address(), "/v1/status").await.ok()?.lag
    }

    /// The way into the PostgreSQL that writes this branch, if it runs here.
    fn writer_of(&self, timeline: TimelineId) -> Option<Socket> {
        let writer = self.all().into_iter().find(|entry| entry.writes(timeline))?;
        self.socket(&writer.id).ok()
    }

    /// Shortens the start of a replica whose writer runs here. It starts without that, too.
    async fn make_start_point(&self, spec: &ComputeSpec, always: bool) {
        let Some(writer) = spec.follows.then(|| self.writer_of(spec.timeline)).flatten() else { return };
        if let Err(error) = start_point::make(&writer, always).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not run a checkpoint on the primary before starting a replica"
            );
        }
    }

    /// Fails when a compute would not start with these PostgreSQL settings.
    pub async fn check_settings(
        &self,
        installation: &Installation,
        wanted: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        let Installation { major, prefix, ext_dir, .. } = installation;
        // Where a build has them depends on the name of its folder.
        let own = ["lib", "lib/postgresql"].map(|folder| prefix.join(folder));
        let libraries = ext_dir.iter().chain(&own).map(PathBuf::as_path).collect();
        // Tenants get the first of them.
        let user = nix::unistd::geteuid().is_root().then_some(*self.config.run_uids.end());
        let memory_bytes = self.bounds.memory_bytes();
        let scratch = &self.config.data_dir;
        settings::check(&settings::Postgres { major: *major, prefix, libraries, user, memory_bytes, scratch }, wanted)
            .await
    }

    /// The TCP address of a compute's PostgreSQL.
    pub fn sql_address(&self, entry: &Entry) -> String {
        let host = self.config.sql_host.as_deref().filter(|_| entry.direct.is_none()).unwrap_or("127.0.0.1");
        let port = entry.sql_port;
        match host.parse() {
            Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
            _ => format!("{host}:{port}"),
        }
    }

    fn turn(&self, id: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.turns.lock().entry(id.to_owned()).or_default().clone()
    }

    /// Serializes the starts and stops of one compute.
    pub async fn lock(&self, id: &str) -> OwnedMutexGuard<()> {
        self.turn(id).lock_owned().await
    }

    /// Has a compute run as it is wanted, and answers when clients can connect. One that runs so already is left alone;
    /// `life` is for one that begins.
    pub async fn want(&self, id: &str, spec: ComputeSpec, life: &Life) -> anyhow::Result<Compute> {
        ensure!(
            self.find(id).is_none_or(|entry| entry.direct.is_none()),
            "{id} has a direct port; hint: use /v1/doors"
        );
        // Before its turn: an earlier request may be waiting for a start at a pageserver that is lost.
        if let (Some(address), Some(present)) = (&spec.pageserver, self.find(id))
            && present.spec.tenant == spec.tenant
        {
            switch::switch(&self.http, &present, address).await;
        }
        let _lock = self.lock(id).await;
        if !spec.pg_version.is_default() {
            return self.have_on_a_port(id, spec, life).await;
        }
        // Callers of earlier releases name no version, also for a timeline of a newer one. Its compute then says which.
        let guessed = match self.find(id) {
            Some(present) if present.spec.timeline == spec.timeline => present.spec.pg_version,
            Some(_) => spec.pg_version,
            None => self.installations.iter().map(|one| one.major).min().unwrap_or_default(),
        };
        let tried = self.have_on_a_port(id, ComputeSpec { pg_version: guessed, ..spec.clone() }, life).await;
        match tried.as_ref().err().and_then(|error| compute::config::branch_version_in(&format!("{error:#}"))) {
            Some(pg_version) => self.have_on_a_port(id, ComputeSpec { pg_version, ..spec }, life).await,
            None => tried,
        }
    }

    async fn have_on_a_port(&self, id: &str, spec: ComputeSpec, life: &Life) -> anyhow::Result<Compute> {
        for _ in 0..PORT_TRIES {
            match self.have(id, spec.clone(), life).await {
                // Between its choice and PostgreSQL's start another program has taken the port.
                Err(error) if spec.sql_port.is_none() && is_port_taken(&format!("{error:#}")) => {}
                done => return done,
            }
        }
        self.have(id, spec, life).await
    }

    async fn have(&self, id: &str, spec: ComputeSpec, life: &Life) -> anyhow::Result<Compute> {
        // Before a compute that runs is ended for it.
        self.installations.get(spec.pg_version)?;
        let present = self.find(id);
        // Another token is as good as the one that it has.
        let is_as_wanted = |entry: &Entry| {
            let (port, token) = (spec.sql_port.or(entry.spec.sql_port), entry.spec.token.clone());
            entry.spec == ComputeSpec { sql_port: port, token, pageserver: None, ..spec.clone() }
        };
        let entry = match present {
            Some(entry) if is_as_wanted(&entry) => entry,
            Some(entry) => {
                let keep_cache = entry.spec.timeline == spec.timeline;
                if keep_cache {
                    self.request_kept_cache(&entry).await;
                }
                self.end(id, StopOptions { keep_cache }).await?;
                self.add(id, spec, life, None)?
            }
            None => self.add(id, spec, life, None)?,
        };
        let runs = matches!(entry.node.state().phase, Phase::Running | Phase::Restarting);
        if !runs {
            self.make_start_point(&entry.spec, false).await;
        }
        let started = async {
            if !runs {
                self.launch(&entry).await?;
            }
            self.wait_until_ready(&entry).await.map_err(|error| {
                let reason = error.last_words.strip_prefix(exit_code::LAST_WORDS).unwrap_or(&error.last_words);
                anyhow!("the compute does not start: {reason}")
            })
        };
        let helped = async {
            tokio::time::sleep(REPLICA_PATIENCE).await;
            self.make_start_point(&entry.spec, true).await;
            std::future::pending().await
        };
        let ready = tokio::select! {
            ready = started => ready,
            never = helped => never,
        };
        if let Err(error) = ready {
            // Nobody is told of a compute that did not start: it must not start later. The next attempt can still use a
            // cache that this one has not adopted.
            self.end(id, StopOptions { keep_cache: true }).await?;
            return Err(error);
        }
        self.kept_caches.clear(&entry).context("could not delete an obsolete file cache")?;
        // Nobody is connected to one that has just started. To count takes long where others have thousands of
        // connections, and somebody waits.
        Ok(if runs { self.describe_one(&entry).await } else { self.describe(&entry, 0, Duration::ZERO).await })
    }

    /// Stops a compute and forgets it. Tells what it has used, if there was one.
    pub async fn stop(&self, id: &str, options: StopOptions) -> anyhow::Result<Stopped> {
        let turn = self.turn(id);
        // A replica may replay for a minute before it opens, and loses nothing when that is cut short.
        if let Some(opening) = self.find(id).filter(|entry| entry.spec.follows && turn.try_lock().is_err()) {
            opening.node.stop(false).await?;
        }
        let _one_at_a_time = turn.lock().await;
        if !options.keep_cache {
            self.kept_caches.delete(id).context("could not delete the kept file cache")?;
        } else if let Some(entry) = self.find(id).filter(|entry| entry.direct.is_none()) {
            self.request_kept_cache(&entry).await;
        }
        self.end(id, options).await
    }

    /// Begins a shutdown that saves the file cache, if this compute keeps one.
    pub async fn request_kept_cache(&self, entry: &Entry) {
        if entry.phase() == Phase::Running && self.kept_caches.directory(entry).is_some() {
            entry.measure().await;
            let (http, request) = (self.http.within(KEEP_REQUEST_TIMEOUT), json!({ "keep_cache": true }));
            let _a_signal_follows = http.post::<Value>(&entry.address(), "/v1/stop", &request).await;
        }
    }

    /// A compute with a direct port is removed only together with its port.
    pub(crate) async fn end(&self, id: &str, options: StopOptions) -> anyhow::Result<Stopped> {
        let Some(entry) = self.find(id).filter(|entry| entry.direct.is_none()) else {
            return Ok(Stopped::default());
        };
        entry.shut_down().await?;
        let is_lossy = entry.was_stop_lossy();
        self.discard(&entry).await?;
        let settled = if options.keep_cache { self.kept_caches.keep(&entry) } else { self.kept_caches.clear(&entry) };
        settled.context("could not delete the compute's file cache")?;
        self.forget(id);
        if let Some(primary) = entry.spec.warms_for.as_deref().filter(|primary| self.find(primary).is_none()) {
            self.kept_caches.pass_on(id, primary).context("could not pass the file cache to the primary")?;
        }
        Ok(Stopped { stopped: true, used: Some(entry.counter.read()), is_lossy, ..Stopped::default() })
    }

    /// Stops a compute and deletes its files. The caller holds its lock.
    pub async fn discard(&self, entry: &Entry) -> anyhow::Result<()> {
        entry.shut_down().await?;
        self.bounds.ended(&entry.id);
        // The name of a compute with a direct port can pass to another branch.
        if entry.direct.is_some() {
            self.suspensions.forget(&entry.id);
        } else if !entry.is_disposable() {
            server_log::retain(self, entry);
        }
        self.ended.take(&entry.node.spec.data).context("could not move the compute's directory for deletion")?;
        let _is_not_there = fs::remove_file(self.token_file(entry));
        let _the_next_of_its_name_tries_again = entry.pageserver.forget();
        Ok(())
    }

    /// Removes a discarded compute from the registry.
    pub fn forget(&self, id: &str) {
        self.computes.lock().remove(id);
    }

    /// Stops all at once, and deletes what they leave as far as that is done soon. The next host deletes the rest, and
    /// inherits the file caches.
    /// Returns those whose stop has lost something.
    pub async fn stop_all(&self) -> Vec<String> {
        let ids: Vec<String> = self.computes.lock().keys().cloned().collect();
        let stops = ids.iter().map(|id| async move {
            let holds_data = self.find(id).is_some_and(|entry| entry.pid().is_some() && !entry.is_disposable());
            let stopped = self.stop(id, StopOptions { keep_cache: true }).await;
            if holds_data && stopped.as_ref().is_ok_and(|stopped| stopped.is_lossy) {
                self.suspensions.record_loss(id, None);
            }
            stopped
        });
        let mut lossy = Vec::new();
        for (id, stopped) in ids.iter().zip(join_all(stops).await) {
            lossy.extend((!stopped.as_ref().is_ok_and(|stopped| !stopped.is_lossy)).then(|| id.clone()));
            if let Err(error) = stopped {
                tracing::error!(error = format!("{error:#}"), "could not stop a compute");
            }
        }
        let _the_next_host_goes_on = tokio::time::timeout(TIDY_WITHIN, self.ended.deleted()).await;
        lossy
    }

    /// Ends all without the shutdown that needs a quorum, and returns how many there were.
    pub async fn kill_all(&self) -> usize {
        let entries: Vec<_> = self.all().into_iter().filter(|entry| entry.direct.is_none()).collect();
        let _a_stop_follows = join_all(entries.iter().map(|entry| entry.node.kill(false))).await;
        self.stop_all().await;
        entries.len()
    }

    pub fn token_file(&self, entry: &Entry) -> PathBuf {
        match entry.direct {
            Some(_) => self.ports.directory.join(format!("auth/compute-{}.token", entry.spec.timeline)),
            None => self.config.data_dir.join("tokens").join(&entry.id),
        }
    }

    pub fn free_port(&self) -> anyhow::Result<u16> {
        FreePorts::besides(assigned_ports(&self.computes.lock())).take()
    }

    fn user_of(&self, tenant: TenantId, computes: &BTreeMap<String, Arc<Entry>>) -> anyhow::Result<u32> {
        let busy =
            computes.values().filter_map(|entry| entry.uid).chain(self.upgrades.users()).chain(self.imports.users());
        let busy = busy.collect();
        self.users
            .lock()
            .of(tenant, &busy, &self.config.run_uids)
            .context("no UID is available for another tenant; hint: widen the range in OGEL_RUN_UIDS (--run-uids)")
    }

    /// Gives `take` the system user of a tenant, which no compute of another gets meanwhile.
    pub fn with_user_of<T>(&self, tenant: TenantId, take: impl FnOnce(u32) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let computes = self.computes.lock();
        take(self.user_of(tenant, &computes)?)
    }

    /// Registers a compute, which [`Host::launch`] starts.
    pub fn add(
        &self,
        id: &str,
        spec: ComputeSpec,
        life: &Life,
        direct: Option<DirectPort>,
    ) -> anyhow::Result<Arc<Entry>> {
        let mut computes = self.computes.lock();
        let (root, data, uid, (sql_port, http_port)) = match direct.as_ref().map(DirectPort::wanted) {
            Some(port) => (&self.ports.directory, id.into(), None, (port.sql_port, port.http_port)),
            None => {
                // A second primary would fence the first, and be fenced in turn when that is restarted.
                match computes.values().find(|entry| !spec.follows && entry.writes(spec.timeline)).map(Arc::as_ref) {
                    Some(Entry { id, sql_port, direct: Some(_), .. }) => bail!(
                        "{id} already serves this branch on a direct port; hint: connect to port {sql_port} of \
                         127.0.0.1"
                    ),
                    Some(Entry { id, .. }) => {
                        bail!("compute {id} already serves this branch on this host; hint: stop it first")
                    }
                    None => {}
                }
                let ports = choose_ports(id, &spec, &assigned_ports(&computes))?;
                (&self.config.data_dir, format!("computes/{id}"), Some(self.user_of(spec.tenant, &computes)?), ports)
            }
        };
        let (name, data, log) = (id.to_owned(), root.join(data), root.join(format!("logs/{id}.log")));
        let (program, args, environment) = (own_program()?, Vec::new(), Vec::new());
        let file = self.config.data_dir.join("pageservers").join(id);
        let entry = Arc::new(Entry {
            id: id.to_owned(),
            pageserver: PageserverOrder::new(file, &self.config.pageserver, spec.pageserver.as_deref())?,
            spec: ComputeSpec { sql_port: Some(sql_port), pageserver: None, ..spec },
            direct,
            session_requests: Arc::default(),
            node: Node::spawn(Spec {
                name,
                program,
                args,
                environment,
                data,
                log,
                stop_timeout: STOP_TIMEOUT,
                http_port,
            }),
            sql_port,
            http_port: http_port.into(),
            uid,
            ticket_secret: life.ticket_secret.clone(),
            counter: Counter::new(life.number),
            cpu_share: CpuShare::default(),
            readiness: Readiness::default(),
        });
        self.kept_caches.hand_over(id);
        computes.insert(id.to_owned(), entry.clone());
        Ok(entry)
    }
}

/// Includes the ports on which nothing listens yet.
fn assigned_ports(computes: &BTreeMap<String, Arc<Entry>>) -> HashSet<u16> {
    computes.values().flat_map(|entry| [entry.sql_port, entry.http_port()]).collect()
}

/// Returns an SQL port and an HTTP port.
fn choose_ports(id: &str, spec: &ComputeSpec, chosen: &HashSet<u16>) -> anyhow::Result<(u16, u16)> {
    let mut free = FreePorts::besides(chosen.iter().copied());
    let sql_port = match spec.sql_port {
        // After a restart of the host, others have started first. Clients find a new address, and not none.
        Some(port) if chosen.contains(&port) => {
            let other = free.take()?;
            tracing::warn!(
                compute = id,
                port,
                other,
                "the compute's previous port is used by another compute; assigning a new port"
            );
            other
        }
        Some(port) if ports::is_served(port) => {
            bail!("port {port} of this compute is in use by another process; hint: stop that process")
        }
        Some(port) => port,
        None => free.take()?,
    };
    Ok((sql_port, free.take()?))
}

fn is_port_taken(error: &str) -> bool {
    PORT_IS_TAKEN.iter().any(|text| error.contains(text))
}
