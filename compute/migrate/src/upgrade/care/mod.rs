//! What a host asks of a running compute around an upgrade, over that compute's unix socket.
//!
//! - [`findings`], with `indexes` and `lagging_slots`: before it, what refuses it and what will need care.
//! - [`aftercare`]: after it, that care.
//! - [`statements`] and [`trial`]: in a rehearsal, the slowest statements on both versions.
//! - [`role_session`], with `parameters`, `samples`, [`conditions`] and [`tokens`]: runs a statement on a copy, also
//!   for the advice.

pub mod aftercare;
pub mod conditions;
pub mod findings;
mod indexes;
mod lagging_slots;
mod parameters;
pub mod role_session;
mod samples;
pub mod statements;
pub mod tokens;
pub mod trial;

use std::path::Path;

use compute_http::sql::{connect, refused};
use ogel_pgwire::WireError;
use ogel_service::http::ApiError;

use super::server::rows;

/// The databases that take connections. The session ends before the next begins, because `CREATE DATABASE` fails while
/// somebody is connected to its template.
async fn open_databases(socket: &Path) -> Result<Vec<String>, ApiError> {
    let query = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid";
    let names = rows(&mut connect(Some(socket)).await?, query).await.map_err(refused)?;
    Ok(names.into_iter().map(|[name]| name).collect())
}

/// PostgreSQL's own words for a failure.
fn message(error: &WireError) -> String {
    match error {
        WireError::Server(said) => said.message.clone(),
        other => other.to_string(),
    }
}
