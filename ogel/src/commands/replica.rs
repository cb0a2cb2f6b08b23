//! `ogel replica …`: computes that only read, beside the one that writes a branch.

mod table;

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use ogel_api::{
    replicas::{ReachedReplica, Replica, ReplicaKind},
    v2::{CreateEndpoint, EndpointType, NewEndpoint, NewEndpointOptions, answers::OneEndpoint},
};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{confirm, print, to_the_end};
use crate::{
    errors::Code,
    layout::Layout,
    platform::{Api, Refused, responses::ReplicaList},
    protocol::Request,
    received::{Received, parse},
    target::{self, Named, Project},
};
pub use table::table;

/// Ids of endpoints begin so.
const ID_PREFIX: &str = "ep-";

/// Options of `ogel replica`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a read replica of a branch, and print its connection string
    Create(Wanted),
    /// List replicas and their replication lag
    #[command(visible_alias = "ls")]
    List {
        /// List only the replicas of this branch
        branch: Option<String>,
    },
    /// Print the connection string of a replica; to open psql on it, use `ogel psql --replica`
    Url {
        /// Replica ID, or a branch name to select its first streaming replica [default: the project's default branch]
        replica: Option<String>,
    },
    /// Restart a replica, closing its sessions; a replica created with --static advances to the branch's current state
    Restart {
        /// Replica ID, or the name of a branch that has exactly one replica
        replica: String,
    },
    /// Delete a replica; the branch's data is not affected
    #[command(visible_alias = "rm")]
    Delete {
        /// Replica ID, or the name of a branch that has exactly one replica
        replica: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(clap::Args)]
struct Wanted {
    /// Branch [default: the project's default branch]
    branch: Option<String>,
    /// Create a static replica, which shows the branch as of the time the replica starts or wakes. It supports
    /// temporary tables
    #[arg(long = "static", alias = "moment")]
    moment: bool,
    /// Suspend the replica after this idle time; 0 means never [default: adapts to its usage]
    #[arg(long = "suspend-after", alias = "sleep-after", value_name = "SECONDS")]
    sleep_after: Option<u32>,
    /// Set a PostgreSQL parameter for this replica; can be repeated
    #[arg(long = "pg-setting", value_name = "NAME=VALUE", value_parser = setting)]
    pg_settings: Vec<(String, String)>,
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, for example work_mem=64MB")?;
    Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
}

/// What was done: for programs, and for people.
type Done = (Value, String);

/// Carries out `ogel replica`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = project(layout, args.named.project.as_deref()).await?;
    // Also before one is made: an older control plane would make another kind than is wanted.
    let all = all(&project).await?;
    let done = match &args.verb {
        Verb::Create(wanted) => to_the_end(create(&project, wanted), true).await?,
        Verb::List { branch } => Some(list(&project, all, branch.as_deref()).await?),
        Verb::Url { replica } => {
            let reached = reach(&project, &to_read(&project, all, replica.as_deref()).await?.id, "").await?;
            Some((json!(reached), reached.typed.connection_string))
        }
        Verb::Restart { replica } => to_the_end(restart(&project, only(&project, all, replica).await?), true).await?,
        Verb::Delete { replica, yes } => {
            let replica = only(&project, all, replica).await?;
            if !yes && confirm::can_ask() {
                confirm::ask(&format!(
                    "replica {} of {} and invalidate its connection string",
                    replica.id, replica.branch
                ))?;
            }
            to_the_end(delete(&project, replica), true).await?
        }
    };
    let Some((value, text)) = done else { return Ok(ExitCode::from(130)) };
    print(json, &value, |_| text);
    Ok(ExitCode::SUCCESS)
}

/// The project that is meant. Its replicas are reached through the proxy, which a local cluster starts when it is needed.
async fn project(layout: &Layout, typed: Option<&str>) -> anyhow::Result<Project> {
    let project = target::project(layout, typed).await?;
    if !project.is_here() {
        return Ok(project);
    }
    Ok(Project { api: Api::of_folder(layout, &Request::Platform).await?, ..project })
}

/// For `ogel psql --replica`: the project, and how to connect to the replica that `named` means.
pub async fn connect(layout: &Layout, typed: Option<&str>, named: Option<&str>) -> anyhow::Result<(Project, String)> {
    let project = project(layout, typed).await?;
    let replica = to_read(&project, all(&project).await?, named).await?;
    let reached = reach(&project, &replica.id, "?admin=true").await?;
    Ok((project, reached.typed.connection_string))
}

/// All replicas of a project.
pub async fn all(project: &Project) -> anyhow::Result<Vec<Received<Replica>>> {
    let answer = match project.api.get(&format!("/ogel/v1/projects/{}/replicas", project.id)).await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) && error.to_string().contains("route") => {
            bail!(
                "the cluster runs an older version that does not support streaming replicas; hint: update the cluster"
            )
        }
        answer => answer?,
    };
    Ok(parse::<ReplicaList>(answer)?.replicas)
}

/// The replica with this id, or those of this branch: one at least.
async fn meant(
    project: &Project,
    mut all: Vec<Received<Replica>>,
    named: Option<&str>,
) -> anyhow::Result<Vec<Received<Replica>>> {
    if let Some(at) = all.iter().position(|one| Some(one.id.as_str()) == named) {
        return Ok(vec![all.swap_remove(at)]);
    }
    let branch = match (project.branch(named).await, named) {
        (Err(_), Some(id)) if id.starts_with(ID_PREFIX) => {
            bail!(
                Code::NotFound
                    .error(format!("there is no replica {id:?}; hint: see `ogel replica list{}`", project.option()))
            )
        }
        (branch, _) => project.state(&branch?).await?,
    };
    all.retain(|one| one.branch_id == branch.id);
    let name = branch.name;
    ensure!(
        !all.is_empty(),
        "branch {name} has no replica; hint: create one with `ogel replica create {name}{}`",
        project.option()
    );
    Ok(all)
}

/// Who names a branch wants its present, if a replica has that.
async fn to_read(project: &Project, all: Vec<Received<Replica>>, named: Option<&str>) -> anyhow::Result<Replica> {
    let mut all = meant(project, all, named).await?;
    Ok(all.swap_remove(all.iter().position(|one| one.kind == ReplicaKind::Follow).unwrap_or_default()).typed)
}

/// Sessions end by what follows, so nothing is guessed.
async fn only(project: &Project, all: Vec<Received<Replica>>, named: &str) -> anyhow::Result<Replica> {
    let mut all = meant(project, all, Some(named)).await?;
    let ids = all.iter().map(|one| one.id.as_str()).collect::<Vec<_>>().join(", ");
    ensure!(all.len() == 1, "branch {named} has several replicas, so nothing was changed; hint: specify one of {ids}");
    Ok(all.swap_remove(0).typed)
}

async fn reach(project: &Project, id: &str, query: &str) -> anyhow::Result<Received<ReachedReplica>> {
    let path = format!("/ogel/v1/projects/{}/replicas/{id}/reach{query}", project.id);
    let answer = project.api.ask(Method::POST, &path, None).await?;
    parse(answer)
}

async fn create(project: &Project, wanted: &Wanted) -> anyhow::Result<Done> {
    let branch = project.state(&project.branch(wanted.branch.as_deref()).await?).await?;
    let kind = if wanted.moment { ReplicaKind::Moment } else { ReplicaKind::Follow };
    let mut options = NewEndpointOptions { replica_kind: Some(kind), ..NewEndpointOptions::of(EndpointType::ReadOnly) };
    // The API takes 0 for its default, and less for never.
    options.suspend_timeout_seconds = wanted.sleep_after.map(|seconds| if seconds == 0 { -1 } else { seconds.into() });
    options.settings.pg_settings.extend(wanted.pg_settings.iter().map(|(name, value)| (name.clone(), json!(value))));
    let body = json!(CreateEndpoint { endpoint: NewEndpoint { branch_id: branch.id, options } });
    let made = project.api.ask(Method::POST, &format!("/projects/{}/endpoints", project.id), Some(&body)).await?;
    let (id, option) = (parse::<OneEndpoint>(made)?.endpoint.id, project.option());
    let changes: Vec<_> = wanted.pg_settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let checked = super::ignored_settings::check_endpoint(project, &id, &changes).await;
    checked.with_context(|| format!("created replica {id}"))?;
    let unreached = || {
        format!(
            "created replica {id}, but could not get its connection string; hint: run `ogel replica url {id}{option}`"
        )
    };
    let url = reach(project, &id, "").await.with_context(unreached)?.typed.connection_string;
    let shows = match kind {
        ReplicaKind::Follow => format!("follows {}", branch.name),
        ReplicaKind::Moment => format!("shows {} as of the replica's start", branch.name),
    };
    let text = format!("replica {id} {shows}: `ogel psql --replica {id}{option}`\n{url}");
    Ok((json!({ "replica": id, "branch": branch.name, "kind": kind, "connection_string": url }), text))
}

async fn list(project: &Project, mut all: Vec<Received<Replica>>, branch: Option<&str>) -> anyhow::Result<Done> {
    if branch.is_some() {
        let id = project.branch(branch).await?;
        all.retain(|one| one.branch_id == id);
    }
    let text = match all.is_empty() {
        true => {
            format!(
                "no replicas; create one with `ogel replica create {}{}`",
                branch.unwrap_or("BRANCH"),
                project.option()
            )
        }
        false => table(&all, |one| one.branch.clone()),
    };
    Ok((json!({ "replicas": all }), text))
}

async fn restart(project: &Project, Replica { id, branch, .. }: Replica) -> anyhow::Result<Done> {
    project.api.ask(Method::POST, &format!("/projects/{}/endpoints/{id}/restart", project.id), None).await?;
    Ok((
        json!({ "restarted": id, "branch": branch }),
        format!("restarted replica {id} at the current state of {branch}"),
    ))
}

async fn delete(project: &Project, Replica { id, branch, .. }: Replica) -> anyhow::Result<Done> {
    project.api.ask(Method::DELETE, &format!("/projects/{}/endpoints/{id}", project.id), None).await?;
    Ok((json!({ "deleted": id, "branch": branch }), format!("deleted replica {id} of {branch}")))
}
