//! Hands the file cache from a primary that stops cleanly to its next start (hazards F5 to F7). Before a planned move,
//! a replica on the target host takes the place of that primary (F9).
//!
//! In between, the files are in a private directory that the host owns and deletes. The extension writes and reads
//! their contents (`compute-ext/cache/kept_cache.c`).

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::Path,
    time::Duration,
};

use anyhow::{Context, ensure};
use ogel_ids::{Lsn, ObjectStoreId, TenantId, Term, TimelineId};
use ogel_service::privacy::{self, Others};
use quorum::Victory;
use serde::{Deserialize, Serialize};
use wal_decoder::control_file::{ControlFile, DbState};

use crate::{
    basebackup::Manifest,
    postgres::{cache_files, run_user::RunUser, tenant_file},
};

const TABLE_FILE: &str = "ogel_file_cache_table";
/// Only in a data directory. An empty one requests a save, and a complete one an adoption.
const CHECKSUM_FILE: &str = "ogel_file_cache_checksum";
const MARKER_FILE: &str = "marker.json";
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";
const CONTROL_FILE_BYTES: u64 = 8192;

/// Identifies a saved cache, and the contents of a timeline whose WAL ends with a shutdown checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    /// The files are not flushed, so only the kernel that wrote them is sure to return them.
    boot_id: String,
    table_checksum: u32,
    tenant: TenantId,
    timeline: TimelineId,
    /// The term that wrote the last record. A replica has none, because it replays only committed WAL.
    term: Option<Term>,
    end_lsn: Lsn,
    checkpoint_lsn: Lsn,
    /// A restored cluster can reach the same term and LSN with other contents. The remaining fields tell them apart.
    restore: Option<ObjectStoreId>,
    checkpoint_time_s: i64,
    next_xid: u64,
}

impl Marker {
    fn new(
        manifest: &Manifest,
        (term, end_lsn): (Option<Term>, Lsn),
        control: &ControlFile,
        table_checksum: u32,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            boot_id: boot_id().with_context(|| format!("could not read {BOOT_ID_FILE}"))?,
            table_checksum,
            tenant: manifest.tenant,
            timeline: manifest.timeline,
            term,
            end_lsn,
            checkpoint_lsn: control.checkpoint,
            restore: manifest.provenance.restore,
            checkpoint_time_s: control.checkpoint_copy.time_s,
            next_xid: control.checkpoint_copy.next_xid,
        })
    }
}

fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string(BOOT_ID_FILE)?.trim().to_owned())
}

/// A complete cache that was saved since the machine booted.
#[derive(Debug, Clone, Copy)]
pub struct SavedCache {
    /// The timeline whose pages it holds.
    pub timeline: TimelineId,
    /// The disk space that it occupies.
    pub size_bytes: u64,
    /// The time since it was saved.
    pub age: Duration,
}

impl SavedCache {
    /// `None` if no start could adopt what is in `directory`.
    pub fn find(directory: &Path) -> Option<Self> {
        let path = directory.join(MARKER_FILE);
        let marker: Marker = serde_json::from_slice(&fs::read(&path).ok()?).ok()?;
        let age = fs::metadata(path).ok()?.modified().ok()?.elapsed().unwrap_or_default();
        let sizes = directory.read_dir().ok()?.map(|file| Some(file.ok()?.metadata().ok()?.blocks() * 512));
        let size_bytes = sizes.sum::<Option<u64>>()?;
        (marker.boot_id == boot_id().ok()?).then_some(Self { timeline: marker.timeline, size_bytes, age })
    }
}

/// Whether the file holds the pages or the table of a cache.
fn is_content(name: &OsStr) -> bool {
    name == TABLE_FILE || cache_files::number(name).is_some()
}

fn contents(directory: &Path) -> io::Result<Vec<OsString>> {
    let names = directory.read_dir()?.map(|file| Ok(file?.file_name()));
    names.filter(|name| name.as_deref().map_or(true, is_content)).collect()
}

/// Whether `directory` holds nothing but files of a kept cache.
pub fn is_cache_directory(directory: &Path) -> bool {
    let is_ours = |file: fs::DirEntry| file.file_name() == MARKER_FILE || is_content(&file.file_name());
    !directory.is_symlink() && directory.read_dir().is_ok_and(|mut files| files.all(|file| file.is_ok_and(is_ours)))
}

/// The two places of the files.
pub(crate) struct KeptCache<'a> {
    pub directory: &'a Path,
    pub pgdata: &'a Path,
    pub run_user: RunUser,
}

impl KeptCache<'_> {
    /// Has PostgreSQL save the cache's table after its shutdown checkpoint.
    pub fn request(&self) -> io::Result<()> {
        self.run_user.with_its_rights(|| RunUser::Same.write_file(&self.pgdata.join(CHECKSUM_FILE), b""))
    }

    /// Takes the files from a server that has exited. `manifest` is that of its start. A replica passes no `term`, and
    /// the position up to which it has replayed.
    pub fn keep(&self, manifest: &Manifest, term: Option<Term>, commit_lsn: Lsn) -> anyhow::Result<()> {
        // The tenant could replace the directory with a link to another tenant's.
        let open = || File::options().read(true).custom_flags(libc::O_DIRECTORY).open(self.pgdata);
        let handle = self.run_user.with_its_rights(open)?;
        let pgdata = Path::new("/proc/self/fd").join(handle.as_raw_fd().to_string());
        // An adopted table is outdated unless this server has saved it again.
        let Ok(checksum) = tenant_file::read(&pgdata.join(CHECKSUM_FILE), 4)?.try_into() else { return Ok(()) };
        let control = ControlFile::parse(&tenant_file::read(&pgdata.join("global/pg_control"), CONTROL_FILE_BYTES)?)?;
        let clean = if term.is_some() { DbState::Shutdowned } else { DbState::ShutdownedInRecovery };
        ensure!(
            control.state == clean && control.checkpoint < commit_lsn,
            "the shutdown checkpoint has not reached a quorum"
        );
        let marker = Marker::new(manifest, (term, commit_lsn), &control, u32::from_ne_bytes(checksum))?;
        privacy::create_folder(self.directory, Others::StayOut)?;
        for name in contents(&pgdata)? {
            let path = self.directory.join(&name);
            fs::rename(pgdata.join(&name), &path)?;
            let file = fs::symlink_metadata(&path)?;
            let is_foreign = matches!(self.run_user, RunUser::Other { uid, .. } if uid != file.uid());
            if !file.is_file() || file.nlink() != 1 || is_foreign {
                fs::remove_file(&path)?;
                anyhow::bail!("{} is a link, or belongs to another user", name.display());
            }
        }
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
        let saved: Marker = serde_json::from_slice(&text)?;
        let term = victory.history.entries().iter().rfind(|entry| entry.start < victory.start_lsn).map(|e| e.term);
        let (term, control) = (saved.term.and(term), ControlFile::parse(control)?);
        let current = Marker::new(manifest, (term, victory.start_lsn), &control, saved.table_checksum)?;
        if saved != current {
            tracing::info!(?saved, ?current, "discarding the kept file cache, because it is outdated");
            return Ok(());
        }
        for name in contents(self.directory)? {
            self.run_user.own(&self.directory.join(&name))?;
            fs::rename(self.directory.join(&name), self.pgdata.join(&name))?;
        }
        // Last, because the extension deletes the other files unless it finds this one.
        self.run_user.write_file(&self.pgdata.join(CHECKSUM_FILE), &saved.table_checksum.to_ne_bytes())?;
        tracing::info!("adopted the kept file cache");
        Ok(())
    }
}
