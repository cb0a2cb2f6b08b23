//! `ogel slot …` and `ogel project publish`.

use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Subcommand;
use ogel_api::slots::{Slot, SlotState, Slots};
use reqwest::Method;
use serde_json::json;

use super::{
    confirm,
    place::{branch, segment},
    print,
    text::columns,
};
use crate::{
    errors::Code,
    layout::Layout,
    names::instead,
    platform::responses::ProjectResponse,
    received::parse,
    target::{self, Named, Project},
};

/// Options of `ogel slot`.
#[derive(clap::Args)]
#[command(
    after_help = "Consumers create their own slots after you enable logical replication with `ogel project publish \
         PROJECT`."
)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    #[arg(long, short, global = true, value_name = "BRANCH")]
    branch: Option<String>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List replication slots with their consumers and retained WAL, without waking the compute
    #[command(visible_alias = "ls")]
    List,
    /// Drop a replication slot; its consumer is disconnected and must resynchronize
    #[command(visible_aliases = ["delete", "rm"])]
    Drop {
        /// Name of the slot
        name: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Carries out `ogel slot`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = branch(&project.api, &project.id, args.branch.as_deref()).await?.id;
    let path = format!("/ogel/v1/projects/{}/branches/{branch}/slots", project.id);
    let listed = project.api.get(&path).await?;
    let slots: Slots =
        serde_json::from_value(listed.clone()).context("could not parse the list of replication slots")?;
    match &args.verb {
        Verb::List => print(json, &listed, |_| table(&slots)),
        Verb::Drop { name, yes } => {
            if slots.seen_at.is_some() && !slots.slots.iter().any(|slot| slot.name == *name) {
                let list = format!("ogel slot list -p {}", project.typed());
                bail!(Code::NotFound.error(format!(
                    "there is no slot {name:?}{}",
                    instead(name, slots.slots.iter().map(|slot| slot.name.as_str()), &list)
                )));
            }
            if !yes && confirm::can_ask() {
                confirm::ask(&format!("slot {name} of {} permanently", project.name))?;
            }
            let left = project.api.ask(Method::DELETE, &format!("{path}/{}", segment(name)), None).await?;
            print(json, &left, |_| format!("dropped slot {name}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Carries out `ogel project publish`.
pub async fn publish(project: Project, json: bool) -> anyhow::Result<()> {
    let wanted = json!({ "project": { "settings": { "enable_logical_replication": true } } });
    let answer = project.api.ask(Method::PATCH, &format!("/projects/{}", project.id), Some(&wanted)).await?;
    // An older one ignores fields that it does not know.
    if parse::<ProjectResponse>(answer.clone())?.project.settings.enable_logical_replication != Some(true) {
        bail!(
            "the control plane is too old to enable logical replication; nothing was changed; hint: update the \
             control plane"
        );
    }
    print(json, &answer, |_| {
        format!(
            "logical replication is enabled for {}: its owners can create publications and logical slots",
            project.name
        )
    });
    Ok(())
}

fn table(all: &Slots) -> String {
    if all.slots.is_empty() {
        return "no slots".into();
    }
    let table = columns(["slot", "database", "plugin", "consumer", "holds", "state"], all.slots.iter().map(row));
    let bound = all
        .keep_bytes
        .map(|bytes| format!("\nA slot that retains more than {} MiB of WAL is invalidated.", bytes >> 20));
    [table].into_iter().chain(bound).collect::<Vec<_>>().join("\n")
}

fn row(slot: &Slot) -> [String; 6] {
    let text = |text: &Option<String>| text.as_ref().map_or("-".into(), |text| text.escape_debug().to_string());
    let state = match slot.state {
        SlotState::Ok => "ok",
        SlotState::Behind => "behind",
        SlotState::Lost => "lost",
    };
    let held = format!("{} MiB", slot.held_bytes >> 20);
    [slot.name.clone(), text(&slot.database), text(&slot.plugin), text(&slot.consumer), held, state.into()]
}
