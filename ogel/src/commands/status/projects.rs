//! What `ogel status` tells of projects: all of a cluster that is reached through its API, and those of a local one that are awake.

use std::{process::ExitCode, time::Duration};

use ogel_api::{
    overview::{ProjectCard, ProjectState},
    pageservers::{Pageserver, Secondary},
    replicas::Replica,
};
use ogel_diagnostics::cluster::DiagnosticStatus;
use ogel_health::{backlogs, summary::Summary};
use reqwest::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{health, print, shortened, versions::Versions};
use crate::{
    commands::{encryption, pageserver, replica},
    platform::{
        Api, Refused,
        responses::{HostList, OverviewPage, PageserverList, ReplicaList},
    },
    received::{Received, parse},
};

/// The state of a local cluster is told without its projects when the control plane takes longer.
const PATIENCE: Duration = Duration::from_secs(2);

pub async fn ask<T: DeserializeOwned>(api: &Api, path: &str) -> anyhow::Result<T> {
    parse(api.get(&format!("/ogel/v1/{path}")).await?)
}

async fn list(api: &Api, only_awake: bool) -> anyhow::Result<Vec<Received<ProjectCard>>> {
    let (mut projects, mut after) = (Vec::new(), String::new());
    loop {
        let page: OverviewPage = ask(api, &format!("overview?limit=400&awake={only_awake}{after}")).await?;
        projects.extend(page.projects);
        let Some(next) = page.next else { return Ok(projects) };
        after = format!("&after={next}");
    }
}

/// Those that are awake. An older control plane tells of none.
async fn replicas(api: &Api) -> Vec<Received<Replica>> {
    let asked = tokio::time::timeout(PATIENCE, ask::<ReplicaList>(api, "replicas")).await;
    asked.ok().and_then(Result::ok).map_or_else(Vec::new, |all| all.replicas)
}

/// The pageservers of a cluster that has several, and the secondaries. An older control plane tells of none, nor does
/// any to a key with limits.
async fn pageservers(api: &Api) -> (Vec<Received<Pageserver>>, Vec<Received<Secondary>>) {
    let asked = tokio::time::timeout(PATIENCE, ask::<PageserverList>(api, "pageservers")).await;
    let Ok(Ok(PageserverList { pageservers, secondaries })) = asked else { return Default::default() };
    (if pageservers.len() > 1 { pageservers } else { Vec::new() }, secondaries.unwrap_or_default())
}

/// What follows the other tables; nothing where no replica is awake.
pub fn replica_table(all: &[Received<Replica>]) -> String {
    let name = |one: &Replica| format!("{}/{}", shortened(one.project.clone()), shortened(one.branch.clone()));
    if all.is_empty() { String::new() } else { format!("\n\n{}", replica::table(all, name)) }
}

/// What is awake in a local cluster: a table of the projects, if that is wanted and `main` is not the only one, and the replicas.
pub async fn awake(api: Option<&Api>, with_table: bool) -> (Option<String>, Vec<Received<Replica>>) {
    let Some(api) = api else { return (None, Vec::new()) };
    let projects = async {
        let projects = tokio::time::timeout(PATIENCE, with_table.then(|| list(api, true))?).await.ok()?.ok()?;
        projects.iter().any(|project| project.name != "main").then(|| table(&projects))
    };
    tokio::join!(projects, replicas(api))
}

/// Shows the projects of a cluster elsewhere, and says whether all is well: else it ends with 3.
pub async fn run(api: &Api, json: bool) -> anyhow::Result<ExitCode> {
    let (projects, model) = tokio::try_join!(list(api, false), health::read(api))?;
    let hosts = match ask::<HostList>(api, "hosts").await {
        // A key with limits sees its projects only.
        Err(error) if Refused::is(&error, StatusCode::FORBIDDEN) => Vec::new(),
        known => known?.hosts,
    };
    let (replicas, (pageservers, secondaries), versions, (encryption, encryption_lines)) =
        tokio::join!(replicas(api), pageservers(api), Versions::of(Some(api)), encryption::remote_summary(api));
    let has_no_sizes = !projects.is_empty() && projects.iter().all(|project| project.size_bytes.is_none());
    let model = match model {
        Some(model) => model,
        None => health::of_earlier_release(api, &hosts, &pageservers, has_no_sizes).await?,
    };
    let (problems, warnings) = (model.lines(DiagnosticStatus::Failed), model.lines(DiagnosticStatus::Warning));
    let summary = Summary { consequence: None, problems, warnings };
    let (is_healthy, health) = (model.healthy, summary.text());
    let mut value = json!({
        "address": api.root(), "running": true, "healthy": is_healthy, "health": health, "projects": projects, "hosts": hosts,
        "replicas": replicas, "encryption": encryption, "problems": summary.problems, "warnings": summary.warnings,
        "findings": model.findings, "jobs": model.jobs,
    });
    versions.add_to(&mut value);
    let backlogs = backlogs::totals(&model.jobs);
    value["backlogs"] = json!(backlogs);
    let mut tables = table(&projects) + &replica_table(&replicas);
    if !pageservers.is_empty() {
        value["pageservers"] = json!(pageservers);
        tables = format!("{tables}\n\n{}", pageserver::report::table(pageservers.iter().map(|one| &one.typed)));
    }
    if !secondaries.is_empty() {
        value["secondaries"] = json!(secondaries);
        tables = format!("{tables}\n\n{}", pageserver::secondary::table(secondaries.iter().map(|one| &one.typed)));
    }
    print(json, &value, |_| {
        format!("{tables}\n\n{}{encryption_lines}{}{health}", versions.line(), backlogs::line(&backlogs))
    });
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

fn table(projects: &[Received<ProjectCard>]) -> String {
    let name = |project: &ProjectCard| shortened(project.name.clone());
    let width = projects.iter().map(|project| name(project).chars().count()).max().unwrap_or_default().max(16);
    let row = |project: &Received<ProjectCard>| {
        let state = match (project.trouble.is_some(), project.state) {
            (true, _) => "failed",
            (false, ProjectState::Awake) => "running",
            (false, ProjectState::Asleep) if project.is_off => "stopped",
            (false, ProjectState::Asleep) => "suspended",
        };
        let size = project.size_bytes.map_or("-".into(), |size| format!("{} MiB", size >> 20));
        format!("{:<width$}  {state:<8}  {size:>10}  {:>8}  {}", name(project), project.branches, project.pg_version)
    };
    let head = format!("{:<width$}  {:<9}  {:>10}  {:>8}  postgres", "project", "compute", "size", "branches");
    [head].into_iter().chain(projects.iter().map(row)).collect::<Vec<_>>().join("\n")
}
