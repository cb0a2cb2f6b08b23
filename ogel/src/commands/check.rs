//! `ogel check`: is everything that the cluster stored in its object store there, and whole?

use std::process::{ExitCode, Stdio};

use anyhow::Context;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{print, say, store::missing_branches};
use crate::{
    cluster::Cluster,
    errors,
    layout::Layout,
    tools::{remote, tool},
};

/// Options of `ogel check`.
#[derive(clap::Args)]
pub struct Args {
    /// Also read and verify every layer file; takes time proportional to the data size
    #[arg(long, alias = "whole")]
    deep: bool,
}

/// Runs a tool of the pageserver, and passes on its exit status.
pub async fn exit_code_of(mut command: Command) -> anyhow::Result<ExitCode> {
    let status = errors::run_child(&mut command).await.context("could not run pageserver")?.status;
    Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(2)))
}

/// Runs the checks of pageserver and safekeeper. The exit code is 0 when all is sound, 1 when something is not, 2 when it could not be checked.
pub async fn run(layout: &Layout, &Args { deep }: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::load_existing(layout)?;
    let remote = remote(layout, &cluster);
    let (mut worst, mut answer) = (0, json!({ "remote": remote }));
    let checks = [
        ("pages", "pageserver", ["check", "--wal", "--deep"].split_at(if deep { 3 } else { 2 }).0),
        ("wal", "safekeeper", ["archive", "check"].as_slice()),
    ];
    for (what, program, words) in checks {
        if !json {
            say(&format!("checking {what} in {remote}"));
        }
        let mut command = tool(layout, &cluster, program, words)?;
        let code = if json {
            let output = errors::run_child(command.arg("--json").stdout(Stdio::piped())).await;
            let output = output.with_context(|| format!("could not run {program}"))?;
            answer[what] = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
            output.status.code()
        } else {
            command.status().await.with_context(|| format!("could not run {program}"))?.code()
        };
        worst = worst.max(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(2));
    }
    // With status 2 the store could not be read at all.
    if worst < 2 {
        let missing = missing_branches::find(layout, &cluster).await.context("could not look for missing branches")?;
        worst = worst.max((!missing.is_empty()).into());
        if !json && !missing.is_empty() {
            let lines = missing.iter().map(|one| format!("{:<8} {}: {}", one.kind, one.object, one.what));
            print(false, &Value::Null, |_| lines.collect::<Vec<_>>().join("\n"));
        }
        answer["branches"] = json!({ "problems": missing });
    }
    if json {
        answer["good"] = (worst == 0).into();
        print(json, &answer, |_| String::new());
    }
    Ok(ExitCode::from(worst))
}
