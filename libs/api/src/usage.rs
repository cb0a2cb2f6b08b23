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
