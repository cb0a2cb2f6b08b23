//! The shared libraries that extensions load.

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, bail};

use crate::{compatibility, files, server::Server};

/// Every host has the C library, and every compute has loaded libpq.
const PRESENT: [&str; 9] = ["libc", "libm", "libmvec", "libdl", "librt", "libpthread", "libresolv", "libutil", "libpq"];
/// Our packages contain these, and a newer distribution's extensions need newer versions of them. ICU is never
/// replaced, because it determines sort orders.
const REPLACEABLE: [&str; 8] = [
    "libstdc++.so.6",
    "libgcc_s.so.1",
    "libssl.so.3",
    "libcrypto.so.3",
    "libxml2.so.2",
    "libz.so.1",
    "liblzma.so.5",
    "libzstd.so.1",
];

/// Parses the lines `NAME … => PATH …` of ldd and ldconfig.
fn listed(command: &mut Command) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let output = command.env("LC_ALL", "C").output();
    let output = output.with_context(|| format!("could not run {}", command.get_program().display()))?;
    let entry = |line: &str| {
        let (name, path) = line.split_once(" => ")?;
        Some((
            name.split_whitespace().next()?.to_owned(),
            path.rsplit_once(" (0x").map_or(path, |(path, _)| path).into(),
        ))
    };
    // The first entry of a name counts.
    Ok(String::from_utf8_lossy(&output.stdout).lines().rev().filter_map(entry).collect())
}

/// The system's libraries by name.
pub fn of_system() -> BTreeMap<String, PathBuf> {
    listed(Command::new("/sbin/ldconfig").arg("-p")).unwrap_or_default()
}

/// Copies what the modules load, apart from what PostgreSQL itself does. `search` precedes the system's directories.
pub fn collect(prefix: &Path, modules: &[PathBuf], search: &[PathBuf], into: &Path) -> anyhow::Result<()> {
    let loaded = listed(Command::new("ldd").arg(prefix.join("bin/postgres")))?;
    let search = env::join_paths(search.iter().chain([&prefix.join("lib")]))?;
    files::create_directory(into)?;
    for module in modules {
        for (name, path) in listed(Command::new("ldd").arg(module).env("LD_LIBRARY_PATH", &search))? {
            let stem = name.split('.').next().unwrap_or_default();
            if loaded.contains_key(&name) || PRESENT.contains(&stem) || name.contains('/') || into.join(&name).exists()
            {
                continue;
            }
            if !path.is_absolute() {
                bail!(
                    "{} needs the library {name}, which no package provides",
                    module.file_name().unwrap_or_default().display()
                );
            }
            fs::copy(&path, into.join(&name)).with_context(|| format!("could not copy {}", path.display()))?;
        }
    }
    Ok(())
}

/// Lets the system's libraries precede the copies in our packages, if PostgreSQL runs with them.
pub fn prefer_those_of_system(server: &Server) -> anyhow::Result<()> {
    let links = REPLACEABLE.map(|name| server.libraries().join(name));
    let unlink = || links.iter().filter(|link| link.is_symlink()).try_for_each(fs::remove_file);
    unlink()?;
    if !server.base()?.join("../pgsql/lib").join(REPLACEABLE[0]).exists() {
        return Ok(());
    }
    let system = of_system();
    for (name, link) in REPLACEABLE.iter().zip(&links).filter(|(_, link)| !link.exists()) {
        system.get(*name).map_or(Ok(()), |path| symlink(path, link))?;
    }
    if compatibility::load(server, &server.libraries(), &[], None).is_err() {
        unlink()?;
    }
    Ok(())
}
