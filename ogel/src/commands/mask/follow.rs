//! Starts a refresh, and follows it to its end.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use ogel_import_api::masking::{Masking, RefreshMasking, RefreshState};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::report;
use crate::{
    commands::{import::follow::show_step, print, say},
    errors::Code,
    platform::{Api, Refused, responses::MaskingResponse},
    received::{Received, parse},
};

pub const NEEDS_ATTENTION: u8 = 3;
const INTERRUPTED: u8 = 130;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

pub fn path(project: &str, action: &str) -> String {
    format!("/ogel/v1/projects/{project}/masking{action}")
}

/// A masked project.
pub struct Masked {
    pub api: Api,
    pub id: String,
    pub name: String,
}

impl Masked {
    pub async fn status(&self) -> anyhow::Result<Received<Masking>> {
        let status: MaskingResponse = parse(self.api.get(&path(&self.id, "")).await?)?;
        let plain =
            format!("project {} is not masked; hint: name a project that `ogel mask create` created", self.name);
        status.masking.context(Code::NotFound.error(plain))
    }

    pub async fn send(&self, method: Method, action: &str, body: &Value) -> anyhow::Result<Received<Masking>> {
        parse(self.api.ask(method, &path(&self.id, action), Some(body)).await?)
    }

    /// A refresh that is already running may have missed the latest changes, so this waits for it and starts another.
    pub async fn start(&self, wanted: &RefreshMasking) -> anyhow::Result<Received<Masking>> {
        loop {
            match self.send(Method::POST, "/refresh", &json!(wanted)).await {
                Err(error) if Refused::is(&error, StatusCode::CONFLICT) => sleep(POLL_INTERVAL).await,
                started => return started,
            }
            let masking = self.status().await?;
            if masking.refresh.state == RefreshState::Running {
                say("waiting for the refresh that is already running");
                self.wait(masking).await?;
            }
        }
    }

    pub async fn wait(&self, mut masking: Received<Masking>) -> anyhow::Result<Received<Masking>> {
        let (mut shown, mut heard_at) = ((String::new(), Instant::now()), Instant::now());
        while masking.refresh.state == RefreshState::Running {
            match masking.refresh.details.as_ref().map(|details| &details.progress) {
                Some(progress) => show_step(&mut shown, &progress.step, progress.done_bytes, progress.total_bytes),
                None => show_step(&mut shown, "refreshing", 0, 0),
            }
            sleep(POLL_INTERVAL).await;
            match self.status().await {
                Ok(newer) => (masking, heard_at) = (newer, Instant::now()),
                Err(error) if heard_at.elapsed() > OUTAGE_TIMEOUT || Refused::is(&error, StatusCode::NOT_FOUND) => {
                    return Err(error.context("could not learn the result of the refresh"));
                }
                Err(_the_control_plane_may_be_restarting) => {}
            }
        }
        Ok(masking)
    }

    pub async fn follow(&self, started: Received<Masking>, json: bool) -> anyhow::Result<ExitCode> {
        let masking = tokio::select! {
            ended = self.wait(started) => ended?,
            _ = tokio::signal::ctrl_c() => {
                say(&format!("the refresh continues; hint: run `ogel mask status {0}` or `ogel mask cancel {0}`", self.id));
                return Ok(INTERRUPTED.into());
            }
        };
        if masking.refresh.state == RefreshState::Failed {
            print(json, &json!(masking), |_| report::findings(&masking) + &report::age(&masking));
            bail!("could not refresh {}: {}", self.name, report::error(&masking));
        }
        print(json, &json!(masking), |_| report::status(&masking));
        Ok(if masking.refresh.is_incomplete { NEEDS_ATTENTION.into() } else { ExitCode::SUCCESS })
    }
}
