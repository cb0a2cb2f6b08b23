//! Lists, cancels and terminates the sessions of clients (G10).
//!
//! This uses the supervisor's connection, which has a reserved slot, needs no password and does not count as activity.

mod lock_chains;

use std::{path::Path, time::Duration};

use ogel_activity::redact;
use ogel_api::sessions::{Backend, BackendId, Backends, Signal};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;
use tokio::time::{Instant, sleep};

use crate::sql::{all_rows, connect, refused};

/// Only OgelBase can open the Unix socket. A client could imitate an application name, but not this.
const IS_CLIENT: &str = "(backend_type = 'client backend' AND client_addr IS NOT NULL)";
/// The time in a session's ID. The ID of an idle session does not match while a later transaction is open.
const SINCE: &str = "coalesce(xact_start, backend_start)";
/// Each call of `pg_blocking_pids` briefly stops the lock manager, so a long queue is inspected only in part (G1).
const INSPECTED_WAITERS: u32 = 100;
const QUERY_CANCELED: &str = "57014";
const STATEMENT_BYTES: u32 = 4096;
/// How long a session has to react to a signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the sessions of clients, and the internal ones in their lock chains.
pub async fn list(socket: &Path) -> Result<Backends, ApiError> {
    let mut client = open(socket).await?;
    let mut sessions = read(&mut client, "true").await?;
    lock_chains::count_blocked(&mut sessions);
    sessions.retain(|session| !session.is_internal || session.blocks > 0 || !session.blocked_by.is_empty());
    sessions.sort_by_key(|session| std::cmp::Reverse((session.blocks, session.transaction_ms, session.state_ms)));
    Ok(Backends { is_running: true, sessions })
}

/// Signals a client's session, and waits until its statement or its process has ended. Returns the session as it was.
pub async fn signal(socket: &Path, id: BackendId, signal: Signal) -> Result<Backend, ApiError> {
    let mut client = open(socket).await?;
    // The proxy gives a backend to other clients between transactions, and the system reuses process IDs.
    let (pid, verb) = (id.pid, signal.verb());
    let is_named = format!("pid = {pid} AND {} = {}", micros(SINCE), id.since_us);
    let ended = || {
        let error =
            format!("could not {verb} session {id}: the session or its transaction has ended, or a new one has begun");
        ApiError::not_found(error, "see `ogel session list`")
    };
    let session = read(&mut client, &is_named).await?.pop().ok_or_else(ended)?;
    if session.is_internal {
        let error = format!("cannot {verb} session {id}: it is an internal session");
        return Err(ApiError::conflict(error, "wait until it ends, or have the compute restarted"));
    }
    if signal == Signal::Cancel && session.state.as_deref() != Some("active") {
        let error = format!("could not cancel session {id}: it is not running a statement");
        return Err(ApiError::conflict(error, "terminate the session to end its transaction"));
    }
    let work = match signal {
        Signal::Cancel => format!("CASE WHEN state = 'active' THEN {} END", micros("query_start")),
        Signal::Terminate => micros("backend_start"),
    };
    let send = format!(
        "SELECT CASE WHEN pg_{verb}_backend(pid) THEN {work} END FROM pg_stat_activity
         WHERE {is_named} AND {IS_CLIENT} AND {work} IS NOT NULL"
    );
    let signalled = column(&mut client, &send).await?;
    let (current, deadline) =
        (format!("SELECT {work} FROM pg_stat_activity WHERE pid = {pid}"), Instant::now() + SIGNAL_TIMEOUT);
    if signalled.is_empty() {
        return Err(ended());
    }
    while column(&mut client, &current).await? == signalled {
        if Instant::now() > deadline {
            let error = format!("sent the signal to {verb} session {id}, but it has not taken effect yet");
            return Err(ApiError::unavailable(error, "check `ogel session list` and `ogel status`"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(session)
}

async fn open(socket: &Path) -> Result<Client, ApiError> {
    let mut client = connect(Some(socket)).await?;
    // A backend that waits for a locked catalog must not keep a reserved slot.
    column(&mut client, "SET statement_timeout = '5s'; SET jit = off").await?;
    Ok(client)
}

async fn column(client: &mut Client, query: &str) -> Result<Vec<String>, ApiError> {
    Ok(client.simple_query(query).await.map_err(failed)?.rows.into_iter().flatten().flatten().collect())
}

/// Even these statements read system catalogs, whose pages may have to come from the pageserver.
fn failed(error: WireError) -> ApiError {
    match error {
        WireError::Server(message) if message.sqlstate == QUERY_CANCELED => ApiError::unavailable(
            "PostgreSQL did not respond in time: it may be waiting for the pageserver or for a locked catalog",
            "see `ogel status`",
        ),
        error => refused(error),
    }
}

fn micros(timestamp: &str) -> String {
    format!("(extract(epoch FROM {timestamp}) * 1000000)::int8")
}

/// Statements are read as bytes, because each has the encoding of its own database.
async fn read(client: &mut Client, condition: &str) -> Result<Vec<Backend>, ApiError> {
    let age = |timestamp: &str| format!("(extract(epoch FROM clock_timestamp() - {timestamp}) * 1000)::int8");
    let select = format!(
        "SELECT pid, {since}, {IS_CLIENT}, datname, usename,
             CASE WHEN application_name <> '' OR {IS_CLIENT} THEN application_name ELSE backend_type END,
             state, {state_ms}, {transaction_ms},
             CASE WHEN state = 'active' THEN wait_event_type || ': ' || wait_event END,
             CASE WHEN wait_event_type = 'Lock'
                 AND row_number() OVER (PARTITION BY wait_event_type ORDER BY query_start) <= {INSPECTED_WAITERS}
                 THEN array_to_string(pg_blocking_pids(pid), ' ') END,
             CASE WHEN {IS_CLIENT} THEN encode(substr(textsend(query), 1, {STATEMENT_BYTES}), 'hex') END
         FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND backend_start IS NOT NULL AND {condition}",
        since = micros(SINCE),
        state_ms = age("state_change"),
        transaction_ms = age("xact_start"),
    );
    let rows = all_rows(client, &select).await.map_err(failed)?;
    let malformed = || ApiError::internal("could not parse a row of pg_stat_activity", "report this as a bug");
    rows.into_iter().map(|row| parse(row).ok_or_else(malformed)).collect()
}

fn parse(row: Vec<Option<String>>) -> Option<Backend> {
    let [pid, since_us, is_client, database, role, application, state, state_ms, transaction_ms, wait, blockers, hex] =
        row.try_into().ok()?;
    let id = BackendId { pid: pid?.parse().ok()?, since_us: since_us?.parse().ok()? };
    let ms = |text: Option<String>| Some(text?.parse::<i64>().ok()?.max(0).unsigned_abs());
    let mut blocked_by: Vec<i32> = blockers.unwrap_or_default().split(' ').flat_map(str::parse).collect();
    blocked_by.sort_unstable();
    blocked_by.dedup();
    Some(Backend {
        id: id.to_string(),
        pid: id.pid.cast_signed(),
        is_internal: is_client.as_deref() != Some("t"),
        database,
        role,
        application: application.unwrap_or_default(),
        state,
        state_ms: ms(state_ms),
        transaction_ms: ms(transaction_ms),
        wait,
        blocked_by,
        blocks: 0,
        statement: hex.map(|hex| redact::statement(&decode(&hex))).filter(|text| !text.is_empty()),
    })
}

fn decode(hex: &str) -> String {
    let bytes = (0..hex.len()).step_by(2).filter_map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    String::from_utf8_lossy(&bytes.collect::<Vec<_>>()).into_owned()
}
