//! Builds candidate indexes on a temporary compute, and measures what they save (G8).
//!
//! 1. `probe` plans a statement. `candidates` derives indexes from the plan and the `tables`.
//! 2. `values` draws parameters from the rows. `probe` keeps those that resemble the recorded executions.
//! 3. `search` builds the candidates on the `copy`, and hides one after another until only the needed ones remain.
//! 4. `search` verifies each remaining index against all statements on its table.

mod candidates;
mod copy;
mod limits;
mod probe;
pub mod progress;
mod search;
mod tables;
mod values;

use std::path::Path;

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
};

pub async fn run(compute: &str, socket: &Path, spec: &MeasureSpec) -> Result<Measurement, ApiError> {
    let (mut limits, progress) = (Limits::new(spec), Progress::new(compute));
    let mut report =
        Measurement { statements: spec.statements.iter().map(not_reached).collect(), ..Default::default() };
    let mut databases: Vec<&str> = Vec::new();
    for Statement { database, .. } in &spec.statements {
        if !databases.contains(&database.as_str()) {
            databases.push(database);
        }
    }
    for database in databases {
        let statements = spec.statements.iter().enumerate().filter(|(_, one)| one.database == database);
        let Some(copy) = DatabaseCopy::open(compute, socket, database, &mut limits).await? else {
            let note = "its database does not accept connections";
            statements.for_each(|(at, _)| report.statements[at].note = Some(note.into()));
            continue;
        };
        let mut search = Search::new(copy, &mut report, &progress);
        let searched = search.add_all(statements.collect()).await;
        let verified = search.finish().await;
        for result in [searched, verified] {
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
