//! One statement, planned and run on a compute of a rehearsal.
//!
//! The session is one of the role that ran the statement. `SET ROLE` in a superuser's session would not do, because
//! any function can reset that (H84). A superuser's statement is tried only where nobody else can decide what it runs.

use std::{path::Path, time::Duration};

use compute::postgres::session;
use compute_http::{
    authority::IS_PRIVILEGED,
    sql::{connect, literal, refused},
};
use ogel_api::upgrade::{Statement, Trial, TrialMethod, TrialSpec};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;
use serde_json::Value;

use super::{message, samples};
use crate::upgrade::server::rows;

pub const MAX_TIME_LIMIT_MS: u32 = 600_000;
/// A function can lift `statement_timeout`. A trial has the time of its two runs and this, whatever it does.
const PLANNING: Duration = Duration::from_secs(15);
const PREPARED: &str = "ogel_trial";
/// The options are named because their defaults differ between versions.
const ANALYZE: &str = "EXPLAIN (ANALYZE, TIMING OFF, BUFFERS OFF)";
/// The owners of the session's database, and of all in it that a name in a statement can stand for.
const OWNERS: &str = "
    SELECT datdba FROM pg_database WHERE datname = current_database() UNION SELECT relowner FROM pg_class
    UNION SELECT proowner FROM pg_proc UNION SELECT typowner FROM pg_type UNION SELECT oprowner FROM pg_operator";

pub async fn run(socket: &Path, spec: &TrialSpec) -> Result<Trial, ApiError> {
    let mut supervisor = connect(Some(socket)).await?;
    let setting = rows(&mut supervisor, "SELECT current_setting('ogel.rehearsal', true)").await.map_err(refused)?;
    if setting != [["on"]] {
        let error = "cannot test statements outside a trial upgrade, because they take locks and advance sequences";
        return Err(ApiError::conflict(error, "use a branch whose compute has the setting ogel.rehearsal=on"));
    }
    if let Some(owner) = lesser_owner(socket, &spec.statement).await.map_err(refused)? {
        let role = &spec.statement.role;
        return Ok(failed(format!(
            "skipped, because code owned by role {owner} could run with the privileges of role {role}; run the \
             statement manually on the copy"
        )));
    }
    let mut client = match session::connect_as(socket, &spec.statement.database, &spec.statement.role).await {
        Ok(client) => client,
        Err(error @ WireError::Server(_)) => return Ok(failed(message(&error))),
        Err(error) => return Err(refused(error)),
    };
    let process = rows(&mut client, "SELECT pg_catalog.pg_backend_pid()").await.map_err(refused)?.pop();
    let limit = 2 * Duration::from_millis(spec.time_limit_ms.into()) + PLANNING;
    match tokio::time::timeout(limit, try_out(&mut client, spec)).await {
        Ok(tried) => Ok(tried.unwrap_or_else(|error| failed(message(&error)))),
        Err(_elapsed) => {
            if let Some(pid) = process.and_then(|[pid]| pid.parse::<i32>().ok()) {
                supervisor.simple_query(&format!("SELECT pg_terminate_backend({pid})")).await.map_err(refused)?;
            }
            Ok(failed(format!("the statement timed out after {} s", limit.as_secs())))
        }
    }
}

/// A role with fewer rights that owns something in the database of a mighty role's statement. It may have put a view
/// in the place of a table since the statement was counted, or changed the database's `search_path`.
async fn lesser_owner(socket: &Path, statement: &Statement) -> Result<Option<String>, WireError> {
    let Some(mut client) = session::connect_to(socket, &statement.database).await? else { return Ok(None) };
    let query = format!(
        "WITH mighty AS (SELECT oid, rolname FROM pg_roles WHERE {IS_PRIVILEGED})
         SELECT pg_get_userbyid(owner) FROM ({OWNERS}) AS owners (owner)
         WHERE owner NOT IN (SELECT oid FROM mighty) AND EXISTS (SELECT FROM mighty WHERE rolname = {})
         ORDER BY 1 LIMIT 1",
        literal(&statement.role)
    );
    Ok(rows(&mut client, &query).await?.pop().map(|[owner]| owner))
}

fn failed(error: String) -> Trial {
    Trial { method: TrialMethod::Failed, values: Vec::new(), plan: String::new(), ms: None, error: Some(error) }
}

async fn try_out(client: &mut Client, spec: &TrialSpec) -> Result<Trial, WireError> {
    let query = samples::with_casts(&spec.statement.query);
    let settings = format!("SET statement_timeout = {}; SET standard_conforming_strings = on", spec.time_limit_ms);
    client.simple_query(&settings).await?;
    rolled_back(client, &format!("PREPARE {PREPARED} AS {query}")).await?;
    let types = format!(
        "SELECT pg_catalog.unnest(parameter_types) FROM pg_catalog.pg_prepared_statements WHERE name = '{PREPARED}'"
    );
    let types: Vec<String> = rows(client, &types).await?.into_iter().map(|[name]| name).collect();
    let values = match types.is_empty() || !spec.values.is_empty() {
        true => Some(spec.values.clone()),
        false => find_values(client, &query, &types).await?,
    };
    let error = match &values {
        None => "no sample values are known for its parameters".to_owned(),
        Some(values) => match run_twice(client, values).await {
            Ok(trial) => return Ok(trial),
            Err(error @ WireError::Server(_)) => message(&error),
            Err(lost) => return Err(lost),
        },
    };
    let plan = rolled_back(client, &format!("EXPLAIN (GENERIC_PLAN) {query}")).await?.join("\n");
    Ok(Trial {
        method: TrialMethod::GenericPlan,
        values: values.unwrap_or_default(),
        plan,
        ms: None,
        error: Some(error),
    })
}

async fn run_twice(client: &mut Client, values: &[String]) -> Result<Trial, WireError> {
    let literals: Vec<String> = values.iter().map(|value| literal(value)).collect();
    let (method, arguments) = match values {
        [] => (TrialMethod::Run, String::new()),
        _ => (TrialMethod::RunWithSamples, format!("({})", literals.join(", "))),
    };
    let sql = format!("{ANALYZE} EXECUTE {PREPARED}{arguments}");
    rolled_back(client, &sql).await?;
    let lines = rolled_back(client, &sql).await?;
    let time = |line: &str| {
        let time = line.strip_prefix("Planning Time: ").or(line.strip_prefix("Execution Time: "))?;
        time.strip_suffix(" ms")?.parse::<f64>().ok()
    };
    let ms = lines.iter().filter_map(|line| time(line)).sum();
    let plan: Vec<&str> = lines.iter().map(String::as_str).filter(|line| time(line).is_none()).collect();
    Ok(Trial { method, values: values.to_vec(), plan: plan.join("\n"), ms: Some(ms), error: None })
}

/// A value for each parameter, or none at all. The statement must use a table: a call of a
/// function with nothing but invented arguments would tell nothing.
async fn find_values(client: &mut Client, query: &str, types: &[String]) -> Result<Option<Vec<String>>, WireError> {
    let plan = rolled_back(client, &format!("EXPLAIN (GENERIC_PLAN, VERBOSE, FORMAT JSON) {query}")).await?;
    let plan: Value = serde_json::from_str(&plan.concat()).unwrap_or_default();
    let columns = samples::compared_columns(&plan[0]["Plan"]);
    if !samples::uses_table(&plan[0]["Plan"]) {
        return Ok(None);
    }
    let mut values = Vec::new();
    for (number, type_name) in (1..).zip(types) {
        let value = match columns.get(&number) {
            Some(column) => sample(client, column).await?,
            None => None,
        };
        let Some(value) = value.or_else(|| samples::for_type(type_name).map(str::to_owned)) else { return Ok(None) };
        values.push(value);
    }
    Ok(Some(values))
}

/// The median of the column's rarer values, or else its most common one. `pg_stats` shows what the role may read.
async fn sample(client: &mut Client, column: &samples::Column) -> Result<Option<String>, WireError> {
    let query = format!(
        "SELECT coalesce(bounds[(pg_catalog.cardinality(bounds) + 1) / 2], (most_common_vals::text::text[])[1])
         FROM pg_catalog.pg_stats, LATERAL (SELECT histogram_bounds::text::text[] AS bounds) AS histogram
         WHERE schemaname = {} AND tablename = {} AND attname = {} LIMIT 1",
        literal(&column.schema),
        literal(&column.table),
        literal(&column.name)
    );
    Ok(client.simple_query(&query).await?.rows.pop().and_then(|mut row| row.pop()?))
}

/// The lines that a statement gives, in a transaction of its own that leaves nothing.
async fn rolled_back(client: &mut Client, sql: &str) -> Result<Vec<String>, WireError> {
    client.simple_query("BEGIN").await?;
    let lines = rows(client, sql).await;
    client.simple_query("ROLLBACK").await?;
    Ok(lines?.into_iter().map(|[line]| line).collect())
}
