//! Builds candidate indexes on a temporary compute, and measures what they save (G8).
//!
//! 1. `probe` plans a statement. `candidates` derives indexes from the plan and the `tables`.
//! 2. `values` draws parameters from the rows. `probe` keeps those that resemble the recorded executions.
//! 3. `search` builds the candidates on the `copy`, and hides one after another until only the needed ones remain.
//! 4. `search` verifies each remaining index against all statements on its table.
//!    `writes` estimates its maintenance.

mod candidates;
mod copy;
mod limits;
mod probe;
pub mod progress;
mod search;
mod tables;
mod values;
mod writes;

use std::path::Path;

use compute_migrate::upgrade::care::statements::is_replayable;
use ogel_activity::redact;
use ogel_api::{
    advice::{MeasureSpec, MeasuredStatement, Measurement, StatementOutcome},
    upgrade::Statement,
};
use ogel_service::http::ApiError;

use self::{
    copy::DatabaseCopy,
    limits::{Limits, Stop},
    progress::Progress,
    search::Search,
    writes::Writes,
};

/// The number of statements for which indexes are searched.
const MAX_STATEMENTS: usize = 50;

pub async fn run(compute: &str, socket: &Path, spec: &MeasureSpec) -> Result<Measurement, ApiError> {
    let (mut limits, progress) = (Limits::new(spec), Progress::new(compute));
    let recorded = &spec.workload.statements;
    let searched = Vec::from_iter(recorded.iter().filter(|one| is_replayable(&one.query)).take(MAX_STATEMENTS));
    let mut report =
        Measurement { statements: searched.iter().map(|one| not_reached(one)).collect(), ..Default::default() };
    let mut databases: Vec<&str> = Vec::new();
    for Statement { database, .. } in &searched {
        if !databases.contains(&database.as_str()) {
            databases.push(database);
        }
    }
    for database in databases {
        let statements = searched.iter().copied().enumerate().filter(|(_, one)| one.database == database);
        let Some(copy) = DatabaseCopy::open(compute, socket, database, &mut limits).await? else {
            let note = "its database does not accept connections";
            statements.for_each(|(at, _)| report.statements[at].note = Some(note.into()));
            continue;
        };
        let all = Vec::from_iter(recorded.iter().filter(|one| one.database == database));
        let writes = Writes::new(&all, spec.workload.writes.get(database));
        let mut search = Search::new(copy, (all, writes), &mut report, &progress);
        let found = search.add_all(statements.collect()).await;
        let verified = search.finish().await;
        for result in [found, verified] {
            match result {
                Ok(()) => {}
                Err(Stop::Limit(limit)) => limits.note(limit),
                Err(Stop::Compute(error)) => return Err(error),
            }
        }
    }
    Ok(Measurement { incomplete: limits.reached, ..report })
}

/// `pg_stat_statements` keeps comments, and sometimes literals (G3).
fn not_reached(statement: &Statement) -> MeasuredStatement {
    MeasuredStatement {
        database: statement.database.clone(),
        role: statement.role.clone(),
        query: redact::statement(&statement.query),
        calls: statement.calls,
        outcome: StatementOutcome::Skipped,
        note: Some("a limit was reached before it was measured".into()),
        before: None,
        after: None,
        estimated_cost_ratio: None,
        unproven_sql: Vec::new(),
    }
}
