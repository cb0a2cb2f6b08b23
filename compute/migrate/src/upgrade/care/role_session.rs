//! A session that runs a client's statements on a copy of a branch, for a trial upgrade or a measurement of indexes.
//!
//! The session is one of the role that ran the statement. `SET ROLE` in a superuser's session would not do, because
//! any function can reset that (H84). A superuser's statement is tried only where nobody else can decide what it runs.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use compute::postgres::session;
use compute_http::{
    authority::IS_PRIVILEGED,
    sql::{connect, literal, refused},
};
use ogel_api::copies::REPLAY;
use ogel_pgwire::{Client, ServerMessage, WireError};
use ogel_service::http::ApiError;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{message, parameters, samples};
use crate::upgrade::server::rows;

const PREPARED: &str = "ogel_trial";
/// Recorded statements are in UTF-8. `SQL_ASCII` has no conversion, so the setting would only reject values.
const AS_UTF8: &str = "SELECT pg_catalog.set_config('client_encoding', 'UTF8', false)
    WHERE pg_catalog.getdatabaseencoding() OPERATOR(pg_catalog.<>) 'SQL_ASCII'";
/// The owners of the session's database, and of all in it that a name in a statement can stand for.
const OWNERS: &str = "
    SELECT datdba FROM pg_database WHERE datname = current_database() UNION SELECT relowner FROM pg_class
    UNION SELECT proowner FROM pg_proc UNION SELECT typowner FROM pg_type UNION SELECT oprowner FROM pg_operator";

#[derive(Debug)]
pub enum Failure {
    /// PostgreSQL reported an error. An open session remains usable.
    Statement(ServerMessage),
    /// The session was not allowed, or has ended.
    Session(String),
    /// The compute cannot run any statement.
    Compute(ApiError),
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Server(said) => Self::Statement(said),
            lost => Self::Session(message(&lost)),
        }
    }
}

/// The time limits of a session. A function can lift `statement_timeout`, so the whole session has a limit too.
#[derive(Debug, Clone, Copy)]
pub struct TimeLimits {
    pub statement: Duration,
    pub session: Duration,
}

pub struct RoleSession {
    client: Client,
    socket: PathBuf,
    pid: i32,
    limit: Duration,
    deadline: Instant,
}

impl RoleSession {
    pub async fn open(socket: &Path, database: &str, role: &str, limits: TimeLimits) -> Result<Self, Failure> {
        check_copy(socket).await.map_err(Failure::Compute)?;
        if let Some(owner) = lesser_owner(socket, database, role).await.map_err(refused).map_err(Failure::Compute)? {
            return Err(Failure::Session(format!(
                "skipped, because code owned by role {owner} could run with the privileges of role {role}; run the \
                 statement manually on the copy"
            )));
        }
        let connected = session::connect_with(socket, database, role, &[(REPLAY, "on")]).await;
        let mut client = connected.map_err(|error| match error {
            WireError::Server(said) => Failure::Statement(said),
            lost => Failure::Compute(refused(lost)),
        })?;
        client.simple_query(AS_UTF8).await?;
        let setup = format!(
            "SET statement_timeout = {}; SET standard_conforming_strings = on; SELECT pg_catalog.pg_backend_pid()",
            limits.statement.as_millis().max(1)
        );
        let pid = rows(&mut client, &setup).await?.pop().and_then(|[pid]| pid.parse().ok());
        let pid = pid.ok_or_else(|| Failure::Session("PostgreSQL returned no process ID".into()))?;
        let deadline = Instant::now() + limits.session;
        Ok(Self { client, socket: socket.to_owned(), pid, limit: limits.session, deadline })
    }

    pub async fn query(&mut self, sql: &str) -> Result<Vec<Vec<Option<String>>>, Failure> {
        if let Ok(result) = timeout_at(self.deadline, self.client.simple_query(sql)).await {
            return Ok(result?.rows);
        }
        let mut supervisor = connect(Some(&self.socket)).await.map_err(Failure::Compute)?;
        let terminated = supervisor.simple_query(&format!("SELECT pg_terminate_backend({})", self.pid)).await;
        terminated.map_err(refused).map_err(Failure::Compute)?;
        Err(Failure::Session(format!("the statement timed out after {} s", self.limit.as_secs())))
    }

    /// The first column of each statement's rows. They run in one transaction, which is rolled back.
    pub async fn rolled_back(&mut self, statements: &[&str]) -> Result<Vec<Vec<String>>, Failure> {
        self.query("BEGIN").await?;
        let mut results = Vec::new();
        for sql in statements {
            match self.query(sql).await {
                Ok(rows) => results.push(rows.into_iter().filter_map(|row| row.into_iter().next()?).collect()),
                Err(failure @ Failure::Statement(_)) => return self.query("ROLLBACK").await.and(Err(failure)),
                Err(failure) => return Err(failure),
            }
        }
        self.query("ROLLBACK").await.map(|_| results)
    }

    /// The lines that one statement returns, in a transaction that is rolled back.
    pub async fn lines(&mut self, sql: &str) -> Result<Vec<String>, Failure> {
        Ok(self.rolled_back(&[sql]).await?.concat())
    }

    /// Prepares a statement of `pg_stat_statements`. Returns the text that PostgreSQL has accepted, and the types of
    /// the parameters.
    pub async fn prepare(&mut self, query: &str) -> Result<(String, Vec<String>), Failure> {
        let mut query = parameters::restored(query);
        while let Err(failure) = self.lines(&format!("PREPARE {PREPARED} AS {query}")).await {
            let Failure::Statement(error) = &failure else { return Err(failure) };
            query = parameters::repaired(&query, &error.sqlstate, &error.message).ok_or(failure)?;
        }
        let types = format!(
            "SELECT pg_catalog.unnest(parameter_types) FROM pg_catalog.pg_prepared_statements WHERE name = '{PREPARED}'"
        );
        Ok((query, self.lines(&types).await?))
    }

    /// The top node of the plan, as [`super::conditions`] expects it.
    pub async fn generic_plan(&mut self, query: &str) -> Result<Value, Failure> {
        let plan = self.lines(&format!("EXPLAIN (GENERIC_PLAN, VERBOSE, FORMAT JSON) {query}")).await?;
        Ok(serde_json::from_str::<Value>(&plan.concat()).unwrap_or_default()[0]["Plan"].clone())
    }

    /// A typical value for each parameter, as far as one is known.
    pub async fn typical_values(&mut self, plan: &Value, types: &[String]) -> Result<Vec<Option<String>>, Failure> {
        let (columns, mut values) = (samples::compared_columns(plan), Vec::new());
        for (number, type_name) in (1..).zip(types) {
            let value = match columns.get(&number) {
                Some(column) => self.typical_value(column).await?,
                None => None,
            };
            values.push(value.or_else(|| samples::for_type(type_name)));
        }
        Ok(values)
    }

    /// The median of the column's rarer values, or else its most common one. `pg_stats` shows what the role may read.
    async fn typical_value(&mut self, column: &samples::Column) -> Result<Option<String>, Failure> {
        let query = format!(
            "SELECT coalesce(bounds[(pg_catalog.cardinality(bounds) + 1) / 2], (most_common_vals::text::text[])[1])
             FROM pg_catalog.pg_stats, LATERAL (SELECT histogram_bounds::text::text[] AS bounds) AS histogram
             WHERE schemaname = {} AND tablename = {} AND attname = {} LIMIT 1",
            literal(&column.schema),
            literal(&column.table),
            literal(&column.name)
        );
        Ok(self.lines(&query).await?.pop())
    }
}

/// The statement that executes what [`RoleSession::prepare`] has prepared.
pub fn execute<'a>(values: impl IntoIterator<Item = Option<&'a str>>) -> String {
    let literals: Vec<String> = values.into_iter().map(|value| value.map_or("NULL".into(), literal)).collect();
    match literals.is_empty() {
        true => format!("EXECUTE {PREPARED}"),
        false => format!("EXECUTE {PREPARED}({})", literals.join(", ")),
    }
}

async fn check_copy(socket: &Path) -> Result<(), ApiError> {
    let mut supervisor = connect(Some(socket)).await?;
    let setting = rows(&mut supervisor, "SELECT current_setting('ogel.rehearsal', true)").await.map_err(refused)?;
    if setting != [["on"]] {
        let error = "cannot test statements outside a trial upgrade, because they take locks and advance sequences";
        return Err(ApiError::conflict(error, "use a branch whose compute has the setting ogel.rehearsal=on"));
    }
    Ok(())
}

/// A role with fewer rights that owns something in the database of a mighty role's statement. It may have put a view
/// in the place of a table since the statement was counted, or changed the database's `search_path`.
async fn lesser_owner(socket: &Path, database: &str, role: &str) -> Result<Option<String>, WireError> {
    let Some(mut client) = session::connect_to(socket, database).await? else { return Ok(None) };
    let query = format!(
        "WITH mighty AS (SELECT oid, rolname FROM pg_roles WHERE {IS_PRIVILEGED})
         SELECT pg_get_userbyid(owner) FROM ({OWNERS}) AS owners (owner)
         WHERE owner NOT IN (SELECT oid FROM mighty) AND EXISTS (SELECT FROM mighty WHERE rolname = {})
         ORDER BY 1 LIMIT 1",
        literal(role)
    );
    Ok(rows(&mut client, &query).await?.pop().map(|[owner]| owner))
}
