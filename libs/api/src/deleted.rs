//! What was deleted and can still be taken back: `/ogel/v1/deleted`

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What can be deleted and taken back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeletedKind {
    /// With the branches and snapshots that it had.
    Project,
    /// With its computes' addresses, its roles and their passwords.
    Branch,
    /// A moment that was kept.
    Snapshot,
}

impl fmt::Display for DeletedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Project => "project",
            Self::Branch => "branch",
            Self::Snapshot => "snapshot",
        })
    }
}

/// `GET /ogel/v1/deleted`
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct AskedDeleted {
    /// Of the project with this id only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Of this kind only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<DeletedKind>,
}

/// What can be taken back.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AllDeleted {
    /// What was deleted last comes first.
    pub deleted: Vec<Deleted>,
    /// For how long something is kept that is deleted now; 0: it is not.
    pub keep_s: u32,
}

/// A project, a branch or a snapshot that is hidden.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Deleted {
    /// The id that it had, and gets again.
    pub id: String,
    /// What it is.
    pub kind: DeletedKind,
    /// The name that it had. Another one may have that by now.
    pub name: String,
    /// Id of its project; of a project, its own.
    pub project: String,
    /// When it was deleted.
    pub deleted_at: Timestamp,
    /// Then it goes for good.
    pub kept_until: Timestamp,
    /// Name of the key that has deleted it.
    pub by: Option<String>,
    /// The data that the usage counts for it; none until it is measured, and for a snapshot.
    pub size_bytes: Option<u64>,
}

/// `POST /ogel/v1/projects/ID/deleted/ID/undelete`
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Undeleted {
    /// Its id, as before.
    pub id: String,
    /// What it is.
    pub kind: DeletedKind,
    /// Its name from now on.
    pub name: String,
    /// The name that it had, if another one has taken that.
    pub was: Option<String>,
}

/// The query of a `DELETE` of a project, a branch or a snapshot.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct HowToDelete {
    /// It goes for good, and cannot be taken back. That needs a key with the right `all`.
    #[serde(default)]
    pub hard_delete: bool,
}
