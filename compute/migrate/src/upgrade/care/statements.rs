//! The statements that took a compute the most time.

use std::path::Path;

use compute_http::{
    pg_metrics::statements::find,
    sql::{connect, refused},
};
use ogel_api::upgrade::{Statement, Statements};
use ogel_service::http::ApiError;

use crate::upgrade::server::rows;

/// Behind comments and parentheses: the first word of a statement that has a plan.
const HAS_PLAN: &str =
    r"^(\s|\(|--[^\n]*\n|/\*([^*]|\*+[^*/])*\*+/)*(select|insert|update|delete|merge|with|values|table)\M";
const MAX_QUERY_BYTES: usize = 32 << 10;

/// Only those that clients sent: one inside a function may need that function's variables and its owner's rights.
pub async fn slowest(socket: &Path, limit: u32) -> Result<Statements, ApiError> {
    let place = find(&mut connect(Some(socket)).await?, socket).await.map_err(refused)?;
    let client = match &place {
        Some(place) => place.open(socket).await.map_err(refused)?,
        None => None,
    };
    let (Some(place), Some(mut client)) = (place, client) else {
        let unavailable = "the compute collects no statement statistics; hint: add pg_stat_statements to \
             shared_preload_libraries, and run CREATE EXTENSION pg_stat_statements as a superuser";
        return Ok(Statements { statements: Vec::new(), unavailable: Some(unavailable.into()) });
    };
    let query = format!(
        "SELECT datname, rolname, query, calls, mean_exec_time, rows / calls::float8,
             (shared_blks_hit + shared_blks_read) / calls::float8 FROM {}(true)
         JOIN pg_database ON pg_database.oid = dbid JOIN pg_roles ON pg_roles.oid = userid
         WHERE toplevel AND datallowconn AND calls > 0 AND octet_length(query) <= {MAX_QUERY_BYTES} AND query ~* '{HAS_PLAN}'
         ORDER BY total_exec_time DESC LIMIT {limit}",
        place.function
    );
    let statement = |[database, role, query, calls, mean_ms, rows, pages]: [String; 7]| {
        let (calls, mean_ms) = (calls.parse().ok()?, mean_ms.parse().ok()?);
        Some(Statement {
            database,
            role,
            query,
            calls,
            mean_ms,
            mean_rows: rows.parse().ok(),
            mean_pages: pages.parse().ok(),
        })
    };
    let statements = rows(&mut client, &query).await.map_err(refused)?.into_iter().filter_map(statement).collect();
    Ok(Statements { statements, unavailable: None })
}
