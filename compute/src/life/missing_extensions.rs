//! Extensions that databases use and this PostgreSQL does not have: it was replaced, or the data comes from elsewhere. What needs them cannot be
//! read, and PostgreSQL says so only when somebody tries.

use std::path::Path;

use ogel_api::host::UsedExtension;
use ogel_pgwire::WireError;

use crate::{
    life::{board::Board, first_connection::DELAY},
    postgres::session::{self, NOT_SYSTEM_TEMPLATE},
};

/// Databases that are looked at.
const MAX_DATABASES: usize = 100;

const LACKING: &str =
    "SELECT extname FROM pg_extension WHERE extname NOT IN (SELECT name FROM pg_available_extensions) ORDER BY oid";

/// Looks into each database once, and shows what is missing.
pub async fn look(socket: std::path::PathBuf, board: Board) {
    tokio::time::sleep(DELAY).await;
    let missing: Vec<_> = match find(&socket, NOT_SYSTEM_TEMPLATE, MAX_DATABASES, LACKING).await {
        Ok(found) => {
            found.into_iter().flatten().map(|one| format!("{} (database {})", one.name, one.database)).collect()
        }
        // It stops, or is gone.
        Err(error) => return tracing::debug!(%error, "could not check for missing extensions"),
    };
    if !missing.is_empty() {
        let extensions = missing.join(", ");
        tracing::warn!(
            extensions,
            "databases use extensions that are not installed: objects that depend on them cannot be read"
        );
        board.update(|shown| shown.missing_extensions = missing);
    }
}

/// The extensions of all databases, or `None` if one of them refuses connections.
pub async fn used(socket: &Path) -> Result<Option<Vec<UsedExtension>>, WireError> {
    let Some(mut client) = session::connect(socket).await? else { return Ok(None) };
    let closed = "SELECT 1 FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'";
    if !client.simple_query(closed).await?.rows.is_empty() {
        return Ok(None);
    }
    find(socket, "true", usize::MAX, "SELECT extname FROM pg_extension ORDER BY oid").await
}

/// Runs the query for `names` in the first databases that meet the `condition`.
async fn find(
    socket: &Path,
    condition: &str,
    limit: usize,
    names: &str,
) -> Result<Option<Vec<UsedExtension>>, WireError> {
    let Some(mut client) = session::connect(socket).await? else { return Ok(None) };
    let query = &format!("SELECT datname FROM pg_database WHERE datallowconn AND {condition} ORDER BY oid");
    let databases = client.simple_query(query).await?.rows;
    // Whoever drops this database now waits for the session to end, and has those wait who connect to it.
    drop(client);
    let mut found = Vec::new();
    for database in databases.into_iter().filter_map(|mut row| row.pop()?).take(limit) {
        let Some(mut client) = session::connect_to(socket, &database).await? else { continue };
        let names = client.simple_query(names).await?.rows.into_iter().filter_map(|mut row| row.pop()?);
        found.extend(names.map(|name| UsedExtension { name, database: database.clone() }));
    }
    Ok(Some(found))
}
