//! Reads what a compute has executed, for a measurement on its copy.

use std::path::Path;

use compute_migrate::upgrade::care::statements;
use ogel_api::advice::{TableWrites, Workload};
use ogel_service::http::ApiError;

use super::{
    facts::{Database, Table},
    read::facts,
};

/// The counters are read first, so that they contain no write that the statements lack.
pub async fn read(socket: &Path) -> Result<Workload, ApiError> {
    let databases = facts(socket).await?.databases;
    let (statements, statements_s) = statements::all(socket).await?;
    let of_database = |Database { name, covered_s, tables, .. }: Database| {
        // A crash or a reset can leave the statements with a shorter period than the counters.
        let share = (statements_s / covered_s).min(1.0);
        let of_table = |table: &Table| {
            let [inserted, updated, hot_updated] =
                [table.inserted_rows, table.updated_rows, table.hot_updated_rows].map(|rows| rows * share);
            (table.id.to_string(), TableWrites { inserted, updated, hot_updated })
        };
        (name, tables.iter().filter(|table| table.inserted_rows + table.updated_rows > 0.0).map(of_table).collect())
    };
    Ok(Workload { statements, writes: databases.into_iter().map(of_database).collect() })
}
