//! Masked projects, as clients of the control plane see them.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ImportFinding, ImportProgress};

/// A request to create a masked project. Specify either `rules` or `schema_only`.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewMasking {
    /// Name of the new project.
    pub name: String,
    /// ID or name of the source branch. Defaults to the source's default branch at the time of each refresh.
    pub branch: Option<String>,
    /// The rules, in TOML.
    pub rules: Option<String>,
    /// Copy no rows.
    pub schema_only: bool,
    /// Seconds between scheduled refreshes.
    pub every_s: Option<u32>,
    /// The objects that may be exposed, by the names that a check reports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub approve: Vec<String>,
}

/// A request to refresh a masked project.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RefreshMasking {
    /// Rules that replace the stored ones. A changed rule approves what it exposes of its own column.
    pub rules: Option<String>,
    /// Copy everything, even if the changes would suffice.
    pub full: bool,
    /// The objects that may be exposed, by the names that a check reports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub approve: Vec<String>,
}

/// The schedule of a masked project.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaskingSchedule {
    /// Seconds from the end of one refresh to the start of the next; 0 disables the schedule.
    pub every_s: u32,
}

/// A request to check or propose rules.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CheckMasking {
    /// ID or name of the branch. Defaults to the default branch.
    pub branch: Option<String>,
    /// The rules, in TOML. Without them, rules are proposed.
    pub rules: Option<String>,
    /// ID of the masked project whose last refresh is compared. Defaults to the masked projects of the branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub masked_project: Option<String>,
    /// The rules are for a new masked project, so no refresh is compared.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    /// The objects that may be exposed, by the names that a check reports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub approve: Vec<String>,
}

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskingCheck {
    /// The proposed rules, if the request had none.
    pub rules: Option<String>,
    /// What prevents a copy.
    pub problems: Vec<ImportFinding>,
    /// Rules that match nothing, and risks that do not prevent a copy.
    #[serde(default)]
    pub warnings: Vec<ImportFinding>,
    /// What is not copied.
    pub notes: Vec<ImportFinding>,
    /// The objects of which a masked project would get originals or approximations for the first time.
    #[serde(default)]
    pub newly_kept: Vec<String>,
    /// The resulting rules, including those that follow from foreign keys.
    pub tables: Vec<MaskedTable>,
}

/// A table of a masked project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskedTable {
    /// Its database in the source.
    pub database: String,
    /// Its schema and name.
    pub name: String,
    /// Its columns.
    pub columns: Vec<MaskedColumn>,
}

/// A column of a masked project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskedColumn {
    /// Its name.
    pub name: String,
    /// The name of its rule; `computed` for derived data, and `omitted` if it is not copied.
    pub rule: String,
}

/// The state of a refresh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RefreshState {
    /// The project still has its previous data.
    Running,
    /// The project has the new data.
    Completed,
    /// The project keeps its previous data.
    Failed,
}

/// One refresh of a masked project.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MaskingRefresh {
    /// Counts the project's refreshes from 1.
    pub number: u64,
    /// The state.
    pub state: RefreshState,
    /// When it started.
    pub began_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// Whether it copies everything, and not only the changes.
    pub is_full: bool,
    /// Whether objects of the schema could not be created.
    pub is_incomplete: bool,
    /// Absent unless the key may read the source, because messages can quote its values.
    pub details: Option<RefreshDetails>,
}

/// The part of a refresh that only keys for the source can read.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct RefreshDetails {
    /// Why everything is copied.
    pub full_reason: Option<String>,
    /// The progress, the findings and the error.
    pub progress: ImportProgress,
    /// The problems of the rules.
    pub problems: Vec<ImportFinding>,
    /// Rules that match nothing, and risks that do not prevent a copy.
    #[serde(default)]
    pub warnings: Vec<ImportFinding>,
    /// The objects of which this refresh copies originals or approximations for the first time.
    #[serde(default)]
    pub newly_kept: Vec<String>,
}

/// The source of a masked project.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MaskingSource {
    /// ID of the project.
    pub project: String,
    /// Its name; absent if it was deleted.
    pub project_name: Option<String>,
    /// ID of the branch; absent for the default branch.
    pub branch: Option<String>,
    /// The rules of the next refresh; absent if only the schema is copied.
    pub rules: Option<String>,
    /// The objects whose rules became stricter. Branches, history and backups still have their earlier values.
    pub stricter: Vec<String>,
}

/// A masked project.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Masking {
    /// ID of the project.
    pub project: String,
    /// Its name.
    pub project_name: String,
    /// Its tenant ID, which `ogel encryption erase` takes.
    pub tenant: String,
    /// Absent unless the key may read the source.
    pub source: Option<MaskingSource>,
    /// Seconds between scheduled refreshes.
    pub every_s: Option<u32>,
    /// When the next scheduled refresh is due.
    pub next_refresh_at: Option<Timestamp>,
    /// When the source had the copied data; absent before the first copy.
    pub data_as_of: Option<Timestamp>,
    /// The rules with which that data was masked.
    pub tables: Vec<MaskedTable>,
    /// The current or the last refresh.
    pub refresh: MaskingRefresh,
}

/// The masking of a project.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MaskingStatus {
    /// Absent if the project is not masked.
    pub masking: Option<Masking>,
}
