//! What was used and what it costs: `GET /ogel/v1/usage`

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The requested time range.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedUsage {
    /// Start of the first hour [default: of this month]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Timestamp>,
    /// End of the last one [default: now]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Timestamp>,
    /// This project only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// Time series of a compute's metrics.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// Start of the first hour.
    pub from: Timestamp,
    /// End of the last one.
    pub to: Timestamp,
    /// Three-letter currency code.
    pub currency: String,
    /// The sum of all lines: an exact decimal.
    pub cost: String,
    /// What the month will cost at this pace, when this month is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<String>,
    /// Size of soft-deleted data, which is billed until it is deleted permanently.
    #[serde(default)]
    pub deleted_bytes: u64,
    /// By day, project, branch and meter.
    pub lines: Vec<Line>,
    /// What the projects store now. It is omitted if the requested range has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageUsage>,
}

/// The current storage of projects.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StorageUsage {
    /// Ordered by name, including those that can be undeleted.
    pub projects: Vec<ProjectStorage>,
    /// The source of `logical_bytes`.
    pub logical: Measurement,
    /// The source of `history_bytes` and `wal_bytes`.
    pub history: Measurement,
    /// The source of `backup_bytes`.
    pub backups: Measurement,
}

/// The age of one kind of size.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = StorageMeasurement)]
pub struct Measurement {
    /// The time of the oldest figure; null if there is none yet.
    pub measured_at: Option<Timestamp>,
    /// The bytes of catalogs, inventories and permanently deleted projects. Only a report on all projects for an
    /// unrestricted key has them.
    pub other_bytes: Option<u64>,
    /// Why figures are missing or not newer.
    pub error: Option<String>,
}

/// What a project stores, with all its branches. A figure is null while it is unknown.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ProjectStorage {
    /// The ID of the project.
    pub project: String,
    /// Its name.
    pub project_name: String,
    /// The project is deleted, but can be undeleted.
    pub is_deleted: bool,
    /// The size that the meter `data_kib_h` counts.
    pub logical_bytes: Option<u64>,
    /// Its layers, archived WAL and metadata in the object store. They contain the current data and its history.
    pub history_bytes: Option<u64>,
    /// The part of `history_bytes` that is archived WAL.
    pub wal_bytes: Option<u64>,
    /// Its objects in the backup repository, for all retained backups.
    pub backup_bytes: Option<u64>,
    /// What history and backups of this size cost per month: an exact decimal. It is not a part of the report's `cost`.
    pub monthly_cost: Option<String>,
}

/// What a branch has used of one meter on a day (UTC).
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Line {
    /// Such as 2026-12-21.
    pub day: String,
    /// Id of the project, which may be gone.
    pub project: String,
    /// The project's name, unless it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_name: Option<String>,
    /// The project's last name, if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_project_name: Option<String>,
    /// Id of the branch, which may be gone.
    pub branch: String,
    /// The project's last name, if it was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_branch_name: Option<String>,
    /// `awake_s`, `cpu_ms`, `memory_mib_s` or `data_kib_h`.
    pub meter: String,
    /// In its units.
    pub amount: u64,
    /// An exact decimal.
    pub cost: String,
}
