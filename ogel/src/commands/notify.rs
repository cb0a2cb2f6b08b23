//! `ogel notify`: the destinations of notifications.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, bail, ensure};
use clap::{Subcommand, builder::PossibleValuesParser};
use ogel_api::notifications::{
    AddedDestination, Destination, DestinationTest, Destinations, NewDestination, SmtpSettings,
};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{print, say, text::columns};
use crate::{
    errors::Code,
    layout::Layout,
    platform::{Api, Refused},
    received::{Received, parse},
};

const PATH: &str = "/ogel/v1/notifications/destinations";
const URL_VARIABLE: &str = "OGEL_NOTIFY_URL";
const PASSWORD_VARIABLE: &str = "OGEL_SMTP_PASSWORD";

/// Options of `ogel notify`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
    /// Add or select the destinations of this project only, by name or ID [default: the whole cluster]
    #[arg(long, short, global = true)]
    project: Option<String>,
}

#[derive(Subcommand)]
enum Verb {
    /// Add a destination; for a webhook, print its signing secret, which cannot be displayed again
    Add(Box<AddArgs>),
    /// List the destinations with the outcome of their last delivery; URLs are never displayed
    #[command(visible_alias = "ls")]
    List,
    /// Remove a destination
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// Name or ID of the destination
        destination: String,
    },
    /// Send a test message; exits with status 1 if a destination does not accept it
    Test {
        /// Name or ID of the destination [default: all]
        destination: Option<String>,
    },
    /// Enable the destinations after a restore or a takeover
    Enable {
        /// Name or ID of the destination [default: all]
        destination: Option<String>,
    },
}

#[derive(clap::Args)]
struct AddArgs {
    /// https://… or mailto:ADDRESS,…. Other users can see arguments, so pass a secret URL with --url-file or in
    /// OGEL_NOTIFY_URL
    url: Option<String>,
    /// File that contains the URL
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    url_file: Option<PathBuf>,
    /// What the destination receives [default: email for mailto:, slack for hooks.slack.com, otherwise webhook]
    #[arg(long = "type", value_name = "TYPE")]
    #[arg(value_parser = PossibleValuesParser::new(["webhook", "slack", "email", "heartbeat"]))]
    kind: Option<String>,
    /// Name of the destination, which each message contains [default: the type]
    #[arg(long)]
    name: Option<String>,
    /// Omit warnings
    #[arg(long)]
    failures_only: bool,
    /// SMTP server for e-mail
    #[arg(long, value_name = "HOST:PORT", requires = "from")]
    smtp: Option<String>,
    /// Sender of e-mail
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    from: Option<String>,
    /// Encryption of the SMTP connection [default: implicit on port 465, otherwise starttls]
    #[arg(long, value_name = "MODE", requires = "smtp")]
    #[arg(value_parser = PossibleValuesParser::new(["starttls", "implicit", "off"]))]
    smtp_tls: Option<String>,
    /// User name on the SMTP server
    #[arg(long, value_name = "USER", requires = "smtp")]
    smtp_user: Option<String>,
    /// File that contains the user's password [default: the variable OGEL_SMTP_PASSWORD]
    #[arg(long, value_name = "FILE", requires = "smtp_user")]
    smtp_password_file: Option<PathBuf>,
}

/// The error omits the file's name, in case the secret itself was given.
fn read_secret(file: Option<&Path>, option: &str, variable: &str) -> anyhow::Result<Option<String>> {
    let Some(file) = file else { return Ok(env::var(variable).ok()) };
    let text = fs::read_to_string(file).with_context(|| format!("could not read the file of {option}"))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
}

impl AddArgs {
    fn smtp(&self) -> anyhow::Result<Option<SmtpSettings>> {
        let Some((server, from)) = self.smtp.clone().zip(self.from.clone()) else { return Ok(None) };
        let password = match self.smtp_user {
            Some(_) => read_secret(self.smtp_password_file.as_deref(), "--smtp-password-file", PASSWORD_VARIABLE)?,
            None => None,
        };
        let (tls, user) = (serde_json::from_value(json!(self.smtp_tls))?, self.smtp_user.clone());
        Ok(Some(SmtpSettings { server, from, tls, user, password }))
    }

    fn request(&self, project: Option<String>) -> anyhow::Result<NewDestination> {
        let url = match &self.url {
            Some(url) => Some(url.clone()),
            None => read_secret(self.url_file.as_deref(), "--url-file", URL_VARIABLE)?,
        };
        Ok(NewDestination {
            url: url.with_context(|| format!("no URL was given; hint: specify --url-file, or set {URL_VARIABLE}"))?,
            kind: serde_json::from_value(json!(self.kind))?,
            name: self.name.clone(),
            project,
            failures_only: self.failures_only,
            smtp: self.smtp()?,
        })
    }
}

/// The destinations of the project, or all.
async fn list(api: &Api, project: Option<&str>) -> anyhow::Result<Vec<Received<Destination>>> {
    let outdated = |error| Refused::with_hint(error, StatusCode::NOT_FOUND, "update the cluster");
    let mut response: Received<Destinations> = parse(api.get(PATH).await.map_err(outdated)?)?;
    let all: Vec<Received<Destination>> = parse(response.raw["destinations"].take())?;
    Ok(all.into_iter().filter(|one| project.is_none() || one.project.as_deref() == project).collect())
}

/// The IDs of the named destination, or of all. An error omits the name, in case it is the URL.
fn select(all: &[Received<Destination>], named: Option<&str>) -> anyhow::Result<Vec<i64>> {
    let is_named =
        |one: &&Received<Destination>| named.is_none_or(|name| one.name == name || one.id.to_string() == name);
    let found = Vec::from_iter(all.iter().filter(is_named).map(|one| one.id));
    if found.is_empty() {
        bail!(Code::NotFound.error("no destination matches; hint: see `ogel notify list`".to_owned()));
    }
    ensure!(
        named.is_none() || found.len() == 1,
        "several destinations have this name; hint: specify the ID that `ogel notify list` shows"
    );
    Ok(found)
}

fn row(one: &Destination) -> [String; 6] {
    let state = match (&one.error, one.delivered_at) {
        _ if !one.enabled => "disabled".to_owned(),
        _ if one.project.is_some() && one.project_name.is_none() => "paused while the project is deleted".to_owned(),
        (Some(error), _) => format!("failing: {error}"),
        (None, Some(at)) => format!("delivered at {at:.0}"),
        (None, None) => "enabled".to_owned(),
    };
    let project = one.project_name.as_ref().or(one.project.as_ref()).map_or("(all)", String::as_str);
    let findings = if one.failures_only { "failures" } else { "all" };
    [one.id.to_string().as_str(), &one.name, one.kind.name(), project, findings, &state]
        .map(|text| text.replace(char::is_control, " "))
}

async fn add(api: &Api, wanted: NewDestination, json: bool) -> anyhow::Result<()> {
    let added: Received<AddedDestination> = parse(api.ask(Method::POST, PATH, Some(&json!(wanted))).await?)?;
    let Destination { id, kind, .. } = &added.destination;
    print(json, &added.raw, |_| {
        let secret = added.signing_secret.iter().map(|secret| format!("\nsigning secret (shown only once): {secret}"));
        format!("added {} destination {id}; test it with `ogel notify test {id}`", kind.name())
            + &String::from_iter(secret)
    });
    Ok(())
}

async fn test(api: &Api, ids: Vec<i64>, json: bool) -> anyhow::Result<ExitCode> {
    let mut tests: Vec<Received<DestinationTest>> = Vec::new();
    for id in ids {
        tests.push(parse(api.ask(Method::POST, &format!("{PATH}/{id}/test"), None).await?)?);
    }
    let line = |test: &Received<DestinationTest>| match &test.error {
        None => format!("destination {}: delivered", test.id),
        Some(error) => format!("destination {}: not delivered: {error}", test.id),
    };
    print(json, &json!({ "tests": tests }), |_| Vec::from_iter(tests.iter().map(line)).join("\n"));
    Ok(if tests.iter().all(|test| test.delivered) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A destination that cannot be enabled does not prevent the others from being enabled.
async fn enable(api: &Api, ids: Vec<i64>, json: bool) -> anyhow::Result<()> {
    let mut results = Vec::new();
    for id in &ids {
        results.push(api.ask(Method::POST, &format!("{PATH}/{id}/enable"), None).await);
    }
    let enabled = results.into_iter().collect::<anyhow::Result<Vec<Value>>>()?;
    let lines = Vec::from_iter(ids.iter().map(|id| format!("enabled destination {id}")));
    print(json, &json!({ "destinations": enabled }), |_| lines.join("\n"));
    Ok(())
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    let project = match &args.project {
        Some(named) => Some(api.project(named).await?.typed.id),
        None => None,
    };
    let all = list(&api, project.as_deref()).await?;
    match &args.verb {
        Verb::Add(options) => add(&api, options.request(project)?, json).await?,
        Verb::List if all.is_empty() && !json => say("there are no destinations; hint: see `ogel notify add --help`"),
        Verb::List => print(json, &json!({ "destinations": all }), |_| {
            columns([">ID", "NAME", "TYPE", "PROJECT", "FINDINGS", "STATE"], all.iter().map(|one| row(one)))
        }),
        Verb::Remove { destination } => {
            for id in select(&all, Some(destination))? {
                let removed = api.ask(Method::DELETE, &format!("{PATH}/{id}"), None).await?;
                print(json, &removed, |_| format!("removed destination {id}"));
            }
        }
        Verb::Test { destination } => return test(&api, select(&all, destination.as_deref())?, json).await,
        Verb::Enable { destination } => enable(&api, select(&all, destination.as_deref())?, json).await?,
    }
    Ok(ExitCode::SUCCESS)
}
