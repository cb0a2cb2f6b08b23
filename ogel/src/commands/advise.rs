//! `ogel advise`: problems of tables and indexes, and indexes that were measured on a temporary copy.

use std::process::ExitCode;

use anyhow::{Context, bail};
use ogel_api::advice::{
    Advice, AdviceFinding, DEFAULT_DISK_LIMIT_MB, DEFAULT_TIME_LIMIT_S, DEFAULT_UNUSED_DAYS, MAX_TIME_LIMIT_S,
    MeasureLine, MeasureRequest, MeasuredIndex, MeasuredStatement, Measurement, StatementOutcome,
};
use row_history::output::printable;
use serde::Deserialize;
use serde_json::json;

use super::{history::response::Response, line, say, text::size};
use crate::{
    layout::Layout,
    target::{self, Named},
};

const MAX_QUERY_CHARS: usize = 300;

/// Options of `ogel advise`.
#[derive(clap::Args)]
#[command(after_help = "The branch is not changed. The exit status is 1 if the advice is incomplete.")]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    branch: Option<String>,
    /// Report an index as unused after this many days without a scan; 0 means whatever period the statistics cover
    #[arg(long, value_name = "DAYS", default_value_t = DEFAULT_UNUSED_DAYS)]
    unused_days: u32,
    /// Also build and measure indexes for the most expensive statements, on a temporary copy of the branch
    #[arg(long)]
    measure: bool,
    /// The longest time for the measurement
    #[arg(long, value_name = "SECONDS", requires = "measure", default_value_t = DEFAULT_TIME_LIMIT_S)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_TIME_LIMIT_S)))]
    time_limit: u32,
    /// The most WAL that the temporary copy may write, in MiB
    #[arg(long, value_name = "MIB", requires = "measure", default_value_t = DEFAULT_DISK_LIMIT_MB)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    disk_limit: u32,
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = project.branch(args.branch.as_deref()).await?;
    let path = format!("/ogel/v1/projects/{}/branches/{branch}/advice?unused_days={}", project.id, args.unused_days);
    let mut response = project.api.get(&path).await?;
    let advice = Advice::deserialize(&response).context("could not parse the control plane's response")?;
    if !json {
        print(&findings(&advice));
    }
    let mut incomplete = advice.incomplete;
    if args.measure {
        let request = MeasureRequest { time_limit_s: Some(args.time_limit), disk_limit_mb: Some(args.disk_limit) };
        let mut lines = Response::open(&project, &branch, "advice/measure", &request).await?;
        let MeasureLine::Measurement(measurement) = lines.next_as().await? else {
            bail!("the control plane returned an unexpected line");
        };
        if !json {
            print(&measured(&measurement));
        }
        response["measurement"] = json!(measurement);
        incomplete.extend(measurement.incomplete);
    }
    if json {
        line(&format!("{response:#}"));
    }
    incomplete.iter().for_each(|reason| say(&format!("the advice is incomplete: {}", printable(reason))));
    Ok(if incomplete.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Tenants choose names and statements, so control characters must not reach the terminal (G5).
fn print(lines: &[String]) {
    line(&lines.iter().map(|text| printable(text)).collect::<Vec<_>>().join("\n"));
}

/// With its control characters escaped, a name would denote another object.
fn statements(sql: &[String]) -> impl Iterator<Item = String> {
    let is_printable = !sql.iter().any(|sql| sql.contains(char::is_control));
    let omitted = (!is_printable).then(|| "    -- A name contains control characters; --json has the SQL.".to_owned());
    sql.iter().filter(move |_| is_printable).map(|sql| format!("    {sql};")).chain(omitted)
}

fn findings(advice: &Advice) -> Vec<String> {
    let mut lines = Vec::new();
    for AdviceFinding { database, title, evidence, remedy, sql, .. } in &advice.findings {
        let place = database.as_ref().map(|name| format!("database {name}: ")).unwrap_or_default();
        lines.extend([format!("{place}{title}"), format!("  {evidence}"), format!("  {remedy}")]);
        lines.extend(statements(sql).chain([String::new()]));
    }
    lines.push(match advice.findings.len() {
        0 => "no findings".into(),
        1 => "1 finding".into(),
        count => format!("{count} findings"),
    });
    lines.extend(advice.notes.iter().map(|note| format!("note: {note}")));
    lines
}

fn statement(one: &MeasuredStatement) -> Vec<String> {
    let mut query: String = one.query.chars().take(MAX_QUERY_CHARS).collect();
    if query.len() < one.query.len() {
        query.push('…');
    }
    let costs = one.before.zip(one.after).map(|(before, after)| {
        let pages = format!("pages per call: {:.0} before, {:.0} after", before.pages, after.pages);
        format!("{pages}; time: {:.2} ms before, {:.2} ms after; calls: {}", before.ms, after.ms, one.calls)
    });
    let estimate = one.estimated_cost_ratio.map(|ratio| {
        format!("estimate, not measured: the planner's cost falls to {:.1}% with the index below", 100.0 * ratio)
    });
    let details = costs.into_iter().chain(one.note.clone()).chain(estimate).map(|text| format!("    {text}"));
    [format!("  {query}")].into_iter().chain(details).collect()
}

fn measured(measurement: &Measurement) -> Vec<String> {
    let mut lines = vec![String::new()];
    for MeasuredIndex { database, table, sql, size_bytes, wal_bytes_per_row, statements: users } in &measurement.indexes
    {
        let wal = wal_bytes_per_row.map(|bytes| format!(", adds {bytes:.0} bytes of WAL per inserted row"));
        lines.push(format!("database {database}: index on {table} ({}{})", size(*size_bytes), wal.unwrap_or_default()));
        lines.extend(users.iter().filter_map(|at| measurement.statements.get(*at)).flat_map(statement));
        lines.push("  Create the index.".into());
        lines.extend(statements(sql).chain([String::new()]));
    }
    for (outcome, heading) in [(StatementOutcome::Unproven, "not proven"), (StatementOutcome::Skipped, "not measured")]
    {
        for one in measurement.statements.iter().filter(|one| one.outcome == outcome) {
            lines.push(format!("database {}: {heading}", one.database));
            lines.extend(statement(one).into_iter().chain(statements(&one.unproven_sql)).chain([String::new()]));
        }
    }
    let (considered, recommended) = (measurement.statements.len(), measurement.indexes.len());
    lines.push(format!("statements considered: {considered}; indexes recommended: {recommended}"));
    lines
}
