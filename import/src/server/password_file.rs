//! Gives the subscription the source's password in a file (H118).
//!
//! A password in `pg_subscription` would remain in the target's history, branches and backups. The file is beside the
//! compute's socket, which is on local disk and is removed when the compute stops. Each process writes it again.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
};

use anyhow::{Context, ensure};

use super::source::Source;
use crate::target::Target;

fn name(target: &Target<'_>) -> String {
    format!("{}.pgpass", target.name)
}

fn path(target: &Target<'_>) -> PathBuf {
    target.compute.socket.with_file_name(name(target))
}

/// The path as the target's server sees it.
pub fn server_path(target: &Target<'_>) -> anyhow::Result<String> {
    let [directory] = target.supervisor().row("SHOW unix_socket_directories")?;
    Ok(format!("{directory}/{}", name(target)))
}

/// A password file cannot contain a line break.
pub fn check(source: &Source<'_>) -> anyhow::Result<()> {
    ensure!(
        !source.url.password.contains(['\n', '\r']),
        "cannot replicate with a password that contains a line break; hint: change the password"
    );
    Ok(())
}

pub fn write(source: &Source<'_>, target: &Target<'_>) -> anyhow::Result<()> {
    let password = source.url.password.replace('\\', r"\\").replace(':', r"\:");
    // The apply worker can read the file at any time, so it is replaced atomically.
    let (path, new) = (path(target), path(target).with_extension("new"));
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&new)
        .and_then(|mut file| writeln!(file, "*:*:*:*:{password}"))
        .and_then(|()| fs::rename(new, path))
        .context("could not write the subscription's password file")
}

pub fn remove(target: &Target<'_>) -> anyhow::Result<()> {
    match fs::remove_file(path(target)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.context("could not remove the subscription's password file"),
    }
}
