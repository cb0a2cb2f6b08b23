//! Refuses binaries that a compute could not load.

use std::{env, fs, os::unix::process::CommandExt, path::Path, process::Command};

use anyhow::{Context, bail, ensure};
use ogel_api::postgres::PgMajor;

use crate::{bundle, files, server::Server};

/// Checks the modules of an unpacked bundle. Their initializers run as `user`.
pub fn check(server: &Server, stage: &Path, user: Option<u32>) -> anyhow::Result<()> {
    let modules = bundle::modules(stage)?;
    let names: Vec<_> = modules.iter().filter_map(|path| path.file_name()?.to_str()).collect();
    for (path, name) in modules.iter().zip(&names) {
        check_content(&fs::read(path)?, server.major).with_context(|| format!("cannot use {name}"))?;
        // A module can use the symbols of another one.
        load(server, stage, &[name], user)
            .or_else(|alone| load(server, stage, &names, user).map_err(|_| alone))
            .with_context(|| format!("PostgreSQL {} cannot load {name}", server.major))?;
    }
    Ok(())
}

fn check_content(module: &[u8], major: PgMajor) -> anyhow::Result<()> {
    ensure!(
        !files::has_symbol(module, "RegisterCustomRmgr"),
        "it has a custom WAL resource manager, whose records the pageserver cannot replay"
    );
    if !files::has_symbol(module, "Pg_magic_func") {
        return Ok(());
    }
    // In the magic block, the version precedes FUNC_MAX_ARGS, INDEX_MAX_KEYS, NAMEDATALEN and FLOAT8PASSBYVAL.
    let limits = [[100_u32, 32, 64, 1].map(u32::to_ne_bytes).as_flattened(), b"PostgreSQL\0"].concat();
    match files::find(module, &limits)
        .and_then(|at| module[..at].last_chunk())
        .map(|bytes| u32::from_ne_bytes(*bytes) / 100)
    {
        Some(version) if version == major.0 => Ok(()),
        Some(version) => bail!("it was built for PostgreSQL {version}, not {major}"),
        None => bail!("it was built for an old PostgreSQL, or for one with other compile-time limits"),
    }
}

/// Has the dynamic loader resolve all symbols of these modules against the server.
pub fn load(server: &Server, stage: &Path, modules: &[&str], user: Option<u32>) -> anyhow::Result<()> {
    // LD_PRELOAD cannot contain spaces, so the paths are relative.
    let preload: Vec<_> = modules.iter().map(|name| format!("{}/{name}", bundle::MODULES)).collect();
    let search = env::join_paths([stage.join(bundle::LIBRARIES), server.libraries(), server.link().join("lib")])?;
    let mut postgres = Command::new(server.link().join("bin/postgres"));
    postgres.arg("-V").current_dir(stage).env_clear();
    postgres.env("LD_BIND_NOW", "1").env("LD_PRELOAD", preload.join(":")).env("LD_LIBRARY_PATH", search);
    if let Some(user) = user {
        postgres.uid(user).gid(user);
    }
    let output = postgres.output().context("could not run PostgreSQL")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors
        .lines()
        .next()
        .map_or(output.status.to_string(), |line| line.rsplit("/postgres: ").next().unwrap_or(line).into());
    ensure!(output.status.success() && !errors.contains("cannot be preloaded"), "{reason}");
    Ok(())
}
