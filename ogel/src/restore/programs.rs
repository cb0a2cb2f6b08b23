//! The programs that do the steps of a restore, and the variables that they see.
//!
//! The shell may still have those of the cluster that is gone. The store that is read is never given to a program as
//! one that it may write to (H56).

use std::{ffi::OsStr, path::PathBuf, process::Stdio};

use anyhow::{Context, ensure};
use ogel_api::storage::restore::NewestCopy;
use ogel_object_store::{BEHIND_VARIABLE, Opening, Provider};
use ogel_recovery::stores::{is_within, variables};
use serde::de::DeserializeOwned;
use tokio::process::Command;

use crate::{
    cluster::{
        environment::{Environment, is_for_another_provider},
        listen,
    },
    install::Install,
    layout::Layout,
};

const SECOND: &str = "OGEL_SECOND_";

pub struct Programs {
    /// The store that is read.
    pub from: String,
    pub opening: Opening,
    /// Of the new cluster, as far as the shell says it.
    pub environment: Environment,
    into: String,
    layout: Layout,
    install: Install,
}

impl Programs {
    /// For a new store where the shell says. Refuses one that is the one to read, or lies in it.
    pub fn opened_by(layout: &Layout, opening: Opening) -> anyhow::Result<Self> {
        let into = std::env::var("OGEL_REMOTE").unwrap_or_default();
        Self::new(layout, opening, |name| is_for_another_provider(name, into.trim()))
    }

    /// For a new store in the folder, whatever the shell says.
    pub fn in_folder(layout: &Layout, opening: Opening) -> anyhow::Result<Self> {
        Self::new(layout, opening, |name| Provider::of_variable(name).is_some() || name == "OGEL_REMOTE")
    }

    fn new(layout: &Layout, opening: Opening, is_unused: impl Fn(&str) -> bool) -> anyhow::Result<Self> {
        let is_hidden = |name: &str| name.starts_with(SECOND) || is_unused(name);
        let environment = Environment::read(|name| std::env::var(name).ok().filter(|_| !is_hidden(name)))?;
        let into = environment.remote().map_or_else(|| layout.remote_url(), str::to_owned);
        let from = opening.url().to_owned();
        let is_same_service = Provider::of_url(&into).is_none_or(|provider| {
            let endpoint = opening.0.get(&format!("{}ENDPOINT", provider.second_prefix()));
            let endpoint = endpoint.map(String::as_str).filter(|endpoint| !endpoint.is_empty());
            endpoint == environment.value(&format!("{}ENDPOINT", provider.prefix()))
        });
        ensure!(
            !is_same_service || !is_within(&into, &from) && !is_within(&from, &into),
            "the new cluster's object store {into} overlaps the source {from}; hint: set OGEL_REMOTE to an empty \
             store elsewhere, or specify a new directory with --dir"
        );
        Ok(Self { from, opening, environment, into, layout: layout.clone(), install: Install::find()? })
    }

    /// Tells of the newest copy. `known` is a number that a copy was seen to have, or 0; a `follower` leaves its note.
    pub async fn newest(&self, known: u64, follower: Option<&str>) -> anyhow::Result<NewestCopy> {
        let mut command = self.command(self.install.program("pageserver")?);
        command.args(["store", "newest", &format!("--known={known}")]).envs(&self.opening.0);
        command.args(follower.map(|id| format!("--follower={id}"))).stderr(Stdio::piped());
        let output = command.spawn().context("could not run pageserver")?.wait_with_output().await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}", said.trim().trim_start_matches("error: "));
        serde_json::from_slice(&output.stdout).context("could not parse the output of pageserver")
    }

    fn command(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        let unused = variables("OGEL_").filter(|(name, _)| is_for_another_provider(name, &self.into));
        for (name, _) in variables(SECOND).chain(unused) {
            command.env_remove(name);
        }
        // The cluster that is kept gets these as options. The preview of a failover must not inherit them.
        for name in listen::VARIABLES {
            command.env_remove(name);
        }
        if self.environment.remote().is_none() {
            command.env_remove("OGEL_REMOTE");
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).kill_on_drop(true);
        // A step that outlived a killed restore would write beside the next attempt.
        signal_when_parent_exits(&mut command, libc::SIGKILL);
        command
    }

    /// Runs a service's program on the new store, and returns its answer.
    pub async fn step<T: DeserializeOwned>(&self, program: &str, words: &[&OsStr]) -> anyhow::Result<T> {
        let mut command = self.command(self.install.program(program)?);
        command.args(words).env("OGEL_REMOTE", &self.into);
        if program == "pageserver" {
            command.envs(&self.opening.0);
        } else {
            command.env(BEHIND_VARIABLE, self.layout.behind());
        }
        let answer = answer_of(command, program).await?;
        serde_json::from_slice(&answer).with_context(|| format!("could not parse the output of {program}"))
    }

    /// Runs `ogel` on the new cluster.
    pub async fn ogel(&self, words: &[String]) -> anyhow::Result<()> {
        let mut command = self.command(std::env::current_exe()?);
        command.arg("--dir").arg(self.layout.root()).args(words);
        answer_of(command, "ogel up").await.map(drop)
    }
}

/// The kernel sends the child this signal when the thread that started it exits.
pub fn signal_when_parent_exits(command: &mut Command, signal: libc::c_int) {
    // SAFETY: prctl is async-signal-safe and touches no memory.
    unsafe {
        command.pre_exec(move || {
            libc::prctl(libc::PR_SET_PDEATHSIG, signal);
            Ok(())
        });
    }
}

async fn answer_of(mut command: Command, name: &str) -> anyhow::Result<Vec<u8>> {
    let child = command.spawn().with_context(|| format!("could not run {name}"))?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{name} failed ({}); see its output above", output.status);
    Ok(output.stdout)
}
