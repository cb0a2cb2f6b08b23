//! `ogel key`: API keys.

use std::{collections::HashMap, process::ExitCode};

use anyhow::bail;
use clap::Subcommand;
use jiff::Timestamp;
use ogel_api::v2::{CreateApiKey, KeyScope, Right};
use reqwest::Method;
use serde_json::json;

use super::{branch_policy::Expiration, key_passwords, print};
use crate::{
    errors::Code,
    layout::Layout,
    names::instead,
    platform::{Api, responses::ApiKey},
    received::{Received, parse},
};

/// Options of `ogel key`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: KeyVerb,
}

#[derive(Subcommand)]
enum KeyVerb {
    /// Create an API key and print it; the key cannot be displayed again
    Create {
        /// Name of the key
        name: String,
        /// Restrict the key to the requests that compute hosts or proxies send [default: a key for API clients]
        #[arg(long = "for", value_name = "WHOM")]
        scope: Option<Holder>,
        /// Permission level; each level includes the preceding ones
        #[arg(
            long = "permission",
            alias = "right",
            value_name = "LEVEL",
            default_value = "all",
            default_value_if("own_branches", "true", "branches"),
            conflicts_with = "scope"
        )]
        right: KeyRight,
        /// Projects that the key can access, by name or ID [default: all current and future projects]
        #[arg(long = "project", short, value_name = "PROJECT,…", value_delimiter = ',', conflicts_with = "scope")]
        projects: Vec<String>,
        /// Limit the key to the branches that it creates from the default branch; implies --permission branches
        #[arg(long, conflicts_with = "scope")]
        own_branches: bool,
        /// Create a key for the engineer on call, which sees sessions, activity and advice, and can cancel and
        /// terminate sessions. It cannot run SQL or read passwords
        #[arg(long, conflicts_with_all = ["scope", "right", "own_branches"])]
        on_call: bool,
        /// Also let the on-call key read the server log, which contains row data
        #[arg(long, requires = "on_call", conflicts_with_all = ["scope", "right", "own_branches"])]
        server_log: bool,
        /// Make the key expire after a duration (8h, 30d) or at a time (2027-12-31T00:00Z) [default: never]
        #[arg(long, value_name = "DURATION|TIME", value_parser = Expiration::parse, conflicts_with = "scope")]
        expires: Option<Expiration>,
    },
    /// List API keys with their IDs, permissions and last use
    #[command(visible_alias = "ls")]
    List,
    /// List the role passwords that an API key has read, and that are still valid
    Passwords {
        /// Name or ID of the key; only the ID if it is revoked
        key: String,
    },
    /// Revoke an API key, end its sessions, and list the role passwords that it has read
    Revoke {
        /// Name or ID of the key
        key: String,
        /// Also replace those passwords, which applications may be using. Accepts the ID of a revoked key too
        #[arg(long)]
        replace_passwords: bool,
    },
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Holder {
    Hosts,
    Proxies,
}

impl Holder {
    fn scope(self) -> KeyScope {
        match self {
            Self::Hosts => KeyScope::Hosts,
            Self::Proxies => KeyScope::Proxies,
        }
    }
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum KeyRight {
    /// Read everything except passwords, and run SQL on a temporary copy of a branch
    Read,
    /// Create branches and snapshots; reset and delete branches that are neither protected nor the default
    Branches,
    /// Read passwords, and change data, roles, computes and settings
    Write,
    /// Delete projects, delete permanently and set limits; a key for all projects can also manage keys and hosts, and
    /// read the audit log
    All,
}

impl KeyRight {
    fn right(self) -> Right {
        match self {
            Self::Read => Right::Read,
            Self::Branches => Right::Branches,
            Self::Write => Right::Write,
            Self::All => Right::All,
        }
    }
}

async fn create_key(api: &Api, mut wanted: CreateApiKey) -> anyhow::Result<Received<ApiKey>> {
    for named in wanted.projects.iter_mut().flatten() {
        *named = api.project(named).await?.typed.id;
    }
    let made: Received<ApiKey> = parse(api.ask(Method::POST, "/api_keys", Some(&json!(wanted))).await?)?;
    // An older control plane ignores the fields that it does not know.
    if made.right.is_none() && (wanted.right != Right::All || wanted.projects.is_some())
        || made.own_branches.is_none() && (wanted.own_branches || wanted.expires_at.is_some())
    {
        api.ask(Method::DELETE, &format!("/api_keys/{}", made.id), None).await?;
        bail!(
            "could not create the key: the control plane is too old to support limited keys; hint: update the \
             control plane and repeat the command"
        );
    }
    Ok(made)
}

/// What a key is limited to, for its line in the list.
fn limits(key: &ApiKey, project_names: &HashMap<String, String>) -> String {
    let right = match [key.own_branches, key.on_call, key.server_log].map(Option::unwrap_or_default) {
        _ if key.scope == Some(KeyScope::Hosts) => "for hosts".into(),
        _ if key.scope == Some(KeyScope::Proxies) => "for proxies".into(),
        [true, ..] => "own branches".into(),
        [_, true, true] => "on call with server log".into(),
        [_, true, false] => "on call".into(),
        _ => key.right.unwrap_or_default().to_string(),
    };
    match &key.projects {
        Some(ids) => {
            let names = Vec::from_iter(ids.iter().map(|id| project_names.get(id).unwrap_or(id).as_str()));
            format!("  ({right} in {})", names.join(", "))
        }
        None if right != "all" => format!("  ({right})"),
        None => String::new(),
    }
}

fn expiration(key: &ApiKey) -> String {
    let Some(at) = key.expires_at else { return String::new() };
    format!("  {} at {at:.0}", if at > Timestamp::now() { "expires" } else { "expired" })
}

/// The number of a key that is named, or called by its number.
fn key_id(keys: &[ApiKey], named: &str) -> anyhow::Result<String> {
    let mut found = keys.iter().filter(|key| key.name == named).map(|key| key.id.to_string());
    match (found.next(), found.next()) {
        (Some(id), None) => Ok(id),
        (Some(_), Some(_)) => {
            bail!("several keys are named {named:?}; hint: specify the ID that `ogel key list` shows")
        }
        // The control plane knows whether there is one.
        (None, _) if named.parse::<u64>().is_ok() => Ok(named.to_owned()),
        (None, _) => {
            let names = keys.iter().map(|key| key.name.as_str());
            bail!(Code::NotFound.error(format!("there is no key {named:?}{}", instead(named, names, "ogel key list"))))
        }
    }
}

async fn find_id(api: &Api, named: &str) -> anyhow::Result<String> {
    key_id(&parse::<Vec<ApiKey>>(api.get("/api_keys").await?)?, named)
}

/// Carries out `ogel key`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    match &args.verb {
        KeyVerb::Create { name, scope, right, projects, own_branches, on_call, server_log, expires } => {
            let wanted = CreateApiKey {
                key_name: name.clone(),
                scope: if *on_call { KeyScope::OnCall } else { scope.map_or(KeyScope::All, Holder::scope) },
                right: right.right(),
                projects: Some(projects.clone()).filter(|named| !named.is_empty()),
                expires_at: expires.and_then(|expiration| expiration.0),
                own_branches: *own_branches,
                server_log: *server_log,
            };
            let made = create_key(&api, wanted).await?;
            print(json, &made.raw, |_| made.key.clone().unwrap_or_default());
        }
        KeyVerb::List => {
            let keys: Received<Vec<ApiKey>> = parse(api.get("/api_keys").await?)?;
            let has_projects = !json && keys.iter().any(|key| key.projects.is_some());
            let projects = if has_projects { api.projects().await? } else { Vec::new() };
            let names = projects.iter().map(|project| (project.id.clone(), project.name.clone())).collect();
            let row = |key: &ApiKey| {
                let used = key.last_used_at.map_or("never used".into(), |at| format!("last used at {at:.0}"));
                format!("{:>4}  {}{}{}  {used}", key.id, key.name, limits(key, &names), expiration(key))
            };
            print(json, &keys.raw, |_| keys.iter().map(row).collect::<Vec<_>>().join("\n"));
        }
        KeyVerb::Passwords { key } => key_passwords::list(&api, &find_id(&api, key).await?, json).await?,
        KeyVerb::Revoke { key, replace_passwords } => {
            return key_passwords::revoke(&api, &find_id(&api, key).await?, *replace_passwords, json).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}
