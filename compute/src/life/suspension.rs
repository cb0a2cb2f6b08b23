//! Checks that the shutdown of a compute can save its state, and reserves the disk space for that (hazard H19).
//!
//! A shutdown cannot be undone, and a compute's directory is discarded afterward. So whatever the shutdown needs is
//! verified while the compute can still keep running.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, fallocate},
};
use ogel_api::suspension::{Assessment, Obstacle, ObstacleKind};
use ogel_ids::Lsn;
use ogel_pgwire::Client;
use ogel_service::disk_space;
use quorum::proposer::NodeState;

use crate::{
    life::{archive_wal::ArchiveWal, board::Board, headway::Seen, slot_limit::FOR_POSTGRES_BYTES, slots},
    postgres::{conf_file::ConfFile, run_user::RunUser, session, settings::parse_size},
    propose::Progress,
};

/// `compute-ext/state/unlogged_archive.c` shrinks this file as it writes the archive.
const RESERVE_FILE: &str = "ogel_archive_reserve";
/// The space that must stay free in addition to the archive: for the rest of the shutdown's WAL and, beside a large
/// archive, for the WAL of other computes.
const MIN_MARGIN_BYTES: u64 = 16 << 20;
const MAX_MARGIN_BYTES: u64 = 64 << 20;
/// A quorum that takes longer to acknowledge WAL counts as unavailable.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// Without a quorum, a session may not start either. The host waits five seconds for the whole assessment.
const SIZE_TIMEOUT: Duration = Duration::from_secs(4);
const QUORUM_POLL: Duration = Duration::from_millis(2);

/// The checks of one compute.
#[derive(Clone)]
pub struct Suspension {
    /// Shows PostgreSQL's socket and the safekeepers.
    pub board: Board,
    /// The WAL positions.
    pub progress: Progress,
    /// Knows the current data directory.
    pub conf_file: ConfFile,
    /// Owns PostgreSQL's files.
    pub run_user: RunUser,
    /// A replica has no state to save.
    pub is_replica: bool,
}

/// A compute whose shutdown can begin. Dropping it releases the reserved disk space.
#[derive(Debug, Default)]
pub struct Prepared {
    unlogged_bytes: u64,
    reserve: Option<PathBuf>,
}

impl Prepared {
    /// Leaves the reserved space to the shutdown. Returns the size of the unlogged tables.
    pub fn proceed(mut self) -> u64 {
        self.reserve = None;
        self.unlogged_bytes
    }
}

impl Drop for Prepared {
    fn drop(&mut self) {
        if let Some(path) = &self.reserve {
            let _it_is_deleted_with_the_directory = fs::remove_file(path);
        }
    }
}

/// What a shutdown has to save.
#[derive(Debug, Clone, Copy, Default)]
struct Unlogged {
    bytes: u64,
    /// 0 if the user has chosen not to save the tables.
    limit_bytes: u64,
    /// The WAL of earlier archives that replication slots retain. `None` if there is no slot.
    retained_bytes: Option<u64>,
}

impl Unlogged {
    async fn read(session: &mut Client, pgdata: &Path) -> anyhow::Result<Self> {
        let bytes = show(session, "ogel.unlogged_bytes").await?.parse().ok();
        let limit_bytes = parse_size(&show(session, "ogel.unlogged_save_limit").await?);
        let (bytes, limit_bytes) = bytes.zip(limit_bytes).context("could not parse the size of the unlogged tables")?;
        let archives = ArchiveWal::read(pgdata).context("could not read the positions of archives")?;
        let retained_bytes = slots::restart_lsns(pgdata).min().map(|lsn| archives.bytes_after(lsn));
        Ok(Self { bytes, limit_bytes, retained_bytes })
    }

    /// The WAL that the archive takes if its pages are incompressible.
    fn archive_bytes(self) -> u64 {
        if self.limit_bytes == 0 { 0 } else { self.bytes + self.bytes / 64 }
    }

    fn obstacle(self, free_bytes: u64) -> Option<Obstacle> {
        if self.limit_bytes > 0 && self.bytes > self.limit_bytes {
            return Some(Obstacle::unlogged_tables(self.bytes.div_ceil(1 << 20)));
        }
        if let Some(bytes) = self.retained_bytes.filter(|bytes| self.archive_bytes() > 0 && *bytes > self.limit_bytes) {
            let because = format!(
                "a replication slot retains {} MB of unlogged tables from earlier shutdowns, which exceeds \
                 ogel.unlogged_save_limit",
                bytes.div_ceil(1 << 20)
            );
            return Some(Obstacle { kind: ObstacleKind::UnloggedTables, because });
        }
        (free_bytes < self.needed_bytes()).then(|| lack_of_space(self.needed_bytes(), free_bytes))
    }

    /// A requested stop reserves no space, and relies on PostgreSQL to free the tables' files as it saves them.
    fn stop_obstacle(self, has_quorum: bool, free_bytes: u64) -> Option<Obstacle> {
        let needed_bytes = self.bytes / 64 + self.bytes.clamp(MIN_MARGIN_BYTES, MAX_MARGIN_BYTES);
        let needed_bytes = needed_bytes.max(self.needed_for_slots());
        match self.archive_bytes() {
            0 => None,
            _ if !has_quorum => Some(no_quorum()),
            _ => (free_bytes < needed_bytes).then(|| lack_of_space(needed_bytes, free_bytes)),
        }
    }

    fn needed_bytes(self) -> u64 {
        let margin_bytes = self.archive_bytes().clamp(MIN_MARGIN_BYTES, MAX_MARGIN_BYTES);
        (self.archive_bytes() + margin_bytes).max(self.needed_for_slots())
    }

    /// If there is a slot, the next start needs space for both the tables and the WAL of their archive.
    fn needed_for_slots(self) -> u64 {
        match self.archive_bytes() {
            bytes if bytes > 0 && self.retained_bytes.is_some() => bytes + FOR_POSTGRES_BYTES,
            _ => 0,
        }
    }
}

/// Whether an unlogged relation may exist. This needs no session.
fn has_init_forks(pgdata: &Path) -> bool {
    let Ok(databases) = fs::read_dir(pgdata.join("base")) else { return true };
    let mut files = databases.flatten().filter_map(|database| fs::read_dir(database.path()).ok()).flatten().flatten();
    files.any(|file| file.file_name().as_encoded_bytes().ends_with(b"_init"))
}

fn unknown_size(error: &anyhow::Error) -> Obstacle {
    let because = format!("PostgreSQL did not report the size of the unlogged tables ({error:#})");
    Obstacle { kind: ObstacleKind::Other, because }
}

fn lack_of_space(needed_bytes: u64, free_bytes: u64) -> Obstacle {
    let (needed_mb, free_mb) = (needed_bytes.div_ceil(1 << 20), free_bytes >> 20);
    let because =
        format!("its shutdown needs {needed_mb} MB of disk space to save its state, and the host has {free_mb} MB");
    Obstacle { kind: ObstacleKind::DiskSpace, because }
}

fn no_quorum() -> Obstacle {
    let because = "no quorum of safekeepers is acknowledging its WAL, so a shutdown could not save its state";
    Obstacle { kind: ObstacleKind::Quorum, because: because.into() }
}

async fn show(session: &mut Client, name: &str) -> anyhow::Result<String> {
    let shown = session.simple_query(&format!("SHOW {name}")).await?;
    Ok(shown.value(0, name).unwrap_or_default().to_owned())
}

impl Suspension {
    /// Reports what prevents a suspension or a stop now. It writes nothing, so it can miss a quorum that has just
    /// become unreachable.
    pub async fn assess(&self) -> anyhow::Result<Assessment> {
        let Some((socket, pgdata)) = self.running_primary() else { return Ok(Assessment::default()) };
        let flush_lsn = self.progress.flush_lsn();
        let is_current = |commit_lsn| !Seen { commit_lsn, flush_lsn, saver_bytes: 0 }.lacks_quorum();
        let has_quorum = async { self.has_streaming_quorum().await && self.commit_reaches(is_current).await };
        let read = async {
            let directory = pgdata.clone();
            if !ogel_service::task::spawn_blocking(move || has_init_forks(&directory)).await? {
                return anyhow::Ok(Unlogged::default());
            }
            Unlogged::read(&mut session::connect_to_server(&socket).await?, &pgdata).await
        };
        let (has_quorum, unlogged) = tokio::join!(has_quorum, tokio::time::timeout(SIZE_TIMEOUT, read));
        let unlogged = match unlogged.unwrap_or_else(|_| Err(anyhow!("the query timed out"))) {
            Ok(unlogged) => unlogged,
            Err(error) => {
                let obstacle = Some(if has_quorum { unknown_size(&error) } else { no_quorum() });
                return Ok(Assessment { stop_obstacle: obstacle.clone(), obstacle, unlogged_bytes: 0 });
            }
        };
        let free_bytes = free_bytes(&pgdata)?;
        Ok(Assessment {
            obstacle: if has_quorum { unlogged.obstacle(free_bytes) } else { Some(no_quorum()) },
            stop_obstacle: unlogged.stop_obstacle(has_quorum, free_bytes),
            unlogged_bytes: unlogged.bytes,
        })
    }

    /// Reserves the disk space for the unlogged tables, and waits until the quorum has a new WAL record, and with it
    /// all asynchronous commits. No client may be able to connect.
    pub async fn prepare(&self) -> anyhow::Result<Result<Prepared, Obstacle>> {
        let Some((socket, pgdata)) = self.running_primary() else { return Ok(Ok(Prepared::default())) };
        let mut session = session::connect_to_server(&socket).await?;
        let (unlogged, owner) = (Unlogged::read(&mut session, &pgdata).await?, self.run_user);
        // The disk comes first, because PostgreSQL panics if it cannot write the record.
        let prepared = match ogel_service::task::spawn_blocking(move || reserve(unlogged, &pgdata, owner)).await?? {
            Ok(prepared) => prepared,
            Err(obstacle) => return Ok(Err(obstacle)),
        };
        let probe: Lsn = show(&mut session, "ogel.probe_lsn").await?.parse().context("could not parse an LSN")?;
        Ok(if self.commit_reaches(|commit_lsn| commit_lsn >= probe).await { Ok(prepared) } else { Err(no_quorum()) })
    }

    /// Its socket and its data directory.
    fn running_primary(&self) -> Option<(PathBuf, PathBuf)> {
        self.board.shown().socket.zip(self.conf_file.pgdata()).filter(|_| !self.is_replica)
    }

    async fn has_streaming_quorum(&self) -> bool {
        let Some(query) = self.board.shown().nodes else { return false };
        let nodes = query.nodes().await;
        nodes.iter().filter(|node| node.state == NodeState::Streaming).count() > nodes.len() / 2
    }

    async fn commit_reaches(&self, is_enough: impl Fn(Lsn) -> bool) -> bool {
        let deadline = tokio::time::Instant::now() + QUORUM_TIMEOUT;
        while !is_enough(self.progress.commit_lsn()) {
            if tokio::time::Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(QUORUM_POLL).await;
        }
        true
    }
}

fn free_bytes(pgdata: &Path) -> anyhow::Result<u64> {
    disk_space::free_bytes(pgdata).context("could not determine the free disk space")
}

/// Allocates the space, so that the next compute's check does not count it as free, and no other process takes it.
fn reserve(unlogged: Unlogged, pgdata: &Path, owner: RunUser) -> anyhow::Result<Result<Prepared, Obstacle>> {
    let path = pgdata.join(RESERVE_FILE);
    let _it_is_usually_missing = fs::remove_file(&path);
    let free_bytes = free_bytes(pgdata)?;
    if let Some(obstacle) = unlogged.obstacle(free_bytes) {
        return Ok(Err(obstacle));
    }
    if unlogged.archive_bytes() == 0 {
        return Ok(Ok(Prepared { unlogged_bytes: unlogged.bytes, reserve: None }));
    }
    let failure = "could not reserve disk space for the unlogged tables";
    let file = owner.create_file(&path).context(failure)?;
    let prepared = Prepared { unlogged_bytes: unlogged.bytes, reserve: Some(path) };
    match fallocate(&file, FallocateFlags::empty(), 0, i64::try_from(unlogged.archive_bytes())?) {
        // Some file systems cannot reserve space. The check above is then the only protection.
        Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(Ok(prepared)),
        Err(Errno::ENOSPC | Errno::EDQUOT) => Ok(Err(lack_of_space(unlogged.needed_bytes(), free_bytes))),
        Err(error) => Err(error).context(failure),
    }
}
