//! `ogel server-log`: PostgreSQL's log through the API, so also for a remote cluster.

use std::process::ExitCode;

use anyhow::Context;
use ogel_api::{
    server_log::{DEFAULT_LIMIT, MAX_LIMIT, ServerLog, ServerLogEntry, ServerLogFilter, ServerLogQuery},
    v2::EndpointType,
};
use serde::Deserialize;

use super::{line, place, say};
use crate::{
    layout::Layout,
    target::{self, Named, Project},
};

const HOW_TO_ENABLE: &str = "To log slow statements, run: ALTER DATABASE name SET log_min_duration_statement = '250ms'";

/// Options of `ogel server-log`.
#[derive(clap::Args)]
#[command(after_help = HOW_TO_ENABLE)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    branch: Option<String>,
    /// Show the log of this replica instead
    #[arg(long, value_name = "ID", conflicts_with = "branch")]
    replica: Option<String>,
    /// Show only slow statements
    #[arg(long, conflicts_with = "errors")]
    slow: bool,
    /// Show only errors and warnings
    #[arg(long)]
    errors: bool,
    /// The number of entries
    #[arg(short = 'n', long, default_value_t = DEFAULT_LIMIT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_LIMIT)))]
    limit: u32,
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let endpoint = match &args.replica {
        Some(id) => place::segment(id),
        None => primary(&project, args.branch.as_deref()).await?,
    };
    let filter = args.slow.then_some(ServerLogFilter::Slow).or(args.errors.then_some(ServerLogFilter::Errors));
    let query = ServerLogQuery { filter, limit: Some(args.limit) }.encode();
    let path = format!("/ogel/v1/projects/{}/endpoints/{endpoint}/server-log?{query}", project.id);
    let response = project.api.get(&path).await?;
    let log = ServerLog::deserialize(&response).context("could not parse the control plane's response")?;
    if json {
        line(&format!("{response:#}"));
    } else if log.entries.is_empty() {
        say(format!("the server log has no matching entries\n{}", if args.slow { HOW_TO_ENABLE } else { "" })
            .trim_end());
    } else {
        line(&log.entries.iter().map(text).collect::<Vec<_>>().join("\n"));
    }
    Ok(ExitCode::SUCCESS)
}

async fn primary(project: &Project, branch: Option<&str>) -> anyhow::Result<String> {
    let branch = place::branch(&project.api, &project.id, branch).await?;
    let primary =
        project.endpoints(Some(&branch.id)).await?.into_iter().find(|one| one.kind == EndpointType::ReadWrite);
    Ok(primary.with_context(|| format!("branch {:?} has no compute", branch.name))?.id)
}

/// Any client can put text into the log, so control characters must not reach the terminal.
fn text(ServerLogEntry { prefix, severity, message, details, .. }: &ServerLogEntry) -> String {
    let text = format!("{prefix} {severity}:  {message}\n{}", details.join("\n"));
    text.trim().lines().map(|line| line.replace(char::is_control, " ")).collect::<Vec<_>>().join("\n    ")
}
