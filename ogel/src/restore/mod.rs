//! Builds a cluster directory from an object store. The logic that needs no directory is in [`ogel_recovery`].
//!
//! | file | what it does |
//! |---|---|
//! | `mod.rs` | what is refused, and the order |
//! | `programs.rs` | how the services' programs are run for it, and with which stores |
//! | `stage.rs` | the new store, the safekeepers' folders, and at last `ogel.json` |
//! | `follow.rs` | `ogel up --follow`: a restore of each copy, for reading |
//! | `takeover.rs` | `ogel takeover`: a restore that stops the original |
//!
//! The folder `ogel-restore` is there until all is done. Without `ogel.json` beside it, a second attempt begins anew
//! and keeps the layers that were copied; with it, only the start is left. No compute runs before that folder has gone.

pub mod follow;
mod programs;
mod stage;
pub mod takeover;

use std::{ffi::OsStr, fs, path::PathBuf};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use ogel_api::{client::http::Http, endpoint_cache::Import};
use ogel_ids::{ObjectStoreId, TenantId, TimelineId};
use ogel_recovery::{
    report::Report,
    staged::{Catalog, Staged},
    storage::Storage,
    stores::{has_objects, opening_of},
};
use ogel_service::{
    auth::TokenSource,
    durable_file,
    privacy::{self, Others},
};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};

use crate::{
    claim::{self, Claim},
    cluster::{Cluster, environment::in_full, listen::ListenArgs, stored},
    layout::Layout,
    moment::Moment,
    platform::Api,
    platform::Refused,
    progress::say,
    protocol::Request,
};
use programs::Programs;
pub use programs::signal_when_parent_exits;
pub use stage::remove_folder;

const PASSWORDS_KEY_BYTES: usize = 32;

/// Options of `ogel restore`.
#[derive(Default, clap::Args)]
#[command(after_help = "The source bucket is accessed with OGEL_SECOND_S3_…, OGEL_SECOND_GCS_… or \
         OGEL_SECOND_AZURE_…, or with the variables without SECOND_ if these are not set. The new cluster stores its data in \
         OGEL_REMOTE, which must be empty, or by default in its own directory.")]
pub struct Args {
    /// Backup repository, or object store of a lost cluster: a bucket's URL (s3://, gs:// or az://) or
    /// file:///directory. It is not modified
    #[arg(value_name = "URL")]
    from: String,
    /// Restore the latest backup taken at or before this time, such as "3 days ago" [default: the latest backup]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// The original cluster's `passwords.key`. Without it, passwords still work but cannot be displayed
    #[arg(long, value_name = "FILE")]
    passwords_key: Option<PathBuf>,
    /// SQL port of the branch main; 0 selects free ports for all services [default: the original cluster's ports]
    #[arg(long, env = "OGEL_SQL_PORT", value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    listen: ListenArgs,
    /// Enable token authentication between services, as `ogel up --auth` does
    #[arg(long, env = "OGEL_UP_AUTH")]
    auth: bool,
    /// Do not start any compute
    #[arg(long)]
    no_compute: bool,
    /// A copy of the original cluster's `ogel-extensions` directory, to rebuild its extensions from source. Backups
    /// contain their binaries
    #[arg(long, value_name = "DIR")]
    extensions: Option<PathBuf>,
    /// Cluster to restore, if several share the object store
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

/// How a follower's or a takeover's restore differs from that of `ogel restore`.
#[derive(Default)]
struct Manner {
    /// When the copy was begun that a takeover has chosen. It has also seen to what else is in the folder.
    copy: Option<Timestamp>,
    /// Layers and whole segments stay in the copy, until the daemon has brought them over.
    borrows: bool,
    /// A follower's objects, which need not be fetched again.
    mirror: Option<PathBuf>,
    /// The `passwords.key` is the folder's, which a follower's control plane may have made up.
    is_key_unchecked: bool,
    /// Clients know the ports of this cluster.
    ports_of: Option<Cluster>,
    /// The catalog's branches of `main` get ports at once, so that they can keep them from copy to copy.
    follows: bool,
}

/// `ogel-restore/attempt.json`: what makes a store that is not empty this restore's own.
#[derive(Serialize, Deserialize)]
struct Attempt {
    from: String,
    into: ObjectStoreId,
    /// Noted before `ogel.json` is written.
    staged: Option<Staged>,
}

impl Attempt {
    fn path(layout: &Layout) -> PathBuf {
        layout.restoring().join("attempt.json")
    }

    fn load(layout: &Layout) -> anyhow::Result<Option<Attempt>> {
        let path = Self::path(layout);
        let Ok(text) = fs::read(&path) else { return Ok(None) };
        serde_json::from_slice(&text)
            .with_context(|| format!("{} is corrupt; hint: restore into a new directory", path.display()))
    }

    fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        privacy::create_folder(&layout.restoring(), Others::StayOut)?;
        durable_file::replace(&Self::path(layout), &serde_json::to_vec(self)?)?;
        Ok(durable_file::sync_folder(layout.root())?)
    }
}

/// Restores a cluster and starts it.
pub async fn restore(layout: &Layout, args: &Args) -> anyhow::Result<Report> {
    let from = in_full("the store to restore from", &args.from)?;
    takeover::refuse_unfinished(layout)?;
    args.listen.check(Cluster::load(layout)?.as_ref(), args.port).await?;
    let programs = Programs::opened_by(layout, opening_of(&from, None)?)?;
    let (mut report, staged) = restore_storage(layout, args, &programs, &Manner::default()).await?;
    serve(layout, args, &programs, &mut report, &staged).await?;
    Ok(report)
}

impl Args {
    fn words_of_up(&self) -> Vec<String> {
        let mut words = vec!["up".to_owned()];
        words.extend(self.port.map(|port| format!("--port={port}")));
        words.extend(self.listen.words());
        words.extend(self.auth.then(|| "--auth".to_owned()));
        words
    }
}

/// Afterwards the storage runs with all timelines, and no compute may yet.
async fn restore_storage(
    layout: &Layout,
    args: &Args,
    programs: &Programs,
    manner: &Manner,
) -> anyhow::Result<(Report, Staged)> {
    let from = programs.from.clone();
    let claim = Claim::take(layout).await?;
    let attempt = Attempt::load(layout)?;
    let mut staged = match (layout.config().exists(), attempt) {
        (false, attempt) => stage(layout, args, (programs, manner), attempt).await?,
        (true, Some(Attempt { from: before, staged: Some(staged), .. })) if before == from => staged,
        (true, Some(Attempt { from, .. })) => bail!(unfinished(layout, &from)),
        (true, None) => bail!(
            "cannot restore into {}: the directory already contains a cluster; nothing was changed; hint: specify a \
             new directory with --dir, or use `ogel branch reset` for point-in-time recovery of a branch",
            layout.root().display()
        ),
    };
    claim.keep();
    let storage_only = [args.words_of_up(), vec!["--no-compute".to_owned(), "--restoring".to_owned()]].concat();
    programs.ogel(&storage_only).await.context(
        "the data was restored, but the cluster could not start; hint: fix the cause and repeat the command",
    )?;
    let cluster = Cluster::load_existing(layout)?;
    let http = Http::new(&layout.token("admin").map_or(TokenSource::None, TokenSource::File))?;
    let storage = storage(&http, &cluster);
    storage.remake_orphans(&staged).await?;
    if !manner.follows {
        let outdated = storage.with_outdated_roles(&staged).await;
        staged.catalog.deleted_roles = repeat_role_changes(layout, programs, cluster.tenant, &outdated).await?;
    }
    Ok((Report::gather(&storage, cluster.tenant, &cluster.local.branches, &from, &staged).await, staged))
}

/// Has the catalog prevail over the roles of the `outdated` timelines. Returns the roles that were deleted on them.
async fn repeat_role_changes(
    layout: &Layout,
    programs: &Programs,
    tenant: TenantId,
    outdated: &[(TimelineId, Timestamp)],
) -> anyhow::Result<Vec<String>> {
    if outdated.is_empty() {
        return Ok(Vec::new());
    }
    let attempt = Attempt::load(layout)?.context("the record of the restore has disappeared")?;
    let (work, file) = (layout.restoring().join("catalog"), layout.restoring().join("outdated.json"));
    remove_folder(&work)?;
    fs::create_dir(&work)?;
    fs::write(&file, serde_json::to_vec(outdated)?).with_context(|| format!("could not write {}", file.display()))?;
    let (catalog, into) = (format!("--catalog={tenant}"), format!("--into={}", attempt.into));
    let words = ["restore", &catalog, &into, "--work-dir"].map(OsStr::new);
    let words = [&words[..], &[work.as_os_str(), OsStr::new("--outdated"), file.as_os_str()]].concat();
    Ok(programs.step::<Catalog>("control-plane", &words).await?.deleted_roles)
}

/// Ends the restore, and starts the rest of the cluster. It can be repeated.
async fn serve(
    layout: &Layout,
    args: &Args,
    programs: &Programs,
    report: &mut Report,
    staged: &Staged,
) -> anyhow::Result<()> {
    if is_unfinished(layout) {
        fs::remove_file(Attempt::path(layout))?;
    }
    remove_folder(&layout.restoring())?;
    let cluster = Cluster::load_existing(layout)?;
    if !(args.no_compute || cluster.listen.is_set() || cluster.environment().asks_for_passwords()) {
        say("warning: the direct ports on 127.0.0.1 require no password, even if those of the original cluster did; \
             hint: to require one, run `ogel restart` with --listen or OGEL_AUTH=scram-sha-256");
    }
    if staged.has_catalog {
        // The host installs the extensions before any compute needs them.
        let checked = crate::extensions::publish::check(layout).await;
        report.problems.extend(
            checked
                .err()
                .filter(|error| Refused::is(error, StatusCode::UNPROCESSABLE_ENTITY))
                .map(|error| error.to_string()),
        );
    }
    let mut words = args.words_of_up();
    words.extend(args.no_compute.then(|| "--no-compute".to_owned()));
    let mut started = programs.ogel(&words).await;
    if started.is_err() && !args.no_compute && !report.is_complete() {
        // Corruption in main must neither hide the report nor keep the other projects down.
        report.problems.push("could not start the compute of main".into());
        words.push("--no-compute".to_owned());
        started = programs.ogel(&words).await;
    }
    started.context("the data was restored, but some services could not start; hint: retry with `ogel up`")?;
    if staged.has_catalog {
        let listed = async { Api::of_folder(layout, &Request::Platform).await?.projects().await };
        let listed = listed.await.context(
            "the data was restored, but the control plane or the proxy could not start; hint: retry with `ogel \
             project list`",
        )?;
        report.keep_listed(&listed.into_iter().map(|project| project.typed.id).collect::<Vec<_>>());
    }
    Ok(())
}

/// What to say of a folder in which a restore was cut short.
fn unfinished(layout: &Layout, from: &str) -> String {
    format!(
        "a restore from {from} into {} is not finished; hint: repeat that command, or restore into a new directory and \
         an empty object store",
        layout.root().display()
    )
}

/// Refuses a folder in which a restore was cut short: computes could begin where branches have still to be made.
pub fn refuse_unfinished(layout: &Layout) -> anyhow::Result<()> {
    takeover::refuse_unfinished(layout)?;
    Attempt::load(layout)?.map_or(Ok(()), |attempt| bail!(unfinished(layout, &attempt.from)))
}

/// Whether no compute and no control plane may run yet.
pub fn is_unfinished(layout: &Layout) -> bool {
    Attempt::path(layout).exists()
}

/// All that is done before anything runs. An attempt that has copied nothing leaves no trace.
async fn stage(
    layout: &Layout,
    args: &Args,
    (programs, manner): (&Programs, &Manner),
    before: Option<Attempt>,
) -> anyhow::Result<Staged> {
    let at = match args.at.as_deref().map(Moment::parse_now).transpose()? {
        Some(Moment::Lsn(lsn)) => bail!("--at requires a time, but {lsn} is an LSN"),
        Some(Moment::Time(time)) => Some(time),
        None => manner.copy,
    };
    let key = args.passwords_key.as_ref().map(read_passwords_key).transpose()?;
    if let Some(folder) = &args.extensions {
        ensure!(folder.is_dir(), "directory {} does not exist; hint: check --extensions", folder.display());
    }
    // Beside a new store elsewhere, this folder is an earlier cluster's store, and may be all that is left of it.
    let own_store = programs.environment.remote().is_none_or(|url| url == layout.remote_url()).then(|| layout.remote());
    if before.is_none() && manner.copy.is_none() {
        claim::refuse_strangers_but(layout, &[&[layout.restoring()], own_store.as_slice()].concat())?;
    }
    let store = stored::open_store(layout, &programs.environment)?;
    if has_objects(&store).await? {
        let id = store.identity().await?;
        match before {
            Some(before) if Some(before.into) == id && before.from == programs.from => {}
            Some(before) if Some(before.into) == id => bail!(unfinished(layout, &before.from)),
            _ => bail!(
                "cannot restore into object store {}: it is not empty; nothing was changed; hint: set OGEL_REMOTE to \
                 an empty store",
                store.url()
            ),
        }
    }
    let mut attempt = Attempt { from: programs.from.clone(), into: store.identity_for_restore().await?, staged: None };
    attempt.save(layout)?;
    let wanted =
        stage::Wanted { layout, args, programs, manner, store: &store, into: attempt.into, at, passwords_key: key };
    let (mut cluster, staged) = match wanted.stage().await {
        Err(error) if !has_objects(&store).await.unwrap_or(true) => {
            fs::remove_dir_all(layout.restoring())?;
            let _an_empty_one_does_no_harm = own_store.map(fs::remove_dir_all);
            return Err(error);
        }
        staged => staged
            .context("could not complete the restore; hint: correct the cause, and repeat the command to resume")?,
    };
    attempt.staged = Some(staged.clone());
    attempt.save(layout)?;
    cluster.save_with_branches(layout, Import::Branches)?;
    Ok(staged)
}

fn read_passwords_key(path: &PathBuf) -> anyhow::Result<Vec<u8>> {
    let key =
        fs::read(path).with_context(|| format!("could not read {}; hint: check --passwords-key", path.display()))?;
    ensure!(
        key.len() == PASSWORDS_KEY_BYTES,
        "{} is not a valid passwords.key: expected {PASSWORDS_KEY_BYTES} bytes",
        path.display()
    );
    Ok(key)
}

/// The storage services of a cluster on this machine.
pub fn storage<'a>(http: &'a Http, cluster: &Cluster) -> Storage<'a> {
    let local = |port: u16| format!("127.0.0.1:{port}");
    let safekeepers = cluster.safekeepers.iter().map(|node| local(node.http_port)).collect();
    Storage { http, pageserver: local(cluster.pageserver.http_port), safekeepers, say }
}
