//! The statements that a compute has recorded in `pg_stat_statements`.

use std::path::Path;

use compute_http::{
    pg_metrics::statements::find,
    sql::{all_rows, connect, refused},
};
use ogel_api::upgrade::{Statement, Statements};
use ogel_service::http::ApiError;

use super::tokens;
use crate::upgrade::server::rows;

/// The comments and parentheses before the first word of a statement.
const PREFIX: &str = r"^(\s|\(|--[^\n]*\n|/\*([^*]|\*+[^*/])*\*+/)*";
const HAVE_PLAN: [&str; 8] = ["select", "insert", "update", "delete", "merge", "with", "values", "table"];
const MAX_QUERY_BYTES: usize = 32 << 10;
/// The limit of [`all`], in which each statement counts as its text and [`OVERHEAD_BYTES`].
const MAX_TOTAL_BYTES: usize = 8 << 20;
const OVERHEAD_BYTES: usize = 300;
const UNAVAILABLE: &str = "the compute collects no statement statistics";
const HINT: &str =
    "add pg_stat_statements to shared_preload_libraries, and run CREATE EXTENSION pg_stat_statements as a superuser";

/// Whether a text of [`all`] is complete, and has a plan.
pub fn is_replayable(query: &str) -> bool {
    query.len() <= MAX_QUERY_BYTES
        && tokens::scan(query).iter().find(|token| !token.is("(")).is_some_and(|first| first.is_any(&HAVE_PLAN))
}

/// The replayable statements with the highest total time.
pub async fn slowest(socket: &Path, limit: u32) -> Result<Statements, ApiError> {
    let Some((mut statements, _)) = read(socket).await? else {
        return Ok(Statements { statements: Vec::new(), unavailable: Some(format!("{UNAVAILABLE}; hint: {HINT}")) });
    };
    statements.retain(|one| is_replayable(&one.query));
    statements.truncate(limit as usize);
    Ok(Statements { statements, unavailable: None })
}

/// The statements that read or write tables, by descending total time, and the seconds that they cover. Long texts are
/// cut.
pub async fn all(socket: &Path) -> Result<(Vec<Statement>, f64), ApiError> {
    read(socket).await?.ok_or_else(|| ApiError::conflict(UNAVAILABLE, HINT))
}

/// Only those that clients sent: one inside a function may need that function's variables and its owner's rights.
async fn read(socket: &Path) -> Result<Option<(Vec<Statement>, f64)>, ApiError> {
    let place = find(&mut connect(Some(socket)).await?, socket).await.map_err(refused)?;
    let client = match &place {
        Some(place) => place.open(socket).await.map_err(refused)?,
        None => None,
    };
    let (Some(place), Some(mut client)) = (place, client) else { return Ok(None) };
    let (function, have_plan) = (place.function, HAVE_PLAN.join("|"));
    let query = format!(
        r"SELECT datname, rolname, text, calls, mean_exec_time, rows / calls::float8, pages / calls::float8 FROM (
            SELECT *, shared_blks_hit + shared_blks_read AS pages, sum(octet_length(text) + {OVERHEAD_BYTES})
                OVER (ORDER BY total_exec_time DESC ROWS UNBOUNDED PRECEDING) AS bytes
            FROM {function}(true) JOIN pg_database ON pg_database.oid = dbid JOIN pg_roles ON pg_roles.oid = userid,
                left(query, {MAX_QUERY_BYTES} + 1) AS text
            WHERE toplevel AND datallowconn AND calls > 0
                AND (text ~* '{PREFIX}({have_plan})\M' OR rows > 0 AND text ~* '{PREFIX}(copy|create)\M')
        ) AS recorded WHERE bytes <= {MAX_TOTAL_BYTES} ORDER BY bytes"
    );
    let statement = |row: Vec<Option<String>>| {
        let row: [String; 7] = Vec::from_iter(row.into_iter().flatten()).try_into().ok()?;
        let [database, role, query, calls, mean_ms, rows, pages] = row;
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
    let statements = all_rows(&mut client, &query).await.map_err(refused)?.into_iter().filter_map(statement).collect();
    let period = format!("SELECT extract(epoch FROM now() - stats_reset) FROM {function}_info()");
    let covered_s = rows(&mut client, &period).await.map_err(refused)?.pop().and_then(|[seconds]| seconds.parse().ok());
    Ok(Some((statements, covered_s.unwrap_or(f64::MAX))))
}
