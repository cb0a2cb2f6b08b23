//! The files of all relations. They are cut into parts; each part is one request, and is asked for again when the pageserver was away.

use std::{
    fs::{File, OpenOptions},
    io,
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_pgwire::{CopyOut, WireError};
use ogel_util::size;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use wal_decoder::key::{PAGE_SIZE, RelFork};

use super::{
    inventory::{SizedFork, segment_path},
    pageservers::is_transient,
    say,
    source::Source,
};

/// 32 MiB: little to fetch twice, and enough to be worth a connection.
const PART_BLOCKS: u32 = 4096;
const PART_RUNS: usize = 256;
/// A pageserver that fails for so long is given up; a restart takes less.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A piece may have to come from the object store first.
const SILENCE: Duration = Duration::from_secs(60);
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Blocks of one fork that lie in one file. A fork without blocks has one run, for its empty file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    fork: RelFork,
    blocks: Range<u32>,
    segment: u32,
    offset_bytes: u64,
}

/// Cuts the forks into parts, each at most [`PART_BLOCKS`] blocks in at most [`PART_RUNS`] runs.
pub fn plan(forks: &[SizedFork], segment_blocks: u32) -> Vec<Vec<Run>> {
    let (mut parts, mut part, mut room) = (Vec::new(), Vec::new(), PART_BLOCKS);
    for &SizedFork { fork, blocks } in forks {
        let mut first = 0;
        loop {
            let (segment, within) = (first / segment_blocks, first % segment_blocks);
            let count = (blocks - first).min(segment_blocks - within).min(room);
            let offset_bytes = u64::from(within) * PAGE_SIZE as u64;
            part.push(Run { fork, blocks: first..first + count, segment, offset_bytes });
            (first, room) = (first + count, room - count);
            if room == 0 || part.len() == PART_RUNS {
                parts.push(std::mem::take(&mut part));
                room = PART_BLOCKS;
            }
            if first == blocks {
                break;
            }
        }
    }
    parts.extend((!part.is_empty()).then_some(part));
    parts
}

fn size_bytes(runs: &[Run]) -> u64 {
    runs.iter().map(|run| (run.blocks.len() * PAGE_SIZE) as u64).sum()
}

/// What becomes of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// They are flushed at the end, so the disk begins at once: it works while the next pages are made.
    Kept,
    /// They are deleted soon, and need never reach the disk.
    ThrownAway,
}

/// Writes all parts as of `lsn` below `folder`, so many at a time.
pub async fn copy(
    source: &Arc<Source>,
    lsn: Lsn,
    parts: Vec<Vec<Run>>,
    folder: &Path,
    jobs: usize,
    fate: Fate,
) -> anyhow::Result<()> {
    let total_bytes: u64 = parts.iter().map(|part| size_bytes(part)).sum();
    let copier = Arc::new(Copier {
        source: source.clone(),
        lsn,
        folder: folder.to_owned(),
        fate,
        parts: Mutex::new(parts.into_iter()),
        copied_bytes: AtomicU64::new(0),
    });
    let mut running: JoinSet<_> = (0..jobs).map(|_| copier.clone().work()).collect();
    loop {
        match tokio::time::timeout(PROGRESS_EVERY, running.join_next()).await {
            Ok(Some(ended)) => ended??,
            Ok(None) => return Ok(()),
            Err(_elapsed) => {
                let copied = size(copier.copied_bytes.load(Ordering::Relaxed));
                say(&format!("{copied} of {}", size(total_bytes)));
            }
        }
    }
}

struct Copier {
    source: Arc<Source>,
    lsn: Lsn,
    folder: PathBuf,
    fate: Fate,
    parts: Mutex<std::vec::IntoIter<Vec<Run>>>,
    copied_bytes: AtomicU64,
}

impl Copier {
    async fn work(self: Arc<Self>) -> anyhow::Result<()> {
        loop {
            let Some(part) = self.parts.lock().next() else { return Ok(()) };
            let mut failing_since = None;
            while let Err(error) = self.copy_part(&part).await {
                let is_news = failing_since.is_none();
                if !error.downcast_ref().is_some_and(is_transient)
                    || failing_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE
                {
                    return Err(error);
                }
                if is_news {
                    say(&format!("waiting for the pageserver: {error:#}"));
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
            self.copied_bytes.fetch_add(size_bytes(&part), Ordering::Relaxed);
        }
    }

    async fn copy_part(&self, part: &[Run]) -> anyhow::Result<()> {
        let asked = part.iter().filter(|run| !run.blocks.is_empty()).map(|Run { fork, blocks, .. }| {
            let rel = fork.rel;
            format!("{}/{}/{}/{}/{}/{}", rel.spc, rel.db, rel.rel, fork.fork as u8, blocks.start, blocks.end)
        });
        let mut copy = self.source.pages(self.lsn, &asked.collect::<Vec<_>>().join(" ")).await?;
        for run in part {
            let path = self.folder.join(segment_path(run.fork, run.segment));
            let writing = || format!("could not write {}", path.display());
            let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
            let file = file.with_context(writing)?;
            let (mut at, end) = (run.offset_bytes, run.offset_bytes + size_bytes(std::slice::from_ref(run)));
            while at < end {
                let pages = next_pages(&mut copy, end - at).await?;
                write_out(&file, &pages, at, self.fate).with_context(writing)?;
                at += pages.len() as u64;
            }
        }
        Ok(())
    }
}

async fn next_pages(copy: &mut CopyOut, due_bytes: u64) -> Result<Bytes, WireError> {
    let piece = tokio::time::timeout(SILENCE, copy.receive()).await;
    let piece = piece.map_err(|_elapsed| WireError::TimedOut("waiting for pages"))??;
    checked(piece.ok_or(WireError::Malformed("the response ended before all pages were received"))?, due_bytes)
}

/// The pages of a piece: its CRC-32C, then whole pages of one run.
fn checked(piece: Bytes, due_bytes: u64) -> Result<Bytes, WireError> {
    let (checksum, pages) =
        piece.split_first_chunk().ok_or(WireError::Malformed("a batch of pages has no checksum"))?;
    if pages.is_empty() || !pages.len().is_multiple_of(PAGE_SIZE) || pages.len() as u64 > due_bytes {
        return Err(WireError::Malformed("a batch of pages has an invalid length"));
    }
    if u32::from_be_bytes(*checksum) != crc32c::crc32c(pages) {
        return Err(WireError::Io(io::Error::other("checksum mismatch in pages received from the pageserver")));
    }
    Ok(piece.slice(checksum.len()..))
}

fn write_out(file: &File, pages: &[u8], offset: u64, fate: Fate) -> io::Result<()> {
    file.write_all_at(pages, offset)?;
    if fate == Fate::ThrownAway {
        return Ok(());
    }
    // SAFETY: a system call on numbers. It is a hint, whose failure the flush would report.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset as i64, pages.len() as i64, libc::SYNC_FILE_RANGE_WRITE) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use wal_decoder::key::{Fork, Rel};

    use super::*;

    #[test]
    fn each_block_lands_once_in_the_file_of_its_gigabyte() {
        let sized = |rel, fork, blocks| SizedFork { fork: Rel { spc: 1663, db: 5, rel }.fork(fork), blocks };
        let mut forks = vec![sized(1, Fork::Main, 7), sized(2, Fork::Main, 262_145), sized(3, Fork::Main, 131_072)];
        forks.extend((4..1000).map(|rel| sized(rel, Fork::VisibilityMap, 0)));
        let mut files = BTreeMap::new();
        for part in plan(&forks, 131_072) {
            assert!(part.len() <= PART_RUNS && size_bytes(&part) <= 32 << 20);
            for run in part {
                let length = files.entry(segment_path(run.fork, run.segment)).or_insert(0);
                assert_eq!(run.offset_bytes, *length, "{run:?}");
                assert_eq!(u64::from(run.blocks.start) * 8192, (u64::from(run.segment) << 30) + *length);
                *length += size_bytes(&[run]);
            }
        }
        let names = ["1", "2", "2.1", "2.2", "3", "999_vm"];
        assert_eq!(names.map(|name| files[&format!("base/5/{name}")]), [7 * 8192, 1 << 30, 1 << 30, 8192, 1 << 30, 0]);
        assert_eq!(files.len(), 5 + 996);
    }

    #[test]
    fn damaged_pages_are_fetched_again_and_never_written() {
        let pages = [7; 2 * PAGE_SIZE];
        let mut piece = [&crc32c::crc32c(&pages).to_be_bytes()[..], &pages].concat();
        assert_eq!(checked(piece.clone().into(), 2 * 8192).expect("good"), pages[..]);
        assert!(checked(piece.clone().into(), 8192).is_err(), "more than the run has");
        piece[9000] ^= 1;
        assert!(is_transient(&checked(piece.into(), 2 * 8192).expect_err("damaged")));
    }
}
