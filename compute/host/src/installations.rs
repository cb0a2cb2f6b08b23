//! The PostgreSQL versions that a host has.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context, bail, ensure};
use compute::life::preflight::KNOWN_PREFIX;
use ogel_api::postgres::{PgMajor, version_in};

/// One major version of the patched PostgreSQL, with the extension that was built for it.
#[derive(Debug, Clone)]
pub struct Installation {
    pub major: PgMajor,
    /// Such as `18.6`.
    pub release: String,
    /// `bin/postgres` is below it.
    pub prefix: PathBuf,
    /// The folder of `ogel.so`; none if that lies among PostgreSQL's own libraries.
    pub ext_dir: Option<PathBuf>,
    /// A compute has run with it; clones share that.
    has_run: Arc<AtomicBool>,
}

/// At least one installation, and at most one of each major version.
#[derive(Debug, Clone)]
pub struct Installations(BTreeMap<PgMajor, Installation>);

impl Installation {
    /// Asks the server below `prefix` for its version.
    fn at(prefix: &Path, ext_dir: Option<&PathBuf>) -> anyhow::Result<Self> {
        let program = prefix.join("bin/postgres");
        let unusable = || {
            format!("could not determine the version of {} (check OGEL_PG_PREFIX or --pg-prefix)", program.display())
        };
        let said = Command::new(&program).arg("-V").output().with_context(unusable)?;
        let said = String::from_utf8_lossy(&said.stdout);
        let release = version_in(&said).with_context(unusable)?;
        let major = PgMajor::of_release(release).with_context(unusable)?;
        ensure!(
            PgMajor::ALL.contains(&major),
            "{} is PostgreSQL {release}, but computes support only {}; hint: correct OGEL_PG_PREFIX (--pg-prefix)",
            program.display(),
            PgMajor::listed(PgMajor::ALL)
        );
        let (release, prefix) = (release.to_owned(), prefix.to_owned());
        Ok(Self { major, release, prefix, ext_dir: ext_dir.cloned(), has_run: Arc::default() })
    }

    /// One of PostgreSQL's programs.
    pub fn program(&self, name: &str) -> PathBuf {
        self.prefix.join("bin").join(name)
    }

    /// The arguments that have `compute run` use it.
    pub fn arguments(&self) -> Vec<OsString> {
        let folders = [("--pg-prefix", Some(&self.prefix)), ("--ext-dir", self.ext_dir.as_ref())];
        folders.into_iter().filter_map(|(flag, path)| Some([flag.into(), path?.into()])).flatten().collect()
    }

    /// A compute serves with it: the next ones need not ask it for its version.
    pub fn note_run(&self) {
        self.has_run.store(true, Ordering::Relaxed);
    }

    /// The variables of `compute run` that belong to it. A host's own ones name all versions, and are taken away.
    pub fn environment(&self) -> Vec<(&'static str, Option<String>)> {
        let known = self.has_run.load(Ordering::Relaxed).then(|| format!("{}:{}", self.major, self.prefix.display()));
        vec![(KNOWN_PREFIX, known), ("OGEL_PG_PREFIX", None), ("OGEL_EXT_DIR", None)]
    }
}

impl Installations {
    /// `ext_dirs` is empty, or has a folder for each prefix, in the same order.
    pub fn find(prefixes: &[PathBuf], ext_dirs: &[PathBuf]) -> anyhow::Result<Self> {
        ensure!(!prefixes.is_empty(), "OGEL_PG_PREFIX (--pg-prefix) must specify at least one PostgreSQL installation");
        ensure!(
            ext_dirs.is_empty() || ext_dirs.len() == prefixes.len(),
            "OGEL_PG_PREFIX (--pg-prefix) lists {} directories, but OGEL_EXT_DIR (--ext-dir) lists {}; hint: specify \
             one ogel.so directory for each PostgreSQL version, in the same order",
            prefixes.len(),
            ext_dirs.len()
        );
        let mut all = BTreeMap::new();
        for (place, prefix) in prefixes.iter().enumerate() {
            let found = Installation::at(prefix, ext_dirs.get(place))?;
            if let Some(other) = all.insert(found.major, found) {
                bail!(
                    "{} and {} are both PostgreSQL {}; hint: list only one of them in OGEL_PG_PREFIX (--pg-prefix)",
                    other.prefix.display(),
                    prefix.display(),
                    other.major
                );
            }
        }
        Ok(Self(all))
    }

    /// The installation that serves timelines of this version.
    pub fn get(&self, major: PgMajor) -> anyhow::Result<&Installation> {
        self.0.get(&major).with_context(|| {
            format!(
                "this host has PostgreSQL {}, not {major}; hint: add that version to its OGEL_PG_PREFIX (--pg-prefix)",
                PgMajor::listed(self.0.keys().copied())
            )
        })
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Installation> {
        self.0.values_mut()
    }

    /// Oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Installation> {
        self.0.values()
    }
}
