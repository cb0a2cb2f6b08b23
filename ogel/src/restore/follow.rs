//! A follower's folder: each copy is restored beside the open one, and then takes its place.
//!
//! ```text
//! ogel-follow/
//!   source.json    what opens the second store, with its key
//!   id             the name of its notes there (H99)
//!   open.json      the copy that is served
//!   copy/          the objects of the newest copy; the cluster's store has hard links to them
//!   next/          a cluster's folder with the next copy; it is whole once it has `ogel.json`
//! ```
//!
//! Nothing of one copy's life is kept for the next: the follower's pageserver writes layers under names that the
//! original may use, too (H56).

use std::{fs, io, path::PathBuf};

use anyhow::{Context, bail, ensure};
use ogel_api::{doors::RunStates, endpoint_cache::Import, storage::restore::NewestCopy};
use ogel_object_store::Opening;
use ogel_recovery::{
    follower::{Open, without_note},
    stores::{opening_of, original_of},
};
use ogel_service::{
    durable_file,
    privacy::{self, Others},
};

use super::{
    Args, Manner,
    programs::Programs,
    read_passwords_key,
    stage::{self, remove_folder},
};
use crate::{
    claim::{self, Claim},
    cluster::{Cluster, environment::in_full, random_id, stored},
    layout::{CONTROL_PLANE, Layout},
    progress::say,
};

/// What the services of a follower are started with.
pub const FOLLOWS_COPIES: &str = "OGEL_FOLLOWS_COPIES";
/// The folders that a copy brings.
const OF_A_COPY: [&str; 4] = ["remote", "safekeeper-1", "safekeeper-2", "safekeeper-3"];

/// Options of `ogel up` that make a follower.
#[derive(Clone, Default, clap::Args)]
#[group(id = "follower")]
pub struct FollowArgs {
    /// Create a read-only follower cluster that always serves the latest backup in this backup repository
    #[arg(long, value_name = "URL")]
    follow: Option<String>,
    /// With --follow: the original cluster's `passwords.key`. Without it, passwords still work but cannot be displayed
    #[arg(long, value_name = "FILE", requires = "follow")]
    passwords_key: Option<PathBuf>,
    /// With --follow: a copy of the original cluster's `ogel-extensions` directory
    #[arg(long, value_name = "DIR", requires = "follow")]
    extensions: Option<PathBuf>,
    /// With --follow: the cluster to follow, if several share the backup repository
    #[arg(long, value_name = "NAME", requires = "follow")]
    cluster: Option<String>,
}

/// What opens the store that is followed; none if the folder has no follower.
pub fn source(layout: &Layout) -> anyhow::Result<Option<Opening>> {
    Ok(Opening::read(&layout.following().join("source.json"))?)
}

pub(super) fn mirror(layout: &Layout) -> PathBuf {
    layout.following().join("copy")
}

fn next(layout: &Layout) -> anyhow::Result<Layout> {
    Layout::beside(&layout.following().join("next"))
}

/// Whether the next copy waits for [`put_in_place`].
pub fn is_next_ready(layout: &Layout) -> bool {
    next(layout).is_ok_and(|next| next.config().exists())
}

impl FollowArgs {
    /// Refuses to make a follower of a cluster that exists. Returns the store, if one is named.
    pub fn check(&self, layout: &Layout, cluster: Option<&Cluster>) -> anyhow::Result<Option<String>> {
        let Some(url) = self.follow.as_deref().map(|url| in_full("--follow", url)).transpose()? else {
            return Ok(None);
        };
        let root = layout.root().display();
        match cluster.map(|cluster| cluster.follows.as_deref()) {
            None => {}
            Some(None) => bail!(
                "cannot create a follower in {root}: the directory contains a cluster with its own data; nothing was \
                 changed; hint: specify a new directory with --dir"
            ),
            Some(Some(other)) if other != url => {
                bail!(
                    "the cluster in {root} already follows {other}; hint: to follow {url}, specify a new directory \
                     with --dir"
                )
            }
            Some(Some(_)) => {
                let key = self.passwords_key.as_ref().map(read_passwords_key).transpose()?;
                ensure!(
                    key.is_none() || key == fs::read(layout.passwords_key()).ok(),
                    "--passwords-key applies only to a new follower; hint: copy the file into {root}, and run `ogel \
                     restart`"
                );
            }
        }
        Ok(Some(url))
    }

    /// Makes the follower's folder, unless it is there. One that is takes the key that the shell has now.
    pub async fn begin(&self, layout: &Layout, port: Option<u16>) -> anyhow::Result<()> {
        if self.follow.is_none() {
            return Ok(());
        }
        let claim = Claim::take(layout).await?;
        let cluster = Cluster::load(layout)?;
        let Some(url) = self.check(layout, cluster.as_ref())? else { return Ok(()) };
        let (folder, kept) = (layout.following(), source(layout)?);
        let opening = opening_of(&url, kept.as_ref())?;
        if let Some(other) = kept.as_ref().map(Opening::url).filter(|other| *other != url) {
            bail!(
                "{} contains a partly created follower of {other}; hint: repeat the original command, or specify a \
                 new directory",
                layout.root().display()
            );
        }
        if cluster.is_none() && !is_next_ready(layout) {
            claim::refuse_strangers_but(layout, std::slice::from_ref(&folder))?;
            // A store that cannot be followed leaves no trace.
            Programs::in_folder(layout, opening.clone())?.newest(0, None).await?;
        }
        privacy::create_folder(&folder, Others::StayOut)?;
        durable_file::replace_secret(&folder.join("source.json"), &serde_json::to_vec(&opening)?)?;
        if cluster.is_none() {
            if !is_next_ready(layout) {
                let Self { passwords_key, extensions, cluster, .. } = self.clone();
                let args = Args { passwords_key, extensions, cluster, port, ..Args::default() };
                fetch(layout, None, args)
                    .await
                    .context("could not create the follower; hint: repeat the command to resume")?;
            }
            put_in_place(layout)?;
        }
        claim.keep();
        Ok(())
    }
}

/// Restores the newest copy beside the open one, if it is newer and has other objects. Tells whether it was.
pub async fn fetch_next(layout: &Layout) -> anyhow::Result<bool> {
    let open = Open::load(&layout.following())?;
    let args = Args { cluster: open.cluster.clone(), ..Args::default() };
    fetch(layout, Some(open), args).await
}

async fn fetch(layout: &Layout, open: Option<Open>, args: Args) -> anyhow::Result<bool> {
    let (next, opening) = (
        next(layout)?,
        source(layout)?.context("the follower's source.json is missing; hint: specify --follow again")?,
    );
    let programs = Programs::in_folder(&next, opening.clone())?;
    let known = open.as_ref().map_or(0, |open| open.copy.number);
    let copy = programs.newest(known, Some(&own_id(layout)?)).await?;
    let original = original_of(&opening).await?;
    match open {
        Some(open) if open.original != original => {
            bail!(
                "{} now contains the backups of another cluster; hint: create a follower in a new directory",
                opening.url()
            )
        }
        Some(open) if open.copy.fingerprint == copy.fingerprint || !open.is_behind(&copy) => {
            let is_same = open.is_behind(&copy) || open.copy.began_at == copy.began_at;
            let NewestCopy { number, taken_over, note_failure, .. } = copy.clone();
            let copy = if is_same { copy } else { NewestCopy { number, taken_over, note_failure, ..open.copy } };
            Open { copy, ..open }.save(&layout.following())?;
            return Ok(false);
        }
        Some(_) => {}
        None => copy.note_failure.iter().for_each(|failure| say(&without_note(failure))),
    }
    remove_folder(next.root())?;
    privacy::create_folder(&next.restoring(), Others::StayOut)?;
    let store = stored::open_store(&next, &programs.environment)?;
    let manner = Manner { mirror: Some(mirror(layout)), follows: true, ..Manner::default() };
    let wanted = stage::Wanted {
        layout: &next,
        args: &args,
        programs: &programs,
        manner: &manner,
        store: &store,
        into: store.identity_or_new().await?,
        at: Some(copy.began_at.parse()?),
        passwords_key: args.passwords_key.as_ref().map(read_passwords_key).transpose()?,
    };
    let (mut cluster, staged) = wanted.stage().await?;
    cluster.follows = Some(opening.url().to_owned());
    Open { copy, staged, original, cluster: args.cluster.clone() }.save(next.root())?;
    cluster.save_with_branches(&next, Import::Branches)?;
    Ok(true)
}

fn own_id(layout: &Layout) -> anyhow::Result<String> {
    let path = layout.following().join("id");
    if !path.exists() {
        durable_file::replace(&path, format!("{:032x}", u128::from_be_bytes(random_id()?)).as_bytes())?;
    }
    Ok(fs::read_to_string(&path)?.trim().to_owned())
}

/// Has the next copy take the place of the open one. No storage node and no control plane may run until this has
/// succeeded; after an interruption it goes on. Returns the new `ogel.json`.
pub fn put_in_place(layout: &Layout) -> anyhow::Result<Cluster> {
    let next = next(layout)?;
    let mut cluster = Cluster::load_existing(&next)?;
    if let Some(before) = Cluster::load(layout)? {
        cluster.keep_ports_of(&before)?;
        cluster.keep_environment_of(&before);
    }
    forget_derived(layout)?;
    for name in OF_A_COPY.into_iter().filter(|name| next.data(name).exists()) {
        remove_folder(&layout.data(name))?;
        fs::rename(next.data(name), layout.data(name)).with_context(|| format!("could not move {name}"))?;
    }
    let moves = [
        (next.passwords_key(), layout.passwords_key()),
        (next.extensions(), layout.extensions()),
        (next.root().join("open.json"), layout.following().join("open.json")),
    ];
    for (from, to) in moves.iter().filter(|(from, _)| from.exists()) {
        fs::rename(from, to).with_context(|| format!("could not move {}", from.display()))?;
    }
    durable_file::sync_folder(&layout.following())?;
    cluster.save_with_branches(layout, Import::Branches)?;
    fs::remove_file(next.config())?;
    durable_file::sync_folder(next.root())?;
    remove_folder(next.root())?;
    Ok(cluster)
}

/// Deletes what services have made of the open copy. The control plane's keys stay: the proxy and users have them.
fn forget_derived(layout: &Layout) -> anyhow::Result<()> {
    remove_folder(&layout.data("pageserver"))?;
    let catalog = fs::read_dir(layout.data(CONTROL_PLANE)).into_iter().flatten().flatten();
    let catalog = catalog.filter(|entry| entry.file_name().to_string_lossy().starts_with("catalog"));
    for file in catalog.map(|entry| entry.path()) {
        match fs::remove_file(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.with_context(|| format!("could not delete {}", file.display()))?,
        }
    }
    Ok(())
}

/// Leaves of a follower that is stopped its keys, logs and mirror. It can be repeated.
pub(super) fn dismantle(layout: &Layout) -> anyhow::Result<()> {
    remove_folder(next(layout)?.root())?;
    forget_derived(layout)?;
    OF_A_COPY.into_iter().try_for_each(|name| remove_folder(&layout.data(name)))?;
    let _may_not_exist = fs::remove_file(layout.root().join(RunStates::FILE));
    crate::cluster::recovery::remove_files(layout)?;
    fs::remove_file(layout.config())?;
    Ok(durable_file::sync_folder(layout.root())?)
}
