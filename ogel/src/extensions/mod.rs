//! Extensions of other people (`ogel extension`): built against each of the cluster's versions of PostgreSQL, kept with
//! their sources, and built again when PostgreSQL is replaced.
//!
//! ```text
//! ogel-extensions/NAME/extension.json          for 17, beside its source
//! ogel-extensions/NAME@18/extension-18.json    for 18; earlier releases pass over a folder without extension.json
//! ```
//!
//! - [`link`]: how running computes switch to the copy of PostgreSQL that has them.
//! - [`source`]: where they come from.
//! - [`build`]: how they are built.
//! - [`publish`]: how they reach the object store.

mod build;
pub mod link;
pub mod publish;
mod source;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_api::postgres::{PgMajor, version_in};
use ogel_extensions::{files::provided, mirror, recipes, server::Server};
use serde::{Deserialize, Serialize};

use crate::{
    install::{Install, Postgres},
    layout::Layout,
};
use build::Build;
pub use source::Source;

/// What is known of an extension that was added for one version of PostgreSQL; beside it lies its source.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Kept {
    /// Its name here.
    pub name: String,
    /// The version that it was built for.
    #[serde(default, skip_serializing_if = "PgMajor::is_default")]
    pub pg_version: PgMajor,
    /// The file with its source.
    pub source: String,
    /// Names for `CREATE EXTENSION`, with versions.
    pub provides: BTreeMap<String, String>,
    /// What it consists of, in PostgreSQL's folder.
    pub files: Vec<PathBuf>,
}

/// Names of 17 have nothing behind them, as in earlier releases.
fn suffix(mark: char, version: PgMajor) -> String {
    if version.is_default() { String::new() } else { format!("{mark}{version}") }
}

fn record_name(version: PgMajor) -> String {
    format!("extension{}.json", suffix('-', version))
}

fn folder_of(layout: &Layout, name: &str, version: PgMajor) -> PathBuf {
    layout.extensions().join(format!("{name}{}", suffix('@', version)))
}

fn log_of(layout: &Layout, name: &str, version: PgMajor) -> PathBuf {
    layout.log(&format!("extension-{name}{}", suffix('@', version)))
}

/// All that were added, by name and then by version.
pub fn all(layout: &Layout) -> anyhow::Result<Vec<Kept>> {
    let Ok(folders) = fs::read_dir(layout.extensions()) else { return Ok(Vec::new()) };
    let mut all = Vec::new();
    for folder in folders {
        let folder = folder?.path();
        for file in PgMajor::ALL.map(|version| folder.join(record_name(version))) {
            let Ok(text) = fs::read(&file) else { continue };
            let damaged =
                || format!("{} is corrupt; hint: delete its directory and add the extension again", file.display());
            all.push(serde_json::from_slice::<Kept>(&text).with_context(damaged)?);
        }
    }
    all.sort_by(|a, b| (&a.name, a.pg_version).cmp(&(&b.name, b.pg_version)));
    Ok(all)
}

fn has_own_server(layout: &Layout, postgres: &Postgres) -> bool {
    mirror::is_current(&layout.server(postgres.major), &postgres.prefix)
}

/// The PostgreSQL that computes run: the cluster's own as soon as it has extensions.
pub fn use_own_server(layout: &Layout, install: &mut Install) {
    for postgres in install.all_mut().filter(|postgres| has_own_server(layout, postgres)) {
        postgres.prefix = layout.server(postgres.major);
    }
}

/// Whether a PostgreSQL of the cluster's own was made from one that has been replaced since: what runs may run from it.
pub fn is_outdated(layout: &Layout, install: &Install) -> bool {
    install.all().any(|postgres| layout.server(postgres.major).exists() && !has_own_server(layout, postgres))
}

/// Builds all extensions anew after PostgreSQL was replaced. Nothing may run. One that cannot be built is said and left
/// out: its data stays. A version that is new here gets none, since the cluster would wait for what nobody needs yet.
pub async fn renew(layout: &Layout, install: &Install, say: impl Fn(&str)) -> anyhow::Result<()> {
    let all = all(layout)?;
    for postgres in install.all().filter(|postgres| !all.is_empty() && !has_own_server(layout, postgres)) {
        let version = postgres.major;
        let (kept, others): (Vec<_>, Vec<_>) = all.iter().cloned().partition(|one| one.pg_version == version);
        if !kept.is_empty() {
            say(&format!("PostgreSQL {version} was updated: rebuilding {}", names(&kept)));
        }
        make_server(layout, postgres)?;
        for one in &kept {
            if let Err(error) = install_kept(layout, one, &say).await {
                say(&format!(
                    "{error:#}\nThe cluster starts without {0}: objects that depend on it cannot be read until `ogel \
                     extension add {0}` succeeds",
                    one.name
                ));
            }
        }
        for Kept { name, .. } in others.iter().filter(|other| kept.iter().all(|one| one.name != other.name)) {
            say(&format!(
                "{name} is not installed for PostgreSQL {version}; hint: build it with `ogel extension add {name} \
                 --pg-version {version}`"
            ));
        }
    }
    Ok(())
}

fn names(kept: &[Kept]) -> String {
    let mut names: Vec<&str> = kept.iter().map(|one| one.name.as_str()).collect();
    names.dedup();
    names.join(" and ")
}

fn make_server(layout: &Layout, postgres: &Postgres) -> anyhow::Result<()> {
    let server = layout.server(postgres.major);
    mirror::make(&server, &postgres.prefix)
        .with_context(|| format!("could not copy PostgreSQL to {}", server.display()))
}

/// Gets, builds and keeps an extension, in place of any earlier build. A failure changes nothing.
pub async fn add(
    layout: &Layout,
    install: &Install,
    source: (&Source, &str),
    version: PgMajor,
    say: impl Fn(&str),
) -> anyhow::Result<Kept> {
    install.postgres(version)?;
    let missing: Vec<_> = install.all().filter(|postgres| !has_own_server(layout, postgres)).collect();
    missing.iter().try_for_each(|postgres| make_server(layout, postgres))?;
    let kept = add_for(layout, source, version, &say).await;
    if kept.is_err() {
        // Else the next try would take them for those that the computes run.
        let mut unused = missing
            .iter()
            .map(|postgres| Server::new(layout.root(), postgres.major))
            .filter(|server| mirror::base_of(&server.link()).is_none());
        unused.try_for_each(|server| fs::remove_dir_all(server.copy()))?;
    }
    kept
}

async fn add_for(
    layout: &Layout,
    (source, name): (&Source, &str),
    version: PgMajor,
    say: &impl Fn(&str),
) -> anyhow::Result<Kept> {
    let (folder, fresh) = (folder_of(layout, name, version), layout.extensions().join(format!(".{name}.new")));
    let _left_by_one_that_was_killed = fs::remove_dir_all(&fresh);
    fs::create_dir_all(&fresh).with_context(|| format!("could not create {}", fresh.display()))?;
    fs::create_dir_all(layout.logs())?;
    let built = async {
        let archive = source.fetch(version, &fresh, &log_of(layout, name, version)).await?;
        say(&format!("building {name} ({}) for PostgreSQL {version}", file_name(&archive)));
        build(layout, name, version, &archive, say).await
    };
    let kept = built.await.inspect_err(|_| drop(fs::remove_dir_all(&fresh)))?;
    let _the_one_before = fs::remove_dir_all(&folder);
    fs::rename(&fresh, &folder).with_context(|| format!("could not write {}", folder.display()))?;
    Ok(kept)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

async fn install_kept(layout: &Layout, kept: &Kept, say: &impl Fn(&str)) -> anyhow::Result<()> {
    let archive = folder_of(layout, &kept.name, kept.pg_version).join(&kept.source);
    build(layout, &kept.name, kept.pg_version, &archive, say).await?;
    if let Err(error) = publish::check_bundled(layout, &kept.name, kept.pg_version) {
        say(&format!("warning: {error:#}"));
    }
    Ok(())
}

/// Builds and installs an archive, and writes its record beside it.
async fn build(
    layout: &Layout,
    name: &str,
    pg_version: PgMajor,
    archive: &Path,
    say: &impl Fn(&str),
) -> anyhow::Result<Kept> {
    let (work, log) = (layout.extensions().join(format!(".{name}.build")), log_of(layout, name, pg_version));
    let _left_by_one_that_was_killed = fs::remove_dir_all(&work);
    fs::create_dir_all(&work).with_context(|| format!("could not create {}", work.display()))?;
    let server = layout.server(pg_version);
    let build = Build { name, archive, recipe: recipes::named(name), server: &server, work: &work, log: &log };
    let built = build.run(say).await;
    let _ = fs::remove_dir_all(&work);
    let files = built?;
    let provides = provided(&server, &files);
    let kept = Kept { name: name.to_owned(), pg_version, source: file_name(archive), provides, files };
    let bundled = publish::prepare(&kept, &server, &work, &archive.with_file_name(""));
    let _ = fs::remove_dir_all(&work);
    bundled?;
    fs::write(archive.with_file_name(record_name(pg_version)), serde_json::to_vec_pretty(&kept)?)?;
    Ok(kept)
}

/// Deletes the source of a build that a package has replaced, so that it is not built again.
pub fn forget_source(layout: &Layout, name: &str, version: PgMajor) -> std::io::Result<()> {
    Some(folder_of(layout, name, version)).filter(|folder| folder.exists()).map_or(Ok(()), fs::remove_dir_all)
}

/// Removes the source builds of an extension for all versions.
pub fn remove(layout: &Layout, name: &str) -> anyhow::Result<()> {
    for kept in all(layout)?.iter().filter(|one| one.name == name) {
        let server = layout.server(kept.pg_version);
        for path in kept.files.iter().map(|file| server.join(file)).filter(|path| path.exists()) {
            fs::remove_file(&path).with_context(|| format!("could not delete {}", path.display()))?;
        }
        fs::remove_dir_all(folder_of(layout, &kept.name, kept.pg_version))?;
    }
    Ok(())
}

/// Builds an extension right into an installation, which is to become part of an image. Returns the names for
/// `CREATE EXTENSION`, with their versions.
pub async fn build_into(
    prefix: &Path,
    source: &Source,
    name: &str,
    say: impl Fn(&str),
) -> anyhow::Result<BTreeMap<String, String>> {
    let unusable =
        || format!("{} is not a PostgreSQL installation: could not get a version from bin/pg_config", prefix.display());
    let said = tokio::process::Command::new(prefix.join("bin/pg_config")).arg("--version").output().await;
    let said = String::from_utf8_lossy(&said.with_context(unusable)?.stdout).into_owned();
    let version = version_in(&said).and_then(PgMajor::of_release).with_context(unusable)?;
    let work = prefix.join(format!(".{name}.build"));
    fs::create_dir_all(&work).with_context(|| format!("could not write to {}", prefix.display()))?;
    let log = std::env::temp_dir().join(format!("ogel-extension-{name}.log"));
    let build = async {
        let archive = source.fetch(version, &work, &log).await?;
        say(&format!("building {name} ({}) for PostgreSQL {version}", archive.display()));
        let recipe = recipes::named(name);
        Build { name, archive: &archive, recipe, server: prefix, work: &work, log: &log }.run(&say).await
    };
    let built = build.await;
    let _ = fs::remove_dir_all(&work);
    Ok(provided(prefix, &built?))
}
