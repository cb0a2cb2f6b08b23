//! Passes source builds and removals to the control plane. While the cluster is stopped, they wait in files.

use std::{fs, path::Path};

use anyhow::Context;
use ogel_api::{extensions::Bundles, postgres::PgMajor};
use ogel_extensions::{
    bundle::{self, Contents},
    files,
    server::Server,
};
use reqwest::{Method, StatusCode};

use super::Kept;
use crate::{
    layout::Layout,
    platform::{Api, Refused},
    protocol::Request,
};

/// A bundle beside the source, until the control plane has it.
const PENDING: &str = "pending.bundle";
/// In its place, the reason why the build could not be bundled.
const FAILURE: &str = "bundle.error";
/// The suffix of an empty file that is named after a removed extension.
const REMOVED: &str = ".removed";

/// Bundles an installed build into the directory of its source. `work` is empty. A build that cannot be bundled stays
/// installed, because data may depend on it; [`check_bundled`] reports it.
pub fn prepare(kept: &Kept, server: &Path, work: &Path, directory: &Path) -> std::io::Result<()> {
    let _it_is_usually_missing = fs::remove_file(directory.join(FAILURE));
    match pack(kept, server, work) {
        Ok(bundle) => fs::write(directory.join(PENDING), bundle),
        Err(error) => fs::write(directory.join(FAILURE), format!("{error:#}")),
    }
}

/// Fails if the build could not be bundled.
pub fn check_bundled(layout: &Layout, name: &str, version: PgMajor) -> anyhow::Result<()> {
    let failure = fs::read_to_string(super::folder_of(layout, name, version).join(FAILURE));
    failure.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason).context(only_local(name))))
}

fn only_local(name: &str) -> String {
    format!("{name} is installed on this machine, but is not in the object store or in backups")
}

fn pack(kept: &Kept, server: &Path, work: &Path) -> anyhow::Result<Vec<u8>> {
    files::create_directory(work)?;
    for top in [bundle::MODULES, bundle::SHARE] {
        for (file, rest) in kept
            .files
            .iter()
            .filter_map(|file| Some((file, file.strip_prefix(Server::own_directory(server, top)).ok()?)))
        {
            files::copy(server, &server.join(file), &work.join(top).join(rest))?;
        }
    }
    let contents = Contents {
        name: &kept.name,
        source: &kept.source,
        postgres: (kept.pg_version, server),
        stage: work,
        dependencies: None,
    };
    contents.pack()
}

pub fn note_removal(layout: &Layout, name: &str) -> std::io::Result<()> {
    fs::create_dir_all(layout.extensions())?;
    fs::write(layout.extensions().join(format!("{name}{REMOVED}")), "")
}

/// Adds a bundle or a package. Without a file, the hosts download the package.
pub async fn upload(api: &Api, name: &str, version: PgMajor, file: Vec<u8>) -> anyhow::Result<Bundles> {
    Ok(serde_json::from_value(
        api.put_slowly(&format!("/ogel/v1/extensions/{name}?pg_version={version}"), file).await?,
    )?)
}

/// The cluster must be running. Without pending changes, the control plane is not asked.
pub async fn send_pending(layout: &Layout) -> anyhow::Result<()> {
    let api = || Api::of_folder(layout, &Request::ControlPlane);
    for file in fs::read_dir(layout.extensions()).into_iter().flatten().flatten() {
        if let Some(name) = file.file_name().to_string_lossy().strip_suffix(REMOVED) {
            match api().await?.ask(Method::DELETE, &format!("/ogel/v1/extensions/{name}"), None).await {
                Err(error) if !Refused::is(&error, StatusCode::NOT_FOUND) => return Err(error),
                _ => fs::remove_file(file.path())?,
            }
        }
    }
    let mut outcome = Ok(());
    for Kept { name, pg_version, .. } in super::all(layout)? {
        let path = super::folder_of(layout, &name, pg_version).join(PENDING);
        if let Ok(content) = fs::read(&path) {
            let sent = upload(&api().await?, &name, pg_version, content).await.and_then(|_| Ok(fs::remove_file(path)?));
            outcome = outcome.and(sent.with_context(|| only_local(&name)));
        }
    }
    outcome
}

/// Fails unless the host has all extensions that the catalog names.
pub async fn check(layout: &Layout) -> anyhow::Result<()> {
    Api::of_folder(layout, &Request::ControlPlane).await?.get("/ogel/v1/extension-check").await.map(drop)
}
