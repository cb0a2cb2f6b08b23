//! The open layer: versions go in, readers are told, and it is frozen when it has grown enough.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::{
    keyspace::Key,
    layer::{
        VersionKind,
        memory::{MemoryLayer, Sealed, WriteBatch},
    },
    timeline::{Head, Timeline},
};

/// Less than this is not worth a file, however many timelines are open.
const MIN_SHARE_BYTES: usize = 64 << 10;
/// Less than this is ingested again sooner than it is fetched.
const MIN_BURST_BYTES: usize = 2 << 20;

/// When the open layer is frozen.
#[derive(Debug, Clone, Copy)]
pub struct FreezeLimits {
    /// Memory that it takes.
    pub size_bytes: usize,
    /// WAL that it covers.
    pub wal_bytes: u64,
    /// Time since it was opened.
    pub age: Duration,
    /// Memory of all open layers together: above it those that take more than their share are frozen.
    pub all_open_bytes: usize,
}

impl FreezeLimits {
    /// What the open layer of each timeline may have for certain. When all together have too much, somebody has more.
    fn share_bytes(&self, open_timelines: usize) -> usize {
        (self.all_open_bytes / open_timelines.max(1)).max(MIN_SHARE_BYTES)
    }

    /// Whether a burst of writes is over and worth a file: by default 2 MiB, and then nothing for 10 s. If this
    /// pageserver is lost, readers wait while another ingests all open layers again.
    fn is_burst_over(&self, size_bytes: usize, quiet_for: Duration) -> bool {
        size_bytes >= (self.size_bytes / 32).max(MIN_BURST_BYTES) && quiet_for >= self.age / 30
    }
}

/// Its memory goes with it.
impl Drop for Timeline {
    fn drop(&mut self) {
        let layers = self.pin_layers();
        let held_bytes: usize =
            std::iter::once(&layers.open).chain(&layers.frozen).map(|layer| layer.size_bytes()).sum();
        self.environment.open_bytes.fetch_sub(held_bytes as u64, Ordering::Relaxed);
        self.environment.open_timelines.fetch_sub(1, Ordering::Relaxed);
        drop(layers);
        self.drop_ancestors();
    }
}

impl Timeline {
    /// Whether the open layer has grown enough. The last record came `quiet_for` ago.
    pub(in crate::timeline) fn should_freeze(&self, quiet_for: Duration) -> bool {
        let open = self.pin_layers().open.clone();
        let limits = &self.environment.freeze;
        let size_bytes = open.size_bytes();
        let wal_bytes = self.last_record_lsn().bytes_since(open.start);
        let crowded = self.environment.open_bytes.load(Ordering::Relaxed) as usize > limits.all_open_bytes;
        wal_bytes > 0
            && (size_bytes >= limits.size_bytes
                || wal_bytes >= limits.wal_bytes
                || open.opened.elapsed() >= limits.age
                || limits.is_burst_over(size_bytes, quiet_for)
                || self.checkpoint_request.take()
                || self.has_term_start_after(open.start)
                || (crowded
                    && size_bytes >= limits.share_bytes(self.environment.open_timelines.load(Ordering::Relaxed))))
    }

    /// Closes the open layer at `last_record_lsn` and opens the next. Only the ingest of the timeline may call it, between two batches.
    pub(in crate::timeline) fn freeze(&self) {
        let head = self.head();
        let open = self.pin_layers().open.clone();
        if head.lsn == open.start {
            return;
        }
        let mut batch = WriteBatch::default();
        batch.put(Key::checkpoint(), head.lsn, VersionKind::Image, &head.state.encode());
        self.append(&mut batch);
        // The sum that is kept beside it may have a part of the next record in it.
        let logical_size_bytes = head.state.logical_size_bytes.unwrap_or_else(|| self.logical_size_bytes());
        open.seal(Sealed { end: head.lsn, logical_size_bytes });
        let mut layers = self.layers.write();
        *layers = Arc::new(layers.freeze(MemoryLayer::new(head.lsn)));
    }

    /// Puts a batch into the open layer. Only the ingest of the timeline calls it, so that the open layer stays the same meanwhile.
    pub(in crate::timeline) fn append(&self, batch: &mut WriteBatch) {
        if !batch.is_empty() {
            let grown_bytes = self.pin_layers().open.apply(batch);
            self.pages.close(batch); // after the layer has it, before readers are told
            self.environment.open_bytes.fetch_add(grown_bytes as u64, Ordering::Relaxed);
        }
    }

    /// Everything up to the end of the head's record is in the open layer: readers may see it.
    pub(in crate::timeline) fn advance(&self, head: Head) {
        let lsn = head.lsn;
        *self.head.lock() = head;
        self.last_record_lsn.store(lsn.0, Ordering::Release);
        self.waiters.advance(lsn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_written_when_it_is_over_and_a_trickle_is_not() {
        let age = Duration::from_secs(300);
        let limits = FreezeLimits { size_bytes: 64 << 20, wal_bytes: 1 << 28, age, all_open_bytes: 1 << 29 };
        let is_over = |(mb, quiet_s): (usize, u64)| limits.is_burst_over(mb << 20, Duration::from_secs(quiet_s));
        assert_eq!([(2, 10), (60, 9), (1, 299)].map(is_over), [true, false, false]);
    }

    #[test]
    fn however_many_timelines_are_open_they_share_one_bound() {
        let all_open_bytes = 512 << 20;
        let limits = FreezeLimits { size_bytes: 64 << 20, wal_bytes: 1 << 28, age: Duration::MAX, all_open_bytes };
        for timelines in [1, 2, 128, 1000, 8000] {
            let below = limits.share_bytes(timelines) - 1;
            assert!(below * timelines < all_open_bytes, "{timelines} timelines of which nobody has to write a file");
        }
        assert_eq!(limits.share_bytes(1_000_000), MIN_SHARE_BYTES);
    }
}
