//! Keeps clients from writing to the source (H120).
//!
//! A client can override `default_transaction_read_only`, as Go's lib/pq does in every transaction, so the database
//! also gets a connection limit of zero. Superusers bypass both, so it is then closed with `ALLOW_CONNECTIONS false`.
//! A setting of the import's role records the import's name and the original limit, so that an abort needs nothing but
//! the source.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

use super::source::Source;
use crate::{
    sql::{array, identifier, literal, statement::Statement},
    target::object_name,
    wire::{self, Connection},
};

/// The unusual spelling distinguishes the import's setting from one that the source's owner has made.
const READ_ONLY: &str = "default_transaction_read_only=yes";
/// Any role can set this parameter, and it has no effect on the import's sessions.
const RECORD: &str = "^application_name=(ogel_import_[0-9a-z]+): the connection limit was (-?[0-9]+)$";
const THIS_DATABASE: &str = "(SELECT oid FROM pg_database WHERE datname = current_database())";
const SETTINGS: &str = "pg_db_role_setting, unnest(setconfig) AS setting";
const MAINTENANCE_DATABASES: [&str; 2] = ["postgres", "template1"];
/// The SQLSTATEs of the connection limit, and of `ALLOW_CONNECTIONS false`.
const CLOSED: [&str; 2] = ["53300", "55000"];
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
pub const CANNOT_CLOSE: &str = "the cutover cannot close the source to writes, because the import's role can connect to \
    neither of its other databases postgres and template1";
pub const CANNOT_CLOSE_HINT: &str = "allow that, or stop the application yourself and use --source-stopped";

struct Record {
    import: String,
    limit: i32,
    /// Quoted.
    role: String,
}

fn records(connection: &mut Connection, database: &str) -> anyhow::Result<Vec<Record>> {
    let rows = connection.query(&format!(
        "SELECT found[1], found[2], setrole::regrole FROM {SETTINGS}, regexp_match(setting, '{RECORD}') AS found
         WHERE found IS NOT NULL AND setdatabase = (SELECT oid FROM pg_database WHERE datname = {database})"
    ))?;
    rows.into_iter().map(|[import, limit, role]| Ok(Record { import, limit: limit.parse()?, role })).collect()
}

fn current_limit(connection: &mut Connection) -> anyhow::Result<i32> {
    Ok(connection.row::<1>("SELECT datconnlimit FROM pg_database WHERE datname = current_database()")?[0].parse()?)
}

/// The database's connection limit before any cutover.
pub fn original_limit(connection: &mut Connection) -> anyhow::Result<i32> {
    Ok(match current_limit(connection)? {
        0 => records(connection, "current_database()")?.first().map_or(0, |record| record.limit),
        limit => limit,
    })
}

/// An SQL condition that matches the entries `setting` of `pg_db_role_setting` that a cutover has made.
pub fn is_own_setting() -> String {
    format!("(setrole = 0 AND setting = '{READ_ONLY}' OR setting ~ '{RECORD}')")
}

/// Whether a statement of `pg_dump` would carry an earlier cutover's settings to the target.
pub fn is_own_statement(statement: &Statement) -> bool {
    let value = |words| statement.find(words).map(|at| statement.value(at + 3)).unwrap_or_default();
    statement.starts_with("ALTER DATABASE") && value("SET default_transaction_read_only TO") == "yes"
        || statement.starts_with("ALTER ROLE") && value("SET application_name TO").starts_with("ogel_import_")
}

fn set_limit(source: &Source<'_>, limit: i32) -> String {
    format!("ALTER DATABASE {} CONNECTION LIMIT {limit}", identifier(&source.url.database))
}

fn set_access(source: &Source<'_>, limit: i32, allows_connections: bool) -> String {
    format!("{} ALLOW_CONNECTIONS {allows_connections}", set_limit(source, limit))
}

fn is_read_only(control: &mut Connection) -> anyhow::Result<bool> {
    control.exists(&format!(
        "SELECT FROM {SETTINGS} WHERE setdatabase = {THIS_DATABASE} AND setrole = 0
         AND setting ~* '^default_transaction_read_only=(on|t|y|1)'"
    ))
}

fn connect_elsewhere(source: &Source<'_>) -> Option<Connection> {
    let mut others = MAINTENANCE_DATABASES.into_iter().filter(|name| *name != source.url.database);
    others.find_map(|name| super::source::connect(source.job, &source.endpoint, name).ok())
}

/// Connects to a source that this import may have closed to its own role.
pub fn connect(source: &Source<'_>) -> anyhow::Result<Connection> {
    let error = match source.connect() {
        Err(error) if wire::has_code(&error, &CLOSED) => error,
        connected => return connected,
    };
    let Some(mut other) = connect_elsewhere(source) else { return Err(error) };
    let (name, database) = (object_name(source.job), literal(&source.url.database));
    let query = format!("SELECT datallowconn FROM pg_database WHERE datname = {database} AND datconnlimit = 0");
    let Some(allows_connections) = other.column(&query)?.pop() else { return Err(error) };
    if !records(&mut other, &database)?.iter().any(|record| record.import == name) {
        let hint = set_access(source, -1, true);
        return Err(error.context(format!("the source refuses connections; hint: run {hint} in another database")));
    }
    other.execute(set_access(source, -1, true))?;
    let connected = source.connect();
    other.execute(set_access(source, 0, allows_connections == "t"))?;
    let mut connected = connected?;
    // A client may have connected meanwhile. An abort must not depend on the right to terminate it.
    let _late_changes_are_reported = terminate_sessions(source, &mut connected);
    Ok(connected)
}

/// Makes new sessions read-only. Returns the statements that undo the fence.
pub fn make_read_only(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<String> {
    let overriding = control.column(&format!(
        "SELECT setrole::regrole FROM {SETTINGS} WHERE setdatabase IN (0, {THIS_DATABASE}) AND setrole <> 0
         AND setting ~* '^default_transaction_read_only=(of|f|n|0)'"
    ))?;
    ensure!(overriding.is_empty(), "role {} overrides default_transaction_read_only", overriding.join(", "));
    let (database, limit) = (identifier(&source.url.database), original_limit(control)?);
    let was_read_only = is_read_only(control)?;
    let mut statements = Vec::new();
    // The fence of an earlier import stays that import's, so that a refusal or an abort does not remove it.
    if !was_read_only || records(control, "current_database()")?.is_empty() || current_limit(control)? != 0 {
        let record = literal(&format!("{}: the connection limit was {limit}", object_name(source.job)));
        statements.push(format!("ALTER ROLE CURRENT_USER IN DATABASE {database} SET application_name = {record}"));
    }
    if !was_read_only {
        statements.push(format!("ALTER DATABASE {database} SET default_transaction_read_only = 'yes'"));
    }
    control.execute(statements.join("; "))?;
    // Behind a proxy, the URL's user name need not be a role.
    let [role] = control.row("SELECT current_user")?;
    Ok(format!(
        "{}; ALTER DATABASE {database} RESET default_transaction_read_only; ALTER ROLE {} IN DATABASE {database} \
         RESET application_name",
        set_access(source, limit, true),
        identifier(&role)
    ))
}

pub fn is_superuser(control: &Connection) -> bool {
    control.parameter("is_superuser") == "on"
}

/// Whether the import's role can [`close`] the database, and open it again after an interruption.
pub fn has_other_database(source: &Source<'_>) -> bool {
    connect_elsewhere(source).is_some()
}

/// Keeps every role from connecting, including the import's. PostgreSQL allows that only from another database.
pub fn close(source: &Source<'_>) -> anyhow::Result<()> {
    let mut other = connect_elsewhere(source).context("could not connect to another database of the source")?;
    other.execute(set_access(source, 0, false)).map(drop)
}

/// Unless the import's role is a superuser, this also keeps `pg_dump` and [`Source::connect`] from connecting.
pub fn refuse_connections(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<()> {
    control.execute(set_limit(source, 0)).map(drop)
}

/// The `FROM` clause for the database's sessions that do not belong to the import.
pub fn other_sessions(source: &Source<'_>) -> String {
    format!(
        "FROM pg_stat_activity WHERE datname = current_database() AND application_name <> '{}'
         AND pid <> pg_backend_pid() AND usename IS NOT NULL
         AND coalesce(backend_type, 'client backend') = 'client backend'",
        object_name(source.job)
    )
}

/// Terminates the other sessions. Returns the superusers among their roles.
pub fn terminate_sessions(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<Vec<String>> {
    // A session that is starting may have read the old settings, and not yet be listed.
    thread::sleep(Duration::from_millis(100));
    let sessions = control.query::<2>(&format!(
        "SELECT pid, (SELECT rolname FROM pg_roles WHERE oid = usesysid AND rolsuper) {}",
        other_sessions(source)
    ))?;
    let listed =
        format!("FROM pg_stat_activity WHERE pid = ANY ({}::int[])", array(sessions.iter().map(|[pid, _]| pid)));
    control.execute(format!("SELECT pg_terminate_backend(pid) {listed}"))?;
    let began = Instant::now();
    while control.exists(&format!("SELECT {listed}"))? {
        ensure!(began.elapsed() < TERMINATION_TIMEOUT, "a session did not terminate");
        thread::sleep(Duration::from_millis(10));
    }
    Ok(sessions.into_iter().map(|[_, superuser]| superuser).filter(|name| !name.is_empty()).collect())
}

pub fn is_present(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<bool> {
    Ok(records(control, "current_database()")?.iter().any(|record| record.import == object_name(source.job)))
}

/// Undoes this import's fence.
pub fn remove(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<()> {
    let (database, records) = (identifier(&source.url.database), records(control, "current_database()")?);
    let mut statements = Vec::new();
    match records.iter().find(|record| record.import == object_name(source.job)) {
        Some(Record { limit, role, .. }) => {
            statements.extend((current_limit(control)? == 0).then(|| set_access(source, *limit, true)));
            statements.push(format!("ALTER ROLE {role} IN DATABASE {database} RESET application_name"));
        }
        // Earlier releases made no record.
        None if records.is_empty() => {}
        None => return Ok(()),
    }
    if control.exists(&format!(
        "SELECT FROM {SETTINGS} WHERE setdatabase = {THIS_DATABASE} AND setrole = 0 AND setting = '{READ_ONLY}'"
    ))? {
        statements.push(format!("ALTER DATABASE {database} RESET default_transaction_read_only"));
    }
    control.execute(statements.join("; ")).map(drop).context("could not let the source accept writes again")
}
