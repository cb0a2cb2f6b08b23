//! One statement, planned and run on a compute of a rehearsal.

use std::{path::Path, time::Duration};

use ogel_api::upgrade::{Statement, Trial, TrialMethod, TrialSpec};
use ogel_service::http::ApiError;

use super::{
    role_session::{Failure, RoleSession, TimeLimits, execute},
    samples,
};

pub const MAX_TIME_LIMIT_MS: u32 = 600_000;
/// A trial has the time of its two runs and this, whatever it does.
const PLANNING: Duration = Duration::from_secs(15);
/// The options are named because their defaults differ between versions.
const ANALYZE: &str = "EXPLAIN (ANALYZE, TIMING OFF, BUFFERS OFF)";

pub async fn run(socket: &Path, spec: &TrialSpec) -> Result<Trial, ApiError> {
    let error = match try_out(socket, spec).await {
        Ok(trial) => return Ok(trial),
        Err(Failure::Compute(error)) => return Err(error),
        Err(Failure::Statement(error)) => error.message,
        Err(Failure::Session(error)) => error,
    };
    Ok(Trial { method: TrialMethod::Failed, values: Vec::new(), plan: String::new(), ms: None, error: Some(error) })
}

async fn try_out(socket: &Path, spec: &TrialSpec) -> Result<Trial, Failure> {
    let Statement { database, role, query, .. } = &spec.statement;
    let statement = Duration::from_millis(spec.time_limit_ms.into());
    let limits = TimeLimits { statement, session: 2 * statement + PLANNING };
    let mut session = RoleSession::open(socket, database, role, limits).await?;
    let (query, types) = session.prepare(query).await?;
    let values = match types.is_empty() || !spec.values.is_empty() {
        true => Some(spec.values.clone()),
        false => find_values(&mut session, &query, &types).await?,
    };
    let error = match &values {
        None => "no sample values are known for its parameters".to_owned(),
        Some(values) => match run_twice(&mut session, values).await {
            Err(Failure::Statement(error)) => error.message,
            result => return result,
        },
    };
    let plan = session.lines(&format!("EXPLAIN (GENERIC_PLAN) {query}")).await?.join("\n");
    Ok(Trial {
        method: TrialMethod::GenericPlan,
        values: values.unwrap_or_default(),
        plan,
        ms: None,
        error: Some(error),
    })
}

async fn run_twice(session: &mut RoleSession, values: &[String]) -> Result<Trial, Failure> {
    let method = if values.is_empty() { TrialMethod::Run } else { TrialMethod::RunWithSamples };
    let sql = format!("{ANALYZE} {}", execute(values.iter().map(|value| Some(value.as_str()))));
    session.lines(&sql).await?;
    let lines = session.lines(&sql).await?;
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
async fn find_values(session: &mut RoleSession, query: &str, types: &[String]) -> Result<Option<Vec<String>>, Failure> {
    let plan = session.generic_plan(query).await?;
    if !samples::uses_table(&plan) {
        return Ok(None);
    }
    Ok(session.typical_values(&plan, types).await?.into_iter().collect())
}
