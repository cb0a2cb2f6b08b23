//! Where the statistics of statements are read. They are the same in every database that has the extension, but the function that tells of them runs
//! with the supervisor's rights: it must be one that nobody but superusers can exchange. So the supervisor has a copy of the extension in the database
//! `postgres`, where owners of other databases can make nothing.

use std::path::Path;

use compute::postgres::session;
use ogel_pgwire::{Client, WireError};

/// The database that is every new cluster's.
const POSTGRES: &str = "postgres";
/// Databases in which a superuser may have it instead.
const MAX_DATABASES: usize = 20;

/// The function's name, if only superusers can make or drop anything where it is.
const FIND: &str = "SELECT quote_ident(nspname) || '.pg_stat_statements' FROM pg_extension JOIN pg_namespace AS schema ON schema.oid = extnamespace
     WHERE extname = 'pg_stat_statements' AND extowner IN (SELECT oid FROM pg_roles WHERE rolsuper) AND NOT EXISTS (
         SELECT FROM pg_roles AS role WHERE NOT rolsuper AND rolname <> 'pg_database_owner'
         AND (has_database_privilege(role.oid, current_database(), 'CREATE') OR has_schema_privilege(role.oid, schema.oid, 'CREATE')))";
/// Where superusers can log in they may want to create the extension themselves, wherever they like.
const MAY_MAKE: &str = "SELECT current_setting('shared_preload_libraries') ~ 'pg_stat_statements'
     AND NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_stat_statements')
     AND NOT EXISTS (SELECT FROM pg_authid WHERE rolsuper AND rolpassword IS NOT NULL)
     AND NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE type <> 'local' AND auth_method = 'trust')";
/// One transaction.
const MAKE: &str =
    "CREATE SCHEMA IF NOT EXISTS ogel_supervisor; CREATE EXTENSION pg_stat_statements SCHEMA ogel_supervisor";
/// The SQLSTATEs with which [`MAKE`] fails once another request has committed it.
const CREATED_CONCURRENTLY: [&str; 3] = ["23505", "42710", "42P06"];

/// A place where it is safe to read them.
#[derive(Debug, Clone)]
pub struct Place {
    /// The database.
    pub database: String,
    /// The function, with its schema.
    pub function: String,
}

impl Place {
    /// A session there, as long as the function is there and only superusers can exchange it.
    pub async fn open(&self, socket: &Path) -> Result<Option<Client>, WireError> {
        let Some(mut client) = session::connect_to(socket, &self.database).await? else { return Ok(None) };
        let is_there = text(&mut client, FIND).await?.as_ref() == Some(&self.function);
        Ok(is_there.then_some(client))
    }
}

/// Finds it, and makes it where it may.
pub async fn find(client: &mut Client, socket: &Path) -> Result<Option<Place>, WireError> {
    let loaded = client.simple_query("SHOW shared_preload_libraries").await?;
    if !loaded.value(0, "shared_preload_libraries").is_some_and(|all| all.contains("pg_stat_statements")) {
        return Ok(None);
    }
    if let Some(mut client) = session::connect_to(socket, POSTGRES).await?
        && text(&mut client, MAY_MAKE).await?.as_deref() == Some("t")
    {
        match client.simple_query(MAKE).await {
            Err(WireError::Server(message)) if CREATED_CONCURRENTLY.contains(&message.sqlstate.as_str()) => {}
            created => _ = created?,
        }
    }
    let query =
        "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate ORDER BY datname <> 'postgres', oid";
    let databases = client.simple_query(query).await?.rows;
    for database in databases.into_iter().filter_map(|mut row| row.pop()?).take(MAX_DATABASES) {
        let Some(mut client) = session::connect_to(socket, &database).await? else { continue };
        if let Some(function) = text(&mut client, FIND).await? {
            return Ok(Some(Place { database, function }));
        }
    }
    Ok(None)
}

async fn text(client: &mut Client, query: &str) -> Result<Option<String>, WireError> {
    Ok(client.simple_query(query).await?.rows.pop().and_then(|mut row| row.pop()?))
}
