//! `ogel upgrade`: a branch gets a newer major version of PostgreSQL, or a copy of it does. The control plane does the
//! work, and this follows it.

mod report;

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{bail, ensure};
use ogel_api::{
    branches::BranchState,
    upgrades::{NewUpgrade, Upgrade, UpgradeState},
};
use reqwest::{Method, StatusCode};
use serde_json::json;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::{confirm, print, say};
use crate::{
    layout::Layout,
    platform::{Refused, responses::UpgradeList},
    received::{Received, parse},
    target::{self, Named, Project},
};

/// How often it is asked how far the upgrade has come.
const INTERVAL: Duration = Duration::from_millis(150);
/// A control plane that was started again tells how the upgrade has ended.
const AWAY_PATIENCE: Duration = Duration::from_secs(60);
/// As a shell reports Ctrl-C.
const INTERRUPTED: u8 = 130;

const AFTER_HELP: &str = "\
No table is copied, so the pause does not depend on the data size: it takes a few seconds, plus 10 ms per table.
Clients of the proxy wait and then continue. Connections to a direct port are closed, and new ones wait.
The previous state is kept as a branch on the old version. Ctrl-C cancels an upgrade until the switchover begins.

  ogel upgrade main --try           run a trial upgrade on a copy; main is not affected
  ogel upgrade main -p shop --yes   upgrade the branch main of the project shop";

/// Options of `ogel upgrade`.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    /// Branch to upgrade
    branch: String,
    #[command(flatten)]
    named: Named,
    /// Target major version [default: the newest installed version]
    #[arg(long, value_name = "MAJOR")]
    to: Option<u32>,
    /// Run a trial upgrade on a copy, compare the slowest statements, and keep the copy for a day
    #[arg(long = "try")]
    rehearsal: bool,
    /// Do not rebuild the indexes that the new version may compute differently; print the statements instead
    #[arg(long)]
    no_reindex: bool,
    /// Abort, and leave the branch unchanged, if clients have waited this many seconds; at most 1800 [default: 60]
    #[arg(long, value_name = "SECONDS")]
    max_pause: Option<u32>,
    /// Also print the query plans and pg_upgrade's output of a trial upgrade
    #[arg(short, long)]
    verbose: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Begins an upgrade, or joins the same one if that runs already, and waits for its end.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = project.state(&project.branch(Some(&args.branch)).await?).await?;
    let UpgradeList { upgrades, newest } = list(&project).await?;
    let has = branch.pg_version.0;
    let to = args.to.or(newest.max(Some(has))).unwrap_or(has);
    let is_same = |one: &Upgrade| one.branch_id == branch.id && one.rehearsal == args.rehearsal && one.to == to;
    let begun = match upgrades.into_iter().find(|one| one.state == UpgradeState::Running && is_same(one)) {
        Some(running) => {
            say(&format!("this upgrade has been in progress since {:.0}", running.began_at));
            running
        }
        None if to == has => {
            let newest = if newest <= Some(has) { ", the newest installed version" } else { "" };
            let told = json!({ "branch": branch.name, "state": "up_to_date", "from": has, "to": has });
            print(json, &told, |_| format!("{} already uses PostgreSQL {has}{newest}", branch.name));
            return Ok(ExitCode::SUCCESS);
        }
        None => {
            // The control plane tells what is wrong with another version.
            if !args.rehearsal && !args.yes && to > has && Some(to) <= newest {
                ask(&project, &branch, to)?;
            }
            let wanted = NewUpgrade {
                to: Some(to),
                rehearsal: args.rehearsal,
                no_reindex: args.no_reindex,
                max_pause_s: args.max_pause,
            };
            project.tell(&branch.id, "upgrades", &serde_json::to_value(wanted)?).await?
        }
    };
    let Some(ended) = follow(&project, begun).await? else { return Ok(ExitCode::from(INTERRUPTED)) };
    let commands = report::Commands { option: project.option(), path: path(&ended) };
    print(json, &serde_json::to_value(&ended)?, |_| report::text(&ended, &commands, args.verbose));
    Ok(match ended.state {
        UpgradeState::Done if ended.problem.is_none() && ended.findings.refusals.is_empty() => ExitCode::SUCCESS,
        UpgradeState::Cancelled => ExitCode::from(INTERRUPTED),
        _ => ExitCode::FAILURE,
    })
}

async fn list(project: &Project) -> anyhow::Result<UpgradeList> {
    match project.api.get(&format!("/ogel/v1/projects/{}/upgrades", project.id)).await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => {
            bail!(
                "the control plane is too old to manage several pageservers; nothing was changed; hint: update the \
                 control plane"
            )
        }
        answer => parse(answer?),
    }
}

/// What is written on the new version cannot be taken back to the old one, so a script has to say `--yes`.
fn ask(project: &Project, branch: &BranchState, to: u32) -> anyhow::Result<()> {
    let (name, has) = (&branch.name, branch.pg_version);
    let what = if project.is_here() { name.clone() } else { format!("{name} of {}", project.name) };
    let rehearse = format!("ogel upgrade {name}{} --try", project.option());
    confirm::require_terminal(format!(
        "this command upgrades {what} from PostgreSQL {has} to {to}; hint: confirm with --yes, or run a trial \
         upgrade with `{rehearse}`"
    ))?;
    say(&format!(
        "clients will wait for a few seconds. The current state is kept on PostgreSQL {has}, but later writes exist \
         only on {to}. For a trial upgrade, run `{rehearse}`"
    ));
    ensure!(confirm::is_agreed(&format!("Upgrade {what} from PostgreSQL {has} to {to}?"))?, "nothing was changed");
    Ok(())
}

fn path(upgrade: &Upgrade) -> String {
    format!("/ogel/v1/projects/{}/upgrades/{}", upgrade.project, upgrade.id)
}

/// Tells each step, until the upgrade has ended. The first Ctrl-C cancels it, and the second one does not wait: None.
async fn follow(project: &Project, begun: Received<Upgrade>) -> anyhow::Result<Option<Received<Upgrade>>> {
    let (mut interrupts, path) = (signal(SignalKind::interrupt())?, path(&begun));
    let cancel = async {
        interrupts.recv().await;
        say("cancelling the upgrade, unless the switchover has begun (press Ctrl-C again to stop waiting)");
        let path = format!("{path}/cancel");
        let asked = async {
            if let Err(error) = project.api.ask(Method::POST, &path, None).await {
                say(&format!("could not cancel the upgrade: {error:#}"));
            }
            std::future::pending().await
        };
        tokio::select! {
            () = asked => {}
            _ = interrupts.recv() => {}
        }
    };
    tokio::select! {
        ended = until_ended(project, begun, &path) => ended.map(Some),
        () = cancel => Ok(None),
    }
}

async fn until_ended(
    project: &Project,
    mut upgrade: Received<Upgrade>,
    path: &str,
) -> anyhow::Result<Received<Upgrade>> {
    let (mut told, mut heard_at) = (0, Instant::now());
    loop {
        upgrade.steps.iter().skip(told).for_each(|begun| say(&report::doing(begun.step, &upgrade)));
        told = upgrade.steps.len();
        if upgrade.state != UpgradeState::Running {
            return Ok(upgrade);
        }
        sleep(INTERVAL).await;
        match project.api.get(path).await {
            Ok(answer) => (upgrade, heard_at) = (parse(answer)?, Instant::now()),
            Err(error) if heard_at.elapsed() > AWAY_PATIENCE || Refused::is(&error, StatusCode::NOT_FOUND) => {
                return Err(error
                    .context(format!("could not determine the result of the upgrade; hint: see `ogel api {path}`")));
            }
            Err(_it_is_started_again) => {}
        }
    }
}
