//! `ogel status`.

mod projects;

use std::process::ExitCode;

use ogel_api::postgres::Newer;
use serde_json::{Value, json};

use super::{print, say, up};
use crate::{
    client::{Client, Ended},
    cluster::Cluster,
    layout::{CONTROL_PLANE, Layout},
    platform::Api,
    protocol::Request,
    target,
};

/// So many letters of a branch's name are shown; `--json` has them all.
const MAX_NAME: usize = 32;

/// Options of `ogel status`.
#[derive(clap::Args)]
pub struct Args {
    /// Show each process and its positions in the WAL too
    #[arg(short, long)]
    verbose: bool,
}

/// Shows the cluster, whether it runs or not. The exit code is 0 when all is well, else 3.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    if !target::is_here(layout)? {
        return projects::run(&Api::open(layout).await?, json).await;
    }
    let cluster = Cluster::load_existing(layout)?;
    let Some(mut value) = Client::ask_if_running(layout, &Request::Status, say).await? else {
        let branches: Vec<_> = cluster
            .branches
            .iter()
            .map(|branch| {
                json!({
                    "name": branch.name, "timeline": branch.timeline, "compute": "stopped", "connection_string": branch.url(),
                })
            })
            .collect();
        let value = json!({
            "dir": layout.root(), "running": false, "healthy": false, "tenant": cluster.tenant, "nodes": [], "branches": branches,
        });
        print(json, &value, |_| Ended::Before(layout.root().to_owned()).to_string());
        return Ok(ExitCode::from(3));
    };
    value["running"] = true.into();
    up::note_console(&mut value, &cluster);
    let runs = |node: &Value| node["name"] == CONTROL_PLANE && node["process"]["phase"] == "running";
    let has_control_plane = all(&value["nodes"]).any(runs);
    let (projects, replicas) = match has_control_plane {
        true => projects::awake(layout, &cluster, !json).await,
        false => (None, Vec::new()),
    };
    value["replicas"] = json!(replicas);
    print(json, &value, |value| {
        let mut shown = if args.verbose { positions(value) } else { overview(value) };
        shown.extend(projects.iter().map(|table| format!("\n\n{table}")));
        shown += &projects::replica_table(&replicas);
        // To be behind is no fault of the cluster's: the exit code does not tell.
        let newer = serde_json::from_value::<Newer>(value["postgres"].clone());
        let newer =
            newer.map_or_else(|_| String::new(), |newer| format!("\n{newer}: update OgelBase when its release has it"));
        format!(
            "{shown}\n\n{}{}{}{newer}",
            up::console_line(value),
            copy_line(&value["second_store"]),
            text(&value["health"])
        )
    });
    Ok(if value["healthy"] == true { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

/// How old the newest whole copy is, where there is one.
fn copy_line(second: &Value) -> String {
    let Some(age_s) = second["age_s"].as_i64() else { return String::new() };
    let lock = if second["is_locked"] == true { ", locked" } else { "" };
    format!("second store: {}{lock}; the newest whole copy is of {}\n", text(&second["store"]), ago(age_s))
}

/// An age as people say it.
pub fn ago(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds @ ..7_200 => format!("{} minutes ago", seconds / 60),
        seconds @ ..172_800 => format!("{} hours ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// A line for each branch, then those processes that complain.
fn overview(status: &Value) -> String {
    let of_branch = |branch: &Value| {
        let node = all(&status["nodes"]).find(|node| node["branch"] == branch["name"]).unwrap_or(&Value::Null);
        let state = [&node["detail"]["state"], &node["process"]["phase"]].into_iter().find(|state| !state.is_null());
        let size = branch["logical_size_bytes"].as_u64().map_or("-".into(), |size| format!("{} MiB", size >> 20));
        (
            shortened(text(&branch["name"])),
            text(state.unwrap_or(&Value::Null)),
            size,
            text(&branch["connection_string"]),
        )
    };
    let branches: Vec<_> = all(&status["branches"]).map(of_branch).collect();
    let width = branches.iter().map(|(name, ..)| name.chars().count()).max().unwrap_or_default().max("branch".len());
    let line = |(name, state, size, url): &(String, String, String, String)| {
        format!("{name:<width$}  {state:<10}  {size:>10}  {url}")
    };
    let mut lines = vec![line(&("branch".into(), "compute".into(), "size".into(), "connection string".into()))];
    lines.extend(branches.iter().map(line));
    let complaints: Vec<_> = all(&status["nodes"]).filter(|node| complains(node)).map(node_line).collect();
    if !complaints.is_empty() {
        lines.extend([String::new()]);
        lines.extend(complaints);
    }
    lines.join("\n")
}

/// One long name must not push the other columns out of the window.
fn shortened(name: String) -> String {
    match name.char_indices().nth(MAX_NAME) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name,
    }
}

fn complains(node: &Value) -> bool {
    let detail = &node["detail"];
    let own = ["waits_for", "waits_for_space", "error"].iter().any(|field| !detail[*field].is_null());
    own || all(&detail["safekeepers"]).any(|safekeeper| !safekeeper["error"].is_null())
}

/// All processes with their positions, and the tree of branches.
fn positions(status: &Value) -> String {
    let mut lines = vec![format!("{:<16} {:<12} {:>8} {:>9}  {}", "node", "state", "pid", "restarts", "positions")];
    lines.extend(all(&status["nodes"]).map(node_line));
    lines.push(format!("\n{}", super::branch::tree(&status["branches"])));
    lines.join("\n")
}

fn node_line(node: &Value) -> String {
    let process = &node["process"];
    format!(
        "{:<16} {:<12} {:>8} {:>9}  {}",
        text(&node["name"]),
        text(&process["phase"]),
        text(&process["pid"]),
        text(&process["restarts"]),
        details(&node["detail"])
    )
}

/// The positions that a node tells, and its complaints if it has any; a compute's about its safekeepers too.
fn details(detail: &Value) -> String {
    let names = [
        "state",
        "term",
        "flush_lsn",
        "commit_lsn",
        "last_record_lsn",
        "disk_consistent_lsn",
        "waits_for",
        "waits_for_space",
        "error",
    ];
    let own = names.iter().filter(|name| !detail[**name].is_null());
    let mut shown: Vec<_> = own.map(|name| format!("{name} {}", text(&detail[*name]))).collect();
    for safekeeper in all(&detail["safekeepers"]) {
        if let Some(error) = safekeeper["error"].as_str() {
            shown.push(format!("safekeeper {}: {error}", safekeeper["node_id"]));
        }
    }
    shown.join(", ")
}

fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
