//! `ogel status`.

mod health;
mod projects;
mod versions;

use std::process::ExitCode;

use ogel_health::backlogs;
use serde_json::{Value, json};
use versions::Versions;

use super::{
    print, say,
    text::{add_addresses, ago, columns, size},
};
use crate::{
    client::{Client, not_running},
    cluster::Cluster,
    layout::{CONTROL_PLANE, Layout},
    platform::{Api, is_here},
    protocol::{
        Request,
        answers::{BranchStatus, BringingOver, Following, NodeStatus, Status},
        backups::BackupStatus,
    },
    received::{Received, parse},
};

/// So many letters of a branch's name are shown; `--json` has them all.
const MAX_NAME: usize = 32;

/// Options of `ogel status`.
#[derive(clap::Args)]
pub struct Args {
    /// Also show each process and its WAL positions
    #[arg(short, long)]
    verbose: bool,
}

/// Shows the cluster, whether it runs or not. The exit code is 0 when all is well, else 3.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    if !is_here(layout)? {
        return projects::run(&Api::open(layout).await?, json).await;
    }
    let cluster = Cluster::load_existing(layout)?;
    let Some(status) = Client::ask_if_running::<Received<Status>>(layout, &Request::Status, say).await? else {
        let branches: Vec<_> = cluster
            .local
            .branches
            .iter()
            .map(|branch| {
                json!({
                    "name": branch.name, "timeline": branch.timeline, "pg_version": branch.pg_version,
                    "compute": "stopped", "connection_string": branch.url(),
                })
            })
            .collect();
        let mut value = json!({
            "dir": layout.root(), "running": false, "healthy": false, "tenant": cluster.tenant, "nodes": [], "branches": branches,
        });
        Versions::of(None).await.add_to(&mut value);
        print(json, &value, |_| not_running(layout).to_string());
        return Ok(ExitCode::from(3));
    };
    let api = Api::as_it_runs(layout, cluster.platform.control_plane_port).ok();
    let api = api.as_ref().filter(|_| status.is_running(CONTROL_PLANE));
    let ((projects, replicas), versions) = tokio::join!(projects::awake(api, !json), Versions::of(api));
    let mut value = serde_json::to_value(&status)?;
    (value["running"], value["replicas"]) = (true.into(), json!(replicas));
    versions.add_to(&mut value);
    let backlogs = backlogs::totals(&status.jobs);
    value["backlogs"] = json!(backlogs);
    let (encryption, encryption_lines) = super::encryption::summary(layout, &cluster).await;
    value["encryption"] = encryption;
    let addresses = add_addresses(&cluster, &mut value);
    let mut shown = if args.verbose { positions(&status)? } else { overview(&status) };
    print(json, &value, |_| {
        shown.extend(projects.iter().map(|table| format!("\n\n{table}")));
        shown += &projects::replica_table(&replicas);
        // To be behind is no fault of the cluster's: the exit code does not tell.
        let newer = status
            .postgres
            .as_ref()
            .map(|newer| format!("\n{newer}; update OgelBase when a release includes that version"));
        let copy =
            copy_line(&status.backups()) + &source_lines(&status) + &encryption_lines + &backlogs::line(&backlogs);
        format!("{shown}\n\n{addresses}{}{copy}{}{}", versions.line(), status.health, newer.unwrap_or_default())
    });
    Ok(if status.healthy { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

/// How old the newest whole copy is, where there is one.
fn copy_line(backups: &BackupStatus) -> String {
    let Some(age_s) = backups.age_s else { return String::new() };
    let lock = if backups.is_locked == Some(true) { ", locked" } else { "" };
    let passed = backups.last_drill.as_ref().filter(|last| last.problem.is_none());
    let tested = passed.map_or(String::new(), |last| format!("; restore tested on {:.10}", last.ended_at.to_string()));
    let state = if backups.lacks.is_empty() { "complete" } else { "incomplete" };
    format!("backup repository: {}{lock}; latest {state} backup taken {}{tested}\n", backups.store, ago(age_s))
}

/// Which other cluster's copies it serves, or still needs.
fn source_lines(status: &Status) -> String {
    let mut lines = String::new();
    if let Some(Following { store, copied_at: Some(copied_at), age_s: Some(age_s), warning, .. }) = &status.follows {
        lines += &format!("follows: {store}, read-only; data as of {copied_at:.0}, {}\n", ago(*age_s));
        lines.extend(warning.iter().map(|warning| format!("warning: {warning}\n")));
    }
    if let Some(BringingOver { store, left_bytes, .. }) = &status.bringing_over {
        let left = left_bytes.map_or("pages".into(), size);
        lines += &format!(
            "copying after failover: {left} are still read from {store}; keep that repository until copying is \
             complete\n"
        );
    }
    lines
}

/// A line for each branch, then those processes that complain.
fn overview(status: &Status) -> String {
    let of_branch = |branch: &BranchStatus| {
        let node = status.nodes.iter().find(|node| node.branch.as_ref() == Some(&branch.name));
        let state = node.map_or("-".into(), |node| {
            Some(node.report().state).filter(|state| !state.is_empty()).unwrap_or_else(|| phase(node))
        });
        let state = if state == "stopped" && branch.is_off == Some(false) { "suspended".into() } else { state };
        let size = branch.logical_size_bytes.map_or("-".into(), |size| format!("{} MiB", size >> 20));
        [shortened(branch.name.clone()), state, size, branch.pg_version.to_string(), branch.connection_string.clone()]
    };
    let headings = ["branch", "compute", ">size", "postgres", "connection string"];
    let mut lines = vec![columns(headings, status.branches.iter().map(of_branch))];
    let complaints: Vec<_> = status.nodes.iter().filter(|node| complains(node)).map(node_line).collect();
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

fn complains(node: &NodeStatus) -> bool {
    let detail = &node.detail;
    let own = ["waits_for", "waits_for_space", "error"].iter().any(|field| !detail[*field].is_null());
    own || all(&detail["safekeepers"]).any(|safekeeper| !safekeeper["error"].is_null())
}

/// All processes with their positions, and the tree of branches.
fn positions(status: &Status) -> anyhow::Result<String> {
    let mut lines = vec![format!("{:<16} {:<12} {:>8} {:>9}  {}", "node", "state", "pid", "restarts", "positions")];
    lines.extend(status.nodes.iter().map(node_line));
    let branches: Vec<_> = parse(json!(status.branches))?;
    lines.push(format!("\n{}", super::branch::tree(&branches)));
    Ok(lines.join("\n"))
}

fn node_line(node: &NodeStatus) -> String {
    let pid = node.process.pid.map_or("-".into(), |pid| pid.to_string());
    let (name, restarts) = (&node.name, node.process.restarts);
    format!("{name:<16} {:<12} {pid:>8} {restarts:>9}  {}", phase(node), details(&node.detail))
}

/// What a node's process does, in the word that `--json` has for it.
fn phase(node: &NodeStatus) -> String {
    text(&json!(node.process.phase))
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
