//! `ogel encryption …`, and the lines of `ogel status` about encryption.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, ensure};
use ogel_api::{client::http::Http, storage::pageserver::EncryptionProgress};
use ogel_ids::TenantId;
use ogel_object_store::encryption::NEVER_ENCRYPTED;
use ogel_process::node::give;
use ogel_service::auth::TokenSource;
use serde_json::{Value, json};

use super::{ask_to_the_end, check, confirm, print, say, store};
use crate::{
    client::Client,
    cluster::Cluster,
    encryption::{self, Saved},
    errors::Code,
    layout::Layout,
    platform::Api,
    protocol::{Request, answers::Restarted},
    tools,
};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of `ogel encryption`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Show the keys, and what is not encrypted; exits with status 1 unless all objects are encrypted (default)
    Status,
    /// Apply OGEL_KEY, OGEL_OLD_KEY and OGEL_ENCRYPTION to the running cluster; computes keep their connections
    Enable,
    /// Confirm that you keep a copy of the operator key elsewhere
    Confirm,
    /// Wait until all older objects are encrypted
    Wait,
    /// Create new project keys, which apply to new objects
    Rotate {
        /// Names or tenant IDs of the projects [default: all projects, and the cluster's catalog]
        #[arg(value_name = "PROJECT")]
        projects: Vec<String>,
        /// Also rewrite the projects' existing objects, and wait for that
        #[arg(long)]
        now: bool,
    },
    /// Wrap all keys with OGEL_KEY, after the previous operator key has been moved to OGEL_OLD_KEY, or after a key
    /// rotation in the KMS of a command
    Rewrap {
        /// Also delete the copies that other operator keys wrap; first run `ogel backup test`
        #[arg(long)]
        remove_old: bool,
    },
    /// Delete the keys of a permanently deleted project from both stores, which makes its backups unreadable
    Erase {
        /// Tenant ID of the project, as `ogel encryption status` lists it
        tenant: TenantId,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let cluster = Cluster::load_existing(layout)?;
    let verb = args.verb.as_ref().unwrap_or(&Verb::Status);
    ensure!(
        cluster.follows.is_none() || matches!(verb, Verb::Status | Verb::Confirm),
        "a follower takes its keys from the backups; hint: run the command on the original cluster, or pass another \
         operator key with `ogel restart`"
    );
    let mut command = tools::tool_with_repository(layout, &cluster, &["encryption"])?;
    command.args(json.then_some("--json"));
    match verb {
        Verb::Enable => return enable(layout, &cluster, json).await,
        Verb::Confirm => return confirm_copy(layout, json),
        Verb::Status => command.arg("status"),
        Verb::Wait => {
            Client::connect_running(layout).await?;
            command.arg("wait")
        }
        Verb::Rotate { projects, now } => {
            if *now {
                Client::connect_running(layout).await?;
            }
            command.arg("rotate").args(now.then_some("--now")).args(tenants(layout, &cluster, projects).await?)
        }
        Verb::Rewrap { remove_old } => {
            let is_applied =
                encryption::plan(layout, &cluster).await?.fingerprints == Saved::load(layout)?.fingerprints;
            ensure!(
                is_applied,
                "the cluster uses other keys than this shell; hint: run `ogel encryption enable` first"
            );
            command.arg("rewrap").args(remove_old.then_some("--remove-old"))
        }
        Verb::Erase { tenant, yes } => {
            confirm::for_good(&format!("the keys to all backups of tenant {tenant}"), "erase", *yes)?;
            command.args(["erase", "--yes", &tenant.to_string()])
        }
    };
    give(&mut command, &encryption::of_shell(layout)?.variables());
    check::exit_code_of(command).await
}

async fn tenants(layout: &Layout, cluster: &Cluster, projects: &[String]) -> anyhow::Result<Vec<String>> {
    let names = if projects.is_empty() { Vec::new() } else { store::names(layout, cluster).await };
    let find = |project: &String| {
        let named = names.iter().find(|name| name.project == *project).map(|name| name.tenant);
        let tenant = named.or_else(|| project.parse().ok()).map(|tenant| tenant.to_string());
        tenant.with_context(|| {
            Code::NotFound
                .error(format!("there is no project named {project:?}; hint: specify a name from `ogel project list`"))
        })
    };
    projects.iter().map(find).collect()
}

async fn enable(layout: &Layout, cluster: &Cluster, json: bool) -> anyhow::Result<ExitCode> {
    let mut client = Client::connect_running(layout).await?;
    let saved = encryption::plan(layout, cluster).await?;
    let fingerprint = saved.fingerprints.first().context(
        "OGEL_KEY is not set; hint: write the output of `openssl rand -base64 32` to a file, and export \
         OGEL_KEY=file:PATH",
    )?;
    ensure!(
        saved.is_self_contained(),
        "a key in base64 is read only at startup; hint: use file:PATH instead, or run `ogel restart` in this shell"
    );
    saved.save(layout)?;
    let Some(done) = ask_to_the_end::<Restarted>(&mut client, &Request::ApplyKeys, true).await? else {
        say("the services continue to restart");
        return Ok(ExitCode::from(130));
    };
    saved.warn_unless_confirmed();
    print(json, &json!({ "fingerprint": fingerprint, "restarted": done.restarted }), |_| {
        format!(
            "the services use the operator key {fingerprint}, and encrypt older objects in the background; `ogel \
             encryption wait` waits for that"
        )
    });
    Ok(ExitCode::SUCCESS)
}

fn confirm_copy(layout: &Layout, json: bool) -> anyhow::Result<ExitCode> {
    let mut saved = Saved::load(layout)?;
    let fingerprint = saved.fingerprints.first().cloned();
    let fingerprint = fingerprint.context("the cluster is not encrypted; hint: run `ogel encryption enable`")?;
    saved.confirm();
    saved.save(layout)?;
    print(json, &json!({ "confirmed": fingerprint }), |_| {
        format!("recorded that you keep a copy of the key {fingerprint}")
    });
    Ok(ExitCode::SUCCESS)
}

/// The field `encryption` of `ogel status --json`, and the same as lines of text.
pub async fn summary(layout: &Layout, cluster: &Cluster) -> (Value, String) {
    let saved = Saved::load(layout).unwrap_or_default();
    let Some(fingerprint) = saved.fingerprints.first() else { return (json!({ "is_enabled": false }), String::new()) };
    let ask = async {
        let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File))?;
        let address = format!("127.0.0.1:{}", cluster.pageserver.http_port);
        anyhow::Ok(http.within(STATUS_TIMEOUT).get::<EncryptionProgress>(&address, "/v1/encryption").await?)
    };
    let progress = ask.await.ok().filter(|_| cluster.follows.is_none());
    let state = match &progress {
        None => "`ogel encryption status` shows what is not encrypted yet".to_owned(),
        Some(progress) if !progress.is_enabled => format!("{progress}: run `ogel encryption enable`"),
        Some(progress) => progress.to_string(),
    };
    let value = json!({
        "is_enabled": true, "fingerprint": fingerprint, "is_key_copy_confirmed": saved.is_confirmed(),
        "progress": progress, "never_encrypted": NEVER_ENCRYPTED,
    });
    let backups = if cluster.environment().second_remote().is_some() {
        "; for older backups, see `ogel encryption status`"
    } else {
        ""
    };
    (value, format!("encryption: operator key {fingerprint}; {state}{backups}\nnever encrypted: {NEVER_ENCRYPTED}\n"))
}

/// Like [`summary`], for a cluster that is reached through its API. The value is null if the state is unknown, as with
/// a restricted API key.
pub async fn remote_summary(api: &Api) -> (Value, String) {
    let answer = tokio::time::timeout(STATUS_TIMEOUT, api.get("/ogel/v1/encryption")).await;
    match answer.ok().and_then(|answer| serde_json::from_value::<EncryptionProgress>(answer.ok()?).ok()) {
        None => (Value::Null, String::new()),
        Some(progress) if !progress.is_enabled => (json!({ "is_enabled": false }), String::new()),
        Some(progress) => (
            json!({ "is_enabled": true, "progress": progress, "never_encrypted": NEVER_ENCRYPTED }),
            format!(
                "encryption: {progress}; for older backups, see `pageserver encryption status`\nnever encrypted: \
                 {NEVER_ENCRYPTED}\n"
            ),
        ),
    }
}
