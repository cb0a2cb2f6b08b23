//! Branches of a machine's own, and the ports where their clients connect: `/v1/doors` of a host that has such branches (`compute host --own`).

use std::{collections::BTreeMap, fs, io, net::Ipv4Addr, path::Path};

use jiff::Timestamp;
use ogel_ids::TimelineId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    postgres::PgMajor,
    process::{Phase, State},
};

/// Whoever connects to a door from this address is asked for a password, unlike all others. A proxy does: its clients come from anywhere, and
/// PostgreSQL has the last word on them.
pub const ASKED_FROM: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// A proxy's feed of notifications comes to a door from this address, and does not keep it awake.
pub const FEEDS_FROM: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

/// `PUT /v1/doors`: the complete set of listening sockets. Others are closed, and their computes and directories
/// removed.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WantedDoors {
    /// By the name of the compute, which is also its directory's: `compute-main`.
    pub doors: BTreeMap<String, WantedDoor>,
}

/// A branch that can be connected to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WantedDoor {
    /// Its name, for people.
    pub branch: String,
    /// Its WAL history.
    pub timeline: TimelineId,
    /// The major version of that timeline; 17 when it is omitted.
    #[serde(default, skip_serializing_if = "PgMajor::is_default")]
    pub pg_version: PgMajor,
    /// Where its clients connect, on loopback.
    pub sql_port: u16,
    /// Where its supervisor serves HTTP. A compute that finds another program there gets another port.
    pub http_port: u16,
    /// PostgreSQL settings, as NAME=VALUE; of several with one name the last counts. They are in force from the next start on.
    #[serde(default)]
    pub settings: Vec<String>,
    /// The idle time that `sleep-if-idle` requires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleeps_after_s: Option<u64>,
    /// Nothing starts its compute, and its clients wait: the branch is being reset or upgraded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// The catalog was rolled back, so the compute is stopped and its clients receive an error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rolled_back: bool,
}

/// All listening sockets of the host.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Doors {
    /// Change counter. A request with `?after=` returns when the counter differs, or after 20 seconds.
    pub change: u64,
    /// Whether the host has read or received its set of listening sockets.
    pub is_told: bool,
    /// By the name of the compute.
    pub doors: BTreeMap<String, Door>,
    /// Recent automatic events, oldest first.
    pub events: Vec<Event>,
}

/// An event that no request caused.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The change counter at the event.
    pub change: u64,
    /// Description of the event.
    pub text: String,
}

/// The state of a branch's compute.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Door {
    /// Its process.
    pub process: State,
    /// Where its supervisor serves HTTP.
    pub http_port: u16,
    /// Whether the compute should be running, also after a restart of its host.
    pub is_awake: bool,
    /// Whether a connection resumes the compute. Otherwise clients receive an error.
    pub wakes: bool,
    /// Why the compute is running or suspended, if known.
    pub reason: Option<Reason>,
    /// Milliseconds since the host last saw a client.
    #[serde(default)]
    pub idle_ms: u64,
}

impl Door {
    /// Why the compute is running or not. If nothing has happened to it, that has been so since `began`.
    pub fn explain(&self, began: Timestamp) -> Reason {
        let unused = || Reason { text: "no client has connected since the cluster was started".into(), since: began };
        let reason = self.reason.clone().unwrap_or_else(unused);
        match self.process.last_words.as_ref().filter(|_| self.process.phase == Phase::Failed) {
            Some(words) => Reason { text: format!("the compute exited: {words}"), ..reason },
            None => reason,
        }
    }
}

/// The reason for a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Reason {
    /// The end of a sentence that begins with "because".
    pub text: String,
    /// Since when.
    pub since: Timestamp,
}

/// `PUT /v1/doors/ID`: applies an action to a compute and waits for it to complete.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DoorOrder {
    /// Description of the event.
    pub action: DoorAction,
    /// Why: the end of a sentence that begins with "because".
    pub because: String,
}

/// What can be done to a compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DoorAction {
    /// Start or unfreeze the compute. Returns when it accepts connections.
    Start,
    /// Shut down cleanly. Connections are refused until the compute is started.
    Stop,
    /// Shut down cleanly. The next connection resumes the compute.
    Sleep,
    /// The same, unless a client was connected within `sleeps_after_s`.
    SleepIfIdle,
    /// As `sleep`, but only if the settings have changed since the compute was started.
    SleepIfReconfigured,
    /// Kill all its processes. Connections are refused until the compute is started.
    Kill,
    /// Kill the compute and delete its directory.
    Forget,
    /// Freeze its supervisor. PostgreSQL continues.
    Freeze,
    /// Shut down cleanly, and queue clients until the next `PUT /v1/doors`.
    Hold,
}

/// What its compute does, as somebody wants it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Does {
    /// It runs.
    Run,
    /// Whoever connects wakes it.
    Sleep,
    /// Clients are told that this was done to it.
    Refuse(String),
}

/// `doors.json` in the cluster directory: what each compute does and why, for the host that starts next.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunStates(pub BTreeMap<String, (Does, Option<Reason>)>);

impl RunStates {
    /// The file's name.
    pub const FILE: &str = "doors.json";

    /// If the file is missing or corrupt, all computes are suspended.
    pub fn read(directory: &Path) -> Self {
        let bytes = fs::read(directory.join(Self::FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Replaces the file atomically. It is not flushed, so that a resume does not wait for the disk.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let partial = directory.join(Self::FILE).with_extension("json.partial");
        fs::write(&partial, serde_json::to_vec_pretty(self)?)?;
        fs::rename(partial, directory.join(Self::FILE))
    }
}
