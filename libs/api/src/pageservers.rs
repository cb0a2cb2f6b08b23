//! The control plane's `/ogel/v1` for pageservers: which there are, and which one serves a project.
//!
//! | route | body | answer |
//! |---|---|---|
//! | `GET /pageservers` | | [`Pageservers`] |
//! | `POST /pageservers/N/drain` | | [`Pageserver`]: its projects move away, and it gets no new ones |
//! | `POST /pageservers/N/fill` | | [`Pageserver`]: it is not drained any more, and gets its share of the projects |
//! | `DELETE /pageservers/N` | | [`Pageserver`]: one that is gone for good is forgotten |
//! | `GET /projects/ID/pageserver` | | [`Served`] |
//! | `PUT /projects/ID/pageserver` | [`NewMove`] | [`Served`]: the move has begun |
//! | `PUT /projects/ID/secondary` | | [`Served`]: the project keeps a secondary pageserver |
//! | `DELETE /projects/ID/secondary` | | [`Served`]: it keeps none |

use std::fmt;

use jiff::Timestamp;
use ogel_ids::{NodeId, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of a pageserver, as seen by the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PageserverState {
    /// Healthy.
    Well,
    /// It does not respond the control plane, and keeps its projects.
    Silent,
    /// Hosts do not reach it either, so others serve its projects.
    Lost,
    /// Another pageserver has the same node id. No projects are assigned to it.
    Twin,
}

impl fmt::Display for PageserverState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Well => "well",
            Self::Silent => "silent",
            Self::Lost => "lost",
            Self::Twin => "twin",
        })
    }
}

/// A pageserver as its control plane sees it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Pageserver {
    /// Its `OGEL_NODE_ID`.
    pub number: NodeId,
    /// Where it has last answered HTTP: HOST:PORT.
    pub address: String,
    /// The current state.
    pub state: PageserverState,
    /// Its projects move away, and it gets no new ones.
    pub is_draining: bool,
    /// Projects move to it until it has its share.
    pub is_filling: bool,
    /// Number of projects that it serves, including soft-deleted ones.
    pub projects: u64,
    /// How many of them have a compute that runs.
    pub awake_projects: u64,
    /// Its last reported disk capacity.
    pub disk_bytes: u64,
    /// The part of that which its projects need.
    pub needed_bytes: u64,
    /// For how long it has not answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_s: Option<u64>,
    /// What is wrong with it, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// `GET /ogel/v1/pageservers`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Pageservers {
    /// By number.
    pub pageservers: Vec<Pageserver>,
    /// The moves that are in progress, then the last ones that have ended; the newest first.
    pub moves: Vec<Move>,
    /// One entry for each project that has the option of a secondary pageserver.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secondaries: Vec<Secondary>,
}

/// The state of a project's secondary pageserver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SecondaryState {
    /// Its first download is in progress.
    Warming,
    /// It has the project's live layers.
    Warm,
    /// It lags by more than a minute, its downloads fail, or it lacks disk space.
    Behind,
    /// There is none, or it does not respond.
    Unavailable,
}

impl fmt::Display for SecondaryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Warming => "warming",
            Self::Warm => "warm",
            Self::Behind => "behind",
            Self::Unavailable => "unavailable",
        })
    }
}

/// The pageserver that keeps a copy of a project's live layers, for a failover.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Secondary {
    /// The project's id.
    pub project_id: String,
    /// The project's name.
    pub project: String,
    /// Null while no pageserver is available.
    pub pageserver: Option<NodeId>,
    /// The current state.
    pub state: SecondaryState,
    /// It has the layers that the object store had this many seconds ago. Null while it reports nothing.
    pub lag_s: Option<u64>,
    /// Live layers on its disk.
    pub present_bytes: u64,
    /// Live layers that it lacks.
    pub missing_bytes: u64,
    /// Why its last attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What is wrong with it, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// The step that a move is at. Steps are ordered as they follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// The new pageserver fetches the layers that the old one has on its disk.
    Warm,
    /// The old one uploads what it has, and then nothing more.
    Pause,
    /// The new pageserver acquires ownership of the project.
    Claim,
    /// The new one ingests the WAL that the old one has.
    CatchUp,
    /// Computes get the new address.
    Tell,
    /// The old one closes the project.
    LetGo,
    /// The new one serves the project.
    Done,
    /// The move has ended early, and `error` says why.
    GivenUp,
}

impl MoveStep {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Warm => "warm",
            Self::Pause => "pause",
            Self::Claim => "claim",
            Self::CatchUp => "catch_up",
            Self::Tell => "tell",
            Self::LetGo => "let_go",
            Self::Done => "done",
            Self::GivenUp => "given_up",
        }
    }

    /// Whether no step follows.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::GivenUp)
    }
}

/// Why a project moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MoveReason {
    /// An operator requested the move.
    Asked,
    /// The old pageserver is drained.
    Drain,
    /// The new pageserver is filled.
    Fill,
    /// The old pageserver's disk is nearly full.
    Full,
    /// The old pageserver is lost.
    Lost,
}

impl MoveReason {
    /// Every reason.
    pub const ALL: [Self; 5] = [Self::Asked, Self::Drain, Self::Fill, Self::Full, Self::Lost];

    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Drain => "drain",
            Self::Fill => "fill",
            Self::Full => "full",
            Self::Lost => "lost",
        }
    }
}

/// A project on its way from one pageserver to another.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Move {
    /// The project's tenant.
    pub tenant: TenantId,
    /// The project's name, unless it is deleted or not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The old pageserver.
    pub from: NodeId,
    /// The new one.
    pub to: NodeId,
    /// The reason.
    pub reason: MoveReason,
    /// The current step.
    pub step: MoveStep,
    /// While it warms: what the new pageserver has yet to fetch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
    /// When it began.
    pub began_at: Timestamp,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Timestamp>,
    /// Why the step is being retried, or why the move was aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// `PUT /ogel/v1/projects/ID/pageserver`
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMove {
    /// The pageserver that shall serve the project.
    pub pageserver: NodeId,
}

/// `GET /ogel/v1/projects/ID/pageserver`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Served {
    /// The project's id.
    pub project_id: String,
    /// The pageserver that serves it.
    pub pageserver: NodeId,
    /// Its move that is in progress, else the last one since the control plane has started.
    #[serde(default, rename = "move", skip_serializing_if = "Option::is_none")]
    pub last_move: Option<Move>,
    /// Present if the project has the option of a secondary pageserver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary: Option<Secondary>,
}
