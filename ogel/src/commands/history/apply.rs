//! `ogel undo` and `ogel branch merge`: a preview, a confirmation, and the change.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use ogel_api::history::{ApplyOutcome, ApplyReport, ApplyRequest, HistoryLine, OnConflict, RowConflict};
use ogel_ids::Lsn;
use row_history::output::{printable, short_name, summary};
use serde_json::json;

use super::{Scope, diff::say_not_compared, response::Response};
use crate::{
    commands::{confirm, line, say},
    errors::Failed,
    layout::Layout,
    target::{self, Named, Project},
};

const CONFLICTS_STATUS: u8 = 3;

/// Options of `ogel undo`.
#[derive(clap::Args)]
#[command(after_help = "Exits with status 3 if conflicts prevent the undo. Nothing is changed in that case.")]
pub struct UndoArgs {
    /// ID of the transaction, from `ogel history`
    xid: u64,
    /// Position of its commit, from `ogel history --json`; required if a restore has reused the ID
    #[arg(long, value_name = "LSN")]
    lsn: Option<Lsn>,
    /// Branch [default: the project's default branch]
    #[arg(long, short, value_name = "BRANCH")]
    branch: Option<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    named: Named,
}

/// Options of `ogel branch merge`.
#[derive(clap::Args)]
#[command(after_help = "Exits with status 3 if conflicts prevent the merge. Nothing is changed in that case.")]
pub struct MergeArgs {
    /// Name of the branch whose changes to apply
    name: String,
    #[command(flatten)]
    options: Options,
}

#[derive(clap::Args)]
struct Options {
    /// Preview the result on a temporary copy, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Apply the changes without a preview or a prompt
    #[arg(long, short)]
    yes: bool,
    /// What to do with a row that the target has changed too
    #[arg(long, value_name = "ACTION", default_value = "stop")]
    on_conflict: Action,
    /// Keep the target's later changes to this column without a conflict, as COLUMN or TABLE.COLUMN; can be repeated
    #[arg(long = "keep-column", value_name = "COLUMN")]
    keep_columns: Vec<String>,
    #[command(flatten)]
    scope: Scope,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Action {
    /// Change nothing
    Stop,
    /// Leave that row as it is, and change the others
    Keep,
    /// Change that row anyway
    Overwrite,
}

pub async fn undo(layout: &Layout, args: &UndoArgs, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = project.branch(args.branch.as_deref()).await?;
    run(&project, (&branch, "undo"), (Some(args.xid), args.lsn), &args.options, json).await
}

pub async fn merge(layout: &Layout, named: &Named, args: &MergeArgs, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, named.project.as_deref()).await?;
    let branch = project.branch(Some(&args.name)).await?;
    run(&project, (&branch, "merge"), (None, None), &args.options, json).await
}

/// Sends a password only if the control plane has not stored the role's.
async fn send(
    project: &Project,
    (branch, route): (&str, &str),
    request: &mut ApplyRequest,
) -> anyhow::Result<ApplyReport> {
    loop {
        let error = match Response::open(project, branch, route, request).await?.next().await {
            Ok(HistoryLine::Apply(report)) => return Ok(report),
            Ok(_) => bail!("the control plane returned an unexpected line"),
            Err(error) => error,
        };
        let needs_password = error.downcast_ref().is_some_and(|Failed(error)| error.code == "PASSWORD_NEEDED");
        if !needs_password || request.password.is_some() {
            return Err(error);
        }
        request.password = Some(match std::env::var("PGPASSWORD") {
            Ok(password) => password,
            Err(_) if confirm::can_ask() => confirm::secret("Password: ").await?,
            Err(_) => return Err(error.context("could not log in; hint: set PGPASSWORD to the role's password")),
        });
    }
}

async fn run(
    project: &Project,
    route: (&str, &str),
    (xid, source_lsn): (Option<u64>, Option<Lsn>),
    options: &Options,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let asks = !options.yes && !options.dry_run;
    if asks {
        confirm::require_terminal("this command changes data; hint: preview it with --dry-run, or confirm with --yes")?;
    }
    let on_conflict = match options.on_conflict {
        Action::Stop => OnConflict::Stop,
        Action::Keep => OnConflict::Keep,
        Action::Overwrite => OnConflict::Overwrite,
    };
    let (dry_run, scope) = (asks || options.dry_run, options.scope.request());
    let keep_columns = options.keep_columns.clone();
    let mut request =
        ApplyRequest { xid, source_lsn, dry_run, on_conflict, keep_columns, scope, ..ApplyRequest::default() };
    let mut previewed = None;
    let report = loop {
        let changes_data = !request.dry_run;
        let report = tokio::select! {
            report = send(project, route, &mut request) => report?,
            _ = tokio::signal::ctrl_c(), if changes_data => {
                say("cancelled; if the commit had already begun, `ogel history` lists it; repeating the command is safe");
                return Ok(ExitCode::from(130));
            }
        };
        if !(asks && report.outcome == ApplyOutcome::Ready) {
            break report;
        }
        let details = details(&report);
        eprintln!("{}", details.join("\n"));
        ensure!(confirm::is_agreed(&format!("Apply this to {}?", report.target))?, "nothing was changed");
        (request.dry_run, request.source_lsn, previewed) = (false, Some(report.source_lsn), Some(details));
        request.conflict_count = Some(report.conflict_count);
    };
    if json {
        line(&format!("{:#}", json!(report)));
    } else {
        let details = Some(details(&report)).filter(|details| previewed.as_ref() != Some(details));
        line(
            &details
                .into_iter()
                .flatten()
                .chain([conclusion(project, &report, options)])
                .collect::<Vec<_>>()
                .join("\n"),
        );
        say_not_compared(&report.not_compared);
    }
    Ok(if report.outcome == ApplyOutcome::Conflicts { ExitCode::from(CONFLICTS_STATUS) } else { ExitCode::SUCCESS })
}

fn conflict(RowConflict { table, key, message, .. }: &RowConflict) -> String {
    match (table.is_empty(), key.is_empty()) {
        (true, _) => format!("conflict: {message}"),
        (false, true) => format!("conflict: {}: {message}", short_name(table)),
        (false, false) => format!("conflict: {} ({key}): {message}", short_name(table)),
    }
}

fn details(report: &ApplyReport) -> Vec<String> {
    let more = |count: u64, listed: usize, what: &str| {
        Some(count.saturating_sub(listed as u64)).filter(|rest| *rest > 0).map(|rest| format!("and {rest} more {what}"))
    };
    let labelled =
        |label: &str, items: &[String]| items.iter().map(|item| format!("{label}{item}")).collect::<Vec<_>>();
    let mut lines =
        [labelled("restore ", &report.restored), labelled("drop ", &report.dropped), summary(&report.tables)].concat();
    lines.extend(report.conflicts.iter().map(conflict));
    lines.extend(more(report.conflict_count, report.conflicts.len(), "conflicts"));
    lines.extend(labelled("already equal: ", &report.already_equal));
    lines.extend(more(report.already_equal_count, report.already_equal.len(), "rows that are already equal"));
    lines.extend(
        report.locked.iter().map(|table| format!("other writes to {} wait during the operation", short_name(table))),
    );
    lines.extend(labelled("warning: ", &report.warnings));
    lines.iter().map(|line| printable(line)).collect()
}

fn conclusion(project: &Project, report: &ApplyReport, options: &Options) -> String {
    use ogel_util::quote::argument;
    match (report.outcome, report.xid) {
        (ApplyOutcome::Applied, Some(xid)) => {
            let database =
                options.scope.database.as_ref().map(|name| format!(" -d {}", argument(name))).unwrap_or_default();
            let role =
                options.scope.role.as_ref().map(|name| format!(" --role {}", argument(name))).unwrap_or_default();
            let place = format!("-b {}{database}{role}{}", report.target, project.option());
            format!("Committed as transaction {xid}. To reverse it: ogel undo {xid} {place}")
        }
        (ApplyOutcome::Conflicts, _) if report.conflicts.iter().all(|conflict| conflict.can_override) => {
            "Nothing was changed. Choose --on-conflict keep or overwrite, or edit the rows.".to_owned()
        }
        (ApplyOutcome::Conflicts, _) => {
            "Nothing was changed. --on-conflict cannot resolve all of these conflicts, so resolve them by hand."
                .to_owned()
        }
        (ApplyOutcome::NoChanges, _) => "There are no row changes to apply.".to_owned(),
        _ => format!("This can be applied to {}. Nothing was changed.", report.target),
    }
}
