//! Downloads whole segments in parallel for a reader that streams archived WAL.
//!
//! It is only an optimization. Without memory, or after any failure, the reader requests ranges as usual, which also
//! reports the error.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use bytes::Bytes;
use ogel_ids::Lsn;
use tokio::sync::OwnedSemaphorePermit;

use super::{Archive, LocalWal, object::WalObject};
use crate::owned_task::OwnedTask;

const MAX_DOWNLOADS: u64 = 6;

type Segment = (Bytes, OwnedSemaphorePermit);

/// The downloads of one reader.
#[derive(Default)]
pub struct ReadAhead {
    /// The position of the first read from the archive.
    began: Option<Lsn>,
    /// The segment that is being read; without content if its download has failed.
    current: Option<(u64, Option<Segment>)>,
    downloads: VecDeque<(u64, OwnedTask<Option<Segment>>)>,
}

impl ReadAhead {
    /// The beginning of `range`, if it was downloaded. The reader continues up to `until`, which must be archived.
    pub async fn read(
        &mut self,
        archive: &Arc<Archive>,
        local: &LocalWal,
        range: Range<Lsn>,
        until: Lsn,
    ) -> Option<Bytes> {
        let size = local.folder.segment_size_bytes();
        let (number, began) = (range.start.segment_number(size), *self.began.get_or_insert(range.start));
        // Many readers need little WAL, so the number of downloads grows with the amount that was read.
        let depth = (2 * range.start.bytes_since(began).div_ceil(size)).saturating_sub(1).min(MAX_DOWNLOADS);
        self.current.take_if(|(current, _)| *current != number);
        self.downloads.retain(|(download, _)| *download >= number);
        let next = self.downloads.back().map_or(number + u64::from(self.current.is_some()), |(last, _)| last + 1);
        for wanted in next..(number + depth).min(until.segment_number(size)) {
            let Some(download) = archive.start_download(local, wanted) else { break };
            self.downloads.push_back((wanted, download));
        }
        if self.downloads.front().is_some_and(|(first, _)| *first == number) {
            let (_, mut download) = self.downloads.pop_front()?;
            self.current = Some((number, download.result().await.ok().flatten()));
        }
        let (wal, _) = self.current.as_ref()?.1.as_ref()?;
        let offset = range.start.segment_offset(size);
        Some(wal.slice(offset as usize..(offset + range.end.bytes_since(range.start)).min(size) as usize))
    }
}

impl Archive {
    /// `None` if other downloads use all the memory. A slow reader must not make the others wait.
    fn start_download(self: &Arc<Self>, local: &LocalWal, number: u64) -> Option<OwnedTask<Option<Segment>>> {
        let size = local.folder.segment_size_bytes();
        let mib = u32::try_from(size >> 20).ok()?;
        let mut memory = self.read_ahead_memory.clone().try_acquire_many_owned(2 * mib).ok()?;
        let (archive, object) = (self.clone(), WalObject::segment(local.key, number, size));
        Some(OwnedTask::spawn(async move {
            let wal = object.range(&archive.store, 0..size).await.ok()??;
            archive.metrics.fetched_bytes.inc_by(size);
            // The other half was for the compressed form.
            Some((wal, memory.split(mib as usize)?))
        }))
    }
}
