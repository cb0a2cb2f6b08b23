//! The bundles in a server's private copy. Callers make one change at a time.
//!
//! Bundles can share files, such as a library or a required extension. A file is removed with the last of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use ogel_api::extensions::Bundle;
use serde::{Deserialize, Serialize};

use crate::{advisories, bundle, compatibility, files, libraries, server::Server, superseded::Successor};

const RECORDS: &str = "bundles.json";

#[derive(Serialize, Deserialize)]
struct Record {
    id: String,
    /// As named in the bundle.
    files: Vec<PathBuf>,
}

/// Without a readable file, all bundles are installed again.
fn records(server: &Server) -> BTreeMap<String, Record> {
    fs::read(server.link().join(RECORDS)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// The IDs of the installed bundles, by name.
pub fn ids(server: &Server) -> BTreeMap<String, String> {
    records(server).into_iter().map(|(name, record)| (name, record.id)).collect()
}

/// Where a bundle's file belongs, given the prefix of the copy or of its base.
fn place(server: &Server, prefix: &Path, file: &Path) -> anyhow::Result<PathBuf> {
    let mut parts = file.iter();
    match parts.next().and_then(|top| top.to_str()) {
        Some(bundle::LIBRARIES) => Ok(server.libraries().join(parts)),
        Some(top @ (bundle::MODULES | bundle::SHARE)) => {
            Ok(prefix.join(Server::own_directory(prefix, top)).join(parts))
        }
        _ => bail!("the bundle contains the unexpected file {}", file.display()),
    }
}

/// Checks a bundle, and installs it in place of any other of its name. An incompatible one changes nothing.
pub fn install(
    server: &Server,
    (bundle, id): (&Bundle, &str),
    content: &[u8],
    user: Option<u32>,
) -> anyhow::Result<()> {
    files::create_directory(&server.scratch())?;
    let directory = tempfile::tempdir_in(server.scratch())?;
    let stage = directory.path();
    bundle::unpack(content, stage)?;
    // The system's libraries receive its security updates.
    libraries::of_system().keys().try_for_each(|name| files::remove(&stage.join(bundle::LIBRARIES).join(name)))?;
    compatibility::check(server, stage, user)?;
    advisories::revoke_trust(&stage.join(advisories::control_directory(stage)))?;
    server.switch_to_copy()?;
    let (mut all, mut successor, mut records) = (files::list(stage)?, Successor::default(), records(server));
    all.iter().try_for_each(|file| successor.add(file, || files::read_text(&stage.join(file))))?;
    // The bundles of earlier releases lack the libraries of previous versions, which databases can still name.
    let previous = records.remove(&bundle.name).into_iter().flat_map(|record| record.files);
    let (retired, kept): (Vec<_>, Vec<_>) = previous.partition(|file| successor.retires(file));
    // No session can create the extension before it is complete.
    all.sort_by_key(|file| (files::extension_name(file).is_some(), !file.starts_with(bundle::LIBRARIES)));
    let targets = all.iter().map(|file| place(server, &server.copy(), file)).collect::<anyhow::Result<Vec<_>>>()?;
    delete_files(server, &retired, &records)?;
    for (file, target) in all.iter().zip(targets) {
        target.parent().map_or(Ok(()), files::create_directory)?;
        fs::rename(stage.join(file), &target).with_context(|| format!("could not write {}", target.display()))?;
    }
    let files = all.into_iter().chain(kept).collect::<BTreeSet<_>>().into_iter().collect();
    records.insert(bundle.name.clone(), Record { id: id.to_owned(), files });
    save(server, &records)
}

/// Removes a bundle.
pub fn remove(server: &Server, name: &str) -> anyhow::Result<()> {
    let mut records = records(server);
    let Some(removed) = records.remove(name) else { return Ok(()) };
    delete_files(server, &removed.files, &records)?;
    save(server, &records)
}

/// Deletes the files that none of the `others` has, and restores those of the installation that they had replaced.
fn delete_files(server: &Server, unused: &[PathBuf], others: &BTreeMap<String, Record>) -> anyhow::Result<()> {
    let (shared, base): (BTreeSet<_>, _) = (others.values().flat_map(|record| &record.files).collect(), server.base()?);
    for file in unused.iter().filter(|file| !shared.contains(file)) {
        let (target, original) = (place(server, &server.copy(), file)?, place(server, &base, file)?);
        files::remove(&target).with_context(|| format!("could not delete {}", target.display()))?;
        if original.exists() {
            symlink(original, target)?;
        }
    }
    Ok(())
}

fn save(server: &Server, records: &BTreeMap<String, Record>) -> anyhow::Result<()> {
    let (path, new) = (server.copy().join(RECORDS), server.copy().join("bundles.new"));
    fs::write(&new, serde_json::to_vec(records)?)?;
    // After a power failure, the record must not describe empty files.
    rustix::fs::syncfs(fs::File::open(&new)?)?;
    Ok(fs::rename(new, path)?)
}
