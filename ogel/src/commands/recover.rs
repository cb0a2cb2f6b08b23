//! `ogel recover`: continues the branches whose safekeepers were rolled back or lost, and those that a rollback of
//! the catalog has lost.

use std::process::ExitCode;

use anyhow::Context;
use ogel_api::{
    recover::{BranchRecovery, ProjectRecovery, RecoverProject},
    storage::continuity::WalLoss,
};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{paused_jobs, print, say};
use crate::{
    layout::Layout,
    platform::{Api, Refused},
};

const AFTER_HELP: &str = "\
Checks every branch and snapshot, uploads what a rollback of the object store has lost, and changes only those that \
the safekeepers cannot continue. They keep their connection strings, their history, and every commit that the \
pageserver, the object store or a safekeeper still has. If the catalog was rolled back, the later timelines of all \
projects become branches named found-N. The command is safe to repeat.

Exit status: 0 if all are intact or recovered; otherwise 1.";

/// Options of `ogel recover`.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    /// Name or ID of a project [default: all projects]
    project: Option<String>,
    /// Report what needs recovery, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Permanently give up the commits that only an unavailable safekeeper or unreadable WAL contains
    #[arg(long)]
    force: bool,
}

/// The response of `/ogel/v1/recover-catalog`.
#[derive(Deserialize)]
struct CatalogRecovery {
    timelines: Vec<LaterTimeline>,
}

#[derive(Serialize, Deserialize)]
struct LaterTimeline {
    tenant: String,
    timeline: String,
    is_recovered: bool,
    project: Option<String>,
    branch: Option<String>,
    error: Option<String>,
}

async fn recover_catalog(api: &Api, options: &Value) -> anyhow::Result<Vec<LaterTimeline>> {
    let body = match api.stream("/ogel/v1/recover-catalog", options).await {
        // An earlier release lacks the route.
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => return Ok(Vec::new()),
        response => response?.bytes().await?,
    };
    let parsed = serde_json::from_slice::<CatalogRecovery>(&body);
    Ok(parsed.context("could not parse the control plane's response")?.timelines)
}

/// Carries out `ogel recover`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    let named = match &args.project {
        Some(named) => Some(api.project(named).await?),
        None => None,
    };
    let options = serde_json::to_value(RecoverProject { dry_run: args.dry_run, force: args.force })?;
    let (mut results, mut errors) = (Vec::new(), Vec::new());
    let later = recover_catalog(&api, &options).await.unwrap_or_else(|error| {
        errors.push(format!("could not check the catalog: {error:#}"));
        Vec::new()
    });
    let projects = match named {
        Some(project) => vec![project],
        None => api.projects().await?,
    };
    for project in &projects {
        say(&format!("checking project {}", project.name));
        let recover = async {
            let response = api.stream(&format!("/ogel/v1/projects/{}/recover-storage", project.id), &options).await;
            let hint = "check that the project exists, and that the control plane has this release";
            let body =
                response.map_err(|error| Refused::with_hint(error, StatusCode::NOT_FOUND, hint))?.bytes().await?;
            serde_json::from_slice::<ProjectRecovery>(&body).context("could not parse the control plane's response")
        };
        match recover.await {
            Ok(result) => results.push(result),
            Err(error) => errors.push(format!("could not check project {}: {error:#}", project.name)),
        }
    }
    let mut affected = results.iter().flat_map(|result| &result.branches);
    let is_good = errors.is_empty()
        && later.iter().all(|one| one.is_recovered)
        && affected.all(|branch| branch.is_recovered && branch.error.is_none());
    let result = json!({ "good": is_good, "later_timelines": later, "projects": results, "errors": errors });
    print(json, &result, |_| report(&later, &results, &errors));
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn report(later: &[LaterTimeline], results: &[ProjectRecovery], errors: &[String]) -> String {
    let mut lines = errors.to_vec();
    lines.extend(later.iter().map(describe_later));
    if later.iter().any(|one| one.branch.is_some()) {
        lines.push(
            "warning: the rollback has undone later resets, undeletions and changes of expiration times; before clients \
             write, compare the found branches with the others; nothing expires in the next 7 days; see docs/store.md#rollback-of-the-catalog"
                .to_owned(),
        );
    }
    for result in results {
        lines.extend(result.branches.iter().map(|branch| describe(&result.project, branch).join("\n  ")));
    }
    let intact: usize = results.iter().map(|result| result.intact).sum();
    let affected = results.iter().flat_map(|result| &result.branches);
    let (recovered, remaining): (Vec<_>, Vec<_>) = affected.partition(|branch| branch.is_recovered);
    lines.push(format!(
        "branches and snapshots: {intact} intact, {} recovered, {} not recovered",
        recovered.len(),
        remaining.len()
    ));
    lines.join("\n")
}

fn describe_later(later: &LaterTimeline) -> String {
    let state = match (later.project.as_ref().zip(later.branch.as_ref()), &later.error) {
        (Some((project, branch)), _) => format!("recovered as branch {project}/{branch}"),
        (None, Some(error)) => format!("not recovered\n  error: {error}"),
        (None, None) if later.is_recovered => "it had been deleted".to_owned(),
        (None, None) => "needs recovery".to_owned(),
    };
    format!("timeline {}, lost in a rollback of the catalog: {state}", later.timeline)
}

fn describe(project: &str, branch: &BranchRecovery) -> Vec<String> {
    let kind = if branch.is_snapshot { "snapshot" } else { "branch" };
    let state = if branch.is_recovered { "recovered" } else { "needs recovery" };
    let finding = match branch.cause {
        Some(WalLoss::RolledBack) => format!("{state}, because its safekeepers were rolled back"),
        Some(WalLoss::QuorumLost) => format!("{state}, because a majority of the safekeepers lacks it"),
        Some(WalLoss::WalMissing) => format!("{state}, because the object store has lost WAL that it needs"),
        Some(WalLoss::BranchPointLost) => format!("{state}, because the WAL up to its branch point is lost"),
        None => "not checked".to_owned(),
    };
    let mut lines = vec![format!("{kind} {project}/{}: {finding}", branch.name)];
    if let Some(kept) = branch.kept_lsn.filter(|_| branch.is_recovered || branch.error.is_none()) {
        let time = branch.last_commit.as_ref().map(|time| format!("; the last one is from {time}"));
        lines.push(format!("keeps: all commits up to LSN {kept}{}", time.unwrap_or_default()));
        lines.push(match (branch.discarded_lsn, branch.unavailable_safekeepers) {
            _ if branch.cause == Some(WalLoss::BranchPointLost) => {
                "loses: the commits from there to its branch point, and all of its own".to_owned()
            }
            (Some(end), _) => format!("loses: the WAL from there to {end}, and any later commits"),
            (None, 0) => "loses: any later commits; no safekeeper or archived WAL shows one".to_owned(),
            (None, _) => "loses: any later commits, including those that an unavailable safekeeper has".to_owned(),
        });
    }
    if branch.is_recovered && !branch.is_snapshot {
        lines.extend(paused_jobs::after_a_reset(branch.paused.as_ref(), &format!("{} -p {project}", branch.name)));
    }
    lines.extend(branch.error.iter().map(|error| format!("error: {error}")));
    lines
}
