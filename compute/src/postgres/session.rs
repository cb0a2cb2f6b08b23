//! The supervisor's own sessions, with the rights of the bootstrap superuser.

use std::{path::Path, time::Duration};

use ogel_api::postgres::SKIP_EVENT_TRIGGERS;
use ogel_pgwire::{Address, Client, ConnectOptions, ServerMessage, WireError, sqlstate};

use crate::postgres::SUPERVISOR;

/// Of connecting, and of what is asked at a start.
pub const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Users may drop either, or forbid connections to it.
pub const DATABASES: [&str; 2] = ["postgres", "template1"];
/// Matches the rows of `pg_database` other than PostgreSQL's own templates. Users can mark their databases as templates,
/// so `datistemplate` alone does not identify them.
pub const NOT_SYSTEM_TEMPLATE: &str = "(NOT datistemplate OR oid >= 16384)";
/// What a dropped database answers, and one that takes no connections.
const CLOSED: [&str; 2] = [sqlstate::INVALID_CATALOG_NAME, sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE];
/// What users set for roles and databases, and their login triggers, must not end this session, nor act with its rights.
pub const SETTINGS: &[(&str, &str)] = &[
    // An operator of a database's owner would run as superuser (CVE-2018-1058).
    ("search_path", "pg_catalog"),
    ("event_triggers", "off"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
    ("role", "none"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("lock_timeout", "0"),
    ("default_transaction_read_only", "off"),
    // A replica refuses each query of a serializable transaction.
    ("default_transaction_isolation", "read committed"),
    // Its queries are not the users', and one of them may contain a password, which must neither be kept nor read as another one.
    ("pg_stat_statements.track", "none"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("debug_print_parse", "off"),
    ("debug_print_rewritten", "off"),
    ("standard_conforming_strings", "on"),
    ("client_encoding", "SQL_ASCII"),
    // With an MD5 hash the role could not log in where SCRAM is asked for.
    ("password_encryption", "scram-sha-256"),
];

/// For what concerns the server and no database: none has to be open, and nothing is read from any.
pub async fn connect_to_server(socket: &Path) -> anyhow::Result<Client> {
    let mut options = ConnectOptions::new(Address::Unix(socket.to_owned()))
        .parameter("user", SUPERVISOR)
        .parameter("replication", "true")
        .parameter("application_name", "ogel-supervisor");
    options.timeout = TIME_LIMIT;
    match Client::connect(&options).await {
        Ok(client) => Ok(client),
        // Users may have as many standbys as `max_wal_senders` allows.
        Err(refusal) => connect(socket).await?.ok_or(refusal.into()),
    }
}

/// `None` when users have closed all databases that every new cluster has.
pub async fn connect(socket: &Path) -> Result<Option<Client>, WireError> {
    for database in DATABASES {
        if let Some(client) = connect_to(socket, database).await? {
            return Ok(Some(client));
        }
    }
    Ok(None)
}

/// `None` when the database is gone, or closed.
pub async fn connect_to(socket: &Path, database: &str) -> Result<Option<Client>, WireError> {
    connect_to_with(socket, database, &[]).await
}

/// Like [`connect_to`], with settings that can only be given at the start of a session.
pub async fn connect_to_with(
    socket: &Path,
    database: &str,
    settings: &[(&str, &str)],
) -> Result<Option<Client>, WireError> {
    let mut options = ConnectOptions::new(Address::Unix(socket.to_owned()))
        .parameter("user", SUPERVISOR)
        .parameter("database", database)
        .parameter("application_name", "ogel-supervisor");
    options.timeout = TIME_LIMIT;
    for (name, value) in SETTINGS.iter().chain(settings) {
        options = options.setting(name, value);
    }
    let mut connected = Client::connect(&options).await;
    // Superusers can use all of `max_connections`. A WAL sender runs simple queries too, in a slot of its own (G11).
    if matches!(&connected, Err(WireError::Server(refusal)) if refusal.sqlstate == sqlstate::TOO_MANY_CONNECTIONS) {
        connected = Client::connect(&options.parameter("replication", "database")).await;
    }
    match connected {
        Err(WireError::Server(refusal)) if CLOSED.contains(&refusal.sqlstate.as_str()) => Ok(None),
        result => result.map(Some),
    }
}

/// A session with this role's rights and settings and no others. Unlike `SET ROLE`, nothing in it can get back a
/// superuser's. It fires no event trigger of an owner.
pub async fn connect_as(socket: &Path, database: &str, role: &str) -> Result<Client, WireError> {
    connect_with(socket, database, role, &[]).await
}

/// Like [`connect_as`], with settings that can only be given at the start of a session.
pub async fn connect_with(
    socket: &Path,
    database: &str,
    role: &str,
    settings: &[(&str, &str)],
) -> Result<Client, WireError> {
    // Users can give a role the name by which the extension knows the supervisor.
    if role == SUPERVISOR || role.contains('\0') || database.contains('\0') {
        let refusal = format!("cannot open a session as {role:?} in {database:?}: invalid name");
        return Err(WireError::Server(ServerMessage::fatal(sqlstate::INVALID_AUTHORIZATION, refusal)));
    }
    let mut options = ConnectOptions::new(Address::Unix(socket.to_owned()))
        .parameter("user", role)
        .parameter("database", database)
        .parameter("application_name", "ogel-upgrade")
        .setting("client_encoding", "SQL_ASCII");
    options.timeout = TIME_LIMIT;
    options = settings.iter().fold(options, |options, (name, value)| options.setting(name, value));
    let mut client = Client::connect(&options).await?;
    client.simple_query(SKIP_EVENT_TRIGGERS).await.map(|_| client)
}
