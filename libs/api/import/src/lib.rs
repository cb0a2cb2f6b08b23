//! Database imports, as clients of the control plane see them.
//!
//! - [`job`]: the messages between the control plane, a host and the import process.
//! - [`masking`], [`masking_job`]: the same for masked projects, which the import process fills.
//! - [`source_url`]: the connection string of a source server.

#![warn(missing_docs)]

pub mod job;
pub mod masking;
pub mod masking_job;
pub mod source_url;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The maximum size of one uploaded part of a file.
pub const MAX_PART_BYTES: usize = 8 << 20;

/// A request to start an import. Specify either `project` or `new_project`.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewImport {
    /// ID of an existing project. The import creates a branch in it.
    pub project: Option<String>,
    /// ID or name of the new branch's parent. Defaults to the project's default branch.
    pub parent: Option<String>,
    /// Name of a project to create.
    pub new_project: Option<String>,
    /// PostgreSQL major version of the new project.
    pub pg_version: Option<u32>,
    /// Name of the new branch. Defaults to `import-N`, or to `main` in a new project.
    pub branch: Option<String>,
    /// Connection string of the source server. Without it, the import waits for a file to be uploaded.
    pub source: Option<String>,
    /// Options of the import.
    pub options: ImportOptions,
}

/// Options of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportOptions {
    /// The target database. Defaults to the first database of the branch.
    pub database: Option<String>,
    /// Number of tables or indexes that are processed concurrently, from 1 to 16.
    pub jobs: u32,
    /// Schemas that are not imported.
    pub exclude_schemas: Vec<String>,
    /// The locale of the imported databases, such as `en_US.UTF-8` or `sv-SE`. Defaults to that of the source, or to
    /// that of the target database if a dump names none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// The import fails and drops its replication slot if the slot retains more WAL than this on the source.
    pub max_retained_wal_mb: u64,
    /// Only check the source server, and import nothing.
    pub check_only: bool,
}

impl Default for ImportOptions {
    fn default() -> Self {
        Self {
            database: None,
            jobs: 4,
            exclude_schemas: Vec::new(),
            locale: None,
            max_retained_wal_mb: 10 << 10,
            check_only: false,
        }
    }
}

/// A request to switch from the source server to the target.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportCutover {
    /// The caller guarantees that nothing writes to the source, so the import does not make it read-only.
    pub source_stopped: bool,
    /// Connection string with which the source server can reach the target. If specified, the source subscribes to
    /// the target's changes.
    pub way_back: Option<String>,
    /// Do not compare the contents of the tables. The result lists them as not verified.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skip_checksums: bool,
    /// Maximum rate at which each server is read for the checksums, in MB per second. By default, the source is read
    /// for half of the time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksum_mb_per_s: Option<u32>,
}

/// A request to abort an import.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportAbort {
    /// End the import even if its replication slot cannot be dropped on the source.
    pub force: bool,
}

/// The state of an import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportState {
    /// The file is being uploaded.
    Uploading,
    /// The schema or the data is being copied.
    #[default]
    Running,
    /// The import waits for the cutover.
    Ready,
    /// The cutover is in progress.
    CuttingOver,
    /// The target accepts writes, and is being compared with the source.
    Verifying,
    /// The source or the target is unavailable. The import retries automatically.
    Interrupted,
    /// The import is being undone.
    Aborting,
    /// The import has finished.
    Completed,
    /// The source passed the check, and nothing was imported.
    Checked,
    /// The import failed, and its target was deleted.
    Failed,
    /// The import was aborted, and its target was deleted.
    Aborted,
}

impl ImportState {
    /// Whether the state never changes again.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Checked | Self::Failed | Self::Aborted)
    }
}

/// Objects or statements that have one cause in common.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportFinding {
    /// The cause.
    pub reason: String,
    /// Number of affected objects.
    pub count: u64,
    /// The affected objects. A list of findings omits some after it has reached 1 MB.
    pub objects: Vec<String>,
}

/// The progress and the result of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ImportProgress {
    /// The state.
    pub state: ImportState,
    /// The current step, for display.
    pub step: String,
    /// Whether the source server has passed the preflight checks.
    pub passed_preflight: bool,
    /// Bytes processed in the current step.
    pub done_bytes: u64,
    /// Estimated total for `done_bytes`; 0 if unknown.
    pub total_bytes: u64,
    /// Number of imported tables whose row counts were compared.
    pub tables: u64,
    /// Number of tables whose contents have equal checksums on the source server and the target.
    pub checksummed_tables: u64,
    /// Number of imported rows.
    pub rows: u64,
    /// The databases that received objects.
    pub databases: Vec<String>,
    /// Whether the source's changes are replicated. If not, the cutover copies all data.
    pub replicates: bool,
    /// WAL of the source that the target has not yet confirmed.
    pub lag_bytes: Option<u64>,
    /// For how long the cutover paused writes.
    pub pause_ms: Option<u64>,
    /// What was not imported.
    pub left_out: Vec<ImportFinding>,
    /// What was imported with a change, or needs attention.
    pub notes: Vec<ImportFinding>,
    /// What the import has not verified.
    pub unverified: Vec<ImportFinding>,
    /// Tables whose rows differ between the source and the target.
    pub mismatches: Vec<String>,
    /// Current problems that do not stop the import.
    pub warnings: Vec<String>,
    /// Why the import failed or is interrupted, or why the last cutover was refused.
    pub error: Option<String>,
}

/// An import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Import {
    /// Its ID.
    pub id: String,
    /// ID of the target project.
    pub project: String,
    /// Name of the target project.
    pub project_name: String,
    /// Whether the import created the project.
    pub is_new_project: bool,
    /// ID of the target branch.
    pub branch_id: String,
    /// Name of the target branch.
    pub branch: String,
    /// Name of the branch's parent.
    pub parent: Option<String>,
    /// The source server, without credentials; none for a file.
    pub source: Option<String>,
    /// The options.
    pub options: ImportOptions,
    /// The progress.
    pub progress: ImportProgress,
    /// When the import started.
    pub began_at: Timestamp,
}

/// A list of imports.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Imports {
    /// The most recent import is first.
    pub imports: Vec<Import>,
}

/// The position of an uploaded part.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadOffset {
    /// Offset of the part in the file. It must not exceed the number of bytes received so far.
    pub offset: u64,
}

/// The size of an uploaded file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadSize {
    /// Number of bytes.
    pub size_bytes: u64,
}
