//! What a proxy asks the control plane: who may log in, to have a compute woken, and whether computes run.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use jiff::Timestamp;
use ogel_ids::TimelineId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Header of each request that a proxy hands on for somebody else, whatever that one has sent itself: who asks may be anywhere, so the control plane wants a
/// key of them also where it asks this machine for none. Its value is `proxy`.
pub const THROUGH: &str = "ogel-through";
/// The header in which a proxy reports the IP address of the client whose request it forwards.
pub const CLIENT_ADDRESS: &str = "ogel-client-address";

/// A login attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The requested compute; null if only the database name identifies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The database.
    pub database: String,
    /// The role.
    pub role: String,
}

/// The target of a login. The lookup resumes only computes that have their own listening socket.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Target {
    /// The compute.
    pub endpoint: String,
    /// Its project.
    pub project: String,
    /// Most clients of the project at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<u32>,
    /// Allowed client addresses; empty allows all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The role's password verifier; null if the role does not exist or has no password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verifier: Option<String>,
    /// Where there is no verifier: rounds of the hash in those of other roles of the branch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds: Option<u32>,
    /// Where it serves SQL, if it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Which timeline is served there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<TimelineId>,
    /// As in [`Awake`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_door: bool,
    /// Idle time after which a client's server connection may be released; null for never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_after_s: Option<u64>,
    /// As in [`Awake`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<Timestamp>,
}

/// `GET /v1/certificate` of a proxy
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
pub struct ProxyCertificate {
    /// Whether the certificate that clients see is self-signed.
    pub self_signed: bool,
}

/// `POST /ogel/v1/activity`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Activity {
    /// Computes with client activity since the last report.
    #[serde(default)]
    pub endpoints: BTreeSet<String>,
    /// That activity, by application.
    #[serde(default)]
    pub uses: Vec<Use>,
    /// Identifies the proxy's run; increases at each start.
    #[serde(default)]
    pub life: u64,
    /// Bytes that it has sent to clients since it was started, of computes for which that has changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sent_bytes: BTreeMap<String, u64>,
    /// The number of clients that now wait for a connection, by compute. It replaces the previous numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_clients: Option<BTreeMap<String, u32>>,
    /// Computes awaiting suspension that a replication stream has just released.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub released: BTreeSet<String>,
    /// The time that clients have waited in the proxy since the last report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<Waited>,
}

/// Clients that wait in a proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Waiter {
    /// Their compute.
    pub endpoint: String,
    /// They wait for its start, and not for a connection.
    pub is_wake: bool,
    /// Their database.
    pub database: String,
    /// Their role.
    pub role: String,
    /// Their `application_name`, where the proxy does not share connections between applications.
    pub application: String,
}

/// The waiting time of a group of clients.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Waited {
    /// The clients.
    pub waiter: Waiter,
    /// The sum of their waits.
    pub ms: u64,
    /// The part after the first two seconds of each wait.
    pub sustained_ms: u64,
}

/// Client activity on a compute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Use {
    /// The compute.
    pub endpoint: String,
    /// The clients' `application_name`.
    #[serde(default)]
    pub application: String,
    /// Number of client requests.
    pub statements: u32,
}

/// The response to [`Activity`].
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Noted {
    /// Computes that can be suspended once idle clients release their connections.
    #[serde(default)]
    pub sleepy: Vec<String>,
}

/// A secret shared by a compute and the proxies. It authenticates a proxy that restores a session which this compute,
/// or its predecessor, had accepted. See `compute-ext/session/session_ticket.c`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TicketSecret(pub String);

/// Never shown.
impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret(…)")
    }
}

/// A compute that runs.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Awake {
    /// Where it serves SQL.
    pub address: String,
    /// Which timeline: another compute may have the address by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<TimelineId>,
    /// Without a secret, every connection requires a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket_secret: Option<TicketSecret>,
    /// The address is a local listening socket, which requires a password only for connections from
    /// [`ASKED_FROM`](crate::doors::ASKED_FROM).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_door: bool,
    /// The last stop that was not clean, or emptied unlogged tables. Sessions do not continue across it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_loss: Option<Timestamp>,
}

impl Target {
    /// Where it was awake, once. For somebody who has just shown a password.
    pub fn take_place(&mut self) -> Option<Awake> {
        Some(Awake {
            address: self.address.take()?,
            timeline: self.timeline,
            ticket_secret: None,
            is_door: self.is_door,
            last_loss: self.last_loss,
        })
    }
}

/// `POST /ogel/v1/states`: the computes for which a proxy keeps state. The request neither resumes them nor counts as
/// activity.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct KnownStates {
    /// For each compute the [`EndpointState::tag`] that was told last; empty at first.
    pub endpoints: BTreeMap<String, String>,
}

/// The response to [`KnownStates`]. It comes as soon as a state is another one than the proxy knows, or empty after two
/// seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct States {
    /// Those that differ.
    pub endpoints: BTreeMap<String, EndpointState>,
}

/// Whether a compute runs, and where.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct EndpointState {
    /// Differs when anything else here does.
    pub tag: String,
    /// When it was resumed or suspended, in microseconds since 1970.
    pub since_us: i64,
    /// Where it is, if it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Awake>,
    /// It will be suspended once clients disconnect and maintenance ends. Never set for a local listening socket.
    #[serde(default)]
    pub is_sleepy: bool,
    /// It was deleted.
    #[serde(default)]
    pub is_gone: bool,
    /// The timeline of `place` goes on where this one has ended, with a newer PostgreSQL and the next term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgraded_from: Option<TimelineId>,
}

/// `POST /ogel/v1/pauses`: what a proxy knows of paused computes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct KnownPauses {
    /// As in [`Activity`].
    pub life: u64,
    /// For each compute that it knows to be paused, how many connections to it are still in use.
    pub servers: BTreeMap<String, u32>,
}

/// The response to [`KnownPauses`]. It comes as soon as other computes are paused than the proxy knows, within a moment
/// while it has connections to those, and else after 20 seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Pauses {
    /// Computes that are about to stop, or have, and whose clients shall wait between two transactions.
    pub endpoints: BTreeSet<String>,
}
