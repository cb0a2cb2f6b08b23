//! The destinations of notifications, and the state of their delivery.

use jiff::Timestamp;
use ogel_api::notifications::DestinationType;
use rusqlite::{OptionalExtension, Transaction};

use crate::{
    problem::Problem,
    table::{Record, table},
};

table! {
    struct StoredDestination in "destination" {
        id: i64 = Never,
        name: String,
        kind: DestinationType,
        project: Option<String>,
        failures_only: bool,
        is_enabled: bool,
        created_at: Timestamp,
        /// The URL and the other secrets as JSON, encrypted like a role's password (G6).
        target: Vec<u8>,
    }
}

impl StoredDestination {
    /// All destinations, each with the name of its project unless that is deleted.
    pub fn with_projects(tx: &Transaction<'_>) -> Result<Vec<(Self, Option<String>)>, Problem> {
        let mut query = tx.prepare_cached(
            "SELECT destination.*, project.name AS project_name
             FROM destination LEFT JOIN project ON project.id = destination.project ORDER BY destination.id",
        )?;
        let rows = query.query_map([], |row| Ok((Self::read(row)?, row.get("project_name")?)))?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }
}

/// The open findings and the undelivered messages, as JSON.
pub fn state(tx: &Transaction<'_>) -> Result<Option<String>, Problem> {
    Ok(tx.query_row("SELECT state FROM notifier", [], |row| row.get(0)).optional()?)
}

pub fn save_state(tx: &Transaction<'_>, state: &str) -> Result<(), Problem> {
    Ok(tx.execute("INSERT OR REPLACE INTO notifier VALUES (1, ?)", [state]).map(drop)?)
}

/// For a restored catalog, whose destinations may still be in use by the original cluster (G6). Returns their number.
pub fn disable_all(tx: &Transaction<'_>) -> rusqlite::Result<usize> {
    tx.execute("DELETE FROM notifier", [])?;
    tx.execute("UPDATE destination SET is_enabled = 0", [])
}
