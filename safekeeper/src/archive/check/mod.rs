//! `safekeeper archive check`: is the WAL in the object store all there, and good?
//!
//! | file | what it does |
//! |---|---|
//! | `timeline.rs` | one timeline: gaps, sizes, records, tails |
//! | `local.rs` | what a safekeeper's folder says about it |
//! | `report.rs` | what was found, for people and for machines |

mod local;
mod report;
mod timeline;

use std::{collections::BTreeSet, io::IsTerminal, path::PathBuf};

use anyhow::{Context, ensure};
use clap::{Parser, Subcommand};
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::{ObjectStore, RemoteArgs, StoreMetrics, item};

use ogel_service::DataFolder;

use super::home;
use crate::{node_folder, timeline_key::TimelineKey};
use local::LocalStore;
pub use report::{Finding, Report, TimelineReport};
use timeline::Checker;

/// Manage the WAL archive in the object store
#[derive(Debug, Parser)]
#[command(name = "safekeeper archive", version)]
pub struct ArchiveCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Verify the WAL archive: check for missing segments, record checksums and links, and partial segments
    ///
    /// Exit status: 0 if the archive is intact, 1 if problems were found, 2 if the check could not run.
    Check(CheckArgs),
    /// Switch a stopped safekeeper to this object store
    ///
    /// Use this after copying the objects to a new store, or after losing the old one. WAL that existed only in the old
    /// store will be missing.
    Adopt(AdoptArgs),
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("remote", |arg| arg.help("Object store: file:///directory or a bucket's URL")))]
struct AdoptArgs {
    #[command(flatten)]
    remote: RemoteArgs,
    /// Data directory of the safekeeper
    #[arg(long, env = "OGEL_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
}

/// What to check.
#[derive(Debug, Clone, clap::Args)]
#[command(mut_arg("remote", |arg| arg.help("Object store: file:///directory or a bucket's URL")))]
pub struct CheckArgs {
    /// Where the WAL is.
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Check only this tenant
    #[arg(long, value_name = "ID")]
    pub tenant: Option<TenantId>,
    /// Check only this timeline
    #[arg(long, value_name = "ID")]
    pub timeline: Option<TimelineId>,
    /// Data directory of a running or stopped safekeeper whose WAL is compared with the archive
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

impl ArchiveCommand {
    /// Does it and prints the result; false if something is not good.
    pub async fn run(self) -> anyhow::Result<bool> {
        let args = match self.action {
            Action::Check(args) => args,
            Action::Adopt(args) => return adopt(&args).await.map(|()| true),
        };
        let report = check(&args).await?;
        if args.json {
            println!("{}", serde_json::to_string_pretty(&report)?);
        } else {
            print!("{report}");
        }
        Ok(report.good)
    }
}

async fn adopt(args: &AdoptArgs) -> anyhow::Result<()> {
    let store = open(&args.remote)?;
    ensure!(
        node_folder::is_data_folder(&args.data_dir),
        "{} is not the directory of a safekeeper",
        args.data_dir.display()
    );
    let _mine_alone = DataFolder::take(&args.data_dir)?;
    let id = home::adopt(&args.data_dir, &store).await?;
    println!("the safekeeper in {} uses the object store {} ({id}) from now on", args.data_dir.display(), store.url());
    Ok(())
}

fn open(remote: &RemoteArgs) -> anyhow::Result<ObjectStore> {
    let url = remote.remote.as_deref().context("--remote is missing: specify file:///directory or a bucket's URL")?;
    if let Some(folder) = url.strip_prefix("file://") {
        ensure!(std::path::Path::new(folder).is_dir(), "{url} is not a directory");
    }
    Ok(ObjectStore::open(remote, std::path::Path::new("."), StoreMetrics::default())?)
}

/// Checks what the arguments name.
pub async fn check(args: &CheckArgs) -> anyhow::Result<Report> {
    let store = open(&args.remote)?;
    let local = args.data_dir.as_deref().map(LocalStore::open).transpose()?;
    let mut keys = archived(&store, args).await?;
    keys.extend(local.iter().flat_map(LocalStore::keys));
    let wanted = |key: &TimelineKey| {
        args.tenant.is_none_or(|tenant| tenant == key.tenant)
            && args.timeline.is_none_or(|timeline| timeline == key.timeline)
    };
    keys.retain(wanted);
    ensure!(!keys.is_empty(), "{}: there is no WAL for the requested tenant or timeline", store.url());
    let shows_progress = std::io::stderr().is_terminal();
    let mut timelines = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let progress = |what: String| {
            if shows_progress {
                eprint!("\r\x1b[K{}/{} {}: {what}", index + 1, keys.len(), key.timeline);
            }
        };
        let checker = Checker::new(&store, *key, local.as_ref().and_then(|local| local.timeline(*key)), &progress);
        timelines.extend(checker.check().await?);
    }
    if shows_progress {
        eprint!("\r\x1b[K");
    }
    let good = timelines.iter().all(|timeline| timeline.findings.is_empty());
    Ok(Report { url: store.url().to_owned(), good, timelines })
}

/// Timelines below `tenants/`; the pageserver's objects are there too.
async fn archived(store: &ObjectStore, args: &CheckArgs) -> anyhow::Result<BTreeSet<TimelineKey>> {
    let mut keys = BTreeSet::new();
    for tenant in store.folders(item::TENANTS).await? {
        let Ok(tenant) = tenant.parse::<TenantId>() else { continue };
        if args.tenant.is_some_and(|wanted| wanted != tenant) {
            continue;
        }
        for timeline in store.folders(&item::timelines(tenant)).await? {
            keys.extend(timeline.parse().ok().map(|timeline| TimelineKey { tenant, timeline }));
        }
    }
    Ok(keys)
}
