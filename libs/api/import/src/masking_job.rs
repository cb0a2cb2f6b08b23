//! The messages about masking between the control plane, a host and the import process.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::masking::MaskingCheck;

/// The role that reads a temporary compute of the source.
pub const READER: &str = "ogel_masking_reader";

/// A request that creates the reader on a temporary compute.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct PrepareMasking {
    /// The SCRAM verifier of its password.
    pub verifier: String,
}

/// A database of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SourceDatabase {
    /// Its name.
    pub name: String,
    /// Its OID.
    pub oid: u32,
}

/// The databases that users have created or filled.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct SourceDatabases {
    /// In order of creation.
    pub databases: Vec<SourceDatabase>,
}

/// What the process must do.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MaskingGoal {
    /// Check or propose rules. The order's compute is that of the source.
    Check,
    /// Fill an empty target.
    Copy,
    /// Apply the changes to a target that is in the state of the previous refresh.
    Update {
        /// Connection string of the source as of the previous refresh.
        previous: String,
        /// The pageserver's `BlockChanges`, by database.
        changes: BTreeMap<String, Value>,
    },
}

/// The last refresh of a masked project.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ComparedProject {
    /// Its name, if messages must tell it from others.
    pub name: Option<String>,
    /// The record of the refresh.
    pub record: String,
    /// The stored rules; empty if only the schema is copied.
    pub rules: String,
    /// Whether the check reads a branch of this project, and not of its source.
    pub is_checked: bool,
}

/// The part of an import order that makes it a masking job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskingOrder {
    /// The goal.
    pub goal: MaskingGoal,
    /// Connection string of the source's temporary compute.
    pub source: String,
    /// The first one has the top-level rules.
    pub databases: Vec<SourceDatabase>,
    /// The rules, in TOML.
    pub rules: Option<String>,
    /// The key of the rules.
    pub key: String,
    /// The record of the previous refresh.
    pub record: Option<String>,
    /// The rules that were stored before this refresh, for a record of an earlier release, which lacks them.
    #[serde(default)]
    pub earlier_rules: Option<String>,
    /// The masked projects with which a check compares the rules.
    #[serde(default)]
    pub compared: Vec<ComparedProject>,
    /// Whether the rules were given for this job. Only then does a changed rule approve what it exposes.
    pub is_approved: bool,
    /// The objects that the user has approved by name.
    #[serde(default)]
    pub approve: Vec<String>,
    /// The enabled extensions that only a superuser can create.
    pub privileged_extensions: Vec<String>,
}

/// What a masking job reports at its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MaskingResult {
    /// If it has problems, nothing was copied.
    pub check: MaskingCheck,
    /// Why an update cannot give the result of a full copy.
    pub needs_full: Option<String>,
    /// The record for the next refresh. Present only if the target is complete.
    pub record: Option<String>,
    /// The objects whose rules became stricter.
    pub stricter: Vec<String>,
}
