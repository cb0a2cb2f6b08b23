//! Backup, verification, pruning and restore of the object store, run as `pageserver store …`.
//!
//! | file | what it does |
//! |---|---|
//! | `inventory.rs` | the file that says which objects make a whole copy |
//! | `survey.rs`, `wal_names.rs` | which objects belong together in a store that is in use |
//! | `safekeepers.rs` | has the ends of the logs stored first |
//! | `carrier.rs` | objects into another store |
//! | `holds.rs` | keeps the pageserver from deleting them meanwhile |
//! | `verify.rs`, `formats.rs`, `scrub.rs` | checksums, replacements, and which stored objects are read again |
//! | `rollback.rs`, `variants.rs` | detects a rollback of the primary store, and keeps its two histories apart |
//! | `increments.rs` | the unfinished WAL segment, stored incrementally |
//! | `keys.rs`, `encryption/` | the keys of a backup; `pageserver encryption …` |
//! | `pass.rs` | all of that, for all tenants |
//! | `copier.rs`, `service.rs` | copy after copy |
//! | `numbers.rs` | which copy is the newest |
//! | `readers.rs` | followers' notes and the marker of a takeover |
//! | `writers.rs` | safekeepers stop when another cluster has taken over |
//! | `prune.rs`, `age.rs` | old copies go |
//! | `sizes.rs` | the size of the repository by tenant |
//! | `scrubber/` | finds and repairs damage in the primary store |
//! | `restore.rs`, `salvage.rs`, `mirror.rs` | a new first store |
//!
//! What must never be: a file in `copies/` that names an object which is not there; a write to the store that is read,
//! except by the scrub and for a backup's marker and holds.

mod age;
mod carrier;
mod copier;
mod encryption;
mod formats;
mod holds;
mod increments;
mod inventory;
mod keys;
mod lost_changes;
mod mirror;
mod needed_bundles;
mod numbers;
mod pass;
mod prune;
mod readers;
mod restore;
mod rollback;
mod safekeepers;
mod salvage;
mod scrub;
mod scrubber;
mod service;
mod sizes;
mod survey;
#[cfg(test)]
mod tests;
mod variants;
mod verify;
mod wal_names;
mod writers;

use std::{
    fmt::Display,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use ogel_ids::{NodeId, ObjectStoreId, TimelineId};
use ogel_object_store::{ObjectStore, RemoteArgs, SecondArgs, StoreMetrics, transfer};
use ogel_service::{
    Shutdown,
    auth::TokenArgs,
    logging::{self, LogFormat},
};
use ogel_util::size;
use pageserver::keyspace::Timestamp;
use serde_json::{Value, json};

use carrier::Carrier;
use copier::Copier;
pub use encryption::EncryptionArgs;
use safekeepers::OverHttp;
pub use scrubber::PeriodicScrub;
use writers::Writers;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Unlike `println!`, tolerates a reader that has closed the pipe, such as `head`.
pub fn print_line(text: impl Display) -> io::Result<()> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Create one backup in the backup repository. Exit status: 0 if complete, 1 if incomplete, 2 if no backup was
    /// created
    Copy {
        #[command(flatten)]
        copy: CopyArgs,
        /// Read all objects of the newest backup again, and replace those that are corrupt
        #[arg(long)]
        verify: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Run the backup service, which creates backups periodically
    Copier {
        #[command(flatten)]
        copy: CopyArgs,
        /// Interval between backups, in seconds
        #[arg(long, env = "OGEL_SECOND_EVERY_S", default_value_t = 900, value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
        every_s: u64,
        /// Interval for automatic pruning, in seconds; 0 disables it. The backup service's key needs permission to
        /// delete
        #[arg(long, env = "OGEL_SECOND_PRUNE_EVERY_S", value_name = "SECONDS", default_value = "0", value_parser = seconds)]
        prune_every_s: u32,
        #[command(flatten)]
        retention: Retention,
        /// Listen address for /v1/status and /metrics, which require no token
        #[arg(long, env = "OGEL_LISTEN_HTTP", value_name = "HOST:PORT", default_value = "127.0.0.1:9899")]
        listen_http: String,
        /// Format of the log on standard error
        #[arg(long, env = "OGEL_LOG_FORMAT", default_value = "text")]
        log_format: LogFormat,
    },
    /// List the backups in the backup repository, and warn if the latest one is incomplete
    Copies {
        #[command(flatten)]
        second: SecondArgs,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove old backups from the backup repository; requires a key with permission to delete
    Prune(PruneArgs),
    /// Read all objects of the primary store, and replace missing and corrupt ones from a pageserver's disk or the
    /// newest backup. Exit status: 0 if all are intact afterwards, 1 if not, 2 if the scrub could not run
    Scrub(scrubber::ScrubArgs),
    /// Internal step of `ogel restore`
    #[command(hide = true)]
    Restore(RestoreArgs),
    /// After a failover, copy the objects that are still read from the backup repository, and print the number of bytes
    /// that remain
    #[command(hide = true)]
    BringOver(RemoteArgs),
    /// Internal step of `ogel up --follow` and `ogel takeover`: report the newest backup
    #[command(hide = true)]
    Newest {
        #[command(flatten)]
        second: SecondArgs,
        /// Sequence number of a backup that is known to exist
        #[arg(long, default_value_t = 0)]
        known: u64,
        /// Record that this standby cluster uses the backup
        #[arg(long, value_name = "ID")]
        follower: Option<String>,
    },
}

#[derive(Debug, Args)]
#[command(mut_arg("remote", |arg| arg.help("The cluster's primary object store, which is written only for repairs and backup markers: file:///directory or a bucket's URL")))]
pub struct CopyArgs {
    #[command(flatten)]
    remote: RemoteArgs,
    #[command(flatten)]
    second: SecondArgs,
    /// HTTP addresses of all safekeepers, which upload the latest commits before each backup
    #[arg(long, env = "OGEL_SAFEKEEPERS_HTTP", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    safekeepers_http: Vec<String>,
    #[command(flatten)]
    token: TokenArgs,
    /// Block commits when the newest complete backup started more than this many seconds ago, to bound data loss in a
    /// failover; 0 disables this
    #[arg(long, env = "OGEL_STOP_WITHOUT_COPY_S", value_name = "SECONDS", default_value = "0", value_parser = seconds)]
    stop_without_copy_s: u32,
    /// Each object of the newest backup is read again and verified once in this many days; 0: never
    #[arg(long, env = "OGEL_SECOND_VERIFY_DAYS", value_name = "DAYS", default_value_t = scrub::PERIOD_DAYS)]
    verify_days: u32,
    /// Do not report a repository that permits deletions, such as a directory, as a problem
    #[arg(long, env = "OGEL_SECOND_ALLOW_UNLOCKED")]
    allow_unlocked: bool,
}

/// docker-compose hands on what is not set as empty.
fn seconds(text: &str) -> Result<u32, &'static str> {
    if text.is_empty() {
        Ok(0)
    } else {
        text.parse().map_err(|_| "specify a whole number of seconds, or 0 to disable it")
    }
}

#[derive(Debug, Args)]
pub struct Retention {
    /// Retain all backups for this many days
    #[arg(long, env = "OGEL_SECOND_KEEP_DAYS", default_value_t = 35, value_parser = clap::value_parser!(u32).range(..=36_500))]
    keep_days: u32,
}

#[derive(Debug, Args)]
pub struct PruneArgs {
    #[command(flatten)]
    second: SecondArgs,
    #[command(flatten)]
    retention: Retention,
    /// Only report what would be removed
    #[arg(long)]
    dry_run: bool,
    /// Judge the age of backups by the system clock alone, even if no later backups confirm the time
    #[arg(long)]
    trust_clock: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The new store.
    #[command(flatten)]
    remote: RemoteArgs,
    /// The store that is read.
    #[command(flatten)]
    second: SecondArgs,
    /// Identity of the new object store; its other contents are deleted
    #[arg(long, value_name = "ID")]
    into: ObjectStoreId,
    /// Node id of the pageserver that will own the tenants
    #[arg(long, value_name = "NUMBER")]
    owner: NodeId,
    /// Restore the newest backup at or before this time
    #[arg(long, value_name = "TIME")]
    at: Option<Timestamp>,
    /// A standby cluster's local mirror of its last backup; without --borrow it is updated to this backup
    #[arg(long, value_name = "DIR")]
    mirror: Option<PathBuf>,
    /// A directory that lasts from one attempt to the next
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Leave layers and complete WAL segments in the backup repository; the cluster copies them later
    #[arg(long)]
    borrow: bool,
    /// Skip this timeline and its descendants; may be repeated
    #[arg(long, value_name = "TIMELINE")]
    without: Vec<TimelineId>,
}

fn open_first(remote: &RemoteArgs) -> anyhow::Result<ObjectStore> {
    let url = remote.remote.as_deref().context("no object store was specified: set OGEL_REMOTE (--remote)")?;
    require_folder(url)?;
    Ok(ObjectStore::open(remote, Path::new("."), StoreMetrics::default())?)
}

fn open_existing(second: &SecondArgs) -> anyhow::Result<ObjectStore> {
    second.second_remote.as_deref().map(require_folder).transpose()?;
    Ok(ObjectStore::open_second(second, StoreMetrics::default())?)
}

/// `None` if no backup repository is configured.
fn open_configured(second: &SecondArgs) -> Option<anyhow::Result<ObjectStore>> {
    second.second_remote.as_deref().filter(|url| !["", "none"].contains(url)).map(|_| open_existing(second))
}

/// Opening a store makes its folder.
fn require_folder(url: &str) -> anyhow::Result<()> {
    let folder = url.strip_prefix("file:").map(|rest| rest.strip_prefix("//").unwrap_or(rest));
    ensure!(folder.is_none_or(|folder| Path::new(folder).is_dir()), "{url} is not a directory: check the URL");
    Ok(())
}

impl CopyArgs {
    fn open(&self) -> anyhow::Result<(Copier<OverHttp>, Writers)> {
        let first = open_first(&self.remote)?;
        let second = ObjectStore::open_second(&self.second, StoreMetrics::default())?;
        let safekeepers = OverHttp { addresses: self.safekeepers_http.clone(), token: self.token.checked_source()? };
        let stops_after_s = Some(self.stop_without_copy_s.into()).filter(|seconds| *seconds > 0);
        let mut copier = Copier::new(first.clone(), second.clone(), safekeepers.clone());
        copier.verify_days = self.verify_days;
        Ok((copier, Writers { first, second, safekeepers, stops_after_s }))
    }
}

/// What to say of a second store that has carried a deletion out (H55).
fn unlocked(url: &str) -> String {
    format!(
        "the backup repository {url} is not locked against deletion, so anyone with the backup service's key can delete backups; deny deletions to that key, or \
         lock the bucket; to accept the risk, as a directory requires, set OGEL_SECOND_ALLOW_UNLOCKED=true"
    )
}

async fn with_progress<T>(work: impl Future<Output = T>, carrier: &Carrier, is_shown: bool) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_) if is_shown => {
                let carried = carrier.carried();
                let _may_be_closed =
                    writeln!(io::stderr(), "{} objects copied, {}", carried.objects, size(carried.bytes));
            }
            Err(_) => {}
        }
    }
}

fn answer(is_json: bool, value: &Value, text: &str) -> io::Result<()> {
    if is_json { print_line(format!("{value:#}")) } else { print_line(text) }
}

pub fn run(command: &StoreCommand) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    transfer::use_own_threads();
    runtime.block_on(async {
        let outcome = match command {
            // The service handles signals itself.
            StoreCommand::Copier { .. } => dispatch(command).await,
            _ => {
                let signals = Shutdown::on_signals().context("could not install signal handlers")?;
                tokio::select! {
                    outcome = dispatch(command) => outcome,
                    () = signals.wait() => Err(anyhow::anyhow!("interrupted")),
                }
            }
        };
        transfer::finish_aborts().await;
        outcome
    })
}

async fn dispatch(command: &StoreCommand) -> anyhow::Result<ExitCode> {
    match command {
        StoreCommand::Copy { copy, verify, json } => return copy_once(copy, *verify, *json).await,
        StoreCommand::Copier { copy, every_s, prune_every_s, retention, listen_http, log_format } => {
            logging::init(*log_format);
            let pruning = service::Pruning { every_s: *prune_every_s, keep_days: retention.keep_days };
            service::run(copy, (listen_http, *every_s), pruning).await?;
        }
        StoreCommand::Copies { second, json } => list(&open_existing(second)?, *json).await?,
        StoreCommand::Newest { second, known, follower } => {
            let newest = readers::newest(&open_existing(second)?, *known, follower.as_deref()).await?;
            print_line(serde_json::to_string(&newest)?)?;
        }
        StoreCommand::Prune(args) => return prune_old(args).await,
        StoreCommand::Scrub(args) => return args.run().await,
        StoreCommand::BringOver(remote) => {
            let store = open_first(remote)?;
            // Below the mount point of a volume that is gone, an empty folder has borrowed nothing.
            ensure!(store.identity().await?.is_some(), "{} is not this cluster's object store", store.url());
            store.bring_over(restore::bring_verified, |left_bytes| _ = print_line(left_bytes)).await?;
        }
        StoreCommand::Restore(args) => {
            let (from, into) = (&open_existing(&args.second)?, &open_first(&args.remote)?);
            ensure!(
                into.identity().await? == Some(args.into),
                "the object store {} does not have the identity {}",
                into.url(),
                args.into
            );
            let wanted = restore::Wanted {
                from,
                into,
                at: args.at,
                owner: args.owner,
                shows_progress: true,
                mirror: args.mirror.as_deref(),
                work_dir: args.work_dir.as_deref(),
                borrows: args.borrow,
                without: &args.without,
            };
            print_line(serde_json::to_string(&restore::restore(&wanted).await?)?)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn copy_once(args: &CopyArgs, verifies_all: bool, is_json: bool) -> anyhow::Result<ExitCode> {
    let (mut copier, writers) = args.open()?;
    copier.verifies_all = verifies_all;
    if let Some(marker) = writers.marker().await? {
        writers.stop(&marker).await;
    }
    // The deadline is the service's alone: this may be a copy elsewhere, and nobody would move on one that it had set.
    let made = copier.copy(true).await?;
    let url = args.second.second_remote.as_deref().unwrap_or_default();
    let mut lines = vec![format!(
        "the backup of {} is in {url}: {} timelines, {}; {} were copied",
        made.began_at,
        made.timelines,
        size(made.bytes),
        size(made.new.bytes)
    )];
    lines.extend(made.problems.iter().chain(&made.warnings).map(|problem| format!("warning: {problem}")));
    if made.verified.objects > 0 {
        lines.push(format!("verified {} stored objects, {}", made.verified.objects, size(made.verified.bytes)));
    }
    lines.extend(made.repaired.iter().map(|key| format!("replaced {key}, which was corrupt or missing")));
    lines.extend(
        made.lost_in_earlier.iter().map(|key| format!("earlier backups need {key}, which is corrupt or missing")),
    );
    match &copier.lock {
        Some(Ok(false)) if !args.allow_unlocked => lines.push(unlocked(url)),
        Some(Err(why)) => lines.push(format!("could not determine whether the backup repository is locked: {why}")),
        _ => {}
    }
    let mut value = serde_json::to_value(&made)?;
    value["is_locked"] = json!(copier.lock.and_then(Result::ok));
    answer(is_json, &value, &lines.join("\n"))?;
    Ok(if made.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn list(second: &ObjectStore, is_json: bool) -> anyhow::Result<()> {
    let copies = inventory::copies(second).await?;
    let times: Vec<String> = copies.iter().map(|(time, _)| time.to_string()).collect();
    let (problems, mut rollbacks) = match inventory::latest_intact(second, &copies).await? {
        Some(latest) if latest.began_at.parse().ok() == copies.last().map(|(time, _)| *time) => {
            (latest.problems, latest.rollbacks)
        }
        earlier => (
            copies.last().map(|(_, file)| format!("{} is corrupt or too new", file.key)).into_iter().collect(),
            earlier.map(|one| one.rollbacks).unwrap_or_default(),
        ),
    };
    rollbacks.retain(|rollback| times.contains(&rollback.last_abandoned_backup));
    let mut text =
        if times.is_empty() { format!("{} contains no completed backup", second.url()) } else { times.join("\n") };
    text.extend(rollbacks.iter().map(|rollback| format!("\nwarning: {}", rollback.describe())));
    text.extend(problems.iter().map(|problem| format!("\nwarning: the latest backup is incomplete: {problem}")));
    let listed = json!({ "store": second.url(), "copies": times, "rollbacks": rollbacks, "latest_problems": problems });
    answer(is_json, &listed, &text)?;
    Ok(())
}

async fn prune_old(args: &PruneArgs) -> anyhow::Result<ExitCode> {
    let second = open_existing(&args.second)?;
    let (keep_days, now) = (args.retention.keep_days, Timestamp::now());
    let pruned = match args.trust_clock {
        true => prune::prune_by_clock(&second, keep_days, now, args.dry_run).await?,
        false => prune::prune(&second, keep_days, now, args.dry_run).await?,
    };
    let mut text = format!(
        "{} backups and {} objects {} removed, {}; {} backups remain{}",
        pruned.copies,
        pruned.objects,
        if args.dry_run { "would be" } else { "are" },
        size(pruned.bytes),
        pruned.copies_kept,
        pruned.oldest_kept.map_or(String::new(), |oldest| format!(", the oldest from {oldest}"))
    );
    if pruned.copies_spared > 0 {
        text += &format!(
            "; {} of them only because a standby cluster or a failover still reads them",
            pruned.copies_spared
        );
    }
    if pruned.copies_deferred > 0 {
        text += &format!(
            "\n{} backups were kept because later backups do not confirm their age; hint: if the system clock is \
             right, pass --trust-clock",
            pruned.copies_deferred
        );
    }
    text.extend(pruned.problems.iter().map(|problem| format!("\nwarning: {problem}")));
    answer(args.json, &serde_json::to_value(&pruned)?, &text)?;
    Ok(if pruned.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
