//! `ogel why`.

use std::process::ExitCode;

use anyhow::Context;
use ogel_api::platform::Why;

use super::{print, say, text::sentence};
use crate::{
    client::Client,
    layout::Layout,
    protocol::{Request, answers::WhyAnswer},
    received::{Received, parse},
    target::{MAIN, Named, Project, Target, local_branch},
};

/// Options of `ogel why`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Name of the branch [default: main, or the project's default branch]
    branch: Option<String>,
}

/// Prints why the compute of a branch runs or sleeps, and what ends that.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let (answer, place): (WhyAnswer, _) = match Target::find(layout, args.named.project.as_deref()).await? {
        Target::Local => {
            let branch =
                local_branch(layout, args.branch.as_deref().unwrap_or(MAIN), "ogel why -p PROJECT").await?.name;
            (Client::connect_running(layout).await?.ask(&Request::Why { branch }, say).await?, String::new())
        }
        Target::Project(project) => {
            (of_project(&project, args.branch.as_deref()).await?, format!(" -p {}", project.typed()))
        }
    };
    print(json, &serde_json::to_value(&answer)?, |_| told(&answer.why, answer.wakes, &place));
    Ok(ExitCode::SUCCESS)
}

/// For people. Whoever connects to a compute that sleeps `wakes` it, or is refused. `place` names the project in a
/// command.
pub fn told(why: &Why, wakes: bool, place: &str) -> String {
    match why.is_awake || wakes {
        true => sentence(why),
        false => format!(
            "{0} has been stopped since {1:.0}, because {2}; hint: start it with `ogel compute start {0}{place}`",
            why.branch, why.since, why.reason
        ),
    }
}

/// The same of a branch of a project.
pub async fn of_project(project: &Project, named: Option<&str>) -> anyhow::Result<WhyAnswer> {
    let state = project.state(&project.branch(named).await?).await?;
    let all = project.api.get(&format!("/ogel/v1/projects/{}/why", project.id)).await?;
    let all: Vec<Received<Why>> = parse(all)?;
    let why = all.into_iter().find(|why| !why.is_read_only && why.branch == state.name);
    let missing = || {
        format!(
            "branch {0} has no compute; hint: create one with `ogel compute start {0} -p {1}`",
            state.name,
            project.typed()
        )
    };
    let why = why.with_context(missing)?;
    Ok(WhyAnswer { wakes: !why.is_awake && !state.is_off, why })
}
