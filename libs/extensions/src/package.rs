//! Turns a Debian package into a bundle.

use std::{
    env, fs,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, ensure};
use ogel_api::postgres::PgMajor;

use crate::{
    bundle::{self, Contents},
    files, recipes,
    server::Server,
    trust,
};

const SCRIPT: &str = include_str!("fetch-package");
const NOT_FOUND: i32 = 3;
/// APT gets no other variable of the host, which has secrets.
const INHERITED: [&str; 5] = ["PATH", "http_proxy", "https_proxy", "no_proxy", "APT_CONFIG"];

/// Where packages come from.
pub struct Repositories<'a> {
    /// A directory for APT's package lists.
    pub state: &'a Path,
    /// A file that replaces the system's sources and PostgreSQL's repository.
    pub sources: Option<&'a Path>,
}

enum Found {
    Bundle(Vec<u8>),
    /// The file name of a package that lacks security fixes.
    Outdated(String),
    /// The reason.
    Missing(String),
}

/// The package names that an extension can have.
fn candidates(name: &str, major: PgMajor) -> Vec<String> {
    let name = recipes::named(name).map_or(name, |recipe| recipe.package).to_lowercase().replace('_', "-");
    let short = name.strip_prefix("pg").unwrap_or(&name).trim_start_matches('-');
    let names = [name.clone(), short.to_owned(), format!("pg-{short}"), format!("pg{short}")];
    names
        .iter()
        .map(|name| format!("postgresql-{major}-{name}"))
        .chain([format!("postgresql-{name}-{major}")])
        .collect()
}

impl Repositories<'_> {
    /// Bundles the package `file`, or else the one for `name`. The inner error says why there is no such package.
    pub fn bundle(&self, server: &Server, name: &str, file: Option<&[u8]>) -> anyhow::Result<Result<Vec<u8>, String>> {
        let mut found = self.fetch(server, name, file, false)?;
        // The distribution's version is often too old.
        if let Found::Outdated(_) = found
            && let newer @ (Found::Bundle(_) | Found::Outdated(_)) = self.fetch(server, name, file, true)?
        {
            found = newer;
        }
        Ok(match found {
            Found::Bundle(content) => Ok(content),
            Found::Missing(reason) => Err(reason),
            Found::Outdated(package) => {
                Err(format!("{package} lacks security fixes; to use it nevertheless, download and add that file"))
            }
        })
    }

    /// With `is_retry`, PostgreSQL's repository is searched even if the distribution has the package.
    fn fetch(&self, server: &Server, name: &str, file: Option<&[u8]>, is_retry: bool) -> anyhow::Result<Found> {
        files::create_directory(&server.scratch())?;
        let directory = tempfile::tempdir_in(server.scratch())?;
        let (work, major) = (directory.path(), server.major);
        let mut script = Command::new("bash");
        script
            .args(["-c", SCRIPT, "fetch-package"])
            .args([self.state, work])
            .arg(major.to_string())
            .stdin(Stdio::null());
        script.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, env::var_os(name)?))));
        script.envs(self.sources.map(|path| ("OGEL_EXTENSION_APT_SOURCES", path)));
        script.envs(is_retry.then_some(("NEEDS_POSTGRESQL_REPOSITORY", "yes")));
        match file {
            Some(content) => {
                fs::write(work.join("upload.deb"), content).map(|()| script.arg(work.join("upload.deb")))?
            }
            None => script.args(candidates(name, major)),
        };
        let output = script.output().context("could not run bash")?;
        let reason = String::from_utf8_lossy(&output.stderr).lines().map(str::trim).collect::<Vec<_>>().join("; ");
        if output.status.code() == Some(NOT_FOUND) {
            return Ok(Found::Missing(reason));
        }
        ensure!(output.status.success(), "{reason}");
        let (source, root, stage) = (String::from_utf8_lossy(&output.stdout), work.join("root"), work.join("stage"));
        take_files(&root, major, &stage)?;
        let is_outdated = recipes::named(name).is_some_and(|recipe| {
            recipe.is_outdated(&files::provided(&stage, &files::list(&stage).unwrap_or_default()))
        });
        if is_outdated && file.is_none() {
            return Ok(Found::Outdated(source.trim().to_owned()));
        }
        trust::review(&stage, &files::list(&stage)?)?;
        let postgres = (major, &*server.link());
        Contents { name, source: source.trim(), postgres, stage: &stage, dependencies: Some(&root) }
            .pack()
            .map(Found::Bundle)
    }
}

/// Copies the files for this version of PostgreSQL.
fn take_files(root: &Path, major: PgMajor, stage: &Path) -> anyhow::Result<()> {
    let (lib, share) =
        (root.join(format!("usr/lib/postgresql/{major}")), root.join(format!("usr/share/postgresql/{major}")));
    ensure!(!lib.join("bin/postgres").exists(), "the package is, or depends on, a PostgreSQL server");
    files::create_directory(stage)?;
    for (from, to) in
        [(lib.join("lib"), bundle::MODULES), (share, bundle::SHARE)].iter().filter(|(from, _)| from.is_dir())
    {
        for file in files::list(from)?.iter().filter(|file| !file.starts_with("bitcode") && !file.starts_with("man")) {
            files::copy(root, &from.join(file), &stage.join(to).join(file))?;
        }
    }
    // Debian links `postgis.control` to `postgis-3.control` only when the package is installed.
    let all = files::list(stage)?;
    for file in &all {
        let Some((name, _)) = files::extension_name(file).and_then(|name| name.rsplit_once('-')) else { continue };
        let (script, plain) =
            (file.with_file_name(format!("{name}--")), file.with_file_name(format!("{name}.control")));
        if !all.contains(&plain)
            && all.iter().any(|other| other.to_string_lossy().starts_with(&*script.to_string_lossy()))
        {
            fs::rename(stage.join(file), stage.join(plain))?;
        }
    }
    Ok(())
}
