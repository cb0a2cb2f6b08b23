//! `ogel project …`.

mod create;

use std::{process::ExitCode, str::FromStr};

use clap::Subcommand;
use ogel_api::{
    deleted::DeletedKind,
    platform::{Budget, Limits, Why},
    v2,
};
use reqwest::Method;
use serde_json::json;

use super::{confirm, drill, place::connection_string, print, text::columns, to_the_end, why::told};
use crate::{
    layout::Layout,
    platform::{
        Api, Unknown,
        deleted::{self, Bin},
        is_of_ogel_up,
        responses::ProjectResponse,
    },
    received::{Received, parse},
    target::{self, Project},
};

/// Options of `ogel project`.
#[derive(clap::Args)]
#[command(after_help = "To manage a remote cluster, run `ogel login`, or set OGEL_API=https://HOST:PORT and either \
         OGEL_API_KEY or OGEL_API_KEY_FILE. In a private network, set OGEL_API=HOST:PORT to the control plane, and \
         OGEL_CONNECT=HOST:PORT to the proxy that `ogel psql` connects to.")]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a project with a database and an owner role, and print its connection string
    Create(create::Args),
    /// Change an option of a project
    Set {
        /// Name or ID of the project
        project: String,
        #[arg(long, value_parser = create::BARE_NAMES, help = create::BARE_NAMES_HELP)]
        bare_names: String,
    },
    /// List projects
    #[command(visible_alias = "ls")]
    List {
        /// List only deleted objects that can still be undeleted
        #[arg(long)]
        deleted: bool,
    },
    /// Print the connection string of a project
    Url {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        project: Option<String>,
        /// Branch to connect to [default: the project's default branch]
        #[arg(long, short, value_name = "BRANCH")]
        branch: Option<String>,
    },
    /// Explain the state of each compute of a project: running, suspended or stopped
    Why {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        project: Option<String>,
    },
    /// Enable logical replication from a project; this restarts running computes and cannot be undone
    Publish {
        /// Name or ID of the project
        project: String,
    },
    /// Run a restore test: restore a point in time to a temporary copy, read all its data, then delete the copy
    #[command(name = "test-restore", alias = "drill")]
    Drill(drill::Args),
    /// Show or set the limits of a project
    Limits {
        /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
        project: Option<String>,
        /// Maximum number of branches, including the default branch; `none` for no limit
        #[arg(long, value_name = "N")]
        branches: Option<Limit>,
        /// Maximum number of running computes; `none` for no limit
        #[arg(long = "computes", alias = "awake", value_name = "N")]
        awake: Option<Limit>,
        /// Maximum number of concurrent clients; `none` for no limit
        #[arg(long, value_name = "N")]
        clients: Option<Limit>,
        /// Allowed client addresses and networks, such as 192.0.2.7,10.0.0.0/8; `all` for no restriction
        #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
        from: Option<Vec<String>>,
        /// Monthly budget of compute hours; near the limit, idle computes are suspended sooner. `none` for no limit
        #[arg(long, value_name = "N")]
        hours: Option<Limit>,
        /// Monthly cost budget, such as 5.00; near the limit, idle computes are suspended sooner. `none` for no limit
        #[arg(long, value_name = "MONEY")]
        cost: Option<String>,
        /// Whether to refuse connections when a monthly budget is exhausted
        #[arg(long = "enforce-budget", alias = "stops", value_name = "yes|no", value_parser = ["yes", "no"])]
        stops: Option<String>,
    },
    /// Delete a project and all its branches; by default, it can be undeleted for 7 days
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or ID of the project
        project: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Delete permanently; also applies to an object that is already soft-deleted
        #[arg(long = "permanent", alias = "for-good")]
        for_good: bool,
    },
    /// Undelete a project with its data, connection strings and passwords
    Undelete {
        /// ID or name; a name selects the most recently deleted match
        project: String,
    },
}

/// A number, or none.
#[derive(Clone, Copy)]
struct Limit(Option<u32>);

impl FromStr for Limit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self(None)),
            _ => text.parse().map(|limit| Self(Some(limit))).map_err(|_| "expected a number or \"none\"".into()),
        }
    }
}

/// Carries out `ogel project`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    let selected = |project: &Option<String>| target::name_or_id(layout, project.as_deref());
    match &args.verb {
        Verb::Create(args) => return create::run(&api, args, json).await,
        Verb::Set { project, bare_names } => {
            let path = format!("/projects/{}", api.project(project).await?.typed.id);
            let changed: ProjectResponse =
                parse(api.ask(Method::PATCH, &path, Some(&json!({ "project": { "bare_names": bare_names } }))).await?)?;
            print(json, &json!({ "project": changed.project.raw }), |_| {
                format!("set bare names of {project} to {bare_names}")
            });
        }
        Verb::List { deleted: true } => {
            let all = Bin::open(&api, DeletedKind::Project, None).await?.deleted;
            print(json, &json!({ "deleted": all }), |_| deleted::table(DeletedKind::Project, &all));
        }
        Verb::List { deleted: false } => {
            let projects = api.projects().await?;
            let raw: Vec<_> = projects.iter().map(|project| &project.raw).collect();
            print(json, &json!({ "projects": raw }), |_| table(&projects));
        }
        Verb::Url { project, branch } => {
            let url = connection_string(&api, &selected(project)?, branch.as_deref()).await?;
            print(json, &json!({ "connection_string": url }), |_| url.clone());
        }
        Verb::Why { project } => why(Project::find(api, &selected(project)?).await?, json).await?,
        Verb::Publish { project } => super::slot::publish(Project::find(api, project).await?, json).await?,
        Verb::Drill(args) => return drill::run(&api, args, json).await,
        Verb::Limits { project, branches, awake, clients, from, hours, cost, stops } => {
            let change = |limits: &mut Limits| {
                let set =
                    |limit: &mut Option<u32>, wanted: &Option<Limit>| *limit = wanted.map_or(*limit, |wanted| wanted.0);
                set(&mut limits.branches, branches);
                set(&mut limits.computes_awake, awake);
                set(&mut limits.clients, clients);
                set(&mut limits.awake_hours, hours);
                if let Some(cost) = cost {
                    limits.cost = Some(cost.clone()).filter(|cost| cost != "none");
                }
                limits.stops = stops.as_ref().map_or(limits.stops, |stops| stops == "yes");
                if let Some(from) = from {
                    limits.addresses = from
                        .iter()
                        .map(|address| address.trim().to_owned())
                        .filter(|address| address != "all")
                        .collect();
                }
            };
            limits(&api, &selected(project)?, change, json).await?;
        }
        Verb::Delete { project, yes, for_good: false } => return delete(&api, project, *yes, json).await,
        Verb::Delete { project, yes, for_good: true } => return delete_for_good(&api, project, *yes, json).await,
        Verb::Undelete { project } => {
            let bin = Bin::open(&api, DeletedKind::Project, None).await?;
            let back = to_the_end(bin.undelete(project, "ogel project list --deleted"), true).await?;
            let Some(back) = back else { return Ok(ExitCode::from(130)) };
            print(json, &json!(back), |_| deleted::is_back(&back, ""));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn why(project: Project, json: bool) -> anyhow::Result<()> {
    let all = project.api.get(&format!("/ogel/v1/projects/{}/why", project.id)).await?;
    let computes: Vec<Why> = serde_json::from_value(all.clone())?;
    let place = format!(" -p {}", project.typed());
    let lines: Vec<String> = computes.iter().map(|why| told(why, !why.is_off, &place)).collect();
    print(json, &all, |_| lines.join("\n"));
    Ok(())
}

/// Shows them as they are after a `change`.
async fn limits(api: &Api, project: &str, change: impl FnOnce(&mut Limits), json: bool) -> anyhow::Result<()> {
    let root = format!("/ogel/v1/projects/{}", api.project(project).await?.typed.id);
    let path = format!("{root}/limits");
    let before: Limits = serde_json::from_value(api.get(&path).await?)?;
    let mut limits = before.clone();
    change(&mut limits);
    if limits != before {
        api.ask(Method::PUT, &path, Some(&serde_json::to_value(&limits)?)).await?;
    }
    let text = |limit: Option<u32>| limit.map_or_else(|| "unlimited".into(), |limit| limit.to_string());
    let from = if limits.addresses.is_empty() { "anywhere".into() } else { limits.addresses.join(", ") };
    let cost = match &limits.cost {
        Some(cost) => {
            format!("{} {}", money(cost), parse::<Budget>(api.get(&format!("{root}/budget")).await?)?.currency)
        }
        None => "unlimited".into(),
    };
    let then = if limits.stops { "connections are refused" } else { "idle computes are suspended sooner" };
    print(json, &serde_json::to_value(&limits)?, |_| {
        format!(
            "branches: {}\nrunning computes: {}\nconcurrent clients: {}, from {from}\nmonthly budget: hours awake: \
             {}, cost: {cost}; when it is exhausted, {then}",
            text(limits.branches),
            text(limits.computes_awake),
            text(limits.clients),
            text(limits.awake_hours)
        )
    });
    Ok(())
}

/// An amount with two decimal places where that is exact, so that `1.000` is not mistaken for a thousand.
fn money(amount: &str) -> String {
    let (units, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    format!("{units}.{:0<2}", fraction.trim_end_matches('0'))
}

async fn delete(api: &Api, named: &str, yes: bool, json: bool) -> anyhow::Result<ExitCode> {
    let id = api.project(named).await?.typed.id;
    if !yes {
        confirm::require_terminal(format!(
            "this command deletes all data of the project {named}; hint: confirm with `ogel project delete {} --yes`",
            ogel_util::quote::argument(named)
        ))?;
        let outlook = Bin::open(api, DeletedKind::Project, Some(&id)).await?.outlook();
        confirm::ask(&format!("all data of the project {named} ({id}){outlook}"))?;
    }
    let gone = to_the_end(api.ask(Method::DELETE, &format!("/projects/{id}"), None), true).await?;
    let Some(gone) = gone else { return Ok(ExitCode::from(130)) };
    let kept_until = parse::<ProjectResponse>(gone)?.project.recoverable_until;
    let way_back = deleted::way_back(kept_until, &format!("ogel project undelete {id}"));
    print(json, &json!({ "deleted": id, "kept_until": kept_until }), |_| format!("deleted project {named}{way_back}"));
    Ok(ExitCode::SUCCESS)
}

async fn delete_for_good(api: &Api, named: &str, yes: bool, json: bool) -> anyhow::Result<ExitCode> {
    let bin = Bin::open(api, DeletedKind::Project, None).await?;
    let live = match api.project(named).await {
        Err(error) if !error.is::<Unknown>() => return Err(error),
        found => found.map(|project| project.typed.id),
    };
    let hidden = bin.meant(named, live.as_deref().ok())?;
    let id = hidden.map_or(live, |hidden| Ok(hidden.id.clone()))?;
    confirm::for_good(&format!("all data of the project {named} ({id})"), named, yes)?;
    let gone = async {
        match hidden {
            Some(hidden) => bin.purge(hidden).await,
            None => api.ask(Method::DELETE, &format!("/projects/{id}{}", deleted::query(true)), None).await.map(drop),
        }
    };
    if to_the_end(gone, true).await?.is_none() {
        return Ok(ExitCode::from(130));
    }
    print(json, &json!({ "deleted": id, "kept_until": null }), |_| format!("permanently deleted project {named}"));
    Ok(ExitCode::SUCCESS)
}

fn table(projects: &[Received<v2::Project>]) -> String {
    let row = |project: &Received<v2::Project>| {
        let created = project.created_at.to_string() + if is_of_ogel_up(project) { " by ogel up" } else { "" };
        [project.name.clone(), project.id.clone(), project.pg_version.to_string(), created]
    };
    columns(["project", "id", "postgres", "created"], projects.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::text::sentence;

    #[test]
    fn a_database_that_does_not_start_is_not_said_to_wake() {
        let (since, at) = ("2026-12-22T15:00:00Z", "2026-12-22T15:33:00Z");
        let trouble =
            json!({ "since": at, "tried_at": at, "reason": "shared_buffers is too large", "next": "lower it" });
        let why = json!({ "endpoint": "ep-a", "branch": "main", "is_awake": false, "reason": "nobody used it", "since": since, "trouble": trouble });
        let text = sentence(&serde_json::from_value(why).expect("what the control plane answers"));
        assert_eq!(
            text,
            format!("main (ep-a) has failed to start since {at}: shared_buffers is too large; hint: lower it")
        );
    }
}
