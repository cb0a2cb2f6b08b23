//! The control plane repeatedly sends an [`ImportOrder`] to a host. The host runs one process for each order, passes it
//! a [`Job`] on standard input, and reads lines of [`JobStatus`] from its standard output.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    ImportCutover, ImportOptions, ImportProgress,
    masking_job::{MaskingOrder, MaskingResult},
};

/// The name of the uploaded file in a job's directory.
pub const UPLOAD_FILE: &str = "upload";

/// Returns the statements that let owners use the schemas and foreign-data wrappers of the extension `{name}`.
pub const EXTENSION_GRANTS: &str = "
    SELECT format('GRANT ALL ON %s %s TO pg_checkpoint', replace(type, '-', ' '), identity)
    FROM pg_depend JOIN pg_extension ON pg_extension.oid = refobjid, pg_identify_object(classid, objid, 0)
    WHERE extname = {name} AND deptype = 'e' AND type IN ('schema', 'foreign-data wrapper')";

/// What the import process must achieve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportGoal {
    /// Import the file, or copy and replicate the source server.
    Run,
    /// Switch to the target.
    Cutover,
    /// Remove the import's objects from the source server.
    Abort,
}

/// The desired state of an import on a host.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportOrder {
    /// The goal.
    pub goal: ImportGoal,
    /// The host restarts the process when this number changes.
    pub attempt: u32,
    /// Name of the target compute.
    pub compute: String,
    /// The role that replaces the source's superuser.
    pub owner: String,
    /// The first database of the target branch.
    pub default_database: String,
    /// Whether the target project was created for this import.
    pub is_new_project: bool,
    /// Connection string of the source server; none for a file.
    pub source: Option<String>,
    /// The networks in which the source may be; empty if any is allowed.
    pub networks: Vec<String>,
    /// Size of the uploaded file.
    pub file_bytes: u64,
    /// Options of the import.
    pub options: ImportOptions,
    /// Options of the cutover.
    pub cutover: ImportCutover,
    /// Present if the job masks another project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masking: Option<MaskingOrder>,
}

/// An order with the details that only the host knows.
#[derive(Clone, Serialize, Deserialize)]
pub struct Job {
    /// ID of the import; lowercase letters and digits.
    pub id: String,
    /// The order.
    pub order: ImportOrder,
    /// The target; none if its compute is not running.
    pub target: Option<JobTarget>,
    /// Directory for the uploaded file and temporary files.
    pub directory: PathBuf,
    /// Maximum size of the directory's contents.
    pub quota_bytes: u64,
    /// Present if the host runs as root. The process then runs as the user of its target, or as this user if the
    /// target is not running.
    pub uid: Option<u32>,
}

/// The compute that receives the data.
#[derive(Clone, Serialize, Deserialize)]
pub struct JobTarget {
    /// The supervisor's socket.
    pub socket: PathBuf,
    /// The supervisor's user name on that socket.
    pub supervisor: String,
    /// The settings that protect a session of the supervisor.
    pub supervisor_settings: Vec<(String, String)>,
    /// The TCP address.
    pub address: String,
    /// The directory of `pg_dump` in the compute's version.
    pub programs: PathBuf,
    /// The newest `pg_restore`, which reads all archives.
    pub pg_restore: PathBuf,
}

/// What the import process reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct JobStatus {
    /// The progress.
    pub progress: ImportProgress,
    /// The process has exited without changing the source, so no cleanup is needed there.
    pub is_source_unchanged: bool,
    /// The process has exited because the cutover was refused, and the source accepts writes again.
    pub is_cutover_refused: bool,
    /// The result of a masking job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub masking: Option<MaskingResult>,
}

/// The path of an import on a host.
pub fn path(id: &str) -> String {
    format!("/v1/imports/{id}")
}

impl ImportGoal {
    /// The state of an import whose process has just started.
    pub fn initial_state(self) -> crate::ImportState {
        match self {
            Self::Run => crate::ImportState::Running,
            Self::Cutover => crate::ImportState::CuttingOver,
            Self::Abort => crate::ImportState::Aborting,
        }
    }
}
