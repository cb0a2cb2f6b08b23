//! `ogel export`: a data folder for stock PostgreSQL. This finds the branch; `compute export` writes the folder.

use std::{
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

use anyhow::{Context, bail};
use ogel_api::{
    branches::{BranchState, BranchStates},
    v2::EndpointType,
};
use ogel_ids::{TenantId, TimelineId};
use ogel_service::auth::{Claims, Scope, SigningKey, sign};
use serde_json::Value;

use super::say;
use crate::{
    client::Client,
    cluster::Cluster,
    install::Install,
    layout::Layout,
    moment::Moment,
    target::{Named, Project, Target, local_branch},
    tokens::in_days,
};

/// Where `compute export` looks for the token that stays in a follower's folder.
const FOLLOWER_TOKEN: &str = "OGEL_FOLLOWER_TOKEN";

/// Options of `ogel export`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch to export, with all its databases and roles; its compute is not woken
    branch: String,
    /// Target directory, which must be empty or not exist
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Point in time to export: "5 minutes ago", a time (2026-11-21T10:59Z) or an LSN (0/16B3740) [default: now]
    #[arg(long, value_name = "TIME|LSN", allow_hyphen_values = true, conflicts_with = "follow")]
    at: Option<String>,
    /// Create a standby that replicates the branch until you run SELECT pg_promote()
    #[arg(long)]
    follow: bool,
    /// Name or UID of the user that owns the directory when root runs the export [default: postgres, otherwise ogel]
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
    /// Number of parallel connections for fetching pages [default: 4]
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=32))]
    jobs: Option<u8>,
}

/// A branch as the storage knows it.
struct Stored {
    tenant: TenantId,
    timeline: TimelineId,
    /// `NAME=VALUE`; of two the later counts.
    settings: Vec<String>,
}

/// Becomes `compute export`, which then gets the signals, and prints the answer.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let at = args.at.as_deref().map(Moment::parse_now).transpose()?;
    let stored = match Target::find(layout, args.named.project.as_deref()).await? {
        Target::Local => of_local(layout, args, at).await?,
        Target::Project(project) => {
            let (stored, is_local_cluster) = of_project(&project, &args.branch, at).await?;
            match (project.api.is_local, is_local_cluster) {
                (true, _) => stored,
                (false, true) => bail!("{}", on_the_server(&project, args, at)),
                (false, false) => bail!("{}", elsewhere(&stored, args, at)),
            }
        }
    };
    drop(Client::connect_running(layout).await?);
    let cluster = Cluster::load_existing(layout)?;
    let safekeepers = cluster.safekeepers.iter().map(|node| format!("{}=127.0.0.1:{}", node.id, node.pg_port));
    let program = Install::find()?.program("compute")?;
    let mut command = Command::new(&program);
    command.arg("export").args(options(&stored, args, at)).args(json.then_some("--json"));
    command.args(["--pageserver", &format!("127.0.0.1:{}", cluster.pageserver.pg_port)]);
    command.args(["--safekeepers", &safekeepers.collect::<Vec<_>>().join(",")]);
    command.args(args.owner.iter().map(|owner| format!("--owner={owner}")));
    command.args(stored.settings.iter().map(|setting| format!("--pg-setting={setting}")));
    // What this shell has for another cluster.
    for name in ogel_object_store::encryption::KEY_VARIABLES {
        command.env_remove(name);
    }
    command.env_remove("OGEL_AUTH_TOKEN").env_remove("OGEL_AUTH_TOKEN_FILE");
    if let Some(token) = layout.token("admin") {
        command.arg("--auth-token-file").arg(token);
        command.envs(follower_token(layout, &stored, args)?.map(|token| (FOLLOWER_TOKEN, token)));
    }
    Err(command.arg("--").arg(&args.folder).exec()).with_context(|| format!("could not run {}", program.display()))
}

/// Those of `compute export` that are the same wherever it runs.
fn options(stored: &Stored, args: &Args, at: Option<Moment>) -> Vec<String> {
    [vec![format!("--tenant={}", stored.tenant), format!("--timeline={}", stored.timeline)], choices(args, at)].concat()
}

/// The options that `ogel export` and `compute export` share.
fn choices(args: &Args, at: Option<Moment>) -> Vec<String> {
    let mut options: Vec<_> = at.iter().map(|at| format!("--at={at}")).collect();
    options.extend(args.follow.then(|| "--follow".to_owned()));
    options.extend(args.jobs.map(|jobs| format!("--jobs={jobs}")));
    options
}

/// It can only read this branch. None where the key was taken to a safer place: then the owner brings one.
fn follower_token(layout: &Layout, stored: &Stored, args: &Args) -> anyhow::Result<Option<String>> {
    let key = layout.auth().join("key");
    if !args.follow || !key.exists() {
        return Ok(None);
    }
    let (tenant, timeline) = (Some(stored.tenant), Some(stored.timeline));
    let claims = Claims { scope: Scope::Reader, tenant, timeline, exp: in_days(crate::tokens::READER_DAYS)? };
    let token = sign(&SigningKey::load(&key)?, &claims);
    super::revocation::record_follower(layout, &token, &args.branch, &args.folder)?;
    Ok(Some(token))
}

async fn of_local(layout: &Layout, args: &Args, at: Option<Moment>) -> anyhow::Result<Stored> {
    let branch = local_branch(layout, &args.branch, "ogel export -p PROJECT main DIR").await?;
    let cluster = Cluster::load_existing(layout)?;
    let mut state = &branch;
    if let Some(Moment::Time(time)) = at {
        state = cluster.local.state_at(&branch, time);
        tell_state(&branch.name, time, &state.name);
        if state.was_reset && state.made_at > Some(time) {
            let name = &branch.name;
            say(&format!(
                "the state of {name} at {time} was deleted after a reset; exporting from the history of its current \
                 state instead"
            ));
        }
    }
    let settings = cluster.local.settings_of(state);
    Ok(Stored { tenant: cluster.tenant, timeline: state.timeline, settings })
}

/// Also returns whether the project's cluster was started with `ogel up`.
async fn of_project(project: &Project, name: &str, at: Option<Moment>) -> anyhow::Result<(Stored, bool)> {
    let id = project.branch(Some(name)).await?;
    let states = project.api.get(&format!("/ogel/v1/projects/{}/states", project.id)).await?;
    let BranchStates { branches, tenant, local_cluster } =
        serde_json::from_value(states).context("could not parse the list of branches")?;
    let tenant = tenant
        .context("the control plane is too old to report where a project is stored; hint: update the control plane")?;
    let branch = branches.iter().find(|one| one.id == id).context("the branch was deleted concurrently")?;
    let mut state = branch;
    if let Some(Moment::Time(time)) = at {
        let had_it = |one: &&BranchState| one.kept_from.as_ref() == Some(&branch.name) && one.kept_at > Some(time);
        state = branches.iter().filter(had_it).min_by_key(|one| one.kept_at).unwrap_or(branch);
        tell_state(&branch.name, time, &state.name);
        project.warn_if_gone(Some(name), &time.to_string()).await?;
    }
    Ok((Stored { tenant, timeline: state.timeline, settings: project_settings(project, &id).await? }, local_cluster))
}

/// A reset gives a branch another timeline: its past by the clock runs through the states that it had.
fn tell_state(branch: &str, time: jiff::Timestamp, state: &str) {
    if state != branch {
        say(&format!("the state of {branch} at {time} is now in branch {state}"));
    }
}

/// The project's, then those of the branch's compute that takes writes.
async fn project_settings(project: &Project, branch: &str) -> anyhow::Result<Vec<String>> {
    let mut all = project.details().await?.default_endpoint_settings.pg_settings;
    let primary = project.endpoints(Some(branch)).await?.into_iter().find(|one| one.kind == EndpointType::ReadWrite);
    all.extend(primary.into_iter().flat_map(|primary| primary.settings.pg_settings));
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Ok(all.iter().map(|(name, value)| format!("{name}={}", text(value))).collect())
}

/// The storage of a cluster of `ogel up` listens only on its server's loopback interface.
fn on_the_server(project: &Project, args: &Args, at: Option<Moment>) -> String {
    let mut words = vec![args.branch.clone(), args.folder.display().to_string()];
    words.extend(args.owner.iter().map(|owner| format!("--owner={owner}")));
    words.extend(choices(args, at));
    let words: Vec<_> = words.iter().map(|word| ogel_util::quote::shell(word)).collect();
    format!(
        "an export requires direct access to the storage nodes, which are not reachable from here. Run this command \
         on the server, as the cluster's owner, with the cluster's directory in place of DIRECTORY:\n  ogel --dir \
         DIRECTORY export -p {} {}",
        project.id,
        words.join(" ")
    )
}

/// The storage of a cluster elsewhere is open to its own network only.
fn elsewhere(stored: &Stored, args: &Args, at: Option<Moment>) -> String {
    let Stored { tenant, timeline, .. } = stored;
    let token =
        format!("docker-compose exec -T control-plane ogel token --key /keys/key --scope reader --tenant {tenant}");
    let (follower, passed) = match args.follow {
        true => {
            (format!("\n  export {FOLLOWER_TOKEN}=$({token} --timeline {timeline})"), format!(" -e {FOLLOWER_TOKEN}"))
        }
        false => Default::default(),
    };
    format!(
        "an export requires direct access to the storage nodes, which are not reachable from here. Run `compute \
         export` in the cluster's network (docs/export.md). With docker-compose, these commands write ./export on \
         the server:\n  export OGEL_AUTH_TOKEN=$({token} --days 7){follower}\n  docker-compose run --rm --no-deps -e \
         OGEL_AUTH_TOKEN{passed} -v \"$PWD:/out\" --entrypoint compute computes export /out/export --owner={} {}",
        args.owner.as_deref().unwrap_or("999"),
        options(stored, args, at).join(" ")
    )
}
