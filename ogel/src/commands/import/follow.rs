//! Follows an import until it has ended, or needs a decision.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::Context;
use ogel_import_api::{Import, ImportAbort, ImportState, UploadSize};
use serde_json::json;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::sleep,
};

use super::{PATH, connection_string, post, report, roles, upload::Input};
use crate::{
    commands::{print, say},
    platform::Api,
    received::{Received, parse},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// For how long the command waits for a source, a target or a control plane that is unavailable.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
const INCOMPLETE: u8 = 3;
const INTERRUPTED: u8 = 130;

pub struct Follower<'a> {
    api: &'a Api,
    json: bool,
    pub wants_abort: bool,
    pub wants_cutover: bool,
    interrupts: Signal,
    was_interrupted: bool,
    said: Vec<String>,
    has_shown_preflight: bool,
    step: (String, Instant),
}

impl<'a> Follower<'a> {
    pub fn new(api: &'a Api, json: bool) -> anyhow::Result<Self> {
        Ok(Self {
            api,
            json,
            wants_abort: false,
            wants_cutover: false,
            interrupts: signal(SignalKind::interrupt())?,
            was_interrupted: false,
            said: Vec::new(),
            has_shown_preflight: false,
            step: (String::new(), Instant::now()),
        })
    }

    pub async fn upload(&mut self, import: Received<Import>, file: Input) -> anyhow::Result<Received<Import>> {
        let (api, step) = (self.api, &mut self.step);
        let send = async {
            let (total_bytes, mut parts, mut size_bytes) = (file.size_bytes(), file.parts(), 0);
            while let Some(part) = parts.recv().await {
                show_step(step, "uploading", size_bytes, total_bytes);
                let part = part.context("could not read the file")?;
                let path = format!("{PATH}/{}/file?offset={size_bytes}", import.id);
                size_bytes += part.len() as u64;
                api.put_bytes(&path, part).await?;
            }
            post(api, &import, "start", &UploadSize { size_bytes }).await
        };
        // Ctrl-C also ends a program that writes to standard input, and its partial output must not be imported.
        let failure = tokio::select! {
            biased;
            _ = self.interrupts.recv() => None,
            started = send => match started {
                Ok(started) => return Ok(started),
                Err(error) => Some(error),
            },
        };
        let aborting = self.abort(&import).await;
        let Some(error) = failure else { return aborting };
        if let Ok(mut import) = aborting {
            let began = Instant::now();
            while !import.progress.state.is_final() && began.elapsed() < OUTAGE_TIMEOUT {
                import = self.poll(&import).await.unwrap_or(import);
            }
        }
        Err(error.context("nothing was imported"))
    }

    async fn abort(&mut self, import: &Import) -> anyhow::Result<Received<Import>> {
        self.was_interrupted = true;
        say("aborting the import");
        post(self.api, import, "abort", &ImportAbort::default()).await
    }

    async fn poll(&self, import: &Import) -> anyhow::Result<Received<Import>> {
        sleep(POLL_INTERVAL).await;
        parse(self.api.get(&format!("{PATH}/{}", import.id)).await?)
    }

    pub async fn follow(&mut self, mut import: Received<Import>) -> anyhow::Result<ExitCode> {
        let mut available_at = Instant::now();
        loop {
            let progress = &import.progress;
            let is_stuck = progress.state == ImportState::Interrupted
                || progress.state == ImportState::Aborting && !progress.warnings.is_empty();
            let has_timed_out = available_at.elapsed() > OUTAGE_TIMEOUT;
            if progress.state.is_final() || progress.state == ImportState::Ready || is_stuck && has_timed_out {
                return self.finish(&import).await;
            }
            self.show(&import).await;
            let polled = tokio::select! {
                () = sleep(Duration::ZERO) => Some(self.poll(&import).await),
                _ = self.interrupts.recv() => None,
            };
            match polled {
                Some(Ok(newer)) => {
                    import = newer;
                    available_at = if is_stuck { available_at } else { Instant::now() };
                }
                Some(Err(error)) if has_timed_out => {
                    return Err(
                        error.context(format!("the import continues; hint: run `ogel import status {}`", import.id))
                    );
                }
                Some(Err(_the_control_plane_may_be_restarting)) => {}
                None if import.source.is_none() && !self.was_interrupted => import = self.abort(&import).await?,
                None => {
                    let id = &import.id;
                    say(&format!(
                        "the import continues; hint: run `ogel import resume {id}` or `ogel import abort {id}`"
                    ));
                    return Ok(ExitCode::from(INTERRUPTED));
                }
            }
        }
    }

    async fn show(&mut self, import: &Import) {
        let progress = &import.progress;
        let mut messages = progress.warnings.clone();
        match progress.state {
            ImportState::Interrupted => {
                messages.extend(progress.error.iter().map(|error| format!("retrying after an error: {error}")))
            }
            ImportState::Verifying if self.step.0 != progress.step => {
                let url = connection_string(self.api, import, false).await.ok().filter(|_| !self.json);
                messages.push(format!(
                    "the target now accepts writes{}",
                    url.map_or_else(String::new, |url| format!(": {url}"))
                ));
            }
            // The preflight report is shown before the copy, while aborting is still cheap. Up to 0.4, only the
            // name of the step tells that it is complete.
            ImportState::Running
                if import.source.is_some()
                    && !self.wants_cutover
                    && (progress.passed_preflight || progress.step.starts_with("creating the roles"))
                    && !self.has_shown_preflight =>
            {
                self.has_shown_preflight = true;
                messages.push(format!("preflight:\n{}", report::findings(progress).trim_end()));
            }
            _ => {}
        }
        for message in messages {
            if !self.said.contains(&message) {
                say(&message);
                self.said.push(message);
            }
        }
        show_step(&mut self.step, &progress.step, progress.done_bytes, progress.total_bytes);
    }

    async fn finish(&self, import: &Received<Import>) -> anyhow::Result<ExitCode> {
        let progress = &import.progress;
        let is_complete =
            progress.left_out.is_empty() && progress.mismatches.is_empty() && progress.warnings.is_empty();
        let code = match progress.state {
            ImportState::Aborted if self.was_interrupted => INTERRUPTED,
            ImportState::Aborted | ImportState::Failed if self.wants_abort => {
                if progress.warnings.is_empty() {
                    0
                } else {
                    INCOMPLETE
                }
            }
            ImportState::Ready if self.wants_cutover => 1,
            ImportState::Completed | ImportState::Checked | ImportState::Ready => {
                if is_complete {
                    0
                } else {
                    INCOMPLETE
                }
            }
            _ => 1,
        };
        let (mut value, mut text) = (json!(import), report::text(import));
        if progress.state == ImportState::Completed {
            match connection_string(self.api, import, false).await {
                Ok(url) => {
                    match roles::connection_strings(self.api, import, &url).await {
                        Ok(strings) => {
                            text = roles::text(&strings) + &text;
                            value["role_connection_strings"] = json!(strings);
                        }
                        Err(error) => say(&format!("could not list the imported roles: {error:#}")),
                    }
                    (text, value["connection_string"]) = (format!("{text}\n{url}"), url.into());
                }
                Err(error) => say(&format!("could not get the connection string: {error:#}")),
            }
        }
        if code == 1 {
            say(&text);
        }
        if code != 1 || self.json {
            print(self.json, &value, |_| text);
        }
        Ok(ExitCode::from(code))
    }
}

pub fn show_step(shown: &mut (String, Instant), step: &str, done_bytes: u64, total_bytes: u64) {
    if !step.is_empty() && (shown.0 != step || done_bytes > 0 && shown.1.elapsed() >= PROGRESS_INTERVAL) {
        say(&report::step(step, done_bytes, total_bytes));
        *shown = (step.to_owned(), Instant::now());
    }
}
