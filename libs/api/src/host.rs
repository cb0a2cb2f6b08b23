//! Computes on a host (`compute host`): one is wanted by `PUT /v1/computes/ID`, and not any more by `DELETE`. A host
//! makes itself known to its control plane by `POST /ogel/v1/hosts`.
//!
//! With several pageservers a host gets these orders too. Each can be repeated; an older host answers 404.
//!
//! | request | body | answer |
//! |---|---|---|
//! | `PUT` [`pageserver_path`] | [`Switch`] | [`Switched`] |
//! | `PUT` [`SWITCH_PATH`] | [`SwitchMany`] | [`SwitchedMany`] |
//! | `POST` [`REACH_PATH`] | [`Reach`] | [`Reached`] |

use std::{collections::BTreeMap, time::Duration};

use ogel_ids::{TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    postgres::PgMajor,
    suspension::{Loss, Obstacle},
};

/// Header of `PUT /v1/computes/ID`: the [`TicketSecret`](crate::proxy::TicketSecret) for the life that begins. A
/// header, since hosts refuse fields that they do not know.
pub const TICKET_SECRET: &str = "ogel-ticket-secret";
/// Header of `PUT /v1/computes/ID`: the CPU architecture of the project's data. A host of another one refuses the
/// start.
pub const ARCHITECTURE: &str = "ogel-architecture";

/// Why a replica does not start. Control planes up to 0.4 look for these words in the host's response.
pub const OLDER_PAGESERVER: &str =
    "the pageserver is of an older version, which serves no replicas that follow: update it";

/// Where many computes of a host get another pageserver at once.
pub const SWITCH_PATH: &str = "/v1/pageservers/switch";
/// So long a host waits for a compute to use its new pageserver. Then it answers with the one that is still used.
pub const SWITCH_WITHIN: Duration = Duration::from_secs(2);
/// Where a host is asked which pageservers it reaches.
pub const REACH_PATH: &str = "/v1/pageservers/reach";
/// A pageserver that has not answered a host by then is not reached.
pub const REACH_WITHIN: Duration = Duration::from_secs(1);

/// Where one compute gets another pageserver.
pub fn pageserver_path(compute: &str) -> String {
    format!("/v1/computes/{compute}/pageserver")
}

/// The desired configuration of a compute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ComputeSpec {
    /// The owning tenant. Each tenant's computes run as a separate system user.
    pub tenant: TenantId,
    /// The branch that it serves.
    pub timeline: TimelineId,
    /// The major version of that timeline; 17 when it is omitted.
    #[serde(default, skip_serializing_if = "PgMajor::is_default")]
    pub pg_version: PgMajor,
    /// The token with which it authenticates to the safekeepers and the pageserver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Where it listens; any free port when that is omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql_port: Option<u16>,
    /// PostgreSQL settings.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Whether it is a read replica, which replays the primary's WAL. A branch can have any number of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// For a replica that prepares a move: the primary compute that gets its file cache when it stops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warms_for: Option<String>,
    /// Where it reads pages: HOST:PORT. A compute that runs or starts switches to it, without a restart. When it is
    /// omitted, a new compute gets the host's own setting, and one that is there keeps what it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pageserver: Option<String>,
}

/// The value of [`Compute::settings_digest`].
#[cfg(feature = "client")]
pub fn settings_digest(settings: &BTreeMap<String, String>) -> String {
    let text = serde_json::to_vec(settings).expect("strings are valid JSON");
    hex::encode(&ring::digest::digest(&ring::digest::SHA256, &text).as_ref()[..8])
}

/// The state of a compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ComputeState {
    /// Clients can connect.
    Running,
    /// Starting or restarting.
    Starting,
    /// It was fenced by another compute, or its settings were rejected.
    Failed,
}

/// The status of a compute.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Compute {
    /// Its name on the host.
    pub id: String,
    /// The owning tenant.
    pub tenant: TenantId,
    /// The branch that it serves.
    pub timeline: TimelineId,
    /// The current state.
    pub state: ComputeState,
    /// Where SQL is served.
    pub sql_address: String,
    /// Clients that are connected.
    #[serde(default)]
    pub clients: u32,
    /// Only with a direct port: milliseconds since the host last saw a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_ms: Option<u64>,
    /// How often it was restarted because it had died.
    pub restarts: u32,
    /// What it has used since it was started.
    #[serde(default)]
    pub used: Used,
    /// Why it does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Of a replica that runs: how far it is behind its branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<Lag>,
    /// The pageserver in use, or the one for the next start. Null if the compute is unreachable or the host does not
    /// report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pageserver: Option<String>,
    /// The stored settings that the running compute ignores, because it cannot start with them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_settings: Vec<crate::ignored_settings::IgnoredSetting>,
    /// The background workers of extensions that keep exiting with an error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_workers: Vec<String>,
    /// Identifies the settings with which it was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_digest: Option<String>,
    /// Only with a direct port: its settings have changed since it was started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reconfigured: bool,
    /// Its last shutdown on this host that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<Loss>,
}

/// `POST /v1/computes/ID/suspend`: stops a compute unless it has a client, or would lose data.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Suspend {
    /// A compute with a direct port also keeps running if a client has connected within this many seconds.
    pub idle_s: u64,
    /// The reason that a direct port reports afterwards.
    pub because: String,
}

/// The query of `DELETE /v1/computes/ID`.
#[derive(Debug, Clone, Copy, Default, Deserialize, ToSchema)]
pub struct StopOptions {
    /// Keep the file cache for the next start, as a suspension does.
    #[serde(default)]
    pub keep_cache: bool,
}

/// The extensions that have been created in a compute's databases.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UsedExtensions {
    /// In the order of the databases.
    pub extensions: Vec<UsedExtension>,
}

/// An extension in one database.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UsedExtension {
    /// As in `CREATE EXTENSION`.
    pub name: String,
    /// The database's name.
    pub database: String,
}

/// Where a host lists its [`KeptCaches`].
pub const KEPT_CACHES_PATH: &str = "/v1/kept_caches";

/// The file caches that a host keeps for suspended computes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KeptCaches {
    /// By name.
    pub caches: Vec<KeptCache>,
}

/// The file cache of a suspended compute.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KeptCache {
    /// The compute's name.
    pub id: String,
    /// The timeline whose pages it holds.
    pub timeline: TimelineId,
    /// The disk space that it occupies.
    pub size_mb: u64,
    /// The time since the suspension.
    pub age_ms: u64,
}

/// The result of a stop or a suspension.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Stopped {
    /// For a stop, whether the compute existed. For a suspension, whether it is no longer running.
    pub stopped: bool,
    /// Total resource usage of the compute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<Used>,
    /// Its shutdown checkpoint did not reach the quorum, or its unlogged tables were not saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lossy: bool,
    /// Why a compute without clients was not suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// Its last idle suspension on this host that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<Loss>,
}

/// A compute that runs or starts shall read from this pageserver, also after its restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Switch {
    /// HOST:PORT of its page service.
    pub pageserver: String,
}

/// The result of a pageserver switch, which is complete when `pageserver` is the requested one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Switched {
    /// The pageserver in use; null if the compute is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pageserver: Option<String>,
    /// Why the switch is not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Many switches, which the host makes at the same time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchMany {
    /// HOST:PORT of a page service, by the name of the compute.
    pub computes: BTreeMap<String, String>,
}

/// The results of several pageserver switches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SwitchedMany {
    /// By name. A compute that is not on this host is omitted.
    pub computes: BTreeMap<String, Switched>,
}

/// Which of these pageservers does the host reach? It tries all at the same time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reach {
    /// HOST:PORT of their page services; at most 256.
    pub pageservers: Vec<String>,
}

/// The pageservers that responded to the host. Accepting a connection does not count as a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Reached {
    /// With the spelling and order of the request.
    pub pageservers: Vec<String>,
}

/// How far a replica is behind its branch.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Lag {
    /// Of WAL that is committed and not replayed.
    pub bytes: u64,
    /// Age of the oldest commit that is not replayed; 0 when there is none, however long ago the last one was.
    pub seconds: f64,
    /// The query that replay waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,
}

/// Running totals of a compute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Used {
    /// Identifies the run; changes at each start.
    pub life: u64,
    /// Seconds in which it has run.
    pub awake_s: u64,
    /// CPU time.
    pub cpu_ms: u64,
    /// Memory, times seconds.
    pub memory_mib_s: u64,
}

/// All computes of a host.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Computes {
    /// By name.
    pub computes: Vec<Compute>,
    /// Memory available for more computes.
    #[serde(default)]
    pub available_bytes: u64,
    /// How many more processes and threads its control groups allow. A host without such a limit reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available_processes: Option<u64>,
    /// The release of its oldest PostgreSQL, such as `17.11`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<String>,
    /// The release of each major version that it has. An older host tells none, and has 17.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub pg_versions: BTreeMap<PgMajor, String>,
    /// The host is shutting down, and accepts no further computes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The last failed idle suspension of each compute, by name. It includes computes that are not running.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub losses: BTreeMap<String, Loss>,
    /// The host's distribution and architecture, such as `debian-12-x86_64`. An older host reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// The installed extensions that lack security fixes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_extensions: Vec<crate::extensions::OutdatedExtension>,
}

/// `PUT /v1/computes/ID/file_cache`: pages that a compute keeps on its host's disk.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FileCacheSize {
    /// 0 turns it off.
    pub size_mb: u32,
}

/// The query of a request with a [`FileCacheSize`].
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
pub struct FileCacheQuery {
    /// The size is a tier's. The compute scales it for its database and host, and returns the result.
    #[serde(default)]
    pub tier: bool,
}

/// `PUT /v1/computes/ID/cpu_share`: a compute's CPU share under contention. The response has the effective share, which
/// stays at 100 if the host lacks the privilege to raise it again.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CpuShare {
    /// Percentage of a full share: 1 to 100.
    #[schema(minimum = 1, maximum = 100)]
    pub percent: u32,
}

/// `POST /v1/settings`: whether a compute would start with these PostgreSQL settings. The response is the same; a
/// refusal says what is wrong.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// By name.
    pub settings: BTreeMap<String, String>,
    /// The major version that is asked; 17 when it is omitted.
    #[serde(default, skip_serializing_if = "PgMajor::is_default")]
    pub pg_version: PgMajor,
}

/// `GET /v1/computes/ID/dump_size`: a database was read to its end.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct DumpSize {
    /// Size of the SQL dump.
    pub bytes: u64,
}

/// The registration of a host.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewHost {
    /// Address of the host's API: HOST:PORT.
    pub address: String,
    /// The host is shutting down and has stopped its computes, so they can start elsewhere immediately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves: bool,
    /// The computes whose stop was not clean, or has emptied unlogged tables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lossy: Vec<String>,
}

/// The state of a host, as seen by the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HostState {
    /// It runs computes.
    Answers,
    /// It is not responding; its computes have not been moved.
    Silent,
    /// Its computes run elsewhere.
    Lost,
}

/// A host as its control plane sees it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KnownHost {
    /// Address of the host's API.
    pub address: String,
    /// The current state.
    pub state: HostState,
    /// How many computes it runs.
    pub computes: usize,
    /// The major versions of PostgreSQL that it has; none before it has answered.
    #[serde(default)]
    pub pg_versions: Vec<PgMajor>,
}

/// All hosts of a control plane.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KnownHosts {
    /// By address.
    pub hosts: Vec<KnownHost>,
}
