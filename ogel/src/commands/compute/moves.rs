//! `ogel compute move`: moves a running primary to another host, with its file cache.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use ogel_api::compute_moves::{ComputeMove, ComputeMoveState, NewComputeMove};
use reqwest::{Method, StatusCode};
use tokio::time::sleep;

use crate::{
    commands::{print, say, text::size, to_the_end},
    platform::{Api, Refused},
    received::{Received, parse},
    target::Project,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A move continues while its control plane is briefly unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
const INTERRUPTED: u8 = 130;

pub async fn run(
    project: &Project,
    branch: Option<&str>,
    host: Option<String>,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let (api, reached) = (&project.api, project.reach(branch, false).await.map_err(with_key_hint)?);
    let path = format!("/ogel/v1/projects/{}/endpoints/{}/move", project.id, reached.endpoint);
    let request = serde_json::to_value(NewComputeMove { host })?;
    let moving = async {
        let begun: ComputeMove = match api.ask(Method::PUT, &path, Some(&request)).await {
            Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => {
                return Err(
                    error.context("could not start the move, which the control plane may be too old to support")
                );
            }
            response => parse(response.map_err(with_key_hint)?)?,
        };
        say(&format!("filling the cache on {}; the compute keeps running on {}", begun.to, begun.from));
        until_ended(api, &path).await
    };
    let ended = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            let after: ComputeMove = parse(api.ask(Method::DELETE, &path, None).await?)?;
            if after.state == ComputeMoveState::Canceled {
                say(&format!("the move was canceled; the compute stays on {}", after.from));
                return Ok(ExitCode::from(INTERRUPTED));
            }
            say("the compute is already restarting; waiting for the result (press Ctrl-C again to stop waiting)");
            let Some(ended) = to_the_end(until_ended(api, &path), false).await? else {
                return Ok(ExitCode::from(INTERRUPTED));
            };
            ended
        }
        ended = moving => ended?,
    };
    ended.warning.iter().for_each(|warning| say(&format!("warning: {warning}")));
    if ended.state != ComputeMoveState::Done {
        let reason = ended.error.as_deref().unwrap_or("another request canceled the move");
        bail!("could not move the compute of {} to {}: {reason}", reached.branch, ended.to);
    }
    print(json, &serde_json::to_value(&ended)?, |_| {
        let cached = ended.cached_bytes.map(|bytes| {
            format!(", with {} in its caches ({} before the move)", size(bytes), size(ended.source_bytes))
        });
        format!("the compute of {} runs on {}{}", reached.branch, ended.to, cached.unwrap_or_default())
    });
    Ok(ExitCode::SUCCESS)
}

fn with_key_hint(error: anyhow::Error) -> anyhow::Error {
    Refused::with_hint(error, StatusCode::FORBIDDEN, "use an unrestricted key")
}

async fn until_ended(api: &Api, path: &str) -> anyhow::Result<Received<ComputeMove>> {
    let (mut reported_at, mut heard_at) = (Instant::now(), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let current: Received<ComputeMove> = match api.get(path).await {
            Ok(response) => parse(response)?,
            Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => {
                bail!(
                    "the move has ended because the control plane was restarted or the branch was deleted; hint: repeat the command"
                );
            }
            Err(error) if heard_at.elapsed() > UNREACHABLE_TIMEOUT => {
                return Err(error).context("could not determine the result of the move");
            }
            Err(_retried) => continue,
        };
        heard_at = Instant::now();
        if !current.is_running() {
            return Ok(current);
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            reported_at = heard_at;
            say(&match current.state {
                ComputeMoveState::Switching => "restarting the compute".into(),
                _ => format!("pass {}: {} of {}", current.pass, size(current.pass_bytes), size(current.source_bytes)),
            });
        }
    }
}
