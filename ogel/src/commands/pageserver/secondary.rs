//! `ogel pageserver secondary`: shows a project's secondary pageserver, or turns it on or off.

use std::process::ExitCode;

use anyhow::bail;
use ogel_api::pageservers::{Secondary, SecondaryState, Served};
use reqwest::{Method, StatusCode};

use super::{INTERRUPTED, Waiting, follow};
use crate::{
    commands::{
        print, say,
        text::{columns, size},
    },
    platform::{Api, Refused},
    received::{Received, parse},
};

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    On,
    Off,
}

pub(super) async fn run(
    api: &Api,
    named: &str,
    switch: Option<Switch>,
    waiting: &Waiting,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let project = api.project(named).await?;
    let (name, root) = (&project.name, format!("/ogel/v1/projects/{}", project.id));
    let (state_path, option_path) = (format!("{root}/pageserver"), format!("{root}/secondary"));
    let response = match switch {
        None if waiting.no_wait => bail!("--no-wait requires `on` or `off`"),
        None => api.get(&state_path).await,
        Some(Switch::On) => api.ask(Method::PUT, &option_path, None).await,
        Some(Switch::Off) => api.ask(Method::DELETE, &option_path, None).await,
    };
    let mut served: Received<Served> = match response {
        Err(error) if switch.is_some() && Refused::is(&error, StatusCode::NOT_FOUND) => {
            return Err(error.context("could not change the option, which the control plane may be too old to support"));
        }
        response => parse(response?)?,
    };
    if switch == Some(Switch::On) && !waiting.no_wait {
        let Some(ended) = until_not_warming(api, &state_path).await? else { return Ok(ExitCode::from(INTERRUPTED)) };
        match &ended.secondary {
            None => bail!("another request has turned off the secondary of {name}"),
            Some(Secondary { trouble: Some(trouble), .. }) => bail!("the option is on for {name}, but {trouble}"),
            Some(_) => served = ended,
        }
    }
    print(json, &serde_json::to_value(&served)?, |_| match &served.secondary {
        Some(secondary) => report(std::slice::from_ref(secondary)),
        None => format!("{name} has no secondary pageserver"),
    });
    Ok(ExitCode::SUCCESS)
}

async fn until_not_warming(api: &Api, path: &str) -> anyhow::Result<Option<Received<Served>>> {
    let mut last_line = String::new();
    let end = |served: Received<Served>| match &served.secondary {
        Some(Secondary { state: SecondaryState::Warming, pageserver: Some(number), missing_bytes, .. }) => {
            let line = format!("pageserver {number} is downloading layers, {} remaining", size(*missing_bytes));
            if *missing_bytes > 0 && line != last_line {
                say(&line);
                last_line = line;
            }
            None
        }
        _ => Some(served),
    };
    follow(api, path, end).await
}

pub fn table<'a>(all: impl IntoIterator<Item = &'a Secondary>) -> String {
    let row = |one: &Secondary| {
        [
            one.project.escape_debug().to_string(),
            one.pageserver.map_or("-".into(), |number| number.to_string()),
            one.state.to_string(),
            one.lag_s.map_or("-".into(), |lag_s| format!("{lag_s} s")),
            size(one.present_bytes),
            size(one.missing_bytes),
        ]
    };
    columns(["project", "secondary", "state", ">lag", ">on disk", ">missing"], all.into_iter().map(row))
}

/// The table and the problems; empty without a secondary.
pub fn report(all: &[Secondary]) -> String {
    let trouble = |one: &Secondary| Some(format!("\n{}: {}", one.project.escape_debug(), one.trouble.as_ref()?));
    if all.is_empty() { String::new() } else { table(all) + &all.iter().filter_map(trouble).collect::<String>() }
}
