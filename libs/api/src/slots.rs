//! Replication slots: what a host reads in a running PostgreSQL, and what the control plane shows of them.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The setting of PostgreSQL by which owners may publish: see `compute-ext/publishing/publish.c`.
pub const OWNERS_PUBLISH: &str = "ogel.owners_publish";
/// The setting that limits the WAL of a slot when a compute starts.
pub const KEEP_SIZE: &str = "max_slot_wal_keep_size";
/// The setting that applies the same limit while a publisher runs.
pub const RUNNING_KEEP_SIZE: &str = "ogel.slot_wal_keep_size";
/// The limit of a publisher, unless the project's settings have another.
pub const DEFAULT_KEEP_SIZE: &str = "4GB";

/// Adds the settings of a publisher, which override its own: with a lower `wal_level`, a compute that has a slot would
/// not start.
pub fn add_publisher_settings(settings: &mut BTreeMap<String, String>) {
    let keep = settings.entry(KEEP_SIZE.into()).or_insert_with(|| DEFAULT_KEEP_SIZE.into()).clone();
    settings.insert(RUNNING_KEEP_SIZE.into(), keep);
    settings.insert("wal_level".into(), "logical".into());
    settings.insert(OWNERS_PUBLISH.into(), "on".into());
}

/// `settings` of a project in `/api/v2`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProjectSettings {
    /// Its owners may publish changes. Switching this on restarts the computes that run; it cannot be switched off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_logical_replication: Option<bool>,
    /// The client addresses that the proxy admits; the same list as `addresses` in the project's limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_ips: Option<AllowedIps>,
}

/// The client addresses of a project.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AllowedIps {
    /// Addresses and networks (`192.0.2.7`, `10.0.0.0/8`). An empty list admits all clients.
    pub ips: Option<Vec<String>>,
    /// Must be false, because the list applies to all branches.
    pub protected_branches_only: Option<bool>,
}

/// Whether the consumer of a slot can continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SlotState {
    /// The required WAL is retained.
    Ok,
    /// The slot retains more than half of its WAL limit.
    Behind,
    /// The WAL that it needs is not kept any more.
    Lost,
}

/// A replication slot of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Slot {
    /// Its name.
    pub name: String,
    /// The slot's database; null for a physical slot.
    pub database: Option<String>,
    /// The output plugin; null for a physical slot.
    pub plugin: Option<String>,
    /// The `application_name`, or else the role, of the current or last consumer.
    pub consumer: Option<String>,
    /// A server process reads it at this moment. None does while the database is suspended.
    pub is_active: bool,
    /// WAL that is kept for it.
    pub held_bytes: u64,
    /// Whether its consumer can continue.
    pub state: SlotState,
}

/// `GET /v1/computes/ID/slots` of a host.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ComputeSlots {
    /// By name.
    pub slots: Vec<Slot>,
    /// Most WAL that a slot may hold; none without a limit.
    pub keep_bytes: Option<u64>,
    /// An opaque value that changes when a writing transaction ends.
    pub writes: String,
}

/// `GET /ogel/v1/projects/P/branches/B/slots`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Slots {
    /// By name.
    pub slots: Vec<Slot>,
    /// Most WAL that a slot may hold; none without a limit.
    pub keep_bytes: Option<u64>,
    /// When PostgreSQL last reported the slots: now, or before suspension. Null if it never has.
    pub seen_at: Option<Timestamp>,
}

/// A slot that is lost, or will be unless its consumer catches up.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SlotTrouble {
    /// The project's id.
    pub project: String,
    /// `PROJECT/BRANCH`
    pub name: String,
    /// The slot.
    pub slot: Slot,
    /// What is wrong and what to do, in a sentence.
    pub warning: String,
}
