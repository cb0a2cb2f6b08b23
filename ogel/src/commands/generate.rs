//! What a shell and `man` read.

use std::{collections::BTreeSet, fs, io::Write, path::Path, process::ExitCode};

use anyhow::Context;
use clap::{Command, ValueEnum};
use clap_complete::Shell;

use super::{line, replica};
use crate::{
    cluster::{Branch, Cluster},
    layout::Layout,
    platform::Api,
    target::{self, Target},
};

/// Names of branches, projects and processes, where clap's scripts complete options only. Names are never run: they may hold whatever people type.
const NAMES_IN_BASH: &str = include_str!("names.bash");
/// Functions for the places that [`in_zsh`] finds.
const NAMES_IN_ZSH: &str = include_str!("names.zsh");
const NAMES_IN_FISH: &str = include_str!("names.fish");

/// What can be completed.
#[derive(Clone, Copy, ValueEnum)]
pub enum Names {
    /// Branches of the selected project
    Branches,
    /// Projects, if a control plane is running
    Projects,
    /// Replica IDs, and branches that have a replica
    Replicas,
    /// Storage and compute processes
    Nodes,
    /// Processes that have a log, and branches
    Logs,
}

/// `ogel completion SHELL`
pub fn completion(mut command: Command, shell: Shell) -> anyhow::Result<ExitCode> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command, "ogel", &mut text);
    let text = String::from_utf8(text)?;
    let text = match shell {
        Shell::Bash => text + NAMES_IN_BASH,
        Shell::Fish => text + NAMES_IN_FISH,
        Shell::Zsh => in_zsh(&text),
        _ => text,
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Has clap's script ask for names. Its first line must stay the first.
fn in_zsh(text: &str) -> String {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let lines = rest.lines().map(|line| {
        let places = [
            (":branch -- ", "branches"),
            (":BRANCH:", "branches"),
            (":name -- Name of the branch", "branches"),
            (":project -- ", "projects"),
            (":PROJECT:", "projects"),
            (":replica -- ", "replicas"),
            (":node -- ", "nodes"),
            (":nodes -- ", "logs"),
            // Else they would be offered in place of a branch, too.
            ("*::psql -- ", ""),
        ];
        let known = places.iter().find(|(place, _)| line.contains(place)).map(|(_, names)| *names);
        match known {
            Some("") => line.replace(":_default'", ": '"),
            Some(names) => line.replace(":_default'", &format!(":_ogel_{names}'")),
            None => line.to_owned(),
        }
    });
    format!("{first}\n{NAMES_IN_ZSH}{}\n", lines.collect::<Vec<_>>().join("\n"))
}

/// `ogel names`: one a line. Nobody waits for more than what is there.
pub async fn names(layout: &Layout, wanted: Names, named: &target::Named) -> anyhow::Result<ExitCode> {
    let names: Vec<String> = match wanted {
        Names::Branches => branches(layout, named).await?,
        Names::Replicas => replicas(layout, named).await?,
        Names::Nodes => nodes(&Cluster::load_existing(layout)?),
        Names::Logs => {
            let mut names = branches(layout, named).await?;
            names.extend(logs(layout)?);
            names
        }
        Names::Projects => {
            let projects = Api::open(layout).await?.projects().await?;
            projects.into_iter().map(|project| project.typed.name).collect()
        }
    };
    if !names.is_empty() {
        line(&names.join("\n"));
    }
    Ok(ExitCode::SUCCESS)
}

async fn branches(layout: &Layout, named: &target::Named) -> anyhow::Result<Vec<String>> {
    Ok(match Target::find(layout, named.project.as_deref()).await? {
        Target::Local => Cluster::load_existing(layout)?.local.branches.into_iter().map(|branch| branch.name).collect(),
        Target::Project(project) => {
            project.api.branches(&project.id).await?.into_iter().map(|branch| branch.name).collect()
        }
    })
}

async fn replicas(layout: &Layout, named: &target::Named) -> anyhow::Result<Vec<String>> {
    let all = replica::all(&target::project(layout, named.project.as_deref()).await?).await?;
    let names: BTreeSet<String> = all.into_iter().flat_map(|one| [one.typed.id, one.typed.branch]).collect();
    Ok(names.into_iter().collect())
}

fn nodes(cluster: &Cluster) -> Vec<String> {
    let safekeepers = (1..=cluster.safekeepers.len()).map(|number| format!("safekeeper-{number}"));
    let computes = cluster.local.branches.iter().map(Branch::node);
    safekeepers.chain(["pageserver".to_owned()]).chain(computes).collect()
}

/// Those that are no branch's.
fn logs(layout: &Layout) -> anyhow::Result<Vec<String>> {
    let files = fs::read_dir(layout.logs())?.filter_map(|file| file.ok()?.file_name().into_string().ok());
    let names = files.filter_map(|name| name.strip_suffix(".log").map(str::to_owned));
    let mut names: Vec<String> = names.filter(|name| !name.starts_with("compute-")).collect();
    names.sort();
    Ok(names)
}

/// Writes a manual page for each command into a folder.
pub fn manual(command: Command, folder: &Path) -> anyhow::Result<ExitCode> {
    fs::create_dir_all(folder)?;
    clap_mangen::generate_to(command, folder).with_context(|| format!("could not write to {}", folder.display()))?;
    Ok(ExitCode::SUCCESS)
}
