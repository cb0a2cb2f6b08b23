//! The log of a compute's PostgreSQL: `GET /ogel/v1/projects/ID/endpoints/ID/server-log`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The default of [`ServerLogQuery::limit`].
pub const DEFAULT_LIMIT: u32 = 100;
/// The maximum of [`ServerLogQuery::limit`].
pub const MAX_LIMIT: u32 = 1000;

/// Selects entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ServerLogFilter {
    /// Every entry.
    #[default]
    All,
    /// Entries that report the duration of a statement.
    Slow,
    /// Entries with the severity `WARNING`, `ERROR`, `FATAL` or `PANIC`.
    Errors,
}

/// The query string of the request.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
pub struct ServerLogQuery {
    /// The default is `all`.
    pub filter: Option<ServerLogFilter>,
    /// The number of entries, from 1 to 1000. The default is 100.
    pub limit: Option<u32>,
}

impl ServerLogQuery {
    /// Formats the query string, without the question mark.
    pub fn encode(self) -> String {
        let filter = match self.filter.unwrap_or_default() {
            ServerLogFilter::All => "all",
            ServerLogFilter::Slow => "slow",
            ServerLogFilter::Errors => "errors",
        };
        format!("filter={filter}&limit={}", self.limit.unwrap_or(DEFAULT_LIMIT))
    }
}

/// The response.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ServerLog {
    /// The most recent matching entries, oldest first.
    pub entries: Vec<ServerLogEntry>,
}

/// One message of the server. Recognizable passwords are redacted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServerLogEntry {
    /// The expansion of `log_line_prefix`: by default the time, process ID, role and database.
    pub prefix: String,
    /// For example `LOG` or `ERROR`.
    pub severity: String,
    /// The primary message.
    pub message: String,
    /// Supplementary messages with their labels, such as `DETAIL:` and `STATEMENT:`.
    pub details: Vec<String>,
    /// The duration of a logged statement.
    pub duration_ms: Option<f64>,
}
