//! `ogel branch …`: the same commands and answers for the local database and for projects.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use jiff::{RoundMode, Timestamp, TimestampRound, Unit};
use ogel_api::deleted::DeletedKind;
use reqwest::Url;
use serde_json::json;

use super::{
    ask_to_the_end,
    branch_outcome::{Created, Deletion, Listed, Listing, Outcome, Reset},
    branch_policy,
    branch_verb::{Verb, read},
    clock_skew::{LeftOut, TimeTarget},
    confirm,
    history::apply::{self, MergeArgs},
    print, project_branch, say, to_the_end,
};
use crate::{
    client::Client,
    layout::{Layout, on_local_database},
    platform::deleted,
    protocol::{BranchRequest, Request},
    received::parse,
    target::{MAIN, Named, Project, Target},
};

/// Characters of a branch's name in a table.
const LONGEST_SHOWN: usize = 40;

/// Options of `ogel branch`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    #[command(subcommand)]
    command: BranchCommand,
}

#[derive(clap::Subcommand)]
enum BranchCommand {
    #[command(flatten)]
    Manage(Verb),
    /// Apply the row changes of a branch to its parent, after a preview
    Merge(MergeArgs),
}

impl Args {
    /// `ogel branch list`
    pub fn list(named: Named) -> Args {
        Args { named, command: BranchCommand::Manage(Verb::List { deleted: false }) }
    }

    /// `ogel branch delete`
    pub fn delete(named: Named, name: String, yes: bool) -> Args {
        let verb = Verb::Delete { name, yes, with_kept: false, for_good: false, if_exists: false };
        Args { named, command: BranchCommand::Manage(verb) }
    }
}

/// Carries out `ogel branch`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let verb = match &args.command {
        BranchCommand::Manage(verb) => verb,
        BranchCommand::Merge(merge) => return apply::merge(layout, &args.named, merge, json).await,
    };
    let target = Target::find(layout, args.named.project.as_deref()).await?;
    if args.named.project.is_none() && !confirm::can_ask() {
        refuse_old_scripts(&target, verb)?;
    }
    let place = match &target {
        Target::Local => String::new(),
        Target::Project(project) => format!(" of {}", project.name),
    };
    ask_before_deleting(layout, &target, verb, &place).await?;
    let kept = match verb {
        Verb::Delete { name, with_kept, .. } => {
            kept_of(carry_out(layout, &target, &Verb::List { deleted: false }).await?, name, *with_kept)?
        }
        _ => Vec::new(),
    };
    let Some(mut outcome) = carry_out(layout, &target, verb).await? else { return Ok(ExitCode::from(130)) };
    if let (&Verb::Delete { name: ref branch, with_kept, for_good, .. }, Outcome::Deleted(deletion)) =
        (verb, &mut outcome)
    {
        for name in kept.iter().filter(|_| with_kept) {
            let state = Verb::Delete { name: name.clone(), yes: true, with_kept: false, for_good, if_exists: false };
            let failed = format!("deleted branch {branch}, but could not delete its preserved state {name}");
            if carry_out(layout, &target, &state).await.map_err(|error| error.context(failed))?.is_none() {
                return Ok(ExitCode::from(130));
            }
        }
        deletion.kept = if with_kept { Vec::new() } else { kept };
    }
    if let (Outcome::Created(created), false) = (&outcome, json) {
        say(&announcement(created, &place));
    }
    let text = text(verb, &outcome, &place)?;
    print(json, &json!(outcome), |_| text);
    Ok(ExitCode::SUCCESS)
}

async fn ask_before_deleting(layout: &Layout, target: &Target, verb: &Verb, place: &str) -> anyhow::Result<()> {
    let Verb::Delete { name, yes: false, with_kept, for_good, .. } = verb else { return Ok(()) };
    let kept = if *with_kept { " and the branches that preserve its states before resets" } else { "" };
    let what = format!("branch {name}{place}{kept}");
    let outlook = match target {
        _ if *for_good => return confirm::for_good(&what, name, false),
        Target::Local if confirm::can_ask() => project_branch::bin(&Project::local(layout).await?).await?.outlook(),
        Target::Project(project) if confirm::can_ask() => project_branch::bin(project).await?.outlook(),
        // A script that is older than the choice means the local database.
        Target::Project(project) if project.is_chosen => {
            bail!("deleting branch {name}{place} requires an explicit project; hint: add -p {}", project.typed())
        }
        _ => return Ok(()),
    };
    confirm::ask(&format!("{what}{outlook}"))
}

/// None when somebody has interrupted it.
async fn carry_out(layout: &Layout, target: &Target, verb: &Verb) -> anyhow::Result<Option<Outcome>> {
    let (source, at) = match verb {
        Verb::Create { from, at, .. } => (from.as_deref().unwrap_or(MAIN), read(at.as_deref())?),
        Verb::Reset { name, from, to, .. } => (from.as_deref().unwrap_or(name), read(to.as_deref())?),
        _ => (MAIN, None),
    };
    let changes = !matches!(verb, Verb::List { .. });
    match (target, verb) {
        (Target::Project(project), _) => to_the_end(project_branch::run(project, verb, at), changes).await,
        // From the cache, so that the direct ports can be found while the control plane is down.
        (Target::Local, Verb::List { deleted: false }) => {
            let mut client = Client::connect_running(layout).await?;
            Ok(ask_to_the_end(&mut client, &Request::Branch(BranchRequest::List), false).await?.map(Outcome::List))
        }
        (Target::Local, _) => to_the_end(with_local_advice(layout, verb, source, at), changes).await,
    }
}

async fn with_local_advice(layout: &Layout, verb: &Verb, source: &str, at: Option<String>) -> anyhow::Result<Outcome> {
    let (project, time) = (Project::local(layout).await?, TimeTarget::new(layout, source, at.as_deref()));
    let result = project_branch::run(&project, verb, at).await;
    let (mut done, left_out) = TimeTarget::check(time, result, Outcome::lsn).await?;
    if let Some(left_out @ LeftOut { state, until, .. }) = &left_out {
        say(&match verb {
            Verb::Reset { name, .. } => {
                format!("{left_out}; hint: to include them, run `ogel branch reset {name} --from {state} --to {until}`")
            }
            _ => format!("{left_out}; hint: to include them, use --from {state} --at {until}"),
        });
    }
    match &mut done {
        Outcome::Created(Created { created: true, from, .. }) => *from = Some(source.into()),
        Outcome::Deleted(Deletion { undo: Some(undo), .. }) | Outcome::Reset(Reset { undo: Some(undo), .. }) => {
            *undo = on_local_database(undo).into_owned();
        }
        _ => {}
    }
    Ok(done)
}

/// The states that resets have kept of a branch, which is named by its name or id.
fn kept_of(listed: Option<Outcome>, named: &str, will_delete: bool) -> anyhow::Result<Vec<String>> {
    let Some(Outcome::List(listed)) = listed else { return Ok(Vec::new()) };
    let Listing { branches: all } = parse(listed)?;
    let Some(branch) = all.iter().find(|one| one.name == named || one.id.as_deref() == Some(named)) else {
        return Ok(Vec::new());
    };
    let kept = all.iter().filter(|one| one.kept_from.as_ref() == Some(&branch.name));
    if let Some(protected) = kept.clone().find(|one| will_delete && one.protected) {
        anyhow::bail!(
            "cannot delete branch {named} with its preserved states: {} is protected; nothing was deleted; hint: omit \
             --with-preserved, or remove the protection with `ogel branch unprotect`",
            protected.name
        );
    }
    Ok(kept.map(|one| one.name.clone()).collect())
}

/// What a script deletes that is older than the login was meant for a cluster beside it.
fn refuse_old_scripts(target: &Target, verb: &Verb) -> anyhow::Result<()> {
    match (target, verb) {
        (Target::Project(project), Verb::Delete { name, .. } | Verb::Reset { name, .. }) if project.api.is_login => {
            let is_deleting = !matches!(verb, Verb::Reset { keep, .. } if keep == "yes");
            ensure!(
                !is_deleting,
                "you are logged in to {}, where discarding the data of branch {name} requires an explicit project; \
                 hint: add -p {}",
                project.api.root(),
                project.typed()
            );
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Describes the last commit that a new or reset branch has inherited, if one is known.
fn newest(commit: Option<&str>) -> String {
    commit.map(|time| format!(" (last commit at {time})")).unwrap_or_default()
}

/// What precedes the connection string of a new branch.
fn announcement(created: &Created, place: &str) -> String {
    // Scripts take the connection string, which has the password unless the key may not know it.
    let has_password = Url::parse(&shown(created.connection_string.as_ref())).is_ok_and(|url| url.password().is_some());
    let (name, with) = (&created.branch, if has_password { "with" } else { "without" });
    let labels = branch_policy::labels(false, created.own_passwords, created.expires_at);
    let result = match created.created {
        true => format!("created branch {name}{place}{labels}{}", newest(created.newest_commit.as_deref())),
        false => format!("branch {name}{place} already exists"),
    };
    format!("{result}; its connection string, {with} the password:")
}

/// What was done, for people. `place` names the project, if it is one.
fn text(verb: &Verb, outcome: &Outcome, place: &str) -> anyhow::Result<String> {
    let name = match verb {
        Verb::Protect { name }
        | Verb::Unprotect { name }
        | Verb::Expire { name, .. }
        | Verb::Delete { name, .. }
        | Verb::StartWorkers { name }
        | Verb::Rename { name, .. }
        | Verb::Reset { name, .. } => name,
        Verb::Create { .. } | Verb::List { .. } | Verb::Undelete { .. } => "",
    };
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    Ok(match outcome {
        Outcome::Created(created) => shown(created.connection_string.as_ref()),
        Outcome::Policy(policy) => format!("branch {name}{place} {}", branch_policy::describe(policy)),
        Outcome::List(listed) => table(&parse::<Listing>(listed.clone())?.branches),
        Outcome::DeletedList { deleted } => deleted::table(DeletedKind::Branch, deleted),
        Outcome::Undeleted { branch, connection_string } => {
            format!("{}\n{}", deleted::is_back(branch, place), text(connection_string)).trim_end().to_owned()
        }
        Outcome::Deleted(Deletion { kept_until, undo, read_by, kept, .. }) => {
            let mut said = format!("deleted branch {name}{place}{}", deleted::way_back(*kept_until, &text(undo)));
            if !read_by.is_empty() {
                said +=
                    &format!("; shared data is retained for the branches that depend on it: {}", read_by.join(", "));
            }
            if !kept.is_empty() {
                said += &format!(
                    "\nthese branches preserve its states before resets, and use storage until you delete them: {}",
                    kept.join(", ")
                );
            }
            said
        }
        Outcome::Absent { .. } => format!("branch {name}{place} does not exist; nothing was deleted"),
        Outcome::WorkersStarted(workers) => match workers.started.join(", ") {
            started if started.is_empty() => format!("branch {name}{place} has no paused background workers"),
            started => format!("started the background workers of {started} on branch {name}{place}"),
        },
        Outcome::Renamed { branch, connection_string, .. } => {
            format!("renamed branch {name}{place} to {branch}: {}", text(connection_string))
        }
        Outcome::Reset(Reset { from, to, lsn, kept_as, undo, newest_commit, .. }) => {
            let lsn = lsn.map(|lsn| lsn.to_string()).unwrap_or_default();
            let like = match (verb, to) {
                (_, None) => format!("was reset to the current state of {from} (LSN {lsn})"),
                (Verb::Reset { from: Some(source), .. }, Some(to)) => {
                    format!("was reset to the state of {source} at {to}")
                }
                (_, Some(to)) => format!("was reset to {to}"),
            };
            let before = match kept_as {
                Some(kept) => {
                    format!("the previous state is preserved as branch {kept}; to undo the reset, run `{}`", text(undo))
                }
                None => "the previous state was discarded".into(),
            };
            format!("branch {name}{place} {like}{}\n{before}", newest(newest_commit.as_deref()))
        }
    })
}

/// The branches in the order of a tree, with their depth: those that a reset takes back to a branch stand below it, and so do its earlier states.
fn in_order(all: &[Listed]) -> Vec<(usize, &Listed)> {
    let above = |branch: &Listed| {
        // A preserved state outlives the branch that it was kept from.
        let parent = branch.kept_at.as_ref().and(branch.parent.as_ref());
        let name = branch.kept_from.as_ref().or(branch.resets_to.as_ref()).or(parent)?;
        all.iter().map(|other| &other.name).find(|other| *other == name)
    };
    let mut ordered = Vec::new();
    let mut open: Vec<(usize, &Listed)> =
        all.iter().rev().filter(|branch| above(branch).is_none()).map(|branch| (0, branch)).collect();
    while let Some((depth, branch)) = open.pop() {
        ordered.push((depth, branch));
        let children = all.iter().rev().filter(|child| above(child) == Some(&branch.name));
        open.extend(children.map(|child| (depth + 1, child)));
    }
    // Nobody may take those for lost that hang below one another.
    let left: Vec<_> = all.iter().filter(|one| !ordered.iter().any(|(_, shown)| shown.name == one.name)).collect();
    ordered.extend(left.into_iter().map(|one| (0, one)));
    ordered
}

/// What `ogel branch list` shows.
fn table(branches: &[Listed]) -> String {
    let ordered = in_order(branches);
    let name = |(depth, branch): &(usize, &Listed)| format!("{}{}", "  ".repeat(*depth), short(&branch.name));
    let width = ordered.iter().map(|row| name(row).chars().count()).max().unwrap_or_default().max(16);
    let head = format!(
        "{:<width$}  {:<9}  {:>9}  {:<20}  {:<20}  postgres",
        "branch", "compute", "size", "created", "restorable from"
    );
    let rows = ordered.iter().map(|row| {
        let branch = row.1;
        let size = branch.logical_size_bytes.map_or("-".into(), |size| format!("{} MiB", size >> 20));
        let remark = match (&branch.kept_from, &branch.kept_at) {
            (Some(name), Some(until)) => format!("was {name} until {}", seconds(until, false)),
            _ if branch.default && branch.name != MAIN => {
                format!("{} (default)", shown(branch.connection_string.as_ref()))
            }
            _ => shown(branch.connection_string.as_ref()),
        };
        let remark = remark + &branch_policy::labels(branch.protected, branch.own_passwords, branch.expires_at);
        let time = |time: &Option<String>, up| time.as_ref().map_or("-".to_owned(), |time| seconds(time, up));
        format!(
            "{:<width$}  {:<9}  {size:>9}  {:<20}  {:<20}  {:<8}  {remark}",
            name(row),
            compute_state(branch),
            time(&branch.made_at, false),
            time(&branch.first_moment, true),
            shown(branch.pg_version),
        )
    });
    [head.trim_end().to_owned()].into_iter().chain(rows).collect::<Vec<_>>().join("\n")
}

/// A time in whole seconds, which `--at` takes; rounded up where an earlier one could not be had.
fn seconds(time: &str, up: bool) -> String {
    let mode = if up { RoundMode::Ceil } else { RoundMode::Floor };
    let rounded =
        time.parse::<Timestamp>().and_then(|time| time.round(TimestampRound::new().smallest(Unit::Second).mode(mode)));
    rounded.map_or(time.to_owned(), |time| time.to_string())
}

/// A long name must not push the columns out of the window; `--json` has it whole.
fn short(name: &str) -> String {
    match name.char_indices().nth(LONGEST_SHOWN) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// The JSON field `compute` has the value `stopped` for a suspended compute too.
fn compute_state(branch: &Listed) -> String {
    if branch.compute.as_deref() == Some("stopped") && branch.is_off == Some(false) {
        "suspended".into()
    } else {
        shown(branch.compute.as_ref())
    }
}

fn shown(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// The branches with their positions, for `ogel status`.
pub fn tree(branches: &[Listed]) -> String {
    in_order(branches).into_iter().map(|(depth, branch)| line(depth, branch)).collect::<Vec<_>>().join("\n")
}

fn line(depth: usize, branch: &Listed) -> String {
    let name = format!("{}{}", "  ".repeat(depth), short(&branch.name));
    let branched = branch.branched_at.map_or(String::new(), |lsn| format!("from {lsn}, "));
    let size = branch.logical_size_bytes.map_or(String::new(), |size| format!(", {} MiB", size >> 20));
    format!(
        "{name:<24} {branched}at {}{size}, compute {}  {}",
        shown(branch.last_record_lsn),
        compute_state(branch),
        shown(branch.connection_string.as_ref())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_cut_between_letters() {
        let long = "ö".repeat(50);
        assert_eq!(super::short(&long), format!("{}…", "ö".repeat(40)));
        assert_eq!(super::short(&long[..80]), "ö".repeat(40));
    }

    #[test]
    fn children_stand_below_their_parents() {
        let branch =
            |name: &str, above: Option<&str>| json!({ "name": name, "resets_to": above, "compute": "stopped" });
        let branches = json!([
            branch("main", None),
            branch("dev", Some("main")),
            branch("test", Some("main")),
            branch("deep", Some("dev")),
            branch("orphan", Some("gone")),
            { "name": "main-before-1", "kept_from": "main", "kept_at": "2026-12-20T08:10:42.5Z",
              "first_moment": "2026-12-19T08:10:42.5Z", "pg_version": 17 },
        ]);
        let branches: Vec<Listed> = parse(branches).unwrap();
        let expected = ["main", "  dev", "    deep", "  test", "  main-before-1", "orphan"];
        let names = |text: String| text.lines().map(|line| line[..18].trim_end().to_owned()).collect::<Vec<_>>();
        assert_eq!(names(super::tree(&branches)), expected);
        let table = super::table(&branches);
        assert_eq!(names(table.clone())[1..], expected);
        assert!(table.contains("2026-12-19T08:10:43Z  17        was main until 2026-12-20T08:10:42Z"), "{table}");
    }
}
