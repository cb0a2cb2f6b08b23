//! `ogel project test-restore`: tests point-in-time recovery for a project.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, bail};
use ogel_api::platform::{Drill, NewDrill};
use reqwest::Method;

use super::{print, say, text::size};
use crate::{
    moment::Moment,
    platform::{Api, responses::DrillList},
    received::{Received, parse},
};

const DRILLS: &str = "/ogel/v1/drills";
/// How often it is asked whether the drill has ended.
const INTERVAL: Duration = Duration::from_millis(300);

/// What is to be tried.
#[derive(clap::Args)]
pub struct Args {
    /// Name or ID of the project [default: the least recently tested project]
    project: Option<String>,
    /// Branch to test [default: the project's default branch]
    #[arg(long, short, value_name = "BRANCH", requires = "project")]
    branch: Option<String>,
    /// Point in time to restore: "2 days ago", or a time with a time zone (2026-11-21T10:59Z) [default: an hour ago]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Restore the oldest retained point in time, if any history has expired
    #[arg(long, conflicts_with = "at")]
    oldest: bool,
}

/// Begins a drill and waits for its end.
pub async fn run(api: &Api, Args { project, branch, at, oldest }: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let at = match at.as_deref().map(Moment::parse_now).transpose()? {
        Some(Moment::Lsn(lsn)) => bail!("--at requires a time, but {lsn} is an LSN"),
        Some(Moment::Time(time)) => Some(time),
        None => None,
    };
    let project = match project {
        Some(named) => Some(api.project(named).await?.typed.id),
        None => None,
    };
    let wanted = serde_json::to_value(NewDrill { project, branch: branch.clone(), at, oldest: *oldest })?;
    let mut drill: Received<Drill> = parse(api.ask(Method::POST, DRILLS, Some(&wanted)).await?)?;
    say(&format!(
        "restoring {} as of {:.0} to a temporary copy and reading all its data; the test continues if you press \
         Ctrl-C",
        drill.name, drill.at
    ));
    while drill.ended_at.is_none() {
        tokio::time::sleep(INTERVAL).await;
        let DrillList { drills } = parse(api.get(DRILLS).await?)?;
        let same = drills.into_iter().find(|other| other.id == drill.id);
        drill = same
            .context("the restore test was interrupted by a restart of the control plane; hint: repeat the command")?;
    }
    print(json, &serde_json::to_value(&drill)?, |_| sentence(&drill));
    Ok(if drill.problem.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn sentence(Drill { name, at, began_at, ended_at, dumped_bytes, problem, .. }: &Drill) -> String {
    match problem {
        Some(problem) => format!("restore test of {name} as of {at:.0} failed: {problem}"),
        None => {
            let seconds = ended_at.unwrap_or(*began_at).duration_since(*began_at).as_secs_f64();
            format!(
                "restore test of {name} as of {at:.0} passed: dumped {} of SQL in {seconds:.0} s",
                size(*dumped_bytes)
            )
        }
    }
}
