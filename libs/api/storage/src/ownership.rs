//! Which pageserver serves a tenant: the orders of the control plane, and their answers.
//!
//! Every order may be repeated, and needs an admin's token unless it only reads of a tenant. `T` stands for
//! `/v1/tenant/TENANT`.
//!
//! | step of a move | asked of | request | body | answer |
//! |---|---|---|---|---|
//! | always | each | `GET /v1/node` | | [`Node`] |
//! | any | any | `GET T/owner` | | [`Owner`] |
//! | warm | old | `GET T/cache` | | [`Cache`] |
//! | | new | `PUT T/cache` | [`Cache`] | [`Warmth`] |
//! | pause | old | `PUT T/pause` | | [`Positions`] |
//! | give up | old | `DELETE T/pause` | | [`Positions`] |
//! | claim | new | `PUT T/owner` | [`ClaimOrder`] | [`ClaimAnswer`] |
//! | catch up | old | `GET T/positions` | | [`Positions`] |
//! | | new | `PUT T/positions` | [`CatchUp`] | [`Positions`] |
//! | let go | old | `DELETE T/owner` | | [`Owner`] |
//!
//! `PUT T/secondary` with [`FollowTimelines`] makes a pageserver the tenant's secondary, and returns a
//! [`SecondaryReport`]. `DELETE T/secondary` ends that, and returns the [`Node`].
//!
//! Status 409 says that the order does not fit this pageserver: it is not the owner (`pause`, `positions`), or it still
//! is (`DELETE T/owner`, `PUT T/secondary`). Status 503 says that the object store does not answer.

use std::collections::BTreeMap;

use ogel_ids::{FolderId, Generation, Lsn, NodeId, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Seconds after which a paused pageserver that finds no newer claim goes on as the owner.
pub const PAUSE_LIMIT_S: u64 = 300;
/// The longest [`Cache`] that a pageserver accepts if it does not report [`Node::secondaries`].
pub const EARLIER_MAX_LAYERS: usize = 10_000;

/// `GET /v1/node`: who a pageserver is and what it serves. The response needs no object store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Node {
    /// Its node id.
    pub node_id: NodeId,
    /// The id of its data directory, which tells two pageservers with one number apart.
    pub folder_id: FolderId,
    /// The version of the program.
    pub version: String,
    /// The host at which computes reach it, if `OGEL_ADVERTISE` names one.
    pub advertised_host: Option<String>,
    /// The port at which computes reach it.
    pub pg_port: u16,
    /// Whether it has been told to stop.
    pub is_stopping: bool,
    /// Its local disk.
    pub disk: Disk,
    /// Connections of computes.
    pub connections: u64,
    /// Pages served since the process started.
    pub pages_served: u64,
    /// Tenants that have an open timeline here or are paused, in the order of their ids.
    pub tenants: Vec<OpenTenant>,
    /// It has received SIGTERM, and serves until its tenants have moved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The tenants for which it is the secondary. Absent if its release cannot be one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondaries: Option<Vec<SecondaryReport>>,
}

/// The local disk of a pageserver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// Layer files of open timelines. Those of closed timelines are evicted when space is needed.
    pub used_bytes: u64,
    /// What layer files may take in all: the budget, or less if the file system has less space.
    pub capacity_bytes: u64,
}

/// A tenant that a pageserver has open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OpenTenant {
    /// The tenant.
    pub tenant: TenantId,
    /// The generation of this pageserver's ownership record. Another pageserver may already have a newer one.
    pub generation: Generation,
    /// Whether its uploads are paused.
    pub is_paused: bool,
    /// Its share of [`Disk::used_bytes`].
    pub disk_bytes: u64,
}

/// `GET T/owner`: the newest ownership record in the object store.
///
/// `DELETE T/owner` has a pageserver close a tenant that the store gives to another, and answers with that one. The
/// layer files stay as a cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Owner {
    /// The generation of the claim; 0 if the tenant was never claimed.
    pub generation: Generation,
    /// The pageserver that made it.
    pub node_id: Option<NodeId>,
    /// That pageserver's data directory id. Absent until ownership is first assigned by request.
    pub folder_id: Option<FolderId>,
}

/// `PUT T/owner`: acquires ownership of a tenant and fences the previous owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ClaimOrder {
    /// The newest generation that the sender knows; 0 for a tenant that is about to be made.
    pub after: Generation,
    /// Timelines that are opened before the response. All others open when they are requested.
    #[serde(default)]
    pub open: Vec<TimelineId>,
}

/// The response to a [`ClaimOrder`], with status 200 whether it is granted or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClaimAnswer {
    /// Whether this pageserver owns the tenant now. It refuses if the newest ownership record is another's and is not
    /// the one named, and then changes nothing in the store.
    pub is_granted: bool,
    /// The newest ownership record.
    pub owner: Owner,
    /// Requested timelines that could not be opened, with the errors. Ownership is still acquired.
    pub unopened: BTreeMap<TimelineId, String>,
}

/// `GET T/cache`: what a pageserver keeps of a tenant on its own disk. `PUT T/cache` has another fetch the same from
/// the object store, without a claim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cache {
    /// Layer files that the store has too, the one read last first. `GET` returns at most 10,000, unless its
    /// query has `all=true`.
    pub layers: Vec<CachedLayer>,
    /// The tenant's own share of the page cache, if it has one.
    pub page_cache_mb: Option<u32>,
}

/// A layer file on a pageserver's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CachedLayer {
    /// The timeline that it belongs to.
    pub timeline: TimelineId,
    /// Its name.
    pub name: String,
    /// Its length.
    pub size_bytes: u64,
}

/// The response to `PUT T/cache`. It comes when nothing is missing, or after two seconds; the fetching then continues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Warmth {
    /// Bytes that are on this disk.
    pub present_bytes: u64,
    /// Bytes that are still to be fetched.
    pub missing_bytes: u64,
    /// Bytes that are omitted: the disk has no space for them, or the store has them no longer.
    pub skipped_bytes: u64,
    /// The part of `missing_bytes` that was added to the list in the last ten seconds.
    #[serde(default)]
    pub young_bytes: u64,
    /// Bytes downloaded for the tenant so far.
    #[serde(default)]
    pub fetched_bytes: u64,
    /// Why the last download failed, if it did.
    pub error: Option<String>,
}

/// `PUT T/secondary`: keep the live layers of these timelines and of their ancestors on the local disk, without
/// acquiring ownership. That ends with a restart, or when the pageserver acquires the tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FollowTimelines {
    /// In the order of priority.
    pub timelines: Vec<TimelineId>,
}

/// The state of a secondary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecondaryReport {
    /// The tenant.
    pub tenant: TenantId,
    /// As in [`FollowTimelines`].
    pub timelines: Vec<TimelineId>,
    /// Whether its first download is complete.
    pub has_caught_up: bool,
    /// The disk has the layers that the manifests named this many seconds ago, except those that it has no space for.
    pub lag_s: u64,
    /// The state of its layers.
    pub warmth: Warmth,
}

/// `GET T/positions`: how far the open timelines of a tenant are.
///
/// `PUT T/pause` answers with it once the pageserver has uploaded what it had and its uploads are paused. It still
/// ingests and serves, also after another's claim. `DELETE T/pause` ends the pause, and so does [`PAUSE_LIMIT_S`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Positions {
    /// The generation of this pageserver's claim: after a pause, what [`ClaimOrder::after`] names.
    pub generation: Generation,
    /// Whether its uploads are paused.
    pub is_paused: bool,
    /// The end of the newest record that each open timeline has ingested.
    pub timelines: BTreeMap<TimelineId, Lsn>,
}

/// `PUT T/positions`: open these timelines and ingest up to these positions. The response comes when all are reached,
/// or after two seconds. A timeline that does not exist is omitted of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CatchUp {
    /// As in the old owner's [`Positions`].
    pub timelines: BTreeMap<TimelineId, Lsn>,
}
