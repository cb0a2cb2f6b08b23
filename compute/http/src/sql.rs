//! SQL on behalf of a request: a session for it, and PostgreSQL's errors as answers over HTTP.

use std::path::Path;

use compute::postgres::session;
use ogel_pgwire::{Client, WireError, sqlstate};
use ogel_service::http::ApiError;
pub use ogel_util::quote::{identifier, literal};

/// Something with that name is there already.
const TAKEN: [&str; 2] = ["42710", "42P04"];
/// There is no such role, or database.
const MISSING: [&str; 2] = [sqlstate::UNDEFINED_OBJECT, sqlstate::INVALID_CATALOG_NAME];
/// A name that PostgreSQL keeps for itself, one that is too long, a value that it does not take.
const UNUSABLE: [&str; 4] = ["42939", "42622", sqlstate::INVALID_PARAMETER_VALUE, "42602"];
/// `DROP DATABASE` refuses a template.
const IS_TEMPLATE: &str = "42809";
/// A role that still owns something, or may use it.
const NEEDED: &str = "2BP01";

/// A session of the supervisor, in any database.
pub async fn connect(socket: Option<&Path>) -> Result<Client, ApiError> {
    let socket = socket
        .ok_or_else(|| ApiError::unavailable("PostgreSQL is not running yet", "try again when it has started"))?;
    session::connect(socket).await.map_err(refused)?.ok_or_else(|| {
        let closed = session::DATABASES.join(" nor ");
        ApiError::conflict(
            format!("neither {closed} accepts connections"),
            "allow connections to one of these databases",
        )
    })
}

/// Returns the values of a query's only column, without nulls.
pub(crate) async fn column(client: &mut Client, query: &str) -> Result<Vec<String>, ApiError> {
    Ok(client.simple_query(query).await.map_err(refused)?.rows.into_iter().flatten().flatten().collect())
}

/// Runs the statements that a query returns.
pub(crate) async fn execute_generated(client: &mut Client, query: &str) -> Result<(), ApiError> {
    let script = format!("SELECT string_agg(statement, '; ') FROM ({query}) AS generated (statement)");
    for statements in column(client, &script).await? {
        column(client, &statements).await?;
    }
    Ok(())
}

/// Returns all rows of a `SELECT`, from one snapshot. The client limits the rows of a result, so they are fetched in
/// pages. After an error, the session is in a failed transaction.
pub async fn all_rows(client: &mut Client, select: &str) -> Result<Vec<Vec<Option<String>>>, WireError> {
    const PAGE_ROWS: usize = 5000;
    let fetch = format!("FETCH {PAGE_ROWS} FROM pages");
    let mut page = client.simple_query(&format!("BEGIN; DECLARE pages NO SCROLL CURSOR FOR {select}; {fetch}")).await?;
    let mut rows = Vec::new();
    while page.rows.len() == PAGE_ROWS {
        rows.append(&mut page.rows);
        page = client.simple_query(&fetch).await?;
    }
    rows.append(&mut page.rows);
    client.simple_query("COMMIT").await?;
    Ok(rows)
}

/// What PostgreSQL has said, as an answer over HTTP.
pub fn refused(error: WireError) -> ApiError {
    let WireError::Server(message) = error else {
        return ApiError::unavailable(format!("could not query PostgreSQL: {error}"), "try again");
    };
    let code = message.sqlstate.as_str();
    let next = message.hint.clone().unwrap_or_else(|| "fix the cause and try again".into());
    let what = match &message.detail {
        Some(detail) => format!("{}: {}", message.message, detail.replace('\n', ", ")),
        None => message.message.clone(),
    };
    if MISSING.contains(&code) {
        ApiError::not_found(what, next)
    } else if UNUSABLE.contains(&code) {
        ApiError::bad_request(what, next)
    } else if code == NEEDED {
        let next = "run REASSIGN OWNED BY … TO … and DROP OWNED BY … in each database first";
        ApiError::conflict(what, next)
    } else if code == IS_TEMPLATE {
        ApiError::conflict(what, "run ALTER DATABASE … IS_TEMPLATE false first")
    } else if TAKEN.contains(&code) {
        ApiError::conflict(what, "choose another name")
    } else {
        ApiError::conflict(what, next)
    }
}
