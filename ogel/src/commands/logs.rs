//! `ogel logs`.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{Read, Seek, SeekFrom},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use ogel_api::platform::Why;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::{line, print};
use crate::{
    cluster::Cluster,
    errors::Code,
    hints::printable,
    layout::{HOST, Layout},
    names::instead,
    platform::Login,
    target::{Named, Project, Target},
};

/// How much of a log's end is searched for its last lines.
const TAIL_BYTES: u64 = 1 << 20;

/// Options of `ogel logs`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Logs to show: a branch, or a process such as safekeeper-1, pageserver, compute-main, postgres-main or ogel
    /// [default: all]
    nodes: Vec<String>,
    /// Number of lines to show from the end of each log
    #[arg(short = 'n', long, default_value_t = 20)]
    lines: usize,
    /// Keep printing new lines until Ctrl-C
    #[arg(short, long)]
    follow: bool,
}

/// Prints the end of the logs, and follows them when asked.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    if let Ok(Some(login)) = Login::current() {
        bail!(away(&login.address));
    }
    // Those of services are shown whatever else fails: they tell why.
    let is_service = |name: &String| {
        !["compute-", "postgres-"].iter().any(|kind| name.starts_with(kind)) && layout.log(name).exists()
    };
    let are_services = !args.nodes.is_empty() && args.nodes.iter().all(is_service);
    let own = match are_services {
        true => Vec::new(),
        false => match Target::find(layout, args.named.project.as_deref()).await {
            Ok(Target::Project(Project { api, .. }))
                if api.root().starts_with("https://") || !layout.config().exists() =>
            {
                bail!(away(api.root()))
            }
            Ok(Target::Project(project)) => of_project(layout, &project).await?,
            Err(error) if args.named.project.is_some() => return Err(error),
            // One that is only chosen cannot be asked while the cluster is down: its own logs tell why.
            _ => Vec::new(),
        },
    };
    let logs = find(layout, own, &args.nodes)?;
    if json {
        let map: serde_json::Map<_, _> = logs.iter().map(|(name, path)| (name.clone(), json!(path))).collect();
        print(true, &map.into(), |_| String::new());
        return Ok(ExitCode::SUCCESS);
    }
    let mut followed = Vec::new();
    for (name, path) in logs {
        let mut file = File::open(&path).with_context(|| format!("could not read {}", path.display()))?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<_> = text.lines().collect();
        let header = format!("==> {name} ({}) <==", path.display());
        let last = &lines[lines.len().saturating_sub(args.lines)..];
        if !std::iter::once(&header.as_str()).chain(last).all(|text| line(&printable(text))) {
            return Ok(ExitCode::SUCCESS);
        }
        followed.push((name, file));
    }
    if args.follow {
        follow(followed).await?;
    }
    Ok(ExitCode::SUCCESS)
}

fn away(address: &str) -> String {
    format!(
        "cannot read the service logs of the remote cluster at {address}; hint: read them on the server, for example \
         with `docker-compose logs proxy`, or use `ogel server-log` for PostgreSQL's log"
    )
}

/// Prints what is added to the logs until Ctrl-C.
async fn follow(mut logs: Vec<(String, File)>) -> anyhow::Result<()> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
            _ = interrupts.recv() => return Ok(()),
        }
        for (name, file) in &mut logs {
            // Rotation truncates the file.
            if file.metadata()?.len() < file.stream_position()? {
                file.rewind()?;
            }
            let mut added = Vec::new();
            file.read_to_end(&mut added)?;
            if !String::from_utf8_lossy(&added).lines().all(|text| line(&printable(&format!("{name}: {text}")))) {
                return Ok(());
            }
        }
    }
}

/// By name.
type Logs = Vec<(String, PathBuf)>;

/// The logs of a branch's compute and of its PostgreSQL.
fn of_branch(name: &str, (compute, data): (PathBuf, PathBuf)) -> Logs {
    let both = [(format!("compute-{name}"), compute), (format!("postgres-{name}"), data.join("postgres.log"))];
    both.into_iter().filter(|(_, path)| path.exists()).collect()
}

/// Those of a project's branches. They lie with the host that runs them.
async fn of_project(layout: &Layout, project: &Project) -> anyhow::Result<Logs> {
    let host = layout.data(HOST);
    if !host.exists() {
        bail!(
            "cannot read the logs of {}: its computes run on another host; hint: with docker-compose, run \
             `docker-compose logs computes`",
            project.name
        );
    }
    let all = project.api.get(&format!("/ogel/v1/projects/{}/why", project.id)).await?;
    let computes: Vec<Why> = serde_json::from_value(all)?;
    let logs = computes.iter().flat_map(|Why { endpoint, branch, is_read_only, .. }| {
        let name = if *is_read_only { format!("{branch}:{endpoint}") } else { branch.clone() };
        of_branch(&name, (host.join(format!("logs/{endpoint}.log")), host.join("computes").join(endpoint)))
    });
    Ok(logs.collect())
}

/// The logs of our processes, and what each compute's PostgreSQL printed. Those of a project come alone, unless others are named.
fn find(layout: &Layout, own: Logs, wanted: &[String]) -> anyhow::Result<Logs> {
    if !own.is_empty() && wanted.is_empty() {
        return Ok(own);
    }
    let mut logs = local(layout)?;
    logs.retain(|(name, _)| !own.iter().any(|(other, _)| name == other));
    logs.extend(own);
    logs.sort();
    if wanted.is_empty() {
        return Ok(logs);
    }
    let is_meant = |name: &str, log: &str| log == name || of(log) == name;
    for name in wanted {
        if !logs.iter().any(|(log, _)| is_meant(name, log)) {
            let known: BTreeSet<&str> = logs.iter().map(|(log, _)| of(log)).collect();
            bail!(
                Code::NotFound
                    .error(format!("there is no log of {name:?}{}", instead(name, known, "ogel logs --json")))
            );
        }
    }
    logs.retain(|(log, _)| wanted.iter().any(|name| is_meant(name, log)));
    Ok(logs)
}

/// The branch whose log this is, or the service.
fn of(log: &str) -> &str {
    let name = log.strip_prefix("compute-").or(log.strip_prefix("postgres-")).unwrap_or(log);
    name.split_once(':').map_or(name, |(branch, _replica)| branch)
}

/// Those of the cluster itself and of the local database.
fn local(layout: &Layout) -> anyhow::Result<Logs> {
    let cluster = Cluster::load_existing(layout)?;
    let mut logs: Logs = std::fs::read_dir(layout.logs())
        .with_context(|| format!("could not read {}", layout.logs().display()))?
        .flatten()
        .filter_map(|entry| {
            let path = entry.path();
            (path.extension()? == "log").then(|| Some((path.file_stem()?.to_str()?.to_owned(), path.clone())))?
        })
        .collect();
    for branch in &cluster.local.branches {
        let path = layout.data(&branch.node()).join("postgres.log");
        if path.exists() {
            logs.push((format!("postgres-{}", branch.name), path));
        }
    }
    Ok(logs)
}
