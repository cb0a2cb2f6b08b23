//! Planned moves of a primary to another host, which fills its file cache first.
//!
//! The control plane's route is `/ogel/v1/projects/ID/endpoints/ID/move`. Hosts have [`CACHED_PAGES_PATH`].

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Below a compute on its host: `GET` returns [`PageList`], and `POST` loads one and returns [`LoadedPages`].
pub const CACHED_PAGES_PATH: &str = "/cached_pages";

/// A request to move a compute.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewComputeMove {
    /// The address of the target host. Defaults to the suitable host with the most free memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

/// The state of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ComputeMoveState {
    /// The target host fills its cache, while the compute serves its clients.
    Warming,
    /// The compute restarts on the target host. The move can no longer be canceled.
    Switching,
    /// The compute runs on the target host.
    Done,
    /// See `error`.
    Failed,
    /// The move was canceled before the compute was stopped.
    Canceled,
}

/// The running or the last move of a compute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ComputeMove {
    /// The id of the compute's endpoint.
    pub endpoint: String,
    /// The address of the original host.
    pub from: String,
    /// The address of the target host.
    pub to: String,
    /// Its state.
    pub state: ComputeMoveState,
    /// The size of the pages that the compute had cached on the original host.
    pub source_bytes: u64,
    /// Counts from 1. Later passes load the pages that have changed meanwhile, or that did not fit.
    pub pass: u32,
    /// The part of `source_bytes` that the current pass has covered.
    pub pass_bytes: u64,
    /// The size of the pages that the compute had cached directly after the move.
    pub cached_bytes: Option<u64>,
    /// Why the move failed.
    pub error: Option<String>,
    /// What the shutdown on the original host may have lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl ComputeMove {
    /// Whether its state can still change.
    pub fn is_running(&self) -> bool {
        matches!(self.state, ComputeMoveState::Warming | ComputeMoveState::Switching)
    }
}

/// Pages of a branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PageList {
    /// Each is `TABLESPACE/DATABASE/RELATION/FIRST_BLOCK/BITMAP`, with a hexadecimal bitmap of up to 2,048 blocks.
    pub extents: Vec<String>,
}

impl PageList {
    /// The size of the pages.
    pub fn bytes(&self) -> u64 {
        let digits = self.extents.iter().filter_map(|extent| extent.rsplit('/').next()).flat_map(str::chars);
        digits.filter_map(|digit| digit.to_digit(16)).map(|bits| u64::from(bits.count_ones()) * 8192).sum()
    }
}

/// The result of loading a [`PageList`]. Pages that were cached already, or no longer exist, are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LoadedPages {
    /// Pages that were fetched from the pageserver.
    pub loaded: u64,
    /// Pages that did not fit in the cache.
    pub without_room: u64,
}
