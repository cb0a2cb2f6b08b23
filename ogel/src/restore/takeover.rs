//! `ogel takeover`: this folder becomes the cluster that writes, from the copies of one that is lost or is to be left.
//!
//! 1. The newest copy is opened in `ogel-takeover/preview`, to tell what it has. That also proves that it can be
//!    opened, before anybody is stopped for it.
//! 2. After the yes, `ogel-takeover/state.json` is written, and then the marker, by create-if-absent (H98).
//! 3. The newest copy is looked for again, and restored with its layers and WAL left where they are.
//!
//! With `state.json` the same command goes on from step 2, and `ogel up` refuses the folder.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use ogel_api::storage::restore::{NewestCopy, TakenOver};
use ogel_object_store::Opening;
use ogel_recovery::{
    failover::{Marker, last_copy, leave_marker, since, taken_already},
    follower::Open,
    loss::Loss,
    report::Report,
    staged::Staged,
    stores::{has_objects, opening_of, original_of},
};
use ogel_service::durable_file;
use serde::{Deserialize, Serialize};

use super::{Manner, follow, is_unfinished, programs::Programs, remove_folder, restore_storage, serve};
use crate::{
    claim::{self, Claim},
    client,
    cluster::{Cluster, listen::ListenArgs, random_id, stored},
    layout::Layout,
    progress::say,
};

/// Options of `ogel takeover`.
#[derive(clap::Args)]
#[command(after_help = "The backup repository is accessed with OGEL_SECOND_…; the credentials must allow creating \
         objects. A follower uses its saved credentials. The new cluster stores its data in OGEL_REMOTE, which must \
         be empty, or by default in its own directory.")]
pub struct Args {
    /// Backup repository of the original cluster [default: the repository that this cluster follows]
    #[arg(value_name = "URL")]
    pub from: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Report the possible data loss without failing over
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    pub dry_run: bool,
    /// For a switchover without data loss: wait this long for the original cluster to stop and take a final backup
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    /// The original cluster's `passwords.key`. Without it, passwords still work but cannot be displayed [default: the
    /// follower's key]
    #[arg(long, value_name = "FILE")]
    passwords_key: Option<PathBuf>,
    /// SQL port of the branch main; 0 selects free ports for all services [default: the ports of the follower, or of
    /// the original cluster]
    #[arg(long, env = "OGEL_SQL_PORT", value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    listen: ListenArgs,
    /// Enable token authentication between services, as `ogel up --auth` does
    #[arg(long, env = "OGEL_UP_AUTH")]
    auth: bool,
    /// A copy of the original cluster's `ogel-extensions` directory; its extensions are rebuilt [default: the
    /// follower's extensions]
    #[arg(long, value_name = "DIR")]
    extensions: Option<PathBuf>,
    /// Cluster to restore, if several share the object store
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
}

/// `ogel-takeover/state.json`. It is secret: `opening` has the key.
#[derive(Serialize, Deserialize)]
pub struct State {
    pub opening: Opening,
    /// The same bytes at each attempt, so that creating it again succeeds.
    marker: TakenOver,
    /// The highest number of a copy before the marker was there.
    number_before: u64,
    /// The follower that the folder had, whose ports stay.
    #[serde(deserialize_with = "any_version")]
    follower: Option<Cluster>,
    /// Whether that one's mirror is of this store.
    has_mirror: bool,
    cluster: Option<String>,
    /// The copy that is opened. It may change until the cluster has its `ogel.json`.
    copy: Option<NewestCopy>,
    /// Noted when only the start is left.
    restored: Option<(Report, Staged)>,
}

impl State {
    pub fn path(layout: &Layout) -> PathBuf {
        layout.taking_over().join("state.json")
    }

    pub fn load(layout: &Layout) -> anyhow::Result<Option<State>> {
        let path = Self::path(layout);
        let Ok(text) = fs::read(&path) else { return Ok(None) };
        serde_json::from_slice(&text)
            .with_context(|| format!("{} is corrupt; hint: specify a new directory with --dir", path.display()))
    }

    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        durable_file::replace_secret(&Self::path(layout), &serde_json::to_vec(self)?)?;
        Ok(durable_file::sync_folder(layout.root())?)
    }
}

/// An earlier release may have begun the takeover.
fn any_version<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Cluster>, D::Error> {
    let json = Option::deserialize(input)?;
    json.map(|json| Cluster::from_json(json, None).map_err(serde::de::Error::custom)).transpose()
}

/// Refuses a folder in which a takeover was cut short.
pub fn refuse_unfinished(layout: &Layout) -> anyhow::Result<()> {
    let Some(state) = State::load(layout)?.filter(|state| state.restored.is_none() || is_unfinished(layout)) else {
        return Ok(());
    };
    bail!(
        "a failover from {} into {} is not finished, and the original cluster may already have stopped; hint: resume \
         it with `ogel takeover`",
        state.opening.url(),
        layout.root().display()
    )
}

/// One takeover at a time in a folder. The folder's own lock is left to `ogel up`, which this runs.
pub async fn lock(layout: &Layout) -> anyhow::Result<File> {
    Claim::take(&Layout::beside(&layout.taking_over())?).await?.keep();
    let file = File::create(layout.taking_over().join("lock"))?;
    ensure!(
        file.try_lock().is_ok(),
        "another `ogel takeover` is running in {}; hint: wait for it to finish",
        layout.root().display()
    );
    Ok(file)
}

pub async fn throw_away(preview: &Layout) -> anyhow::Result<()> {
    if preview.root().exists() {
        client::stop_daemon(preview, true).await?;
    }
    remove_folder(preview.root())
}

/// Refuses all that can be refused before the original is stopped. Nothing is written.
pub async fn plan(layout: &Layout, args: &Args, named: Option<String>) -> anyhow::Result<(State, NewestCopy)> {
    let (root, follower) = (layout.root().display(), Cluster::load(layout)?);
    let followed = follower.as_ref().and_then(|cluster| cluster.follows.clone());
    match (&follower, &followed, &named) {
        (Some(_), None, _) => bail!(
            "cannot fail over into {root}: the directory contains a cluster with its own data; nothing was changed; \
             hint: specify a follower or a new directory with --dir"
        ),
        (_, Some(followed), Some(named)) if followed != named => {
            bail!(
                "the cluster in {root} follows {followed}; hint: to fail over from {named}, specify a new directory \
                 with --dir"
            )
        }
        (None, ..) => claim::refuse_strangers_but(layout, &[layout.taking_over(), layout.following()])?,
        _ => {}
    }
    let main_port = args.port.or_else(|| Some(follower.as_ref()?.branch("main").ok()?.sql_port));
    args.listen.check(follower.as_ref(), main_port).await?;
    let url = named
        .or(followed)
        .with_context(|| format!("{root} contains no follower cluster; hint: specify the backup repository"))?;
    let opening = opening_of(&url, follow::source(layout)?.as_ref())?;
    let programs = Programs::opened_by(layout, opening.clone())?;
    let copy = since(u64::MAX, programs.newest(0, None).await?);
    if let Some(marker) = &copy.taken_over {
        bail!(taken_already(&url, marker));
    }
    let source = opening.open(Default::default())?.with_keys(&crate::encryption::of_shell(layout)?)?;
    source.check_operator_key().await.context("cannot fail over (nothing was changed)")?;
    if programs.environment.remote().is_some_and(|url| url != layout.remote_url()) {
        let store = stored::open_store(layout, &programs.environment)?;
        ensure!(
            !has_objects(&store).await?,
            "cannot fail over into object store {}: it is not empty; nothing was changed; hint: set OGEL_REMOTE to \
             an empty store",
            store.url()
        );
        if !args.dry_run {
            store.probe().await.context("could not access the new object store (nothing was changed)")?;
        }
    }
    let open = follower.as_ref().and_then(|_| Open::load(&layout.following()).ok());
    let original = original_of(&opening).await?;
    let machine = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let marker = TakenOver {
        version: 1,
        id: format!("{:032x}", u128::from_be_bytes(random_id()?)),
        at: format!("{:.0}", Timestamp::now()),
        by: format!("{}:{root}", machine.trim()),
        copy: copy.began_at.clone(),
    };
    let has_mirror = open.as_ref().is_some_and(|open| open.original == original);
    let cluster = args.cluster.clone().or(open.and_then(|open| open.cluster));
    Ok((
        State {
            opening,
            marker,
            number_before: copy.number,
            follower,
            has_mirror,
            cluster,
            copy: None,
            restored: None,
        },
        copy,
    ))
}

impl State {
    fn restoring(&self, layout: &Layout, args: &Args, copy: &NewestCopy) -> (super::Args, Manner) {
        let kept = |path: PathBuf| Some(path).filter(|path| self.follower.is_some() && path.exists());
        let restoring = super::Args {
            from: self.opening.url().to_owned(),
            at: None,
            passwords_key: args.passwords_key.clone().or(kept(layout.passwords_key())),
            port: args.port,
            listen: args.listen.clone(),
            auth: args.auth,
            no_compute: false,
            extensions: args.extensions.clone().or(kept(layout.extensions())),
            cluster: self.cluster.clone(),
        };
        let manner = Manner {
            copy: copy.began_at.parse().ok(),
            borrows: true,
            mirror: self.has_mirror.then(|| follow::mirror(layout)),
            is_key_unchecked: args.passwords_key.is_none(),
            ports_of: self.follower.clone(),
            follows: false,
        };
        (restoring, manner)
    }
}

/// Opens the copy in a cluster that is thrown away, without a compute.
pub async fn look(
    layout: &Layout,
    preview: &Layout,
    args: &Args,
    state: &State,
    copy: &NewestCopy,
) -> anyhow::Result<Loss> {
    say(&format!("inspecting the backup taken at {}", copy.began_at));
    throw_away(preview).await?;
    let (restoring, manner) = state.restoring(layout, args, copy);
    if let Some(folder) = &restoring.extensions {
        ensure!(folder.is_dir(), "directory {} does not exist; hint: check --extensions", folder.display());
    }
    let restoring =
        super::Args { port: Some(0), listen: ListenArgs::default(), auth: true, extensions: None, ..restoring };
    let programs = Programs::in_folder(preview, state.opening.clone())?;
    let restored = restore_storage(preview, &restoring, &programs, &Manner { ports_of: None, ..manner }).await;
    let (report, _) = restored.context("could not open the backup (nothing was changed)")?;
    throw_away(preview).await?;
    Ok(Loss::of(&report, copy, Timestamp::now()))
}

pub async fn carry_out(layout: &Layout, args: &Args, state: &mut State) -> anyhow::Result<(Report, NewestCopy)> {
    let programs = Programs::opened_by(layout, state.opening.clone())?;
    let is_follower = Cluster::load(layout)?.map(|cluster| cluster.follows.is_some());
    if is_follower != Some(false) {
        if let Marker::Refused(reason) = leave_marker(&state.opening, &state.marker).await? {
            fs::remove_file(State::path(layout))?;
            bail!(reason);
        }
        let newest = async |known| programs.newest(known, None).await;
        state.copy = Some(last_copy(newest, state.number_before, args.wait, say).await?);
        state.save(layout)?;
    }
    if is_follower == Some(true) {
        say("stopping the follower");
        client::stop_daemon(layout, true).await?;
        follow::dismantle(layout)?;
    }
    let copy = state
        .copy
        .clone()
        .context("another cluster was created in the directory during the failover; hint: remove that cluster first")?;
    let (restoring, manner) = state.restoring(layout, args, &copy);
    let (mut report, staged) = match state.restored.clone() {
        Some(restored) => restored,
        None => restore_storage(layout, &restoring, &programs, &manner).await?,
    };
    state.restored = Some((report.clone(), staged.clone()));
    state.save(layout)?;
    serve(layout, &restoring, &programs, &mut report, &staged).await?;
    Ok((report, copy))
}
