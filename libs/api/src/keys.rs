//! The role passwords that an API key has read.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The passwords that a key has read, and that were valid or restorable at the time of the request.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KeyPasswords {
    /// Ordered by project and role.
    pub passwords: Vec<KeyPassword>,
    /// An earlier release has issued the key, and has not recorded what it read.
    #[serde(default)]
    pub is_incomplete: bool,
}

/// One password of a role.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct KeyPassword {
    /// The ID of the project.
    pub project: String,
    /// The name of the project.
    pub project_name: String,
    /// The name of the role.
    pub role: String,
    /// The names of the branches on which the role has this password.
    pub branches: Vec<String>,
    /// The names of the branches on which an undeletion, or a reset that restores the role, would make it valid again.
    #[serde(default)]
    pub restorable_on: Vec<String>,
    /// When the key first read it.
    pub read_at: Timestamp,
    /// The request has replaced the password, so the proxy refuses it.
    pub replaced: bool,
    /// Why the password could not be replaced, or why a running compute could not be changed.
    pub error: Option<String>,
}
