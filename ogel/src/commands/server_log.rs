//! `ogel server-log`: PostgreSQL's log through the API, so also for a remote cluster.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use ogel_api::{
    client::optional::OMITTED,
    server_log::{DEFAULT_LIMIT, MAX_LIMIT, ServerLog, ServerLogEntry, ServerLogFilter, ServerLogQuery},
    v2::EndpointType,
};
use serde::Deserialize;
use serde_json::json;

use super::{line, place, print, say};
use crate::{
    errors::Code,
    layout::Layout,
    moment::Moment,
    target::{self, Named, Project},
};

const HOW_TO_ENABLE: &str = "To log slow statements, run: ALTER DATABASE name SET log_min_duration_statement = '250ms'";
/// The exit status of a download that lacks the part of a failed host.
const INCOMPLETE: u8 = 3;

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
    /// Show only entries from this time on: 2h, "2 hours ago" or 2026-11-21T10:59Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Show only entries before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// Write all matching entries to a new file, or to standard output if FILE is -, in the format that pgBadger reads
    #[arg(long, value_name = "FILE", conflicts_with = "limit")]
    download: Option<PathBuf>,
}

fn time(text: Option<&str>) -> anyhow::Result<Option<Timestamp>> {
    match text.map(Moment::parse_now).transpose()? {
        Some(Moment::Lsn(lsn)) => bail!(Code::Usage.error(format!("cannot select log entries by the LSN {lsn}"))),
        Some(Moment::Time(time)) => Ok(Some(time)),
        None => Ok(None),
    }
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let (from, to) = (time(args.since.as_deref())?, time(args.until.as_deref())?);
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let endpoint = match &args.replica {
        Some(id) => place::segment(id),
        None => primary(&project, args.branch.as_deref()).await?,
    };
    let filter = args.slow.then_some(ServerLogFilter::Slow).or(args.errors.then_some(ServerLogFilter::Errors));
    let query = ServerLogQuery { filter, limit: args.download.is_none().then_some(args.limit), from, to }.encode();
    let path = format!("/ogel/v1/projects/{}/endpoints/{endpoint}/server-log", project.id);
    if let Some(file) = &args.download {
        return download(&project, &format!("{path}/download?{query}"), file, json).await;
    }
    let response = project.api.get(&format!("{path}?{query}")).await?;
    let log = ServerLog::deserialize(&response).context("could not parse the control plane's response")?;
    if json {
        line(&format!("{response:#}"));
    } else if log.entries.is_empty() {
        say(format!("the server log has no matching entries\n{}", if args.slow { HOW_TO_ENABLE } else { "" })
            .trim_end());
    } else {
        line(&log.entries.iter().map(text).collect::<Vec<_>>().join("\n"));
    }
    if from.is_some() && log.entries.len() == args.limit as usize {
        say(&format!("showing the last {} entries of the range; hint: use -n, --until or --download", args.limit));
    }
    Ok(ExitCode::SUCCESS)
}

async fn download(project: &Project, path: &str, file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let is_stdout = file == Path::new("-");
    ensure!(!is_stdout || !json, Code::Usage.error("--json cannot be used with --download -"));
    // The text is not escaped.
    ensure!(
        !is_stdout || !io::stdout().is_terminal(),
        Code::Usage.error("cannot download the log to a terminal; hint: specify a file, or use a pipe")
    );
    let mut response = project.api.download(path).await?;
    let is_complete = !response.headers().contains_key(OMITTED);
    let mut output: Box<dyn Write + Send> = match is_stdout {
        true => Box::new(io::stdout()),
        false => {
            let created = File::options().write(true).create_new(true).mode(0o600).open(file);
            Box::new(created.with_context(|| format!("could not create {}", file.display()))?)
        }
    };
    let mut bytes = 0;
    let copy = async {
        while let Some(chunk) = response.chunk().await? {
            output.write_all(&chunk)?;
            bytes += chunk.len();
        }
        anyhow::Ok(output.flush()?)
    };
    if let Err(error) = copy.await {
        let _the_first_error_is_reported = (!is_stdout).then(|| std::fs::remove_file(file));
        return Err(error.context("could not download the log"));
    }
    if !is_stdout {
        let result = json!({ "file": file.to_string_lossy(), "bytes": bytes, "complete": is_complete });
        print(json, &result, |_| format!("wrote {bytes} bytes to {}", file.display()));
    }
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) })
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
