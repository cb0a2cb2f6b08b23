//! The supervisor's folder, and in it a fresh folder for each life of a postmaster.
//!
//! ```text
//! DATA_DIR/
//!   lock                 taken by the kernel while a supervisor works here
//!   ogel-compute         marker: "1\n", the version of this layout
//!   stop-progress        rewritten while a long stop makes progress
//!   postgres.log[.1]     what Postgres says, across lives
//!   lives/N/pgdata/      data directory of the Nth postmaster; belongs to the run-user
//!   lives/N/wal/         WAL that the start needs, until the data directory is there
//!   lives/N/socket/      its unix socket
//!   lives/N/ended/       its data directory when nothing of it runs any more, until it is deleted
//! ```
//!
//! Nothing here survives its supervisor on purpose: what a commit needs is with the quorum, pages are with the pageserver.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read, Seek, SeekFrom},
    os::{
        fd::AsRawFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use ogel_process::stop_progress::STOP_PROGRESS_FILE;
use ogel_service::{
    DataFolder,
    privacy::{self, Others},
    shared_memory,
};

use crate::{
    exit_code::CLEAN_STOP_FILE,
    life::leftovers::Leftovers,
    postgres::{processes, run_user::RunUser},
};

/// A folder with this file in it is a compute's, and disposable.
pub const MARKER: &str = "ogel-compute";
const ENDED: &str = "ended";
const LAYOUT_VERSION: &str = "1";
const OWNERS_ONLY: u32 = 0o600;
/// So many lines of it go into an error message.
const TAIL_LINES: usize = 5;
/// The folder of the socket as Postgres sees it, who works in its data directory. Names of sockets have at most 107 bytes, those of folders 4,095.
pub const SOCKET_DIR: &str = "../socket";

/// The folder, held by this process.
#[derive(Debug)]
pub struct DataDir {
    /// Without symbolic links, as the kernel names it.
    path: PathBuf,
    run_user: RunUser,
    lives: u64,
    leftovers: Leftovers,
    _held: DataFolder,
}

/// Folders of one postmaster's life.
#[derive(Debug)]
pub struct Life {
    root: PathBuf,
    run_user: RunUser,
    leftovers: Leftovers,
    /// Its data directory.
    pub pgdata: PathBuf,
    socket_dir: PathBuf,
    socket_folder: Option<File>,
    /// Where WAL is gathered before the data directory is there; not made yet.
    pub wal_dir: PathBuf,
}

impl DataDir {
    /// Takes the folder and ends what an earlier supervisor has left running in it. Earlier lives are deleted in the background.
    pub async fn take(path: &Path, run_user: RunUser) -> anyhow::Result<Self> {
        refuse_foreign(path)?;
        let held = DataFolder::take_passable(path)?;
        let path =
            path.canonicalize().with_context(|| format!("could not resolve the data directory {}", path.display()))?;
        if fs::metadata(path.join(MARKER)).map_or(0, |marker| marker.len()) == 0 {
            fs::write(path.join(MARKER), format!("{LAYOUT_VERSION}\n"))
                .context("could not write the marker file of the data directory")?;
        }
        check_can_enter(&path, run_user)?;
        let mut dir = Self { path, run_user, lives: 0, leftovers: Leftovers::start()?, _held: held };
        dir.end_old_lives().await?;
        Ok(dir)
    }

    async fn end_old_lives(&mut self) -> anyhow::Result<()> {
        let lives = self.path.join("lives");
        privacy::create_folder(&lives, Others::MayPass)
            .with_context(|| format!("could not create {}", lives.display()))?;
        for entry in fs::read_dir(&lives).with_context(|| format!("reading {}", lives.display()))? {
            let entry = entry?;
            if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse().ok()) {
                self.lives = self.lives.max(number);
            }
            self.life_at(entry.path()).end().await?;
        }
        Ok(())
    }

    /// Makes the folder of a new life; the one before must have ended.
    pub fn new_life(&mut self) -> anyhow::Result<Life> {
        let _it_is_usually_missing = fs::remove_file(self.path.join(CLEAN_STOP_FILE));
        self.lives += 1;
        let mut life = self.life_at(self.path.join("lives").join(self.lives.to_string()));
        for folder in [&life.root, &life.pgdata, &life.socket_dir] {
            self.run_user.create_dir(folder).with_context(|| format!("could not create {}", folder.display()))?;
        }
        life.socket_folder = Some(File::open(&life.socket_dir).context("could not open the socket directory")?);
        Ok(life)
    }

    fn life_at(&self, root: PathBuf) -> Life {
        Life {
            pgdata: root.join("pgdata"),
            socket_dir: root.join("socket"),
            socket_folder: None,
            wal_dir: root.join("wal"),
            root,
            run_user: self.run_user,
            leftovers: self.leftovers.clone(),
        }
    }

    /// Tells the host that sessions can continue on the next compute.
    pub fn mark_clean_stop(&self) {
        let _otherwise_they_are_ended = File::create(self.path.join(CLEAN_STOP_FILE));
    }

    /// Tells the host to wait for a start or a stop that is making progress.
    pub fn mark_progress(&self) {
        let _otherwise_the_usual_limit_applies = fs::write(self.path.join(STOP_PROGRESS_FILE), "\n");
    }

    /// Deletes a directory of large files in the background, and counts them as soon free.
    pub fn discard(&self, directory: &Path) -> io::Result<()> {
        let place = self.path.join(format!("lives/{}-discarded", self.lives));
        if fs::remove_dir(directory).is_err() {
            fs::rename(directory, &place)?;
            self.leftovers.delete(place.clone(), &[place]);
        }
        Ok(())
    }

    /// Waits until nothing of lives that have ended takes space.
    pub async fn tidy(&self) {
        self.leftovers.deleted().await;
    }

    /// What lives that have ended still take, and give back without being asked.
    pub fn soon_free_bytes(&self) -> u64 {
        self.leftovers.bytes()
    }

    /// Where Postgres' messages are kept.
    pub fn log_path(&self) -> PathBuf {
        self.path.join("postgres.log")
    }

    /// Opens the log for one more life; a long one is put aside first.
    pub fn open_log(&self) -> anyhow::Result<File> {
        let path = self.log_path();
        if let Err(error) = self.rotate_log() {
            tracing::warn!(%error, "could not rotate the PostgreSQL log");
        }
        let log = File::options().create(true).append(true).mode(OWNERS_ONLY).open(&path);
        let log = log.with_context(|| format!("could not open the PostgreSQL log {}", path.display()))?;
        // Statements in it may hold passwords. Earlier versions let everybody read it.
        for log in [&path, &self.path.join("postgres.log.1")] {
            let _is_not_there = fs::set_permissions(log, Permissions::from_mode(OWNERS_ONLY));
        }
        Ok(log)
    }

    /// Puts the log aside while Postgres writes to it, when it has grown too long. A few lines may be lost.
    pub fn rotate_log(&self) -> io::Result<()> {
        ogel_process::log::rotate(&self.log_path())
    }

    /// The log from the byte `since` on.
    pub fn log_since(&self, since: u64) -> String {
        let mut text = Vec::new();
        let _may_be_missing = File::open(self.log_path()).and_then(|mut log| {
            log.seek(SeekFrom::Start(since))?;
            log.read_to_end(&mut text)
        });
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Last lines of the log from the byte `since` on, for an error message; those from the fatal error on, if there is one.
    pub fn log_tail(&self, since: u64) -> String {
        let text = self.log_since(since);
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = lines.len().saturating_sub(TAIL_LINES);
        let fatal = lines.iter().position(|line| line.contains(" FATAL: ") || line.contains(" PANIC: "));
        let start = fatal.map_or(last, |fatal| fatal.min(last));
        lines[start..lines.len().min(start + TAIL_LINES)].join(" | ")
    }
}

impl Life {
    /// A short way to the socket, whatever the folder's name is: by way of the folder that this process holds open as long as the life lasts.
    pub fn socket_path(&self, port: u16) -> PathBuf {
        let folder = match &self.socket_folder {
            Some(folder) => format!("/proc/self/fd/{}", folder.as_raw_fd()).into(),
            None => self.socket_dir.clone(),
        };
        folder.join(format!(".s.PGSQL.{port}"))
    }

    /// Makes the data directory anew.
    pub fn empty_pgdata(&self, owner: RunUser) -> io::Result<()> {
        fs::remove_dir_all(&self.pgdata)?;
        owner.create_dir(&self.pgdata)
    }

    /// Ends what still works in the folder. Nothing waits until all of it is deleted: a start must not, and whoever stops a compute would take it
    /// for one that hangs.
    pub async fn end(self) -> anyhow::Result<()> {
        if !processes::kill_all_in(&self.pgdata, self.run_user).await {
            bail!(
                "could not kill the leftover PostgreSQL processes in {}: terminate them manually before starting the \
                 compute",
                self.pgdata.display()
            );
        }
        shared_memory::remove_of(&self.pgdata);
        let ended = self.root.join(ENDED);
        // Where it cannot be renamed it is deleted under its old name.
        let pgdata = if fs::rename(&self.pgdata, &ended).is_ok() { ended } else { self.pgdata };
        let _left_to_the_others = fs::remove_dir_all(&self.socket_dir);
        // The local file cache lies there.
        self.leftovers.delete(self.root, &[pgdata]);
        Ok(())
    }
}

/// Where in a compute's data folder its largest files lie: the local file caches of its lives.
pub fn large_files(compute: &Path) -> Vec<PathBuf> {
    let lives = fs::read_dir(compute.join("lives")).into_iter().flatten().flatten();
    lives.flat_map(|life| ["pgdata", ENDED].map(|name| life.path().join(name))).collect()
}

/// Old lives are deleted: a folder with anything else in it must not be taken for one of ours.
fn refuse_foreign(path: &Path) -> anyhow::Result<()> {
    let version = match fs::read_to_string(path.join(MARKER)) {
        Ok(version) => version,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("could not read the marker file in {}", path.display()));
        }
        Err(_) => {
            let holds_anything =
                fs::read_dir(path).is_ok_and(|entries| entries.flatten().any(|e| e.file_name() != "lock"));
            ensure!(
                !holds_anything,
                "{} contains files that do not belong to a compute: set OGEL_DATA_DIR (--data-dir) to a dedicated \
                 directory",
                path.display()
            );
            return Ok(());
        }
    };
    // Without one, there was no room for it.
    ensure!(
        [LAYOUT_VERSION, ""].contains(&version.trim()),
        "{} was written by another version of the compute (layout {:?}, expected {LAYOUT_VERSION}): remove it; it \
         contains no durable data",
        path.display(),
        version.trim().chars().take(20).collect::<String>()
    );
    Ok(())
}

/// Says early, and by name, which folder keeps Postgres out.
fn check_can_enter(path: &Path, run_user: RunUser) -> anyhow::Result<()> {
    use std::os::unix::fs::MetadataExt;
    let RunUser::Other { uid, gid } = run_user else { return Ok(()) };
    for folder in path.ancestors() {
        let metadata = fs::metadata(folder).with_context(|| format!("could not stat {}", folder.display()))?;
        let bit = if metadata.uid() == uid {
            0o100
        } else if metadata.gid() == gid {
            0o010
        } else {
            0o001
        };
        ensure!(
            metadata.permissions().mode() & bit != 0,
            "the user that PostgreSQL runs as cannot access {}: run chmod o+x {} or choose another OGEL_DATA_DIR \
             (--data-dir)",
            folder.display(),
            folder.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_life_starts_empty_and_leaves_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("compute");
        let mut dir = DataDir::take(&path, RunUser::Same).await.expect("a new folder");
        let life = dir.new_life().expect("a life");
        fs::write(life.pgdata.join("stale"), "page").expect("a file");
        drop(dir);
        let mut again = DataDir::take(&path, RunUser::Same).await.expect("our own folder");
        assert!(!life.pgdata.exists(), "whoever looks for the running one finds no other");
        let life = again.new_life().expect("a life");
        assert_eq!(fs::read_dir(&life.pgdata).expect("readable").count(), 0);
        again.tidy().await;
        assert_eq!(fs::read_dir(path.join("lives")).expect("readable").count(), 1);
    }

    #[tokio::test]
    async fn a_foreign_folder_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("thesis.tex"), "years of work").expect("a file");
        assert!(DataDir::take(folder.path(), RunUser::Same).await.is_err());
        fs::remove_file(folder.path().join("thesis.tex")).expect("there");
        fs::write(folder.path().join(MARKER), "").expect("a file");
        fs::create_dir(folder.path().join("lives")).expect("a folder");
        drop(DataDir::take(folder.path(), RunUser::Same).await.expect("the disk was full when it was marked"));
        assert_eq!(fs::read_to_string(folder.path().join(MARKER)).expect("there"), "1\n");
        fs::write(folder.path().join(MARKER), "2\n").expect("a file");
        assert!(
            DataDir::take(folder.path(), RunUser::Same)
                .await
                .expect_err("newer")
                .to_string()
                .contains("another version")
        );
    }

    #[tokio::test]
    async fn the_tail_of_a_log_has_what_was_fatal() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = DataDir::take(&folder.path().join("compute"), RunUser::Same).await.expect("a new folder");
        let log = |lines: &[&str]| {
            fs::write(dir.log_path(), lines.join("\n")).expect("a file");
            dir.log_tail(4)
        };
        assert_eq!(log(&["old", "1", "2", "3", "4", "5", "6"]), "2 | 3 | 4 | 5 | 6");
        assert_eq!(log(&["old", "1", "x FATAL:  no", "3", "4", "5", "6", "7", "8"]), "x FATAL:  no | 3 | 4 | 5 | 6");
        assert_eq!(log(&["old", "1", "x FATAL:  no"]), "1 | x FATAL:  no");
    }

    #[tokio::test]
    async fn nobody_else_reads_the_log() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = DataDir::take(&folder.path().join("compute"), RunUser::Same).await.expect("a new folder");
        for name in ["postgres.log", "postgres.log.1"] {
            fs::write(dir.path.join(name), "").expect("a file");
            fs::set_permissions(dir.path.join(name), Permissions::from_mode(0o644)).expect("ours");
        }
        dir.open_log().expect("ours");
        let mode = |name| fs::metadata(dir.path.join(name)).expect("there").permissions().mode() & 0o777;
        assert_eq!([mode("postgres.log"), mode("postgres.log.1")], [0o600; 2]);
        fs::remove_file(dir.log_path()).expect("there");
        dir.open_log().expect("a new one");
        assert_eq!(mode("postgres.log"), 0o600);
    }

    #[tokio::test]
    async fn two_supervisors_cannot_share_a_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        let _first = DataDir::take(folder.path(), RunUser::Same).await.expect("free");
        assert!(DataDir::take(folder.path(), RunUser::Same).await.is_err());
    }
}
