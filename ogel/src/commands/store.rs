//! `ogel store`: what is in the object store, for whom, and what it costs.

pub(super) mod missing_branches;
mod statement;

use std::process::{ExitCode, Stdio};

use anyhow::{Context, ensure};
use ogel_api::storage::store::{Contents, TimelineName, TimelineNames};
use serde::Deserialize;
use serde_json::Value;

use super::{
    backup::{self, Verb},
    check, print, say,
};
use crate::{cluster::Cluster, errors, layout::Layout, platform::Api, tools};
use statement::Statement;

/// Options of `ogel store`.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Price of object storage in USD per GB-month
    #[arg(long, value_name = "USD", default_value_t = 0.015, value_parser = price)]
    price: f64,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Check the object store for missing, corrupt and unreferenced objects
    Check(check::Args),
    /// Read all objects, and replace missing and corrupt ones from the pageserver's disk or the newest backup; exits
    /// with status 1 if any remain
    Scrub,
    /// Allow writes on a cluster that a failover has fenced; use only after abandoning the cluster that replaced it
    AllowWrites {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// The same as `ogel backup create`
    #[command(hide = true)]
    Copy(backup::CreateArgs),
    /// The same as `ogel backup list`
    #[command(hide = true)]
    Copies,
    /// The same as `ogel backup prune`
    #[command(hide = true)]
    Prune(backup::PruneArgs),
    /// The same as `ogel backup test`
    #[command(hide = true)]
    Drill(backup::TestArgs),
}

/// As much of `pageserver check --json` as is shown.
#[derive(Deserialize)]
struct Found {
    contents: Contents,
    problems: Vec<Value>,
}

/// Shows the store, or does what is asked with it.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    match &args.command {
        None => show(layout, args.price, json).await,
        Some(Command::Check(args)) => check::run(layout, args, json).await,
        Some(Command::Scrub) => scrub(layout, json).await,
        Some(Command::AllowWrites { yes }) => backup::allow_writes(layout, *yes, json).await,
        Some(Command::Copy(args)) => backup::run(layout, &Verb::Create(*args), json).await,
        Some(Command::Copies) => backup::run(layout, &Verb::List, json).await,
        Some(Command::Prune(args)) => backup::run(layout, &Verb::Prune(*args), json).await,
        Some(Command::Drill(args)) => backup::run(layout, &Verb::Test(args.clone()), json).await,
    }
}

async fn scrub(layout: &Layout, json: bool) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::load_existing(layout)?;
    ensure!(
        cluster.follows.is_none(),
        "cannot scrub a follower, whose objects come from the backups; hint: run the command on the original cluster"
    );
    let mut command = tools::tool_with_repository(layout, &cluster, &["store", "scrub"])?;
    command.args(json.then_some("--json")).env_remove("OGEL_DATA_DIR");
    if layout.data("pageserver").is_dir() {
        command.arg("--data-dir").arg(layout.data("pageserver"));
    }
    check::exit_code_of(command).await
}

fn price(text: &str) -> Result<f64, &'static str> {
    let price = text.parse::<f64>().ok().filter(|price| price.is_finite() && price.is_sign_positive());
    price.ok_or("expected a non-negative number, such as 0.015")
}

/// Reads the store itself: no database is woken, and the cluster need not run.
async fn show(layout: &Layout, price: f64, json: bool) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::load_existing(layout)?;
    let remote = tools::remote(layout, &cluster);
    if !json {
        say(&format!("listing {remote}"));
    }
    let mut command = tools::tool(layout, &cluster, "pageserver", &["check", "--json"])?;
    let output = errors::run_child(command.stdout(Stdio::piped())).await.context("could not run pageserver")?;
    ensure!(
        matches!(output.status.code(), Some(0 | 1)),
        "could not list {remote}; hint: fix the error above, then repeat the command"
    );
    let Found { contents, problems } =
        serde_json::from_slice(&output.stdout).context("could not parse the output of pageserver")?;
    if !problems.is_empty() {
        say("found problems in the object store; hint: run `ogel store check` for details");
    }
    let statement = Statement::new(remote, contents, &names(layout, &cluster).await, price);
    print(json, &serde_json::to_value(&statement)?, |_| statement.table());
    Ok(ExitCode::SUCCESS)
}

/// Those of the folder, then those of the control plane if it runs.
pub(super) async fn names(layout: &Layout, cluster: &Cluster) -> Vec<TimelineName> {
    let own = cluster.local.branches.iter().map(|branch| TimelineName {
        tenant: cluster.tenant,
        timeline: branch.timeline,
        project: "main".into(),
        name: branch.name.clone(),
        is_snapshot: false,
    });
    let mut names: Vec<TimelineName> = own.collect();
    let ask = async {
        let answer = Api::as_it_runs(layout, cluster.platform.control_plane_port)?.get("/ogel/v1/timelines").await?;
        anyhow::Ok(serde_json::from_value::<TimelineNames>(answer)?.timelines)
    };
    match ask.await {
        Ok(more) => names.extend(more),
        Err(_) => {
            say("projects are shown by ID because the control plane is unavailable; hint: start it with `ogel up`")
        }
    }
    names
}
