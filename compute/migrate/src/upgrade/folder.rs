//! The folder of one try of an upgrade.
//!
//! ```text
//! hollow/       the old data folder while it is filled, where only the host can write
//! *.log         what PostgreSQL's programs print
//! work/         belongs to the tenant's user: the programs' working folder, with the servers' socket
//! work/old/     the hollow folder once it is whole
//! work/new/     the data folder of the new version
//! ```
//!
//! A superuser among the tenant's computes can change what lies in `work`, so that is touched with the tenant's rights
//! only.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, lchown},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use compute::postgres::{processes, run_user::RunUser};
use ogel_service::{
    privacy::{self, Others},
    shared_memory,
};

/// The data folder of the old version, relative to `work`.
pub const OLD: &str = "old";
/// The data folder of the new version, relative to `work`.
pub const NEW: &str = "new";
const WORK: &str = "work";

pub struct Folder {
    root: PathBuf,
    pub user: RunUser,
    /// `work`, open in all processes below this one.
    inherited: File,
}

impl Folder {
    pub fn create(root: &Path, user: RunUser) -> anyhow::Result<Self> {
        privacy::create_folder(root, Others::MayPass)?;
        let root = root.canonicalize()?;
        RunUser::Same.create_dir(&root.join("hollow"))?;
        user.create_dir(&root.join(WORK))?;
        let inherited = File::open(root.join(WORK))?;
        // SAFETY: a system call on a descriptor that is open.
        if unsafe { libc::fcntl(inherited.as_raw_fd(), libc::F_SETFD, 0) } != 0 {
            return Err(io::Error::last_os_error().into());
        }
        Ok(Self { root, user, inherited })
    }

    pub fn hollow(&self) -> PathBuf {
        self.root.join("hollow")
    }

    pub fn work(&self) -> PathBuf {
        self.root.join(WORK)
    }

    /// The folder of the servers' socket, by a name that is short enough for a socket wherever the host's folder is.
    pub fn socket_dir(&self) -> String {
        format!("/proc/self/fd/{}", self.inherited.as_raw_fd())
    }

    /// An empty log of this name, and its path.
    pub fn create_log(&self, name: &str) -> anyhow::Result<(File, PathBuf)> {
        let path = self.root.join(format!("{name}.log"));
        Ok((File::create(&path).with_context(|| format!("could not create {}", path.display()))?, path))
    }

    /// Gives the hollow folder to the tenant's user, as [`OLD`].
    pub fn hand_over(&self) -> io::Result<()> {
        if let RunUser::Other { uid, gid } = self.user {
            give(&self.hollow(), uid, gid)?;
        }
        fs::rename(self.hollow(), self.work().join(OLD))
    }

    /// Replaces a file below `work`.
    pub fn write(&self, path: &str, content: &str) -> anyhow::Result<()> {
        let written = self.user.with_its_rights(|| fs::write(self.work().join(path), content));
        written.with_context(|| format!("could not write {path}"))
    }
}

fn give(path: &Path, uid: u32, gid: u32) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), uid, gid)?;
        }
    }
    lchown(path, Some(uid), Some(gid))
}

/// Kills all that works in the folder of a try. `pg_ctl` detaches its servers, so they outlive whoever started them.
pub async fn end_processes(root: &Path) -> anyhow::Result<()> {
    let Ok(work) = root.canonicalize().map(|root| root.join(WORK)) else { return Ok(()) };
    let Ok(owner) = fs::metadata(&work).map(|work| work.uid()) else { return Ok(()) };
    let user = if nix::unistd::geteuid().is_root() { RunUser::Other { uid: owner, gid: owner } } else { RunUser::Same };
    // `pg_upgrade` first: it would start the next server.
    for place in [work.clone(), work.join(OLD), work.join(NEW)] {
        ensure!(processes::kill_all_in(&place, user).await, "could not kill the processes in {}", place.display());
        shared_memory::remove_of(&place);
    }
    Ok(())
}

/// Leaves nothing of a try, whoever began it and however far it came.
pub async fn remove(root: &Path) -> anyhow::Result<()> {
    end_processes(root).await?;
    let root = root.to_owned();
    match ogel_service::task::spawn_blocking(move || fs::remove_dir_all(root)).await? {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context("could not delete the upgrade's working directory")
        }
        _ => Ok(()),
    }
}
