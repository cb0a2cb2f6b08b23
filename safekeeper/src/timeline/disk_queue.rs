//! The work that waits for a timeline's disk. It is carried out strictly in order, by one thread at a time.
//!
//! A turn takes all WAL that waits, writes it, and flushes once: whatever arrived while the last flush ran shares the
//! next one. The queue does no I/O: it lives under the timeline's lock, and lends the [`Disk`] for a turn.

use std::{collections::VecDeque, sync::Arc};

use quorum::Token;

use super::{
    disk_work::{Disk, DiskWork},
    wal_memory::{Held, Supply, WalMemory},
};

/// WAL that may wait in memory for the disk, per timeline; a proposer that is faster is not read from.
const MAX_BYTES: usize = 32 << 20;
/// The limit while all timelines together hold too much: enough to keep the disk busy.
const MAX_BYTES_WHEN_SHORT: usize = 1 << 20;

/// Invariant: `bytes` is the WAL in `waiting`, plus that of a batch which is taken and not yet noted as written.
pub struct DiskQueue {
    waiting: VecDeque<DiskWork>,
    bytes: Held,
    /// `None` while a turn runs.
    disk: Option<Box<Disk>>,
    /// No turn begins until [`DiskQueue::resume`].
    is_paused: bool,
    /// What the last try lacked (space, descriptors, the object store), until WAL is written again.
    /// The flag is set for the object store.
    lack: Option<(String, bool)>,
}

impl DiskQueue {
    pub fn new(disk: Disk, memory: &Arc<WalMemory>) -> Self {
        let (bytes, disk) = (Held::nothing_of(memory), Some(Box::new(disk)));
        Self { waiting: VecDeque::new(), bytes, disk, is_paused: false, lack: None }
    }

    pub fn push(&mut self, work: DiskWork) {
        self.bytes.add(work.size_bytes());
        self.waiting.push_back(work);
    }

    /// WAL that is not written yet.
    pub fn bytes(&self) -> usize {
        self.bytes.bytes()
    }

    /// Whether the disk keeps up, so that more WAL may be received.
    pub fn has_room(&self) -> bool {
        self.bytes() < if self.bytes.supply() == Supply::Short { MAX_BYTES_WHEN_SHORT } else { MAX_BYTES }
    }

    pub fn is_turn_running(&self) -> bool {
        self.disk.is_none()
    }

    /// Whether everything that was pushed has been carried out.
    pub fn is_drained(&self) -> bool {
        self.waiting.is_empty() && !self.is_turn_running()
    }

    pub fn lack(&self) -> Option<&str> {
        self.lack.as_ref().map(|(text, _)| text.as_str())
    }

    pub fn lacks_archive(&self) -> bool {
        matches!(self.lack, Some((_, true)))
    }

    /// Lends the disk, when there is work that can be done and nobody does it.
    pub fn begin_turn(&mut self) -> Option<Box<Disk>> {
        if self.waiting.is_empty() || self.is_paused { None } else { self.disk.take() }
    }

    pub fn end_turn(&mut self, disk: Box<Disk>) {
        self.disk = Some(disk);
    }

    /// The next work, or all writes that wait in a row for the same log: they share one report, and so one flush.
    pub fn take_batch(&mut self) -> Vec<DiskWork> {
        let Some(first) = self.waiting.pop_front() else { return Vec::new() };
        let mut batch = vec![first];
        if let DiskWork::Write { token, .. } = batch[0] {
            let goes_on = |work: &DiskWork| matches!(work, DiskWork::Write { token: next, .. } if *next == token);
            while self.waiting.front().is_some_and(goes_on) {
                batch.extend(self.waiting.pop_front());
            }
        }
        batch
    }

    /// The first flush that waits, ahead of its turn.
    pub fn take_flush(&mut self) -> Option<DiskWork> {
        let index = self.waiting.iter().position(|work| matches!(work, DiskWork::Flush { .. }))?;
        self.waiting.remove(index)
    }

    /// The first state that waits, if only WAL waits before it and it is mere progress.
    pub fn take_progress(&mut self, disk: &Disk) -> Option<DiskWork> {
        let is_wal = |work: &DiskWork| matches!(work, DiskWork::Write { .. } | DiskWork::Flush { .. });
        let first = self.waiting.iter().position(|work| !is_wal(work))?;
        match &self.waiting[first] {
            DiskWork::Persist { state, .. } if disk.is_mere_progress(state) => self.waiting.remove(first),
            _ => None,
        }
    }

    /// Puts work that was taken, and could not be done, before all other. Its bytes have counted all along.
    pub fn put_back(&mut self, work: DiskWork) {
        self.waiting.push_front(work);
    }

    /// So much WAL of a batch is in the files, and leaves memory.
    pub fn note_written(&mut self, bytes: usize) {
        self.bytes.remove(bytes);
    }

    /// Begins no turn for now. Tells whether nothing was lacking before.
    pub fn pause(&mut self, lack: String, is_archive: bool) -> bool {
        self.is_paused = true;
        self.lack.replace((lack, is_archive)).is_none()
    }

    /// Lets the next turn try again. Writes of other logs than `present` go: a vote must not wait behind WAL that
    /// nobody wants any more.
    pub fn resume(&mut self, present: Token) {
        self.is_paused = false;
        self.discard(|work| matches!(work, DiskWork::Write { token, .. } if *token != present));
    }

    /// Tells whether something was lacking.
    pub fn clear_lack(&mut self) -> bool {
        self.lack.take().is_some()
    }

    /// Drops all that waits; a batch that is taken is still carried out.
    pub fn clear(&mut self) {
        self.discard(|_| true);
    }

    fn discard(&mut self, is_unwanted: impl Fn(&DiskWork) -> bool) {
        self.bytes.remove(self.waiting.iter().filter(|work| is_unwanted(work)).map(DiskWork::size_bytes).sum());
        self.waiting.retain(|work| !is_unwanted(work));
    }
}
