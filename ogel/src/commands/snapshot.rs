//! `ogel snapshot …`: moments of branches that are kept under a name, however long history is kept.

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;
use ogel_api::{deleted::DeletedKind, v2::answers::Snapshot};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::{Value, json};

use super::{confirm, print, text::columns, to_the_end};
use crate::{
    errors::Code,
    layout::Layout,
    names::instead,
    platform::{
        deleted::{self, Bin},
        responses::{BranchResponse, SnapshotList, SnapshotResponse},
    },
    received::{Received, parse},
    target::{self, Named, Project},
};

/// Options of `ogel snapshot`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a named snapshot of the current state of a branch
    Create {
        /// Name of the snapshot
        name: String,
        /// Branch [default: the project's default branch]
        #[arg(long = "branch", short = 'b', alias = "from", value_name = "BRANCH")]
        from: Option<String>,
    },
    /// List snapshots
    #[command(visible_alias = "ls")]
    List {
        /// List only deleted objects that can still be undeleted
        #[arg(long)]
        deleted: bool,
    },
    /// Create a branch from a snapshot
    Restore {
        /// Name or ID of the snapshot
        snapshot: String,
        /// Name of the new branch
        branch: String,
    },
    /// Delete a snapshot; by default, it can be undeleted for 7 days
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or ID of the snapshot
        snapshot: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Delete permanently; also applies to an object that is already soft-deleted
        #[arg(long = "permanent", alias = "for-good")]
        for_good: bool,
    },
    /// Undelete a snapshot
    Undelete {
        /// ID or name; a name selects the most recently deleted match
        snapshot: String,
    },
}

/// What was done: for programs, and for people.
type Done = (Value, String);

/// Carries out `ogel snapshot`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let done = match &args.verb {
        Verb::Create { name, from } => to_the_end(create(&project, name, from.as_deref()), true).await?,
        Verb::List { deleted } => Some(list(&project, *deleted).await?),
        Verb::Restore { snapshot, branch } => to_the_end(restore(&project, snapshot, branch), true).await?,
        Verb::Delete { snapshot, yes, for_good } => delete(&project, snapshot, *yes, *for_good).await?,
        Verb::Undelete { snapshot } => {
            let (bin, list) = (bin(&project).await?, format!("ogel snapshot list --deleted{}", project.option()));
            let back = to_the_end(bin.undelete(snapshot, &list), true).await?;
            back.map(|back| (json!(back), deleted::is_back(&back, "")))
        }
    };
    let Some((value, text)) = done else { return Ok(ExitCode::from(130)) };
    print(json, &value, |_| text);
    Ok(ExitCode::SUCCESS)
}

async fn bin(project: &Project) -> anyhow::Result<Bin<'_>> {
    Bin::open(&project.api, DeletedKind::Snapshot, Some(&project.id)).await
}

async fn all(project: &Project) -> anyhow::Result<Vec<Received<Snapshot>>> {
    let answer = project.api.get(&format!("/projects/{}/snapshots", project.id)).await?;
    Ok(parse::<SnapshotList>(answer)?.snapshots)
}

/// The one with this id, or the only one with this name.
fn find<'a>(project: &Project, all: &'a [Received<Snapshot>], named: &str) -> anyhow::Result<&'a Snapshot> {
    let list = format!("ogel snapshot list{}", project.option());
    match all.iter().filter(|one| one.id == named || one.name == named).collect::<Vec<_>>()[..] {
        [one] => Ok(one),
        [] => bail!(Code::NotFound.error(format!(
            "there is no snapshot {named:?}{}",
            instead(named, all.iter().map(|one| one.name.as_str()), &list)
        ))),
        _ => bail!("several snapshots are named {named:?}; hint: specify the ID that `{list}` shows"),
    }
}

async fn create(project: &Project, name: &str, from: Option<&str>) -> anyhow::Result<Done> {
    let branch = project.state(&project.branch(from).await?).await?;
    let query = utf8_percent_encode(name, NON_ALPHANUMERIC);
    let path = format!("/projects/{}/branches/{}/snapshot?name={query}", project.id, branch.id);
    let SnapshotResponse { snapshot } = parse(project.api.ask(Method::POST, &path, None).await?)?;
    let text = format!("created snapshot {name} ({}) of branch {}", snapshot.id, branch.name);
    Ok((json!({ "snapshot": snapshot.raw }), text))
}

async fn list(project: &Project, deleted: bool) -> anyhow::Result<Done> {
    if deleted {
        let all = bin(project).await?.deleted;
        return Ok((json!({ "deleted": all }), deleted::table(DeletedKind::Snapshot, &all)));
    }
    let all = all(project).await?;
    let rows = all.iter().map(|one| [one.name.clone(), one.id.clone(), format!("{:.0}", one.created_at)]);
    let text = columns(["snapshot", "id", "created"], rows);
    Ok((json!({ "snapshots": all }), text))
}

async fn restore(project: &Project, named: &str, branch: &str) -> anyhow::Result<Done> {
    let all = all(project).await?;
    let path = format!("/projects/{}/snapshots/{}/restore", project.id, find(project, &all, named)?.id);
    let made: BranchResponse = parse(project.api.ask(Method::POST, &path, Some(&json!({ "name": branch }))).await?)?;
    let text =
        format!("created branch {branch} from snapshot {named}; connect with `ogel psql {branch}{}`", project.option());
    Ok((json!({ "branch": branch, "id": made.branch.id }), text))
}

async fn delete(project: &Project, named: &str, yes: bool, for_good: bool) -> anyhow::Result<Option<Done>> {
    let (all, before) = (all(project).await?, bin(project).await?);
    let live = all.iter().find(|one| one.id == named || one.name == named).map(|one| one.id.as_str());
    let hidden = if for_good { before.meant(named, live)? } else { None };
    let id = match hidden {
        Some(hidden) => &hidden.id,
        None => &find(project, &all, named)?.id,
    };
    let what = format!("snapshot {named} of {}", project.name);
    if for_good {
        confirm::for_good(&what, named, yes)?;
    } else if !yes && confirm::can_ask() {
        confirm::ask(&format!("{what}{}", before.outlook()))?;
    }
    let deleted = async {
        let path = format!("/projects/{}/snapshots/{id}{}", project.id, deleted::query(for_good));
        match hidden {
            Some(hidden) => before.purge(hidden).await?,
            None => drop(project.api.ask(Method::DELETE, &path, None).await?),
        }
        let kept_until = bin(project).await?.deleted.iter().find(|one| one.id == *id).map(|one| one.kept_until);
        let way_back = deleted::way_back(kept_until, &format!("ogel snapshot undelete {id}{}", project.option()));
        Ok((json!({ "deleted": id, "kept_until": kept_until }), format!("deleted {what}{way_back}")))
    };
    to_the_end(deleted, true).await
}
