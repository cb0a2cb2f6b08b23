//! Hands the file cache from a suspended primary to its next start (hazards F5 to F7).
//!
//! In between, the files are in a private directory that the host owns and deletes. The extension writes and reads
//! their contents (`compute-ext/cache/kept_cache.c`).

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::Path,
};

use anyhow::ensure;
use ogel_ids::{Lsn, ObjectStoreId, TenantId, Term, TimelineId};
use ogel_service::privacy::{self, Others};
use quorum::Victory;
use serde::{Deserialize, Serialize};
use wal_decoder::control_file::{ControlFile, DbState};

use crate::{
    basebackup::Manifest,
    postgres::{conf_file::CACHE_FILE, run_user::RunUser, tenant_file},
};

const TABLE_FILE: &str = "ogel_file_cache_table";
const MARKER_FILE: &str = "marker.json";
const CONTROL_FILE_BYTES: u64 = 8192;

/// Identifies the contents of a timeline whose WAL ends with a shutdown checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    tenant: TenantId,
    timeline: TimelineId,
    /// The term that wrote the last record.
    term: Option<Term>,
    end_lsn: Lsn,
    checkpoint_lsn: Lsn,
    /// A restored cluster can reach the same term and LSN with other contents. The remaining fields tell them apart.
    restore: Option<ObjectStoreId>,
    checkpoint_time_s: i64,
    next_xid: u64,
}

impl Marker {
    fn new(manifest: &Manifest, term: Option<Term>, end_lsn: Lsn, control: &ControlFile) -> Self {
        Self {
            tenant: manifest.tenant,
            timeline: manifest.timeline,
            term,
            end_lsn,
            checkpoint_lsn: control.checkpoint,
            restore: manifest.provenance.restore,
            checkpoint_time_s: control.checkpoint_copy.time_s,
            next_xid: control.checkpoint_copy.next_xid,
        }
    }
}

/// The disk space of the cache in `directory`, or `None` if no complete cache is there.
pub fn size_bytes(directory: &Path) -> Option<u64> {
    let size = |name| Some(fs::symlink_metadata(directory.join(name)).ok()?.blocks() * 512);
    [MARKER_FILE, TABLE_FILE, CACHE_FILE].into_iter().map(size).sum()
}

/// Whether `directory` holds nothing but files of a kept cache.
pub fn is_cache_directory(directory: &Path) -> bool {
    let is_ours =
        |file: fs::DirEntry| [MARKER_FILE, TABLE_FILE, CACHE_FILE].iter().any(|name| file.file_name() == *name);
    !directory.is_symlink() && directory.read_dir().is_ok_and(|mut files| files.all(|file| file.is_ok_and(is_ours)))
}

/// The two places of the files.
pub(super) struct KeptCache<'a> {
    pub directory: &'a Path,
    pub pgdata: &'a Path,
    pub run_user: RunUser,
}

impl KeptCache<'_> {
    /// Has PostgreSQL save the cache's table after its shutdown checkpoint.
    pub fn request(&self) -> io::Result<()> {
        self.run_user.with_its_rights(|| RunUser::Same.write_file(&self.pgdata.join(TABLE_FILE), b""))
    }

    /// Takes the files from a server that has exited. `manifest` is that of its start.
    pub fn keep(&self, manifest: &Manifest, term: Term, commit_lsn: Lsn) -> anyhow::Result<()> {
        // The tenant could replace the directory with a link to another tenant's.
        let open = || File::options().read(true).custom_flags(libc::O_DIRECTORY).open(self.pgdata);
        let handle = self.run_user.with_its_rights(open)?;
        let pgdata = Path::new("/proc/self/fd").join(handle.as_raw_fd().to_string());
        let is_written = |name| fs::symlink_metadata(pgdata.join(name)).is_ok_and(|file| file.len() > 0);
        if !is_written(TABLE_FILE) || !is_written(CACHE_FILE) {
            return Ok(());
        }
        let control = ControlFile::parse(&tenant_file::read(&pgdata.join("global/pg_control"), CONTROL_FILE_BYTES)?)?;
        ensure!(
            control.state == DbState::Shutdowned && control.checkpoint < commit_lsn,
            "the shutdown checkpoint has not reached a quorum"
        );
        privacy::create_folder(self.directory, Others::StayOut)?;
        for name in [CACHE_FILE, TABLE_FILE] {
            fs::rename(pgdata.join(name), self.directory.join(name))?;
            let file = fs::symlink_metadata(self.directory.join(name))?;
            let is_foreign = matches!(self.run_user, RunUser::Other { uid, .. } if uid != file.uid());
            if !file.is_file() || file.nlink() != 1 || is_foreign {
                fs::remove_file(self.directory.join(name))?;
                anyhow::bail!("{name} is a link, or belongs to another user");
            }
        }
        let marker = Marker::new(manifest, Some(term), commit_lsn, &control);
        Ok(fs::write(self.directory.join(MARKER_FILE), serde_json::to_vec(&marker)?)?)
    }

    /// Moves the files into the new data directory if the elected WAL ends where the cache was saved. The marker is
    /// consumed in any case.
    pub fn adopt(&self, manifest: &Manifest, victory: &Victory, control: &[u8]) -> anyhow::Result<()> {
        let path = self.directory.join(MARKER_FILE);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            text => text?,
        };
        fs::remove_file(path)?;
        let term = victory.history.entries().iter().rfind(|entry| entry.start < victory.start_lsn).map(|e| e.term);
        let current = Marker::new(manifest, term, victory.start_lsn, &ControlFile::parse(control)?);
        let saved: Marker = serde_json::from_slice(&text)?;
        if saved != current {
            tracing::info!(?saved, ?current, "discarding the kept file cache, because the branch has changed");
            return Ok(());
        }
        // Without the table, the extension deletes the other file.
        for name in [CACHE_FILE, TABLE_FILE] {
            self.run_user.own(&self.directory.join(name))?;
            fs::rename(self.directory.join(name), self.pgdata.join(name))?;
        }
        tracing::info!("adopted the kept file cache");
        Ok(())
    }
}
