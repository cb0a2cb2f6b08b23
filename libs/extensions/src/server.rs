//! Computes run PostgreSQL through a symbolic link. It points to the installation until the first extension is added,
//! and then to a private copy. Running servers follow it, so they need no restart.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_api::postgres::PgMajor;

use crate::{files, libraries, mirror};

/// The directory of the links. `compute-ext/host/prefix_link.c` recognizes their paths.
pub const LINKS: &str = "extension";

/// One major version of PostgreSQL in the directory of a local cluster or a host.
#[derive(Debug, Clone)]
pub struct Server {
    root: PathBuf,
    /// Its version.
    pub major: PgMajor,
}

impl Server {
    /// Creates nothing.
    pub fn new(root: &Path, major: PgMajor) -> Self {
        Self { root: root.to_owned(), major }
    }

    /// The server whose link this is, if any.
    pub fn of_link(prefix: &Path) -> Option<Self> {
        let root = prefix.parent()?.parent()?;
        PgMajor::ALL.into_iter().map(|major| Self::new(root, major)).find(|server| server.link() == prefix)
    }

    /// The server for a host's installation. A local cluster has created the link already.
    pub fn open(root: &Path, major: PgMajor, prefix: &Path) -> anyhow::Result<Self> {
        let server = Self::of_link(prefix).unwrap_or_else(|| Self::new(root, major));
        if server.link() != prefix {
            let (copy, base) = (server.copy(), std::path::absolute(prefix)?);
            server.point(if mirror::is_current(&copy, &base) { &copy } else { &base })?;
        }
        // The dynamic loader never looks again at a directory that was missing when a process started.
        files::create_directory(&server.libraries())?;
        libraries::prefer_those_of_system(&server).context("could not link the system's libraries")?;
        Ok(server)
    }

    /// The prefix with which computes start.
    pub fn link(&self) -> PathBuf {
        self.root.join(LINKS).join(format!("postgresql-{}", self.major))
    }

    /// The private copy.
    pub fn copy(&self) -> PathBuf {
        let suffix = if self.major.is_default() { String::new() } else { format!("-{}", self.major) };
        self.root.join(format!("ogel-postgresql{suffix}"))
    }

    /// The libraries that extensions need and the system lacks.
    pub fn libraries(&self) -> PathBuf {
        self.root.join(LINKS).join(format!("libraries-{}", self.major))
    }

    /// A directory for temporary files on the same file system.
    pub fn scratch(&self) -> PathBuf {
        self.root.join(LINKS).join(format!("scratch-{}", self.major))
    }

    /// The installation that the copy mirrors.
    pub fn base(&self) -> io::Result<PathBuf> {
        mirror::base_of(&self.link()).map_or_else(|| self.link().read_link(), Ok)
    }

    /// PostgreSQL's own part of `lib` or `share`, relative to a prefix. It depends on the path at build time.
    pub fn own_directory(prefix: &Path, top: &str) -> PathBuf {
        Some(Path::new(top).join("postgresql")).filter(|own| prefix.join(own).is_dir()).unwrap_or_else(|| top.into())
    }

    /// The variables with which PostgreSQL finds the libraries and their data.
    pub fn environment(&self) -> [(&'static str, OsString); 2] {
        let mut projections = self.libraries().join("proj").into_os_string();
        projections.push(":/usr/share/proj");
        [("LD_LIBRARY_PATH", self.libraries().into()), ("PROJ_DATA", projections)]
    }

    /// Replaces the link atomically.
    pub fn point(&self, target: &Path) -> anyhow::Result<()> {
        let link = self.link();
        let replace = || {
            files::create_directory(&self.root.join(LINKS))?;
            // A restore of the directory can have changed its mode.
            fs::set_permissions(self.root.join(LINKS), std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
            let new = link.with_extension("new");
            files::remove(&new)?;
            symlink(std::path::absolute(target)?, &new)?;
            // A copy of the cluster's directory that followed links has a directory here.
            if link.is_dir() && !link.is_symlink() {
                fs::remove_dir_all(&link)?;
            }
            fs::rename(new, &link)
        };
        replace().with_context(|| format!("could not link {} to {}", link.display(), target.display()))
    }

    /// Points the link to the private copy, which is created if necessary.
    pub(crate) fn switch_to_copy(&self) -> anyhow::Result<()> {
        if mirror::base_of(&self.link()).is_some() {
            return Ok(());
        }
        let (copy, base) = (self.copy(), self.base()?);
        if !mirror::is_current(&copy, &base) {
            mirror::make(&copy, &base).with_context(|| format!("could not copy PostgreSQL to {}", copy.display()))?;
        }
        self.point(&copy)
    }
}
