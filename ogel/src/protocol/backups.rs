//! The backup service's `/v1/status`, which the daemon passes on with the last restore test.

use serde::Deserialize;

use crate::last_drill::LastDrill;

/// The fields that `ogel` reads. The full type is in `backup/`, which depends on the storage engine.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    pub store: String,
    pub newest_copy_at: Option<String>,
    pub age_s: Option<i64>,
    pub is_locked: Option<bool>,
    pub lacks: Vec<String>,
    pub taken_over: Option<String>,
    pub troubles: Vec<String>,
    pub warnings: Vec<String>,
    pub last_drill: Option<LastDrill>,
}

impl BackupStatus {
    /// Empty if there is no backup service, or if it has not responded.
    pub fn of(response: &serde_json::Value) -> Self {
        serde_json::from_value(response.clone()).unwrap_or_default()
    }
}
