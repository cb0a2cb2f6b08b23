//! What prevents a shutdown because it would lose data, and what a failed shutdown may have lost.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A loss is shown for this long.
const LOSS_SHOWN_FOR: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The file in a host's data directory with the last [`Loss`] of each compute.
pub const LOSSES_FILE: &str = "losses.json";
/// The limit for a start or a stop that is making progress. Both take time in proportion to the unlogged tables.
pub const LONGEST_TRANSFER: Duration = Duration::from_hours(6);

/// The query of a request that stops a compute.
#[derive(Debug, Clone, Copy, Default, Deserialize, ToSchema)]
pub struct AcceptLoss {
    /// Stop the compute even if that empties its unlogged tables.
    #[serde(default)]
    pub accept_loss: bool,
}

/// The path of a compute's [`Assessment`] on its host.
pub fn assessment_path(id: &str) -> String {
    format!("/v1/computes/{id}/suspension")
}

/// Whether a compute could save its state if it were shut down now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Assessment {
    /// What prevents an idle suspension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// Why a requested stop could not save the unlogged tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_obstacle: Option<Obstacle>,
    /// The size of its unlogged tables and their indexes, if that was measured.
    pub unlogged_bytes: u64,
}

impl Assessment {
    /// What a requested stop would lose.
    pub fn stop_warning(&self) -> Option<String> {
        Some(format!("a stop empties the unlogged tables, because {}", self.stop_obstacle.as_ref()?.because))
    }

    /// The decision for every requested stop or restart (H19). Returns the loss that the user has accepted, or else
    /// the refusal.
    pub fn permit_stop(&self, compute: &str, accept_loss: bool) -> Result<Option<String>, String> {
        match self.stop_warning() {
            Some(warning) if !accept_loss => Err(format!(
                "cannot stop or restart compute {compute}: {warning}; hint: correct that and try again, or accept the \
                 loss with --accept-loss of `ogel compute stop` or `ogel compute restart` (?accept_loss=true)"
            )),
            warning => Ok(warning),
        }
    }
}

/// A condition under which a shutdown would lose data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Obstacle {
    /// The code of the condition.
    pub kind: ObstacleKind,
    /// The condition, as a clause that follows "because".
    pub because: String,
}

/// The code of an obstacle to a suspension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObstacleKind {
    /// No quorum of safekeepers acknowledges the compute's WAL.
    Quorum,
    /// The WAL of the shutdown does not fit on the host's disk.
    DiskSpace,
    /// The unlogged tables exceed `ogel.unlogged_save_limit`.
    UnloggedTables,
    /// Only the text describes the obstacle.
    #[serde(other)]
    Other,
}

impl Obstacle {
    /// Unlogged tables of this size exceed the limit.
    pub fn unlogged_tables(size_mb: u64) -> Self {
        let because = format!("its unlogged tables ({size_mb} MB) exceed ogel.unlogged_save_limit");
        Self { kind: ObstacleKind::UnloggedTables, because }
    }
}

/// A shutdown that did not save all of a compute's state. Sessions do not continue across it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Loss {
    /// When the shutdown ended.
    pub at: Timestamp,
    /// Whether unlogged tables may have been emptied.
    pub unlogged_rows: bool,
    /// Whether commits with `synchronous_commit = off` may have been lost.
    pub asynchronous_commits: bool,
}

impl Loss {
    /// The loss of a compute whose state before the shutdown is not known.
    pub fn unknown(at: Timestamp) -> Self {
        Self { at, unlogged_rows: true, asynchronous_commits: true }
    }

    /// Reads the losses that the host with this data directory has recorded, by compute.
    pub fn read_all(directory: &Path) -> BTreeMap<String, Self> {
        let json = fs::read(directory.join(LOSSES_FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Whether users are still told of it.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        now.duration_since(self.at) < LOSS_SHOWN_FOR
    }

    /// A sentence for users.
    pub fn text(&self) -> String {
        let lost = match (self.unlogged_rows, self.asynchronous_commits) {
            (true, true) => "the rows of unlogged tables and the last asynchronous commits may be lost",
            (true, false) => "the rows of unlogged tables may be lost, but no commit to other tables is",
            (false, true) => "the last asynchronous commits may be lost",
            (false, false) => "recent statistics may be lost, but no rows are",
        };
        format!("its shutdown at {:.0} did not save its state, which ended its sessions: {lost}", self.at)
    }
}
