//! The programs that do the steps of a restore, and the variables that they see.
//!
//! The shell may still have those of the cluster that is gone. The store that is read is given to the one program that reads it, and to no other: the
//! new cluster must never write there (H56).

use std::{ffi::OsStr, path::PathBuf, process::Stdio};

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use tokio::process::Command;

use crate::{cluster::environment::Environment, install::Install, layout::Layout};

const FIRST_KEYS: &str = "OGEL_S3_";
const SECOND: &str = "OGEL_SECOND_";
const SECOND_KEYS: &str = "OGEL_SECOND_S3_";

pub struct Programs {
    /// The store that is read.
    pub from: String,
    /// Of the new cluster, as far as the shell says it.
    pub environment: Environment,
    into: String,
    root: PathBuf,
    install: Install,
}

fn variables(prefix: &str) -> impl Iterator<Item = (String, String)> {
    let all = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    all.filter(move |(name, _)| name.starts_with(prefix))
}

fn is_within(url: &str, other: &str) -> bool {
    url.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Programs {
    /// Refuses a new store that is the one to read, or lies in it.
    pub fn new(layout: &Layout, from: &str) -> anyhow::Result<Self> {
        ensure!(
            from.starts_with("s3://") || from.starts_with("file://"),
            "{from} is no store: write s3://bucket/prefix, or file:///folder"
        );
        let is_bucket = std::env::var("OGEL_REMOTE").is_ok_and(|url| url.trim().starts_with("s3:"));
        let is_hidden = |name: &str| name.starts_with(SECOND) || name.starts_with(FIRST_KEYS) && !is_bucket;
        let environment = Environment::read(|name| std::env::var(name).ok().filter(|_| !is_hidden(name)))?;
        let into = environment.remote().map_or_else(|| layout.remote_url(), str::to_owned);
        let programs = Self {
            from: from.to_owned(),
            environment,
            into,
            root: layout.root().to_owned(),
            install: Install::find()?,
        };
        let endpoint = programs.reading().into_iter().find(|(name, _)| name == "OGEL_SECOND_S3_ENDPOINT");
        let is_same_service = !is_bucket
            || endpoint.as_ref().map(|(_, value)| value.as_str()) == programs.environment.value("OGEL_S3_ENDPOINT");
        ensure!(
            !is_same_service || !is_within(&programs.into, from) && !is_within(from, &programs.into),
            "the new cluster would store in {}, and {from} is only read: name an empty store elsewhere in OGEL_REMOTE, or a new folder with --dir",
            programs.into
        );
        Ok(programs)
    }

    /// The settings of the store that is read, as those of a second store.
    fn reading(&self) -> Vec<(String, String)> {
        let second = std::env::var("OGEL_SECOND_REMOTE").ok();
        let is_second = second.is_none_or(|second| second.trim().trim_end_matches('/') == self.from);
        let mut settings: Vec<_> = variables(SECOND_KEYS).filter(|_| is_second).collect();
        if settings.is_empty() {
            settings =
                variables(FIRST_KEYS).map(|(name, value)| (name.replacen(FIRST_KEYS, SECOND_KEYS, 1), value)).collect();
        }
        settings.push(("OGEL_SECOND_REMOTE".into(), self.from.clone()));
        settings
    }

    fn command(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        let unused = variables(FIRST_KEYS).filter(|_| !self.into.starts_with("s3:"));
        for (name, _) in variables(SECOND).chain(unused) {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).kill_on_drop(true);
        // SAFETY: prctl is async-signal-safe and touches no memory. A step that outlived a killed restore would write beside the next attempt.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        command
    }

    /// Runs a service's program on the new store, and returns its answer.
    pub async fn step<T: DeserializeOwned>(&self, program: &str, words: &[&OsStr]) -> anyhow::Result<T> {
        let mut command = self.command(self.install.program(program)?);
        command.args(words).env("OGEL_REMOTE", &self.into);
        if program == "pageserver" {
            command.envs(self.reading());
        }
        let answer = answer_of(command, program).await?;
        serde_json::from_slice(&answer).with_context(|| format!("the answer of {program} is not understood"))
    }

    /// Runs `ogel` on the new cluster.
    pub async fn ogel(&self, words: &[String]) -> anyhow::Result<()> {
        let mut command = self.command(std::env::current_exe()?);
        command.arg("--dir").arg(&self.root).args(words);
        answer_of(command, "ogel up").await.map(drop)
    }
}

async fn answer_of(mut command: Command, name: &str) -> anyhow::Result<Vec<u8>> {
    let child = command.spawn().with_context(|| format!("cannot run {name}"))?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{name} has failed ({}), as it says above", output.status);
    Ok(output.stdout)
}
