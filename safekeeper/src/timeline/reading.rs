//! WAL for readers: from memory, from this disk, or from the object store.

use std::{
    io,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use ogel_ids::Lsn;

use super::Timeline;
use crate::{
    archive::{ArchiveError, ReadAhead},
    disk::segments::{SegmentFolder, SegmentReader},
};

/// Between two looks at the floor for uploads: a listing costs as much as an upload.
const FLOOR_AGE: Duration = Duration::from_secs(600);

impl Timeline {
    /// WAL from `from` on: at most `max_bytes`, not beyond `until`; what is not here any more comes from the object
    /// store, in pieces that it chooses. The caller knows that `[from, until)` was written. What lies beyond commit_lsn
    /// may be cut meanwhile: compare [`Timeline::cuts`] from before `until` was learnt with that after the read.
    /// `NotFound`: it lies below the floor, and is gone for good.
    pub async fn read(
        self: &Arc<Self>,
        from: Lsn,
        until: Lsn,
        max_bytes: usize,
        ahead: &mut ReadAhead,
    ) -> io::Result<Bytes> {
        // A reader that has caught up with the local WAL releases its downloads.
        let mut downloads = std::mem::take(ahead);
        let to = Lsn(until.0.min(from.0.saturating_add(max_bytes as u64)));
        let recent = self.lock_tail().read(from, to);
        match recent {
            Some(bytes) => Ok(bytes),
            None => {
                let folder = self.folder.clone();
                let read = ogel_service::task::spawn_blocking(move || read_file(&folder, from, to)).await;
                match read.map_err(io::Error::other)? {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        let read = self.read_archived(from, to, until, &mut downloads).await;
                        *ahead = downloads;
                        read
                    }
                    read => read,
                }
            }
        }
    }

    async fn read_archived(&self, from: Lsn, to: Lsn, until: Lsn, ahead: &mut ReadAhead) -> io::Result<Bytes> {
        let Some(archive) = &self.shared.archive else {
            let text = "the WAL was archived and removed from the local disk; start this safekeeper with --remote";
            return Err(io::Error::other(text));
        };
        let (tail, backup_lsn) =
            self.look(|acceptor, _, _| (acceptor.state().archived_tail, acceptor.state().backup_lsn));
        if let Some(wal) = ahead.read(archive, &self.local_wal(), from..to, until.min(backup_lsn)).await {
            return Ok(wal);
        }
        let size = self.folder.segment_size_bytes();
        archive.read(self.key, size, tail, (from, to)).await.map_err(|error| match error {
            ArchiveError::BelowFloor { .. } => io::Error::new(io::ErrorKind::NotFound, error),
            other => io::Error::other(other),
        })
    }

    /// From where on the object store keeps its WAL, as it says now; as it said last when it does not answer.
    pub async fn floor(&self) -> Lsn {
        let said = self.shared.floor(self.key).await;
        let mut known = self.floor.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(floor) = said {
            *known = (floor.max(known.0), Some(Instant::now()));
        }
        known.0
    }

    /// The same as it was at most [`FLOOR_AGE`] ago.
    pub async fn recent_floor(&self) -> Lsn {
        let (floor, seen) = *self.floor.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.is_some_and(|seen| seen.elapsed() < FLOOR_AGE) { floor } else { self.floor().await }
    }
}

fn read_file(folder: &SegmentFolder, from: Lsn, to: Lsn) -> io::Result<Bytes> {
    // For zeros the allocator would give used pages back to the system, and each would be faulted in again.
    let mut bytes = vec![u8::MAX; to.bytes_since(from) as usize];
    let (mut reader, mut done) = (SegmentReader::default(), 0);
    while done < bytes.len() {
        done += reader.read(folder, Lsn(from.0 + done as u64), &mut bytes[done..])?;
    }
    Ok(bytes.into())
}
