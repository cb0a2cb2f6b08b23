//! `ogel pageserver`: the pageservers of a cluster, and moves of projects between them. The control plane does the
//! work, and this follows it.

pub mod report;
pub mod secondary;

use std::{
    collections::BTreeSet,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::Subcommand;
use ogel_api::pageservers::{MoveStep, NewMove, Pageserver, PageserverState, Pageservers, Served};
use ogel_ids::NodeId;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::{print, say};
use crate::{
    layout::Layout,
    platform::{Api, Refused, responses::PageserverList},
    received::{Received, parse},
};

const ALL: &str = "/ogel/v1/pageservers";
/// How often it is asked how far the moves have come.
const INTERVAL: Duration = Duration::from_millis(100);
/// A control plane that is started again goes on with the moves.
const AWAY_PATIENCE: Duration = Duration::from_secs(60);
/// As a shell reports Ctrl-C.
const INTERRUPTED: u8 = 130;

const AFTER_HELP: &str = "\
Queries continue while a project moves. Ctrl-C only stops waiting; the control plane completes the operation.

  ogel pageserver move shop 2         move the project shop to pageserver 2
  ogel pageserver secondary shop on   keep another pageserver warm for its failover
  ogel pageserver drain 1             before an update of pageserver 1
  ogel pageserver fill 1              after the update";

/// Options of `ogel pageserver`.
#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Args)]
struct Waiting {
    /// Start the operation without waiting for it to complete
    #[arg(long)]
    no_wait: bool,
}

#[derive(Subcommand)]
enum Verb {
    /// List pageservers with their project counts and disk usage, and recent moves
    #[command(visible_alias = "ls")]
    List,
    /// Move a project to another pageserver, where it stays until that pageserver is drained or fails
    Move {
        /// Name or ID of the project
        project: String,
        /// Number of the target pageserver
        number: NodeId,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Show a project's warm secondary pageserver, or turn it on or off
    Secondary {
        /// Name or ID of the project
        project: String,
        /// Whether a second pageserver keeps the project's layers on its disk, for failover
        switch: Option<secondary::Switch>,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Move all projects off a pageserver, and stop assigning new projects to it
    Drain {
        /// Number of the pageserver
        number: NodeId,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Return a drained pageserver to service, and rebalance projects onto it
    Fill {
        /// Number of the pageserver
        number: NodeId,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Unregister a pageserver that is drained and permanently shut down
    Forget {
        /// Number of the pageserver
        number: NodeId,
    },
}

/// Carries out `ogel pageserver`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = &Api::open(layout).await?;
    let all: Received<Pageservers> = match api.get(ALL).await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => {
            bail!(
                "the control plane is too old to manage several pageservers; nothing was changed; hint: update the \
                 control plane"
            )
        }
        answer => parse(answer?)?,
    };
    match &args.verb {
        Verb::List => print(json, &serde_json::to_value(&all)?, |_| report::list(&all)),
        Verb::Move { project, number, waiting } => return move_project(api, project, *number, waiting, json).await,
        Verb::Secondary { project, switch, waiting } => {
            return secondary::run(api, project, *switch, waiting, json).await;
        }
        Verb::Drain { number, waiting } => return shift(api, (*number, "drain"), all.typed, waiting, json).await,
        Verb::Fill { number, waiting } => return shift(api, (*number, "fill"), all.typed, waiting, json).await,
        Verb::Forget { number } => {
            let gone = api.ask(Method::DELETE, &format!("{ALL}/{number}"), None).await?;
            print(json, &gone, |_| format!("unregistered pageserver {number}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks at `path` again and again, until `end` makes something of an answer. None after Ctrl-C.
async fn follow<T: DeserializeOwned, E>(
    api: &Api,
    path: &str,
    mut end: impl FnMut(T) -> Option<E>,
) -> anyhow::Result<Option<E>> {
    let until_ended = async {
        let mut heard_at = Instant::now();
        loop {
            match api.get(path).await {
                Ok(answer) => match end(parse(answer)?) {
                    Some(ended) => return Ok(ended),
                    None => heard_at = Instant::now(),
                },
                Err(error) if heard_at.elapsed() > AWAY_PATIENCE || Refused::is(&error, StatusCode::NOT_FOUND) => {
                    return Err(error
                        .context("could not determine the result of the operation; hint: see `ogel pageserver list`"));
                }
                Err(_it_is_started_again) => {}
            }
            sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            say("the operation continues in the background; `ogel pageserver list` shows its progress");
            Ok(None)
        }
        ended = until_ended => ended.map(Some),
    }
}

async fn move_project(api: &Api, named: &str, to: NodeId, waiting: &Waiting, json: bool) -> anyhow::Result<ExitCode> {
    let project = api.project(named).await?;
    let (name, path) = (&project.name, format!("/ogel/v1/projects/{}/pageserver", project.id));
    let wanted = serde_json::to_value(NewMove { pageserver: to })?;
    let begun: Received<Served> = parse(api.ask(Method::PUT, &path, Some(&wanted)).await?)?;
    if waiting.no_wait && begun.pageserver != to {
        print(json, &serde_json::to_value(&begun)?, |_| format!("{name} is moving to pageserver {to}"));
        return Ok(ExitCode::SUCCESS);
    }
    let mut told = String::new();
    let ended = follow(api, &path, |served: Received<Served>| {
        let Some(under_way) = served.last_move.as_ref().filter(|one| !one.step.has_ended()) else {
            return Some(served);
        };
        let doing = report::doing(under_way);
        if doing != told {
            say(&doing);
            told = doing;
        }
        None
    });
    let Some(served) = ended.await? else { return Ok(ExitCode::from(INTERRUPTED)) };
    if served.pageserver != to {
        let on = served.pageserver;
        let why = served.typed.last_move.and_then(|one| one.error).unwrap_or_else(|| "the move was aborted".into());
        bail!("could not move {name}, which remains intact on pageserver {on}: {why}");
    }
    print(json, &serde_json::to_value(&served)?, |_| format!("pageserver {to} serves {name}"));
    Ok(ExitCode::SUCCESS)
}

/// Drains or fills a pageserver. `before` tells which moves had ended already.
async fn shift(
    api: &Api,
    (number, verb): (NodeId, &str),
    before: Pageservers,
    waiting: &Waiting,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let begun: Received<Pageserver> = parse(api.ask(Method::POST, &format!("{ALL}/{number}/{verb}"), None).await?)?;
    if waiting.no_wait {
        print(json, &serde_json::to_value(&begun)?, |_| format!("pageserver {number} is being {verb}ed"));
        return Ok(ExitCode::SUCCESS);
    }
    let mut told: BTreeSet<_> = before.moves.iter().map(|one| (one.tenant, one.began_at, one.error.clone())).collect();
    let mut trouble = None;
    let ended = follow(api, ALL, |all: Received<Pageservers>| {
        let own = || all.moves.iter().rev().filter(|one| one.from == number || one.to == number);
        for one in own().filter(|one| one.step == MoveStep::Done || one.error.is_some()) {
            if told.insert((one.tenant, one.began_at, one.error.clone())) {
                say(&report::line(one));
            }
        }
        let Some(now) = all.pageservers.iter().find(|one| one.number == number) else { return Some(None) };
        let hindrance = hindrance(now, &all);
        if hindrance != trouble {
            hindrance.iter().for_each(|hindrance| say(hindrance));
            trouble = hindrance;
        }
        let is_due = if begun.is_draining { now.is_draining && now.projects > 0 } else { now.is_filling };
        (!is_due && own().all(|one| one.step.has_ended())).then_some(Some(all.raw))
    });
    let Some(ended) = ended.await? else { return Ok(ExitCode::from(INTERRUPTED)) };
    let mut listed = ended.map(parse::<PageserverList>).transpose()?.into_iter().flat_map(|all| all.pageservers);
    let ended = listed.find(|one| one.number == number && one.is_draining == begun.is_draining);
    let ended = ended
        .with_context(|| format!("the {verb} was cancelled by another request; hint: see `ogel pageserver list`"))?;
    print(json, &serde_json::to_value(&ended)?, |_| match ended.is_draining {
        true => format!(
            "pageserver {number} is drained and can be stopped; `ogel pageserver fill {number}` returns it to service"
        ),
        false => format!("pageserver {number} serves {}", report::projects(ended.projects)),
    });
    Ok(ExitCode::SUCCESS)
}

/// What a drain or a fill waits for, beside its moves.
fn hindrance(own: &Pageserver, all: &Pageservers) -> Option<String> {
    let takes = |one: &Pageserver| one.state == PageserverState::Well && !one.is_draining;
    if own.state == PageserverState::Silent || own.is_filling && !takes(own) {
        return Some(format!("waiting for pageserver {}, which is not responding", own.number));
    }
    (!all.pageservers.iter().any(takes)).then(|| "waiting for a pageserver that can accept projects".into())
}
