//! `pageserver encryption …`. The commands work on the object stores alone; pageservers notice what they change.

mod rewrap;
mod status;

use std::{
    io::{self, Write},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use ogel_ids::TenantId;
use ogel_object_store::{
    ObjectStore, RemoteArgs, SecondArgs,
    encryption::{KEY_LIST_LIFETIME, Scope},
    item::Item,
};
use ogel_util::size;
use pageserver::remote::encryption::{Survey, tenants};
use serde_json::json;

use super::{Retention, answer, open_configured, open_first, verify::REPLACEMENTS};

const HOW_TO_ENABLE: &str =
    "hint: set OGEL_KEY, and restart the services or, in a local cluster, run `ogel encryption enable`";
/// The least time between two surveys of a command that waits.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A command stops waiting after this time without progress. A replaced layer can stay for ten minutes.
const PATIENCE: Duration = Duration::from_secs(20 * 60);
/// After this time without progress, the pageservers are asked to survey the store again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub struct EncryptionArgs {
    #[command(flatten)]
    remote: RemoteArgs,
    #[command(flatten)]
    second: SecondArgs,
    #[command(flatten)]
    retention: Retention,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the keys, and what is not encrypted; exits with status 1 if objects remain to be encrypted, or if there
    /// is a problem with the keys
    Status,
    /// Wait until the pageservers have encrypted all older objects
    Wait,
    /// Create new keys, which apply to new objects
    Rotate {
        /// Tenant IDs of the projects [default: all projects, and the cluster's catalog]
        #[arg(value_name = "TENANT")]
        tenants: Vec<TenantId>,
        /// Also rewrite the projects' existing objects, and wait for that
        #[arg(long)]
        now: bool,
    },
    /// Wrap all keys with OGEL_KEY, after the previous operator key has been moved to OGEL_OLD_KEY, or after a key
    /// rotation in the KMS of a command
    Rewrap {
        /// Also delete the copies that other operator keys wrap; first run a restore test with OGEL_KEY alone
        #[arg(long)]
        remove_old: bool,
    },
    /// Delete the keys of a permanently deleted project from both stores, which makes its backups unreadable
    Erase {
        /// Tenant ID of the project, as `status` lists it
        tenant: TenantId,
        /// Confirm the erasure, which cannot be undone
        #[arg(long)]
        yes: bool,
    },
}

fn exit_code(is_complete: bool) -> ExitCode {
    if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl EncryptionArgs {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let store = &open_first(&self.remote)?;
            ensure!(store.identity().await?.is_some(), "{} is not the object store of a cluster", store.url());
            match &self.command {
                Command::Status => {
                    let report = status::report(store, self.repository(), self.retention.keep_days).await?;
                    answer(self.json, &serde_json::to_value(&report)?, &report.text())?;
                    Ok(exit_code(report.is_complete))
                }
                Command::Wait => {
                    require_encryption(store).await?;
                    store.announce_key_change().await?;
                    wait(store, &tenants(store).await?).await?;
                    answer(self.json, &json!({ "pending_objects": 0 }), "all layers and archived WAL are encrypted")?;
                    Ok(ExitCode::SUCCESS)
                }
                Command::Rotate { tenants, now } => self.rotate(store, tenants, *now).await,
                Command::Rewrap { remove_old } => self.rewrap(store, *remove_old).await,
                Command::Erase { tenant, yes } => self.erase(store, *tenant, *yes).await,
            }
        })
    }

    fn repository(&self) -> Option<anyhow::Result<ObjectStore>> {
        open_configured(&self.second)
    }

    async fn rotate(&self, store: &ObjectStore, named: &[TenantId], now: bool) -> anyhow::Result<ExitCode> {
        require_encryption(store).await?;
        store.check_operator_key().await?;
        let mut chosen = Vec::new();
        for tenant in if named.is_empty() { tenants(store).await? } else { named.to_vec() } {
            let exists = Survey::of(store, tenant).await?.has_timelines;
            ensure!(exists || named.is_empty(), "tenant {tenant} has no data in {}; nothing was changed", store.url());
            chosen.extend(exists.then_some(tenant));
        }
        for scope in chosen.iter().copied().map(Scope::Tenant).chain([Scope::Cluster]) {
            store.verify_keys(&store.key_names(scope).await?).await.with_context(|| {
                format!(
                    "nothing was changed, because OGEL_KEY alone does not unwrap all keys of {scope} (if you are \
                     replacing the operator key, run `rewrap` first)"
                )
            })?;
        }
        let mut rotated = Vec::new();
        for tenant in &chosen {
            rotated
                .push(json!({ "tenant": tenant, "key_number": store.rotate_key(Scope::Tenant(*tenant), now).await? }));
        }
        let cluster = if named.is_empty() { Some(store.rotate_key(Scope::Cluster, false).await?) } else { None };
        if now {
            // Afterwards no safekeeper begins an upload with the previous key.
            tokio::time::sleep(KEY_LIST_LIFETIME).await;
        }
        store.announce_key_change().await?;
        if now {
            wait(store, &chosen).await?;
        }
        let scope = if now { "all their objects now use it" } else { "it applies to new objects within a minute" };
        let text = format!("projects with a new key: {}; {scope}", chosen.len());
        answer(self.json, &json!({ "rotated": rotated, "cluster_key_number": cluster }), &text)?;
        Ok(ExitCode::SUCCESS)
    }

    async fn rewrap(&self, store: &ObjectStore, removes_old: bool) -> anyhow::Result<ExitCode> {
        require_encryption(store).await?;
        let report = rewrap::rewrap(store, self.repository(), removes_old).await?;
        answer(self.json, &serde_json::to_value(&report)?, &report.text())?;
        Ok(ExitCode::SUCCESS)
    }

    async fn erase(&self, store: &ObjectStore, tenant: TenantId, is_confirmed: bool) -> anyhow::Result<ExitCode> {
        let repository = self.repository().transpose()?;
        let directory = Scope::Tenant(tenant).directory();
        let list = async || {
            let mut found = vec![(store, store.list_all(&directory).await?)];
            if let Some(repository) = &repository {
                let replacements = repository.list_all(&format!("{REPLACEMENTS}/{directory}")).await?;
                found.push((repository, [repository.list_all(&directory).await?, replacements].concat()));
            }
            anyhow::Ok(found)
        };
        ensure!(
            !Survey::of(store, tenant).await?.has_timelines,
            "tenant {tenant} still has data; nothing was erased: delete its project permanently first"
        );
        let found = list().await?;
        let count: usize = found.iter().map(|(_, objects)| objects.len()).sum();
        ensure!(count > 0, "tenant {tenant} has no keys: it was never encrypted, or has been erased already");
        ensure!(is_confirmed, "erasure makes all backups of tenant {tenant} unreadable for good: confirm with --yes");
        store.mark_erased(tenant).await?;
        let mut failures = Vec::new();
        // The primary store first, so that no backup copies the keys again.
        for (place, objects) in found {
            failures.extend(place.delete_all(objects.into_iter().map(|object| object.key)).await.err());
        }
        store.announce_key_change().await?;
        let left = list().await?;
        let left: Vec<String> = left
            .iter()
            .flat_map(|(place, objects)| objects.iter().map(|one| format!("{}/{}", place.url(), one.key)))
            .collect();
        let mut lines = vec![format!("deleted {} of {count} key objects", count.saturating_sub(left.len()))];
        lines.extend(failures.iter().map(ToString::to_string));
        lines.extend(left.iter().map(|name| format!("not erased: {name}")));
        lines.push("backups taken before the project was encrypted stay readable until they are pruned".into());
        if !left.is_empty() {
            lines.push("repeat the command with credentials that can delete, after any bucket lock has ended".into());
        } else if repository.is_none() {
            lines.push(
                "no backup repository is configured; if one exists, repeat the command with OGEL_SECOND_REMOTE".into(),
            );
        }
        answer(
            self.json,
            &json!({ "tenant": tenant, "erased": left.is_empty(), "remaining": left }),
            &lines.join("\n"),
        )?;
        Ok(exit_code(left.is_empty()))
    }
}

async fn require_encryption(store: &ObjectStore) -> anyhow::Result<()> {
    let has_keys = !store.key_names(Scope::Cluster).await?.is_empty();
    ensure!(has_keys, "{} is not encrypted; {HOW_TO_ENABLE}", store.url());
    Ok(())
}

/// Returns when none of these tenants has outdated objects. The pageservers do the work, so Ctrl-C does not stop it.
/// They skip a tenant that lacks a key, which is an error once the others are done.
async fn wait(store: &ObjectStore, tenants: &[TenantId]) -> anyhow::Result<()> {
    let (mut pending, mut least, mut progressed_at, mut reminded_at) =
        (tenants.to_vec(), usize::MAX, Instant::now(), Instant::now());
    let mut key_problem = None;
    loop {
        let (began, mut outdated) = (Instant::now(), Vec::new());
        for tenant in std::mem::take(&mut pending) {
            let Survey { outdated: found, missing_keys, has_timelines, .. } = Survey::of(store, tenant).await?;
            if let Some(problem) = Survey::key_problem(&missing_keys, tenant).filter(|_| has_timelines) {
                key_problem = Some(anyhow::anyhow!("tenant {tenant}: {problem}"));
                continue;
            }
            pending.extend((!found.is_empty()).then_some(tenant));
            outdated.extend(found);
        }
        let Some(first) = outdated.first() else { return key_problem.map_or(Ok(()), Err) };
        if outdated.len() < least {
            (least, progressed_at, reminded_at) = (outdated.len(), Instant::now(), Instant::now());
            let has_only_layers = outdated.iter().all(|one| Item::of(&one.object.key) == Some(Item::Layer));
            let note =
                if has_only_layers { " (recent layers are deleted up to ten minutes after their rewrite)" } else { "" };
            let size = size(outdated.iter().map(|one| one.object.size_bytes).sum());
            let _may_be_closed =
                writeln!(io::stderr(), "waiting for the pageservers to rewrite {least} objects, {size}{note}");
        }
        ensure!(
            progressed_at.elapsed() < PATIENCE,
            "no pageserver rewrites the remaining {least} objects, such as {}: check that all of them run with OGEL_KEY, \
             and read their logs",
            first.object.key
        );
        if reminded_at.elapsed() > REMINDER_INTERVAL {
            store.announce_key_change().await?;
            reminded_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL.max(5 * began.elapsed()).min(REMINDER_INTERVAL)).await;
    }
}
