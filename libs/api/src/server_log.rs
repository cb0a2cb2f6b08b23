//! The log of a compute's PostgreSQL: `GET /ogel/v1/projects/ID/endpoints/ID/server-log`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The default of [`ServerLogQuery::limit`].
pub const DEFAULT_LIMIT: u32 = 100;
/// The maximum of [`ServerLogQuery::limit`].
pub const MAX_LIMIT: u32 = 1000;
/// The path at which a host lists and deletes the logs of earlier runs.
pub const RETAINED_PATH: &str = "/v1/server_logs";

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
    /// The number of entries, from 1 to 1000. The default is 100. A download has no limit.
    pub limit: Option<u32>,
    /// Only entries from this time on.
    pub from: Option<Timestamp>,
    /// Only entries before this time.
    pub to: Option<Timestamp>,
}

impl ServerLogQuery {
    /// Returns the cause if the query is invalid.
    pub fn check(self) -> Result<(), String> {
        match (self.limit, self.from.zip(self.to)) {
            (Some(limit), _) if !(1..=MAX_LIMIT).contains(&limit) => {
                Err(format!("invalid limit {limit}: it must be between 1 and {MAX_LIMIT}"))
            }
            (_, Some((from, to))) if from >= to => Err(format!("invalid time range: {from} is not before {to}")),
            _ => Ok(()),
        }
    }

    /// Formats the query string, without the question mark.
    pub fn encode(self) -> String {
        let filter = match self.filter.unwrap_or_default() {
            ServerLogFilter::All => "all",
            ServerLogFilter::Slow => "slow",
            ServerLogFilter::Errors => "errors",
        };
        let limit = self.limit.map(|limit| format!("&limit={limit}"));
        let [from, to] = [("from", self.from), ("to", self.to)].map(|(name, time)| Some(format!("&{name}={}", time?)));
        [Some(format!("filter={filter}")), limit, from, to].into_iter().flatten().collect()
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
    /// The time in the prefix, if it has one.
    #[serde(default)]
    pub time: Option<Timestamp>,
}

/// The response at [`RETAINED_PATH`].
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RetainedLogs {
    /// The IDs of the computes.
    pub ids: Vec<String>,
}
