//! `compute export`: a data folder of a branch for stock PostgreSQL (`docs/export.md`).
//!
//! 1. `folder`: take an empty folder.
//! 2. `source`: the pageserver finds the moment, leases it, and sends its basebackup with an `inventory` of the relation forks.
//! 3. `start`: the WAL that PostgreSQL starts from: a checkpoint of its own, or for a follower the branch's WAL since its last checkpoint.
//! 4. `relations`: all pages, over several connections.
//! 5. `settings`: configuration files. `needs`, with `heap`: what the catalogs ask of the other side.
//! 6. `folder` again: everything is flushed, and only then `pg_control` is written (H50). `report` tells the result.
//!
//! No compute and no PostgreSQL takes part. A failure or a signal leaves the folder as it was found.

mod config;
mod folder;
pub(crate) mod heap;
pub(crate) mod inventory;
mod needs;
pub(crate) mod pageservers;
pub(crate) mod relations;
mod report;
mod settings;
pub(crate) mod source;
pub(crate) mod start;

use std::{fs, io::Write, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use compute::{
    life::stop::{Stop, StopMode},
    postgres::{run_user::RunUser, versioned_settings},
};
use ogel_service::disk_space;
use ogel_util::size;
use wal_decoder::control_file::ControlFile;

pub use config::{Args, Config, Moment};
pub use report::Report;

use folder::Folder;
use inventory::Inventory;
use pageservers::Pageservers;
use source::Source;

const CONTROL_PATH: &str = "global/pg_control";
/// A follower needs the WAL from its moment on until it has been started and has caught up.
const FOLLOWER_LEASE: Duration = Duration::from_secs(24 * 60 * 60);

/// Writes the folder. Blocks.
pub fn run(config: &Config) -> anyhow::Result<Report> {
    // Each connection writes its pages itself, on a thread that nothing else needs meanwhile.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(config.jobs + 1).enable_all().build()?;
    let stop = runtime.block_on(async { Stop::on_signals() })?;
    let pageservers = Pageservers::new(config.pageservers.clone(), config.token.clone());
    let source = Arc::new(Source::new(pageservers, config.tenant, config.timeline)?);
    let folder = Folder::take(&config.folder, config.owner)?;
    let outcome = runtime.block_on(async {
        let filled = tokio::select! {
            filled = fill(config, &source, &folder) => filled,
            never = source.renew_lease() => match never {},
            () = stop.wait(StopMode::Fast) => Err(anyhow::anyhow!("interrupted")),
        };
        source.leave(if filled.is_ok() && config.follow { FOLLOWER_LEASE } else { Duration::ZERO }).await;
        filled
    });
    // Waits for whatever still writes into the folder.
    drop(runtime);
    match outcome.and_then(|(control, report)| folder.finish(CONTROL_PATH, &control.encode()).map(|()| report)) {
        Ok(report) => Ok(report),
        Err(error) => match folder.abandon() {
            Ok(()) => bail!("{error:#}; the partial export in {} was removed", config.folder.display()),
            Err(left) => bail!(
                "{error:#}; could not remove the partial export in {} ({left}); hint: check the directory, and \
                 delete it manually",
                config.folder.display()
            ),
        },
    }
}

/// Writes and flushes all but the control file, which it returns.
async fn fill(config: &Config, source: &Arc<Source>, folder: &Folder) -> anyhow::Result<(ControlFile, Report)> {
    let path = folder.path();
    let manifest = source.begin(config.at, path).await?;
    let control = ControlFile::parse(&take_file(folder, CONTROL_PATH)?)
        .context("could not parse pg_control of the base backup")?;
    let inventory = Inventory::parse(&take_file(folder, inventory::NAME)?)?;
    let (needed, free) = (inventory.size_bytes(), disk_space::free_bytes(path)?);
    ensure!(
        needed + manifest.wal_segment_size <= free,
        "the export requires {}, but only {} are free; hint: free disk space, or specify a directory on \
         another disk",
        size(needed + manifest.wal_segment_size),
        size(free)
    );
    say(&format!("exporting {} as of {}", size(needed), manifest.lsn));
    let control = match config.follow {
        true => start::as_follower(config, path, &manifest, &inventory, control).await?,
        false => start::on_its_own(path, manifest.lsn, control)?,
    };
    let parts = relations::plan(&inventory.forks, control.relation_segment_blocks);
    relations::copy(source, manifest.lsn, parts, path, config.jobs, relations::Fate::Kept).await?;
    let (pg_version, mut pg_settings) = (manifest.pg_version(), config.pg_settings.clone());
    versioned_settings::remove_unknown(pg_version, &mut pg_settings).iter().for_each(|sentence| say(sentence));
    for (name, content) in settings::files(config, (pg_version, pg_settings), &control) {
        RunUser::Same
            .write_file(&path.join(name), content.as_bytes())
            .with_context(|| format!("could not write {name}"))?;
    }
    let flushed = folder.clone();
    let needs = ogel_service::task::spawn_blocking(move || {
        let needs = needs::read(flushed.path(), pg_version);
        flushed.flush().map(|()| needs)
    });
    // The copy is whole without this advice.
    let needs = needs.await??.inspect_err(|error| {
        say(&format!("could not determine the extensions and locales that the export requires: {error:#}"))
    });
    Ok((control, Report::new(config, &manifest, &inventory, control.system_identifier, needs.ok())))
}

/// Reads a file of the basebackup that must not stay.
fn take_file(folder: &Folder, name: &str) -> anyhow::Result<Vec<u8>> {
    let path = folder.path().join(name);
    let content = fs::read(&path).with_context(|| format!("could not read {name} of the base backup"))?;
    fs::remove_file(&path).with_context(|| format!("could not remove {}", path.display()))?;
    Ok(content)
}

/// Progress goes to standard error, so that scripts can read the answer.
fn say(text: &str) {
    let _nobody_may_listen = writeln!(std::io::stderr(), "export: {text}");
}
