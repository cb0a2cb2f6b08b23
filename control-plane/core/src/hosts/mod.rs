//! The hosts, and the computes that they run. `fleet::placement` decides which compute runs on which host.

mod advice;
pub(crate) mod architectures;
pub mod bundles;
mod comparison;
mod direct_ports;
pub(crate) mod expiry;
pub(crate) mod extension_reports;
mod imports;
pub(crate) mod kept_caches;
mod listing;
pub(crate) mod log_purge;
mod moves;
mod paused_jobs;
pub mod poll;
pub(crate) mod power;
pub mod railway;
mod readers;
pub(crate) mod registry;
mod restarts;
mod server_log;
mod sessions;
mod slots;
mod upgrades;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use control_plane_catalog::{Store, problem::Problem};
use fleet::placement::{Health, Placement};
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    busy::Busy,
    catalog::{Authority, Catalog, Change, Changes},
    client::{http::Http, optional::Source},
    host::{
        ARCHITECTURE, Compute, ComputeSpec, ComputeState, Computes, CpuShare, DumpSize, FileCacheSize, HostState,
        KnownHost, Lag, OLDER_PAGESERVER, Settings, StopOptions, Stopped, Suspend, TICKET_SECRET, Used,
    },
    ignored_settings::IgnoredSetting,
    postgres::PgMajor,
    proxy::TicketSecret,
    suspension::LONGEST_TRANSFER,
    suspension::Loss,
};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::{
    auth::{Claims, Scope, TokenSource},
    http::{ApiError, ErrorCode},
};
use parking_lot::Mutex;
use serde::de::IgnoredAny;

pub use self::upgrades::LONGEST_UPGRADE;

/// A compute's token lives longer than the compute.
const TOKEN_S: i64 = 10 * 365 * 24 * 3600;
/// A host that takes longer to say what it runs counts as silent.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two probes of a host whose answer is awaited.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The time for reading a whole database.
const DUMP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// A request to the only host fails when that has not responded for this long.
const MAX_SILENCE: Duration = Duration::from_secs(90);

/// How long a compute waits for the machine that shall run it. Whoever asked for it waits no longer.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(85);
const MACHINE_INTERVAL: Duration = Duration::from_millis(100);

/// What a host has said of a replica counts for so long.
const LAG_IS_KNOWN_FOR: Duration = Duration::from_secs(30);
/// Code of the refusal of a host that cannot run replicas which follow, or whose pageserver cannot serve them.
pub const OLDER_HOST: &str = "OLDER_HOST";

pub struct Hosts {
    pub(crate) http: Http,
    pub bundles: bundles::Distributor,
    pub(crate) extension_reports: extension_reports::Reports,
    /// Has the CPU architecture of each project.
    pub(crate) catalog: OnceLock<Store>,
    /// What signs the computes' tokens, if the storage asks for any.
    signing_key: Option<PathBuf>,
    placement: Mutex<Placement>,
    first_poll: listing::FirstPoll,
    began: Instant,
    /// Machines for hosts are started when one is missing.
    can_be_started: AtomicBool,
    /// When somebody last wanted a host, and there was none.
    missing_at: Mutex<Option<Instant>>,
    /// The release of each major version of PostgreSQL, as the last host which has it has said.
    postgres: Mutex<BTreeMap<PgMajor, String>>,
    /// The host that has the doors of a local cluster.
    first: Option<String>,
    doors: Mutex<KnownDoors>,
    /// How far replicas were behind, and when their hosts said so.
    lags: Mutex<HashMap<String, (Lag, Instant)>>,
    /// By endpoint.
    running_settings: Mutex<BTreeMap<String, restarts::RunningSettings>>,
    /// The computes of each host, as it has last reported them.
    reported: Mutex<HashMap<String, Vec<Compute>>>,
    /// By endpoint.
    losses: Mutex<HashMap<String, Loss>>,
}

#[derive(Default)]
struct KnownDoors {
    /// The name of each compute, by the id of its endpoint.
    pub names: HashMap<String, String>,
    /// The change counter in the host's last report.
    pub change: u64,
}

/// What a compute serves.
#[derive(Debug, Clone)]
pub struct Serves {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub pg_version: PgMajor,
    /// It is a replica that replays the timeline's WAL.
    pub follows: bool,
    /// For a replica that prepares a move: the primary that gets its cache.
    pub warms_for: Option<String>,
    /// The page address of the tenant's pageserver; none where there is only one, which hosts know.
    pub pageserver: Option<String>,
}

fn path(id: &str, what: &str) -> String {
    format!("/v1/computes/{id}{what}")
}

fn expires() -> u64 {
    u64::try_from(Timestamp::now().as_second() + TOKEN_S).unwrap_or(u64::MAX)
}

impl Hosts {
    /// The hosts are shown `token` where nothing can be signed for them.
    pub fn new(addresses: &[String], signing_key: Option<PathBuf>, token: &TokenSource) -> anyhow::Result<Self> {
        let claims = Claims { scope: Scope::Host, tenant: None, timeline: None, exp: expires() };
        let own = signing_key.clone().map(|key| TokenSource::Signed(key, claims));
        let mut placement = Placement::default();
        addresses.iter().for_each(|address| placement.add(address, Duration::ZERO));
        Ok(Self {
            http: Http::new(own.as_ref().unwrap_or(token))?,
            signing_key,
            bundles: bundles::Distributor::default(),
            extension_reports: extension_reports::Reports::default(),
            catalog: OnceLock::new(),
            placement: Mutex::new(placement),
            first_poll: listing::FirstPoll::default(),
            began: Instant::now(),
            can_be_started: AtomicBool::new(false),
            missing_at: Mutex::default(),
            postgres: Mutex::default(),
            first: addresses.first().cloned(),
            doors: Mutex::default(),
            lags: Mutex::default(),
            running_settings: Mutex::default(),
            reported: Mutex::default(),
            losses: Mutex::default(),
        })
    }

    /// A client with the token that hosts require.
    pub fn http(&self) -> &Http {
        &self.http
    }

    /// The host of a compute, and a path there.
    pub fn place(&self, id: &str, what: &str) -> Result<(String, String), Problem> {
        let door = self.door_name(id).map(|name| path(&name, what));
        self.first.clone().zip(door).map_or_else(|| Ok((self.host_of(id)?, path(id, what))), Ok)
    }

    /// The host of a compute, as a source of optional data.
    pub fn source(&self, id: &str) -> Option<Source> {
        Some(self.source_at(&self.place(id, "").ok()?.0))
    }

    fn source_at(&self, host: &str) -> Source {
        Source::new("host", host.to_owned(), &self.http)
    }

    /// How far a replica is behind, as its host has said last.
    pub fn lag(&self, id: &str) -> Option<Lag> {
        self.lags.lock().get(id).filter(|(_, at)| at.elapsed() < LAG_IS_KNOWN_FOR).map(|(lag, _)| lag.clone())
    }

    /// The stored settings that each compute ignores, as last reported.
    pub fn ignored_settings(&self) -> Vec<(String, IgnoredSetting)> {
        let all = self.running_settings.lock();
        // The daemon reports those of the direct ports.
        let placed = all.iter().filter(|(id, _)| !self.is_door(id));
        placed.flat_map(|(id, settings)| settings.ignored.iter().map(|setting| (id.clone(), setting.clone()))).collect()
    }

    /// The release of this major version that hosts have.
    pub fn release(&self, version: PgMajor) -> Option<String> {
        self.postgres.lock().get(&version).cloned()
    }

    /// The major versions that a compute can have: all but those that each host has said it lacks.
    pub fn pg_versions(&self) -> BTreeSet<PgMajor> {
        let placement = self.placement.lock();
        PgMajor::ALL.into_iter().filter(|version| !placement.is_lacked_by_all(version.0)).collect()
    }

    /// Refuses a version that no host has.
    pub fn check_pg_version(&self, version: PgMajor) -> Result<(), Problem> {
        let there = self.pg_versions();
        match there.contains(&version) {
            true => Ok(()),
            false => Err(Problem::rule(format!(
                "no host has PostgreSQL {version}, only {}; hint: update the hosts, or add the version to their \
                 OGEL_PG_PREFIX (in a source checkout: `make build`, then `ogel restart`)",
                PgMajor::listed(there)
            ))),
        }
    }

    fn sign(&self, claims: Claims) -> Result<Option<String>, Problem> {
        self.signing_key
            .clone()
            .map_or(Ok(None), |key| TokenSource::Signed(key, claims).current())
            .map_err(Problem::internal)
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn add(&self, address: &str) {
        self.placement.lock().add(address, self.now());
    }

    pub fn remove(&self, address: &str) {
        self.placement.lock().remove(address);
        self.reported.lock().remove(address);
    }

    /// From now on a compute waits for a machine when there is none.
    pub fn wait_for_machines(&self) {
        self.can_be_started.store(true, Ordering::Relaxed);
    }

    /// Whether no host is registered, and none is started on demand.
    pub fn are_absent(&self) -> bool {
        !self.can_be_started.load(Ordering::Relaxed) && self.known().is_empty()
    }

    /// Whether somebody waits for a machine.
    pub fn is_one_missing(&self) -> bool {
        self.missing_at.lock().is_some_and(|at| at.elapsed() < 10 * MACHINE_INTERVAL)
    }

    /// Waits until a host answers, where machines are started for that.
    pub(crate) async fn until_there_is_one(&self, id: &str) {
        let began = Instant::now();
        while self.can_be_started.load(Ordering::Relaxed)
            && began.elapsed() < MACHINE_TIMEOUT
            && self.placement.lock().choose(id, self.now()).is_none()
        {
            *self.missing_at.lock() = Some(Instant::now());
            tokio::time::sleep(MACHINE_INTERVAL).await;
        }
    }

    /// Whether a compute's host has hardly any memory left.
    pub fn is_short(&self, id: &str) -> bool {
        self.placement.lock().is_short(id)
    }

    /// The hosts that nobody has heard of for long.
    pub fn gone(&self) -> Vec<String> {
        self.placement.lock().gone(self.now())
    }

    pub fn known(&self) -> Vec<KnownHost> {
        let placement = self.placement.lock();
        let known = placement.hosts(self.now()).into_iter().map(|(address, health)| {
            let state = match health {
                Health::Answers => HostState::Answers,
                Health::Silent => HostState::Silent,
                Health::Lost => HostState::Lost,
            };
            let pg_versions = placement.pg_versions(&address).iter().copied().map(PgMajor).collect();
            KnownHost { state, computes: placement.count(&address), pg_versions, address }
        });
        known.collect()
    }

    /// Has a compute run, and waits until clients can connect: on its host, unless that is lost. `sql_port` is the one
    /// that it had there. A life that begins has this number and secret; one that runs already keeps its own.
    pub async fn start(
        &self,
        id: &str,
        Serves { tenant, timeline, pg_version, follows, warms_for, pageserver }: Serves,
        sql_port: Option<u16>,
        settings: BTreeMap<String, String>,
        (life, secret): (u64, TicketSecret),
    ) -> Result<Compute, Problem> {
        let scope = if follows { Scope::Replica } else { Scope::Tenant };
        let token = self.sign(Claims { scope, tenant: Some(tenant), timeline: Some(timeline), exp: expires() })?;
        self.until_there_is_one(id).await;
        self.check_pg_version(pg_version)?;
        let (host, architecture) = self.choose_for_start(id, tenant, pg_version, follows).await?;
        let stays = {
            let placement = self.placement.lock();
            // On another host somebody else may have the port.
            placement.place(id) == Some(&host) || placement.hosts(self.now()).len() == 1
        };
        self.bundles.before_start(&self.http, &host).await;
        let sql_port = sql_port.filter(|_| stays);
        let spec =
            ComputeSpec { tenant, timeline, pg_version, token, sql_port, settings, follows, warms_for, pageserver };
        let path = path(id, &format!("?life={life}"));
        let mut headers = vec![(TICKET_SECRET, &*secret.0)];
        headers.extend(architecture.as_deref().map(|architecture| (ARCHITECTURE, architecture)));
        let http = self.http.within(LONGEST_TRANSFER);
        let compute: Compute = tokio::select! {
            started = http.put_with_headers(&host, &path, &spec, &headers) => started.map_err(|error| {
                if error.code == ErrorCode::HostLeaving {
                    self.placement.lock().note_leaving(&host);
                }
                not_started(&host, error)
            })?,
            () = self.until_lost(&host) => {
                return Err(Problem::not_now(format!("host {host} stopped responding; hint: try again to use another \
                     host")));
            }
        };
        self.placement.lock().note_started(id, &host, self.now());
        self.lags.lock().extend(lag_of(&compute));
        self.merge_loss(id, compute.last_loss);
        self.running_settings.lock().extend([restarts::RunningSettings::of(&compute)]);
        Ok(compute)
    }

    /// Has a writer make a checkpoint for a replica that will start on another host, if that is worth it. On one host,
    /// the host sees to that. Without it the start takes longer, so nothing fails here.
    pub async fn make_start_point(&self, writer: &str, replica: &str) {
        let Ok((host, path)) = self.place(writer, "/start_point") else { return };
        if self.host_of(replica).is_ok_and(|other| other != host) {
            // The host limits the wait according to the amount of WAL.
            let _it_may_be_older_or_busy = self.answer(&host, self.http.post::<IgnoredAny>(&host, &path, &())).await;
        }
    }

    /// Refuses PostgreSQL settings with which no compute would start. Where no host can tell, the start will.
    pub async fn check_settings(&self, settings: BTreeMap<String, String>, pg_version: PgMajor) -> Result<(), Problem> {
        let host = self.placement.lock().choose_with("", pg_version.0, self.now());
        let Some(host) = host.filter(|_| !settings.is_empty()) else { return Ok(()) };
        let settings = Settings { settings, pg_version };
        let checked = self.http.post::<Settings>(&host, "/v1/settings", &settings);
        match tokio::time::timeout(ANSWER_TIMEOUT, checked).await {
            Ok(Err(refused)) if refused.status == StatusCode::BAD_REQUEST => Err(refused.into()),
            _ => Ok(()),
        }
    }

    /// What a host answers. One that hangs keeps nobody waiting for long, if there is another one.
    async fn answer<T>(&self, host: &str, asked: impl Future<Output = Result<T, ApiError>>) -> Result<T, Problem> {
        tokio::select! {
            answer = asked => Ok(answer?),
            () = self.until_lost(host) => Err(Problem::not_now(format!("host {host} stopped responding; hint: try \
                 again"))),
        }
    }

    /// Returns when a host is lost. Some requests take their time, but a host that hangs is given up all the same, if
    /// there is another one, or after [`MAX_SILENCE`].
    async fn until_lost(&self, host: &str) {
        let mut heard_at = tokio::time::Instant::now();
        while heard_at.elapsed() < MAX_SILENCE {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if self.http.ready(host).await {
                self.placement.lock().note_heard(host);
                heard_at = tokio::time::Instant::now();
                continue;
            }
            let mut placement = self.placement.lock();
            placement.note_silent(host, self.now());
            if placement.is_lost(host, self.now()) && placement.hosts(self.now()).len() > 1 {
                return;
            }
        }
    }

    /// Stops a compute, if it runs, and tells what it has used. One on a lost host is stopped when that is back.
    pub async fn stop(&self, id: &str, StopOptions { keep_cache }: StopOptions) -> Result<Option<Used>, Problem> {
        let hosts = {
            let mut placement = self.placement.lock();
            if keep_cache {
                placement.note_suspending(id, self.now());
            }
            let own = placement.place(id).map(str::to_owned);
            let answering = |(host, health): (String, Health)| (health != Health::Lost).then_some(host);
            let all = placement.hosts(self.now()).into_iter().filter_map(answering);
            all.filter(|host| own.as_ref().is_none_or(|own| own == host)).collect::<Vec<_>>()
        };
        let id_path = path(id, &format!("?keep_cache={keep_cache}"));
        let http = self.http.within(LONGEST_TRANSFER);
        let stopped = join_all(hosts.iter().map(|host| self.answer(host, http.delete::<Stopped>(host, &id_path))));
        let stopped = stopped.await.into_iter().collect::<Result<Vec<_>, Problem>>()?;
        self.placement.lock().note_stopped(id, self.now());
        if stopped.iter().any(|stopped| stopped.is_lossy) {
            self.note_loss(id);
        }
        Ok(stopped.into_iter().find_map(|stopped| stopped.used))
    }

    /// Stops a compute unless it has a client, or would lose data.
    pub async fn suspend(&self, id: &str, request: &Suspend) -> Result<Stopped, Problem> {
        let (host, path) = self.place(id, "/suspend")?;
        self.placement.lock().note_suspending(id, self.now());
        match self.answer(&host, self.http.post::<Stopped>(&host, &path, request)).await {
            // Up to 0.4, a host cannot check and stop in one step.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {
                let stopped = self.clients(id).await? == 0;
                let used = if stopped { self.stop(id, StopOptions::default()).await? } else { None };
                Ok(Stopped { stopped, used, ..Stopped::default() })
            }
            Ok(done) if done.stopped => {
                self.placement.lock().note_stopped(id, self.now());
                self.merge_loss(id, done.last_loss);
                Ok(done)
            }
            kept => kept,
        }
    }

    /// Refuses what must not happen while a compute may take writes on a host that does not answer.
    pub fn check_reachable(&self, id: &str, shall_run: bool) -> Result<(), Problem> {
        match self.placement.lock().unreachable(id, shall_run, self.now()) {
            None => Ok(()),
            Some(host) => Err(Problem::not_now(format!(
                "compute {id} on unreachable host {host} may still accept writes, which this operation would lose; \
                 hint: try again when the host has recovered or the compute has moved; if the host is permanently \
                 lost, unregister it with `ogel api -X DELETE /ogel/v1/hosts/{host}`"
            ))),
        }
    }

    /// Refuses when a stop has not reached a compute's host. It follows [`Hosts::check_reachable`], which has judged
    /// the hosts that have never told what they run: after a takeover, the lost machine is one.
    pub fn check_stopped(&self, id: &str) -> Result<(), Problem> {
        let has_place = self.placement.lock().place(id).is_some();
        if has_place { self.check_reachable(id, false) } else { Ok(()) }
    }

    /// Asks hosts for their versions if none has told any yet, as before the first host poll.
    pub async fn learn_pg_versions(&self) {
        if !self.postgres.lock().is_empty() {
            return;
        }
        let hosts = self.placement.lock().hosts(self.now());
        join_all(hosts.iter().map(|(host, _)| async move {
            if let Ok(told) = self.http.within(ANSWER_TIMEOUT).get::<Computes>(host, "/v1/computes").await {
                self.note_releases(host, told.postgres, told.pg_versions);
            }
        }))
        .await;
    }

    /// An older host tells one release at most, and has 17.
    fn note_releases(&self, host: &str, only: Option<String>, mut releases: BTreeMap<PgMajor, String>) {
        if releases.is_empty() {
            releases.insert(PgMajor::V17, only.unwrap_or_default());
        }
        self.placement.lock().note_pg_versions(host, releases.keys().map(|version| version.0).collect());
        self.postgres.lock().extend(releases.into_iter().filter(|(_, release)| !release.is_empty()));
    }

    /// Whether a compute that was not seen runs nowhere, as far as anybody can tell.
    pub fn is_surely_down(&self, id: &str) -> bool {
        self.placement.lock().is_surely_down(id, self.now())
    }

    /// Whether the host that would run a compute is there.
    pub async fn can_start(&self, id: &str) -> bool {
        match self.host_of(id) {
            Ok(host) => self.http.ready(&host).await,
            Err(_) => false,
        }
    }

    fn host_of(&self, id: &str) -> Result<String, Problem> {
        let is_known = self.first_poll.has_ended() || self.is_located(id);
        self.placement.lock().choose(id, self.now()).filter(|_| is_known).ok_or_else(no_host)
    }

    /// Asks the host whether a compute without a direct port accepts connections.
    pub async fn is_running(&self, id: &str) -> Result<bool, Problem> {
        let Ok(host) = self.host_of(id) else { return Ok(false) };
        match self.answer(&host, self.http.get::<Compute>(&host, &path(id, ""))).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(false),
            answer => Ok(answer?.state == ComputeState::Running),
        }
    }

    /// How many clients are connected to a compute at this moment.
    pub async fn clients(&self, id: &str) -> Result<u32, Problem> {
        let (host, path) = self.place(id, "")?;
        Ok(self.answer(&host, self.http.get::<Compute>(&host, &path)).await?.clients)
    }

    /// Roles and databases of a compute that runs.
    pub async fn catalog(&self, id: &str) -> Result<Catalog, Problem> {
        self.catalog_with(id, None).await
    }

    /// As [`Self::catalog`], but if a role is named, the host may omit all other roles.
    pub async fn catalog_with(&self, id: &str, role: Option<&str>) -> Result<Catalog, Problem> {
        let query = ogel_api::catalog::CatalogQuery { role: role.map(str::to_owned) };
        let (host, path) = self.place(id, &format!("/catalog{query}"))?;
        self.answer(&host, self.http.get(&host, &path)).await
    }

    /// Changes roles and databases, and returns what there is then.
    pub async fn change_as(&self, authority: Authority, id: &str, changes: Vec<Change>) -> Result<Catalog, Problem> {
        let (host, path) = self.place(id, &format!("/catalog{}", authority.query()))?;
        let changes = Changes { changes };
        match self.answer(&host, self.http.post(&host, &path, &changes)).await {
            Err(problem) if problem.cause == ErrorCode::Unsupported => {
                let message = format!("host {host} runs a release that cannot make this change; hint: update the host");
                Err(Problem { cause: problem.cause, ..Problem::not_now(message) })
            }
            answer => answer,
        }
    }

    /// Sets a compute's file cache to a tier's size. Returns the size to which the compute has scaled it.
    pub async fn resize_cache(&self, id: &str, size_mb: u32) -> Result<u32, Problem> {
        let (host, size) = (self.host_of(id)?, FileCacheSize { size_mb });
        let scaled: FileCacheSize =
            self.answer(&host, self.http.put(&host, &path(id, "/file_cache?tier=true"), &size)).await?;
        Ok(scaled.size_mb)
    }

    /// Sets what a compute gets of busy processors, and tells what it has.
    pub async fn share_cpu(&self, id: &str, percent: u32) -> Result<u32, Problem> {
        let (host, share) = (self.host_of(id)?, CpuShare { percent });
        let has: CpuShare = self.answer(&host, self.http.put(&host, &path(id, "/cpu_share"), &share)).await?;
        Ok(has.percent)
    }

    /// What keeps a compute busy: at this moment with `is_fresh`, else up to some seconds ago.
    pub async fn busy(&self, id: &str, is_fresh: bool) -> Result<Busy, Problem> {
        let query: &[_] = if is_fresh { &[("fresh", "true")] } else { &[] };
        let (host, root) = self.place(id, "")?;
        match self.http.get_with_query(&host, &format!("{root}/busy"), query).await {
            // An older host has the compute's metrics only.
            Err(error) if error.status == StatusCode::NOT_FOUND => {
                Ok(Busy::from_metrics(&self.http.get_text(&host, &format!("{root}/metrics"), query).await?))
            }
            told => Ok(told?),
        }
    }

    /// The schema of a database.
    pub async fn schema(&self, id: &str, database: &str, owner: &str) -> Result<String, Problem> {
        let query = [("database", database), ("owner", owner)];
        let (host, path) = self.place(id, "/schema")?;
        Ok(self.http.get_text(&host, &path, &query).await?)
    }

    /// Has a database read to its end. Returns how many bytes of SQL would make it again.
    pub async fn dump_size(&self, id: &str, database: &str) -> Result<u64, Problem> {
        let (path, query) = (path(id, "/dump_size"), [("database", database)]);
        let size: DumpSize = self.http.within(DUMP_TIMEOUT).get_with_query(&self.host_of(id)?, &path, &query).await?;
        Ok(size.bytes)
    }
}

fn lag_of(compute: &Compute) -> Option<(String, (Lag, Instant))> {
    Some((compute.id.clone(), (compute.lag.clone()?, Instant::now())))
}

fn not_started(host: &str, error: ApiError) -> Problem {
    // Only released hosts lack these fields, and they name the field only in their message.
    let lacks = |field| error.code == ErrorCode::Unsupported && error.error.contains(&format!("field `{field}`"));
    let older =
        |what| Problem::not_now(format!("host {host} runs an older version that {what}; hint: update the host"));
    match error.code {
        ErrorCode::OlderPageserver => Problem { code: OLDER_HOST, ..Problem::not_now(OLDER_PAGESERVER) },
        _ if lacks("pg_version") => older("supports only PostgreSQL 17"),
        _ if lacks("pageserver") => older("supports only one pageserver"),
        _ if lacks("warms_for") => older("cannot prepare a move"),
        _ if lacks("follows") => Problem { code: OLDER_HOST, ..older("does not support streaming replicas") },
        _ => error.into(),
    }
}

fn no_host() -> Problem {
    Problem::not_now(
        "no compute host is responding; hint: check the hosts with `ogel api /ogel/v1/hosts`, or start one (see \
         `compute host --help`)",
    )
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Whoever looks after all hosts would wait for it, and leave its computes where they are.
    #[tokio::test]
    async fn a_host_that_hangs_is_given_up_by_those_who_have_asked_it() {
        // The system takes connections for it.
        let frozen = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let frozen = (frozen.local_addr().expect("bound").to_string(), frozen);
        let mut hosts = Hosts::new(&[frozen.0.clone(), "127.0.0.1:1".into()], None, &TokenSource::None).expect("made");
        hosts.began = Instant::now().checked_sub(Duration::from_secs(100)).expect("the machine runs for longer");
        hosts.placement.lock().note_answer(&frozen.0, 1, &["ep"], Duration::ZERO);
        hosts.placement.lock().note_silent(&frozen.0, Duration::ZERO);
        let asked = async |id: &str| hosts.answer(&frozen.0, hosts.http.get::<Compute>(&frozen.0, &path(id, ""))).await;
        let refused = tokio::time::timeout(Duration::from_secs(30), asked("ep")).await.expect("it is given up");
        assert!(refused.is_err_and(|problem| problem.message.contains("stopped responding")));
    }
}
