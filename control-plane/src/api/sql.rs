//! `/ogel/v1`: SQL for those who have no driver.

use std::{convert::Infallible, sync::Arc};

use axum::{
    Json,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, Path, State},
    http::header,
    response::{IntoResponse, Response},
};
use control_plane_catalog::{caller, find, problem::Problem};
use control_plane_core::{access, roles::own_passwords};
use control_plane_operations::{
    Parts,
    sql::{Run, Session, TargetRequest, statements},
};
use futures::stream;
use jiff::Timestamp;
use ogel_api::v2::Right;
use ogel_service::http::{
    New,
    described::{Answers, Operation, delete, post},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::mpsc;
use utoipa::ToSchema;

use super::{Routes, Server, run_to_completion};
use crate::{audit, request::JsonBody};

/// Rows of each result, unless somebody wants more.
const MOST_ROWS: u64 = 1000;
/// Longest text: a dump belongs into psql.
const LONGEST_SQL: usize = 16 << 20;
pub(super) const NDJSON: &str = "application/x-ndjson";

pub fn routes() -> Routes {
    let open = "Opens an SQL session and wakes the compute. After one idle minute outside a transaction, the session \
         disconnects from the database; the next statement reconnects. A transaction that is idle for 15 minutes is \
         rolled back, and its session is closed. A key without the permission level `write` gets a temporary copy of \
         the branch, unless it is limited to its own branches.";
    let run = "Runs SQL. Each line of the response is a JSON object; the last contains `ready`, or `lost` if the \
         session has ended. If the client disconnects, the statement is cancelled.";
    let splits = "Finds the statements of an SQL text by psql's rules. It runs nothing, and wakes no compute.";
    Routes::default()
        .at("/projects/{project}/sql/split", post(splits, split).needs(Right::Read))
        .at("/projects/{project}/sql", post(open, open_session).needs(Right::Read))
        .at("/sql/{session}", delete("Closes an SQL session.", close_session).needs(Right::Read))
        .at("/sql/{session}/run", post(run, run_sql).needs(Right::Read))
        .at(
            "/sql/{session}/cancel",
            post("Cancels the running statement of an SQL session.", cancel).needs(Right::Read),
        )
        .wrap(|router| router.layer(DefaultBodyLimit::max(LONGEST_SQL)))
}

/// A text to split.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SqlText {
    sql: String,
}

/// The statements of a text, in their order.
#[derive(Serialize, ToSchema)]
struct SqlStatements {
    statements: Vec<SqlStatement>,
}

/// A statement without its semicolon, or a psql command.
#[derive(Serialize, ToSchema)]
struct SqlStatement {
    /// The offset of its beginning, in UTF-16 code units.
    from: usize,
    /// The offset of its end.
    to: usize,
    /// Its first 10,000 tokens, separated by spaces, with `?` for each string and quoted identifier. Null for the rest
    /// of a text that cannot be split, for example after an unterminated string.
    outline: Option<String>,
}

async fn split(JsonBody(SqlText { sql }): JsonBody<SqlText>) -> Result<Json<SqlStatements>, Problem> {
    let spans = ogel_service::task::spawn_blocking(move || statements::split(&sql)).await.map_err(Problem::internal)?;
    let describe = |statements::Span { range, outline }| SqlStatement { from: range.start, to: range.end, outline };
    Ok(Json(SqlStatements { statements: spans.into_iter().map(describe).collect() }))
}

/// The branch, database and role of a new session.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSqlSession {
    /// ID or name of the branch. Defaults to the project's default branch.
    branch: Option<String>,
    /// Defaults to the first database of the branch.
    database: Option<String>,
    /// Defaults to the owner of the database.
    role: Option<String>,
    /// Required only if the control plane has not stored the role's password.
    password: Option<String>,
    /// Point in time at which to query the database, read-only.
    at: Option<Timestamp>,
    /// If all connections are in use, connect as `pg_monitor` on a reserved connection, also when reconnecting. By
    /// default, that applies only to the first connection, and only if `role` is omitted.
    use_reserved: Option<bool>,
}

/// An open SQL session.
#[derive(Serialize, ToSchema)]
struct SqlSession {
    /// ID of the session.
    session: String,
    /// Name of the branch.
    branch: String,
    database: String,
    role: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<Timestamp>,
    /// PostgreSQL version.
    server_version: String,
}

async fn open_session(
    State(parts): Server,
    Path(project): Path<String>,
    JsonBody(wanted): JsonBody<NewSqlSession>,
) -> Result<New<SqlSession>, Problem> {
    let NewSqlSession { mut branch, database, role, password, mut at, use_reserved } = wanted;
    if access::has_only_own_branches() {
        let of = project.clone();
        let found =
            parts.store.with(move |tx| find::meant(tx, &of, branch.as_deref().unwrap_or(find::DEFAULT))).await?;
        own_passwords::check_access(&parts.roles.superusers, &found.id).await?;
        branch = Some(found.id);
    } else if !access::has(Right::Write) {
        // What such a key writes must reach nobody (H42).
        at = at.or_else(|| Some(Timestamp::now()));
    }
    let wanted = TargetRequest { branch, database, role, password, at };
    let session = run_to_completion(async move { parts.sql.open(&project, wanted, use_reserved).await }).await?;
    note_target(&session);
    let (target, role) = (&session.target, session.role().await);
    audit::note_object("role", role);
    Ok(New(SqlSession {
        session: session.id.clone(),
        branch: target.branch.clone(),
        database: target.database.clone(),
        role: role.to_owned(),
        at: target.past.as_ref().map(|past| past.at),
        server_version: session.server_version(),
    }))
}

fn note_target(Session { target, .. }: &Session) {
    for (kind, name) in [("project", &target.project), ("branch", &target.branch), ("role", &target.role)] {
        audit::note_object(kind, name);
    }
}

/// A session, if the caller could open it now. Its branch may have become protected or the default since.
pub(super) async fn session(parts: &Parts, id: &str) -> Result<Arc<Session>, Problem> {
    let session = session_to_stop(parts, id).await?;
    if access::has_only_own_branches() {
        own_passwords::check_access(&parts.roles.superusers, &session.target.branch_id).await?;
    }
    Ok(session)
}

/// A session that the caller may cancel or close.
async fn session_to_stop(parts: &Parts, id: &str) -> Result<Arc<Session>, Problem> {
    let session = parts.sql.find(id)?;
    note_target(&session);
    access::check_project(&session.target.project)?;
    parts.roles.superusers.check_marked(&session.target.project, "run SQL").await?;
    if access::has_only_own_branches() {
        if !caller::key_id().is_some_and(|key| session.was_used_by(key)) {
            return Err(Problem::forbidden("this key can use only the SQL sessions that it opened"));
        }
    } else if session.target.needs_write {
        access::check(Right::Write, "use this session")?;
    }
    Ok(session)
}

/// Whether there was anything to cancel or close.
#[derive(Serialize, ToSchema)]
struct Stopped {
    was_running: bool,
}

async fn close_session(State(parts): Server, Path(id): Path<String>) -> Result<Json<Stopped>, Problem> {
    let was_running = session_to_stop(&parts, &id).await?.cancel();
    run_to_completion(async move { parts.sql.close(&id).await }).await?;
    Ok(Json(Stopped { was_running }))
}

async fn cancel(State(parts): Server, Path(id): Path<String>) -> Result<Json<Stopped>, Problem> {
    Ok(Json(Stopped { was_running: session_to_stop(&parts, &id).await?.cancel() }))
}

/// A request to run SQL.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SqlRun {
    /// One or more statements. They run in one transaction unless they contain transaction commands.
    sql: String,
    /// Maximum number of rows returned per result; further rows are only counted. Defaults to 1000.
    max_rows: Option<u64>,
    /// Input data, one string for each `COPY … FROM STDIN` in `sql`.
    #[serde(default)]
    copy: Vec<String>,
    /// If the session has reconnected since the previous request, fail with `NEW_CONNECTION` instead of running the SQL
    /// with a notice. Reconnecting discards settings, temporary tables and prepared statements.
    #[serde(default)]
    same_connection: bool,
}

/// The lines of an answer, sent as they come.
pub(super) struct Lines(pub mpsc::Receiver<Bytes>);

impl IntoResponse for Lines {
    fn into_response(self) -> Response {
        let lines = stream::unfold(self.0, async |mut lines| Some((Ok::<_, Infallible>(lines.recv().await?), lines)));
        ([(header::CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response()
    }
}

impl Answers for Lines {
    fn describe(operation: &mut Operation) {
        operation.answer("200", "The results, one JSON object per line.", NDJSON, json!({ "type": "string" }));
    }
}

async fn run_sql(
    State(parts): Server,
    Path(id): Path<String>,
    JsonBody(run): JsonBody<SqlRun>,
) -> Result<Lines, Problem> {
    if run.sql.contains('\0') {
        return Err(Problem::bad_request("SQL text cannot contain a NUL character"));
    }
    let session = session(&parts, &id).await?;
    let SqlRun { sql, max_rows, copy, same_connection } = run;
    let run = Run { sql, most_rows: max_rows.unwrap_or(MOST_ROWS), copy, same_connection };
    session.run(parts.sql.clone(), run).await.map(Lines)
}
