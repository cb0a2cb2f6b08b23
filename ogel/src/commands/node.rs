//! `ogel chaos …`: something is done to one process.

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;

use super::{ask_to_the_end, print, say};
use crate::{
    client::{Client, cut_short},
    cluster::Cluster,
    layout::Layout,
    protocol::{
        NodeAction, Request,
        answers::{NodeState, Status},
    },
    received::Received,
};

/// Options of `ogel chaos`.
#[derive(clap::Args)]
pub struct ChaosArgs {
    #[command(subcommand)]
    verb: ChaosVerb,
}

#[derive(Subcommand)]
enum ChaosVerb {
    /// Kill a process and its descendants with SIGKILL; it is not restarted until `resume`
    Kill {
        /// safekeeper-1, safekeeper-2, safekeeper-3, pageserver or compute-BRANCH
        node: String,
    },
    /// Freeze a process with SIGSTOP until `resume`; for a compute, only the supervisor is frozen
    Stop {
        /// safekeeper-1, safekeeper-2, safekeeper-3, pageserver or compute-BRANCH
        node: String,
    },
    /// Resume a frozen process, or start a killed one
    Resume {
        /// safekeeper-1, safekeeper-2, safekeeper-3, pageserver or compute-BRANCH
        node: String,
    },
    /// Kill a process, delete its data and restart it
    Wipe {
        /// safekeeper-1, safekeeper-2, safekeeper-3, pageserver or compute-BRANCH
        node: String,
        /// Wipe a safekeeper even if another one has lost its data and was not replaced; commits then become impossible
        #[arg(long)]
        force: bool,
    },
}

/// Carries out `ogel chaos`.
pub async fn chaos(layout: &Layout, args: &ChaosArgs, json: bool) -> anyhow::Result<ExitCode> {
    let (node, action, done) = match &args.verb {
        ChaosVerb::Kill { node } => {
            (node, NodeAction::Kill, format!("was killed; hint: restart it with `ogel chaos resume {node}`"))
        }
        ChaosVerb::Stop { node } => {
            (node, NodeAction::Freeze, format!("is frozen; hint: resume it with `ogel chaos resume {node}`"))
        }
        ChaosVerb::Resume { node } => (node, NodeAction::Start, "is running".to_owned()),
        ChaosVerb::Wipe { node, force } => {
            if !force && node.starts_with("safekeeper-") {
                refuse_second_loss(layout, node).await?;
            }
            (node, NodeAction::Wipe, "was restarted without its data".to_owned())
        }
    };
    act(layout, node.clone(), (action, false), format!("{node} {done}"), json).await
}

/// Two of three lost safekeepers cannot be replaced: the only copy of the last commits would be one that nobody may
/// trust alone.
async fn refuse_second_loss(layout: &Layout, node: &str) -> anyhow::Result<()> {
    let status: Status = Client::connect_running(layout).await?.ask(&Request::Status, say).await?;
    if let Some(lost) = status.nodes.iter().find(|other| other.name != node && other.report().lost) {
        let lost = &lost.name;
        bail!(
            "cannot wipe {node}: {lost} has lost its data and was not replaced yet, so commits would become \
             impossible; hint: run `ogel safekeeper replace {}` first, or add --force",
            lost.trim_start_matches("safekeeper-")
        );
    }
    Ok(())
}

/// Does it, and says what came of it.
pub async fn act(
    layout: &Layout,
    node: String,
    (action, accept_loss): (NodeAction, bool),
    text: String,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let mut client = Client::connect_running(layout).await?;
    let Some(done) =
        ask_to_the_end::<Received<NodeState>>(&mut client, &Request::Node { node, action, accept_loss }, true).await?
    else {
        return Ok(ExitCode::from(130));
    };
    let mut value = serde_json::to_value(&done)?;
    if let Some(branch) =
        Cluster::load_existing(layout)?.local.branches.iter().find(|branch| done.node == branch.node())
    {
        value["connection_string"] = branch.url().into();
    }
    if action == NodeAction::Stop && done.state.cut_short {
        say(&cut_short(&done.node));
    }
    print(json, &value, |_| text);
    Ok(ExitCode::SUCCESS)
}
