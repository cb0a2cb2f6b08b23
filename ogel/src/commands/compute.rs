//! `ogel compute …`: the PostgreSQL of a branch.

mod moves;

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;
use ogel_api::{
    branches::SwitchedOff,
    platform::Why,
    v2::{
        PgSettings,
        answers::{ChangedEndpoint, OneEndpoint},
        with_changes,
    },
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{ignored_settings, node::act, print, say, to_the_end, why::of_project};
use crate::{
    client::Client,
    cluster::settings::Settings,
    extensions,
    install::Install,
    layout::Layout,
    protocol::{NodeAction, Request, answers::WhyAnswer},
    received::parse,
    target::{MAIN, Named, Project, Target, local_branch},
};

/// What `ogel status` ends with, too, when something does not run.
const DOES_NOT_RUN: u8 = 3;

/// Options of `ogel compute`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start the compute and wait until it accepts connections
    Start {
        /// Branch [default: main, or the project's default branch]
        branch: Option<String>,
        /// Set a PostgreSQL parameter for this branch persistently; can be repeated. NAME without a value restores the
        /// default
        #[arg(long = "pg-setting", value_name = "NAME=VALUE")]
        pg_settings: Vec<String>,
    },
    /// Restart the compute. Clients of the proxy wait between transactions, and keep their sessions
    Restart {
        /// Branch [default: main, or the project's default branch]
        branch: Option<String>,
        /// First set a PostgreSQL parameter, as `ogel compute start` does
        #[arg(long = "pg-setting", value_name = "NAME=VALUE")]
        pg_settings: Vec<String>,
        /// Proceed even if the unlogged tables cannot be saved, and are emptied
        #[arg(long)]
        accept_loss: bool,
    },
    /// Move the running compute to another host, which fills its file cache first. Ctrl-C cancels the move
    Move {
        /// Branch [default: the project's default branch]
        branch: Option<String>,
        /// Address of the target host, as listed by `ogel api /ogel/v1/hosts` [default: the one with the most free
        /// memory]
        #[arg(long, value_name = "HOST:PORT")]
        to: Option<String>,
    },
    /// Stop the compute cleanly, closing connections and rolling back open transactions
    Stop {
        /// Branch [default: main, or the project's default branch]
        branch: Option<String>,
        /// Proceed even if the unlogged tables cannot be saved, and are emptied
        #[arg(long)]
        accept_loss: bool,
    },
    /// Show the state of the compute; exits with status 3 if it is not running
    Status {
        /// Branch [default: main, or the project's default branch]
        branch: Option<String>,
    },
    /// Kill the compute with SIGKILL and delete its data directory; no acknowledged commit is lost
    Kill {
        /// Branch [default: main]
        branch: Option<String>,
    },
}

/// Carries out `ogel compute`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    match Target::find(layout, args.named.project.as_deref()).await? {
        Target::Local => local(layout, &args.verb, json).await,
        Target::Project(project) => on_project(&project, &args.verb, json).await,
    }
}

async fn local(layout: &Layout, verb: &Verb, json: bool) -> anyhow::Result<ExitCode> {
    let (branch, action, name, done) = match verb {
        Verb::Start { branch, .. } | Verb::Restart { branch, .. } => (branch, NodeAction::Start, "start", "is running"),
        Verb::Stop { branch, .. } => (branch, NodeAction::Stop, "stop", "is stopped"),
        Verb::Kill { branch } => {
            (branch, NodeAction::KillAndForget, "kill", "was killed, and its data directory was deleted")
        }
        Verb::Move { .. } => {
            bail!("computes of the local project cannot leave this machine; hint: name another project with -p")
        }
        Verb::Status { branch } => {
            let branch =
                local_branch(layout, branch.as_deref().unwrap_or(MAIN), "ogel compute status -p PROJECT").await?;
            let request = Request::Why { branch: branch.name.clone() };
            let answer: WhyAnswer = Client::connect_running(layout).await?.ask(&request, say).await?;
            return status(&answer, "", Some(branch.url()), json);
        }
    };
    let again = format!("ogel compute {name} -p PROJECT");
    let branch = local_branch(layout, branch.as_deref().unwrap_or(MAIN), &again).await?;
    let text = match action {
        NodeAction::Start => format!("the compute of {} {done}: {}", branch.name, branch.url()),
        _ => format!("the compute of {} {done}", branch.name),
    };
    if let Verb::Start { pg_settings, .. } | Verb::Restart { pg_settings, .. } = verb
        && !pg_settings.is_empty()
    {
        let (before, mut install) = (Settings(branch.settings.clone()), Install::find()?);
        extensions::use_own_server(layout, &mut install);
        let settings = before.with(pg_settings)?;
        if settings != before {
            settings.check(&before, &install, branch.pg_version)?;
            configure(&Project::local(layout).await?, Some(&branch.name), pg_settings, verb).await?;
        }
    }
    if let Verb::Restart { accept_loss, .. } = verb {
        restart(&Project::local(layout).await?, Some(&branch.name), *accept_loss).await?;
    }
    let accept_loss = matches!(verb, Verb::Stop { accept_loss: true, .. });
    let code = act(layout, branch.node(), (action, accept_loss), text, json).await?;
    if let Verb::Start { pg_settings, .. } | Verb::Restart { pg_settings, .. } = verb {
        ignored_settings::check_local(layout, &branch.node(), pg_settings)?;
    }
    Ok(code)
}

async fn on_project(project: &Project, verb: &Verb, json: bool) -> anyhow::Result<ExitCode> {
    let (value, text) = match verb {
        Verb::Start { branch, pg_settings } | Verb::Restart { branch, pg_settings, .. } => {
            if !pg_settings.is_empty() {
                configure(project, branch.as_deref(), pg_settings, verb).await?;
            }
            if let Verb::Restart { accept_loss, .. } = verb
                && to_the_end(restart(project, branch.as_deref(), *accept_loss), true).await?.is_none()
            {
                return Ok(ExitCode::from(130));
            }
            let reached = to_the_end(project.reach(branch.as_deref(), true), true).await?;
            let Some(reached) = reached else { return Ok(ExitCode::from(130)) };
            ignored_settings::check_endpoint(project, &reached.endpoint, pg_settings).await?;
            // Without the password: nobody has asked for that.
            let url = project.state(&project.branch(Some(&reached.branch)).await?).await?.connection_string;
            let text = format!("the compute of {} is running: {}", reached.branch, url.as_deref().unwrap_or_default());
            let value = json!({ "node": reached.endpoint, "state": { "phase": "running" }, "connection_string": url });
            (value, text)
        }
        Verb::Stop { branch, accept_loss } => {
            let id = project.branch(branch.as_deref()).await?;
            let path = format!("/ogel/v1/projects/{}/branches/{id}/stop{}", project.id, loss_query(*accept_loss));
            let Some(stopped) = to_the_end(project.api.post_and_wait(&path), true).await? else {
                return Ok(ExitCode::from(130));
            };
            let SwitchedOff { branch, endpoint, warning } = parse(stopped)?;
            warning.iter().for_each(|warning| say(&format!("warning: {warning}")));
            let connection_string = project.state(&id).await?.connection_string;
            let state = json!({ "phase": "stopped" });
            let value = json!({ "node": endpoint, "state": state, "connection_string": connection_string });
            (value, format!("the compute of {branch} is stopped"))
        }
        Verb::Status { branch } => {
            let answer = of_project(project, branch.as_deref()).await?;
            let id = project.branch(branch.as_deref()).await?;
            let url = project.state(&id).await?.connection_string;
            return status(&answer, &format!(" -p {}", project.typed()), url, json);
        }
        Verb::Move { branch, to } => return moves::run(project, branch.as_deref(), to.clone(), json).await,
        Verb::Kill { .. } => {
            let all = if project.api.is_local { ", or kill all computes with `ogel chaos kill host`" } else { "" };
            bail!(
                "only computes of the local project can be killed individually; hint: stop this compute with `ogel \
                 compute stop -p {}`{all}",
                project.typed()
            )
        }
    };
    print(json, &value, |_| text);
    Ok(ExitCode::SUCCESS)
}

/// Tells whether a compute runs.
fn status(answer: &WhyAnswer, place: &str, url: Option<String>, json: bool) -> anyhow::Result<ExitCode> {
    let Why { branch, is_awake, trouble, .. } = &*answer.why;
    let (runs, wakes) = (*is_awake && trouble.is_none(), answer.wakes);
    let compute = if runs { "running" } else { "stopped" };
    let value = json!({ "branch": branch, "compute": compute, "wakes": wakes, "connection_string": url });
    print(json, &value, |_| match (runs, wakes) {
        (true, _) => format!("the compute of {branch} is running: {}", url.unwrap_or_default()),
        (false, true) => format!("the compute of {branch} is suspended; the next connection wakes it"),
        (false, false) => {
            format!("the compute of {branch} is stopped; hint: start it with `ogel compute start {branch}{place}`")
        }
    });
    Ok(if runs { ExitCode::SUCCESS } else { ExitCode::from(DOES_NOT_RUN) })
}

/// Changes PostgreSQL settings of a branch. Its compute takes them at its next start.
async fn configure(project: &Project, branch: Option<&str>, changes: &[String], verb: &Verb) -> anyhow::Result<()> {
    let reached = project.reach(branch, false).await?;
    let path = format!("/projects/{}/endpoints/{}", project.id, reached.endpoint);
    let OneEndpoint { endpoint } = parse(project.api.get(&path).await?)?;
    let entry = |change: &String| {
        let (name, value) =
            change.split_once('=').map_or((&**change, Value::Null), |(name, value)| (name, value.trim().into()));
        (name.trim().to_ascii_lowercase(), value)
    };
    let changes: PgSettings = changes.iter().map(entry).collect();
    let are_applied = |settings: &PgSettings| with_changes(settings.clone(), &changes) == *settings;
    if are_applied(&endpoint.settings.pg_settings) {
        return Ok(());
    }
    if endpoint.current_state == "active" && !matches!(verb, Verb::Restart { .. }) {
        bail!(
            "cannot change settings while the compute of {0} is running; hint: stop it with `ogel compute stop \
             {0}{1}`, then repeat the command, or use `ogel compute restart`",
            reached.branch,
            project.option()
        );
    }
    // The caller has checked the settings of a local branch, whose superuser may set more than a tenant.
    let path = path + if project.is_here() { "?unchecked=true" } else { "" };
    let changed = json!({ "endpoint": { "pg_settings_changes": changes } });
    let OneEndpoint { endpoint } = parse(project.api.ask(Method::PATCH, &path, Some(&changed)).await?)?;
    if are_applied(&endpoint.settings.pg_settings) {
        return Ok(());
    }
    // An earlier release ignores that field, and can only replace all settings.
    let settings = with_changes(endpoint.settings.pg_settings, &changes);
    let changed = json!({ "endpoint": { "settings": { "pg_settings": settings } } });
    project.api.ask(Method::PATCH, &path, Some(&changed)).await.map(drop)
}

fn loss_query(accept_loss: bool) -> &'static str {
    if accept_loss { "?accept_loss=true" } else { "" }
}

async fn restart(project: &Project, branch: Option<&str>, accept_loss: bool) -> anyhow::Result<()> {
    let endpoint = project.reach(branch, false).await?.endpoint;
    let path = format!("/projects/{}/endpoints/{endpoint}/restart{}", project.id, loss_query(accept_loss));
    if let Some(warning) = parse::<ChangedEndpoint>(project.api.post_and_wait(&path).await?)?.warning {
        say(&format!("warning: {warning}"));
    }
    Ok(())
}
