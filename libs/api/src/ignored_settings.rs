//! Stored PostgreSQL settings that a compute ignores, because it cannot start with them.

use std::{fmt, fs, path::Path};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The file in a compute's directory that lists the settings that its last start ignored. It exists only if there are
/// any.
pub const FILE: &str = "ignored_settings.json";

/// A stored setting that is not in effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IgnoredSetting {
    /// The name of the parameter.
    pub name: String,
    /// The error that the setting causes.
    pub reason: String,
}

impl IgnoredSetting {
    /// Reads the list of the compute that uses this directory.
    pub fn read_all(directory: &Path) -> Vec<Self> {
        fs::read(directory.join(FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}

impl fmt::Display for IgnoredSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("started without the setting {}: {}", self.name, self.reason);
        // Users choose these texts, and they are printed on the operator's terminal.
        f.write_str(&text.replace(char::is_control, " "))
    }
}

/// A setting that a running compute of a project ignores.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SettingProblem {
    /// The project's id.
    pub project: String,
    /// The compute.
    pub endpoint: String,
    /// The setting and its error.
    pub setting: IgnoredSetting,
    /// The problem and its remedy, as one line.
    pub warning: String,
}
