//! Gives up the privileges of a host that runs as root, before the process reads a file or contacts a source.

use std::{
    env, fs,
    os::unix::fs::{MetadataExt, chown},
    path::PathBuf,
};

use anyhow::{Context, ensure};
use nix::{
    sys::prctl,
    unistd::{Gid, Uid, setgid, setgroups, setuid},
};
use ogel_import_api::job::{Job, JobTarget, UPLOAD_FILE};

/// The directory in which a file import can create files. The job's own directory belongs to the host, which writes the
/// upload into it and must not find a link there.
pub fn work_directory(job: &Job) -> PathBuf {
    job.directory.join("work")
}

/// Makes the socket's path relative, because it leads through a file descriptor of the host, which another user cannot
/// follow. Returns the UID and GID of the directory.
fn enter_socket_directory(target: &mut JobTarget) -> Option<(u32, u32)> {
    env::set_current_dir(target.socket.parent()?).ok()?;
    target.socket = target.socket.file_name()?.into();
    fs::metadata(".").ok().map(|directory| (directory.uid(), directory.gid()))
}

/// Switches to the user of the target's PostgreSQL, and adapts the job's paths to that user.
pub fn switch(job: &mut Job) -> anyhow::Result<()> {
    let mut user = job.uid.map(|uid| (uid, uid));
    match job.target.as_mut().and_then(enter_socket_directory) {
        Some(owner) => user = user.and(Some(owner)),
        // The compute may have stopped since the host opened the directory.
        None => job.target = None,
    }
    let (uid, gid) = user.unzip();
    let upload = job.directory.join(UPLOAD_FILE);
    if upload.exists() {
        fs::create_dir_all(work_directory(job)).context("could not create the import's directory")?;
        [upload, work_directory(job)].iter().try_for_each(|path| chown(path, uid, gid))?;
    }
    if let Some((uid, gid)) = user {
        ensure!(uid != 0, "an import cannot run as root");
        setgroups(&[])
            .and_then(|()| setgid(Gid::from_raw(gid)))
            .and_then(|()| setuid(Uid::from_raw(uid)))
            .and_then(|()| prctl::set_no_new_privs())
            .with_context(|| format!("could not switch to user {uid}"))?;
    }
    Ok(())
}
