//! The memory budget for large pieces of WAL, shared by all timelines: records, and the first segments of new branches.
//!
//! A reader reserves all that it needs at once, and holds nothing while it waits, so readers cannot deadlock. They are
//! served in order. One that needs more than the budget gets all of it, and therefore runs alone.

use std::sync::Arc;

use bytes::Bytes;
use ogel_service::metrics::metrics::counter::Counter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wal_decoder::stream::{Payload, Record, StreamDecoder, StreamError};

/// Shorter records need no reservation, so that no record of page changes waits for another timeline.
const UNRESERVED_BYTES: usize = 512 << 10;

/// The budget. Clones share it.
#[derive(Debug, Clone)]
pub struct WalBudget {
    /// One permit per KiB.
    free: Arc<Semaphore>,
    total_kib: u32,
    waits: Counter,
}

impl WalBudget {
    /// `waits` counts the reservations that could not be made at once.
    pub fn new(bytes: u64, waits: Counter) -> Self {
        let total_kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        Self { free: Arc::new(Semaphore::new(total_kib as usize)), total_kib, waits }
    }

    /// Waits until this much memory is free, and reserves it until the result is dropped.
    pub async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        if let Some(reserved) = self.try_reserve(bytes) {
            return reserved;
        }
        self.waits.inc();
        self.free.clone().acquire_many_owned(self.kib(bytes)).await.expect("the semaphore is never closed")
    }

    fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.free.clone().try_acquire_many_owned(self.kib(bytes)).ok()
    }

    fn kib(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).min(self.total_kib)
    }

    /// For one WAL stream. `needs_payload` tells from the first bytes of a large record whether the rest is needed.
    pub fn reader(&self, needs_payload: fn(&[u8]) -> bool) -> RecordReader {
        RecordReader { budget: self.clone(), needs_payload, wanted_bytes: None, granted: None, in_use: None }
    }
}

/// Takes records from a decoder within the budget.
pub struct RecordReader {
    budget: WalBudget,
    needs_payload: fn(&[u8]) -> bool,
    /// The length of the record at which the decoder has stopped.
    wanted_bytes: Option<usize>,
    /// The reservation for that record.
    granted: Option<OwnedSemaphorePermit>,
    /// The reservation for the record that the decoder is assembling.
    in_use: Option<OwnedSemaphorePermit>,
}

/// Releases a reservation with the last reference to the bytes.
struct Reserved {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl RecordReader {
    /// The next record. After `None`, call [`RecordReader::wait_for_memory`] before feeding more WAL.
    pub fn next_record(&mut self, decoder: &mut StreamDecoder) -> Result<Option<Record>, StreamError> {
        let mut next = decoder.next_record_with(&mut |prefix, length| self.decide(prefix, length));
        if let Ok(Some(record)) = &mut next
            && let Some(permit) = self.in_use.take()
        {
            record.bytes = Bytes::from_owner(Reserved { bytes: std::mem::take(&mut record.bytes), _permit: permit });
        }
        next
    }

    fn decide(&mut self, prefix: &[u8], length: usize) -> Payload {
        if !(self.needs_payload)(prefix) {
            return Payload::Discard;
        }
        if length <= UNRESERVED_BYTES {
            return Payload::Keep;
        }
        self.in_use = self.granted.take().or_else(|| self.budget.try_reserve(length));
        self.wanted_bytes = self.in_use.is_none().then_some(length);
        if self.in_use.is_some() { Payload::Keep } else { Payload::Wait }
    }

    /// Whether the decoder is within a record for which memory is reserved.
    pub fn has_reservation(&self) -> bool {
        self.in_use.is_some()
    }

    /// If the decoder has stopped for lack of memory, waits for it and returns true.
    pub async fn wait_for_memory(&mut self) -> bool {
        let Some(bytes) = self.wanted_bytes.take() else { return false };
        self.granted = Some(self.budget.reserve(bytes).await);
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ogel_ids::Lsn;
    use wal_decoder::{
        Version,
        pg::rmgr,
        writer::{AppendAt, RecordContent, append_record},
    };

    use super::*;

    const MIB: usize = 1 << 20;

    /// A decoder that was fed one record with this much data.
    fn decoder(length: usize) -> StreamDecoder {
        let (version, end, segment_size) = (Version::V18, Lsn(1 << 24), 1 << 24);
        let at = AppendAt { version, end, prev: Lsn(8), system_id: 7, segment_size, timeline_id: 1 };
        let content = RecordContent { rmid: rmgr::XLOG, info: rmgr::xlog::NOOP, xid: 0, main_data: &vec![1; length] };
        let mut decoder = StreamDecoder::new(version, end, segment_size, None).unwrap();
        decoder.feed_slice(&append_record(&at, &content).unwrap().bytes);
        decoder
    }

    #[test]
    fn a_large_record_waits_until_the_others_are_released() {
        let budget = WalBudget::new(2 * MIB as u64, Counter::default());
        let first = budget.reader(|_| true).next_record(&mut decoder(MIB)).unwrap().expect("it fits");
        let (mut reader, mut oversized) = (budget.reader(|_| true), decoder(3 * MIB));
        assert_eq!(reader.next_record(&mut oversized), Ok(None));
        {
            let mut waiting = std::pin::pin!(reader.wait_for_memory());
            assert_eq!(waiting.as_mut().now_or_never(), None);
            assert!(budget.reader(|_| true).next_record(&mut decoder(MIB / 4)).unwrap().is_some(), "it is small");
            assert!(budget.reader(|_| false).next_record(&mut decoder(MIB)).unwrap().is_some(), "it is not kept");
            drop(first);
            assert_eq!(waiting.now_or_never(), Some(true));
        }
        let second = reader.next_record(&mut oversized).unwrap().expect("it has the whole budget");
        assert!(second.bytes.len() > 3 * MIB && budget.try_reserve(1).is_none());
        drop(second);
        assert!(budget.try_reserve(2 * MIB).is_some());
        assert_eq!((reader.wait_for_memory().now_or_never(), budget.waits.get()), (Some(false), 1));
    }
}
