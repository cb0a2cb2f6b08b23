//! `ogel diff`.

use std::{
    io::{self, BufWriter, Write},
    process::ExitCode,
};

use anyhow::{Context, bail, ensure};
use ogel_api::history::{DiffReport, DiffRequest, HistoryLine};
use row_history::output::{SQL_PREAMBLE, printable, row_sql, row_text, short_name, summary};
use serde_json::json;

use super::{Scope, response::Response};
use crate::{
    commands::{branch_verb::read, line, say},
    layout::Layout,
    target::{self, Named, Project},
};

/// Options of `ogel diff`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  ogel diff dev                     What a merge of dev would bring to its parent
  ogel diff main dev --rows         The rows in which two branches differ now
  ogel diff '@1 hour ago'           What has changed on the default branch since then")]
pub struct Args {
    /// The old state: BRANCH, BRANCH@TIME or @TIME, where TIME can also be an LSN
    #[arg(value_name = "OLD")]
    old: String,
    /// The new state [default: the present state of the same branch]
    #[arg(value_name = "NEW")]
    new: Option<String>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    named: Named,
}

#[derive(clap::Args)]
pub struct Format {
    /// Print the changed rows; with --json, the output has one JSON object per line
    #[arg(long)]
    pub rows: bool,
    /// Print the changed rows as SQL statements
    #[arg(long, conflicts_with = "rows")]
    pub sql: bool,
}

/// The ID of the branch, and the point in time.
async fn state(project: &Project, text: &str) -> anyhow::Result<(String, Option<String>)> {
    let (branch, at) = text.rsplit_once('@').map_or((text, None), |(branch, at)| (branch, Some(at)));
    ensure!(!text.is_empty(), "a state cannot be empty; hint: write BRANCH, BRANCH@TIME or @TIME");
    Ok((project.branch(Some(branch).filter(|name| !name.is_empty())).await?, read(at)?))
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let (from, from_at) = state(&project, &args.old).await?;
    let mut request = DiffRequest { scope: args.scope.request(), from_at, ..DiffRequest::default() };
    let mut branch = from.clone();
    if let Some(new) = &args.new {
        (branch, request.at) = state(&project, new).await?;
        request.from = Some(from);
    }
    show(&project, &branch, request, (&args.format, json)).await
}

pub(super) async fn show(
    project: &Project,
    branch: &str,
    request: DiffRequest,
    (format, json): (&Format, bool),
) -> anyhow::Result<ExitCode> {
    ensure!(!(json && format.sql), "--json cannot be combined with --sql");
    let request = DiffRequest { rows: format.rows || format.sql, ..request };
    let mut response = Response::open(project, branch, "diff", &request).await?;
    let (mut table, mut out) = (None, BufWriter::new(io::stdout()));
    let report = loop {
        let text = match response.next().await? {
            HistoryLine::Diff(report) => break report,
            other if json => serde_json::to_string(&other)?,
            HistoryLine::Table(next) => match table.replace(next).is_none() && format.sql {
                true => SQL_PREAMBLE.to_owned(),
                false => continue,
            },
            HistoryLine::Row(row) => {
                let table = table.as_ref().context("the control plane returned a row without its table")?;
                if format.sql { row_sql(table, &row) } else { row_text(table, &row) }
            }
            _ => bail!("the control plane returned an unexpected line"),
        };
        if !is_read(writeln!(out, "{text}"))? {
            return Ok(ExitCode::SUCCESS);
        }
    };
    is_read(out.flush())?;
    match (json, format.rows) {
        (true, true) => drop(line(&json!(HistoryLine::Diff(report)).to_string())),
        (true, false) => drop(line(&format!("{:#}", json!(report)))),
        (false, _) => print_report(&report, format.sql),
    }
    Ok(ExitCode::SUCCESS)
}

/// `ogel diff --rows | head` ends early, which is not an error.
fn is_read(written: io::Result<()>) -> anyhow::Result<bool> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).context("could not write to standard output"),
    }
}

fn print_report(report: &DiffReport, is_sql: bool) {
    if is_sql && !report.schema.is_empty() {
        say("the schemas differ too, and these statements change only rows");
    } else if !is_sql {
        let schema = report.schema.lines().map(|text| printable(&text.replace('\t', "    ")));
        let lines: Vec<String> = schema.chain(summary(&report.tables)).collect();
        line(&if lines.is_empty() { "no differences".to_owned() } else { lines.join("\n") });
    }
    say_not_compared(&report.not_compared);
    if report.large_objects_changed {
        say("large objects were changed, and are not compared");
    }
}

pub(super) fn say_not_compared(tables: &[String]) {
    if !tables.is_empty() {
        let names: Vec<String> = tables.iter().map(|name| printable(short_name(name))).collect();
        say(&format!("not compared (unlogged, foreign or materialized): {}", names.join(", ")));
    }
}
