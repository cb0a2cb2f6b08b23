//! WAL that does nothing, in the place of WAL that is lost while its pages are not. Pure.
//!
//! A pageserver may store pages before a safekeeper stores their WAL, which it does by whole segments. A log has no
//! gaps, so what lies between is filled with `XLOG_NOOP` records. They end wherever the lost ones did that a branch or
//! a compute can begin behind: no history is lost.

use ogel_ids::{Lsn, WAL_PAGE_SIZE};

use super::{AppendAt, Appended, RecordContent, WriteError, append_record, shutdown_checkpoint};
use crate::{checkpoint_state::CheckpointState, pg::rmgr, record::HEADER_SIZE, stream::PageHeader};

/// A long stretch is filled with records of this size.
const PIECE_BYTES: u64 = 1 << 20;
/// Main data up to this length has a header of 2 bytes, longer data one of 5.
const SHORT_DATA_BYTES: u64 = 255;

/// A lost record of which only the position is known.
#[derive(Debug, Clone)]
pub struct LostRecord {
    /// Its first byte.
    pub start: Lsn,
    /// Its end.
    pub end: Lsn,
    /// Set if it is a shutdown checkpoint, which a compute reads when it starts after it.
    pub shutdown: Option<CheckpointState>,
}

/// The next record on the way to the end of `landmark`; none when that is reached.
pub fn next_record(at: &AppendAt, landmark: &LostRecord) -> Result<Option<Appended>, WriteError> {
    let size = u64::from(at.segment_size);
    let [here, start, end] = [at.end, landmark.start, landmark.end].map(|lsn| lsn.record_end(size));
    if here >= end {
        return Ok(None);
    }
    if here > start {
        return Err(WriteError::NoRoom { from: here, to: start });
    }
    let record = match &landmark.shutdown {
        _ if here < start => noop(at, start, PIECE_BYTES)?,
        // In one piece: the record that follows it names its start.
        None => noop(at, end, u64::MAX / 8)?,
        Some(state) => shutdown_checkpoint(at, state, 0)?.0,
    };
    if record.end > end {
        return Err(WriteError::NoRoom { from: start, to: end });
    }
    Ok(Some(record))
}

/// One that ends at `end`, or a piece of the way if that is long.
fn noop(at: &AppendAt, end: Lsn, piece_bytes: u64) -> Result<Appended, WriteError> {
    let far = Lsn(end.0.min(at.end.0 + 3 * piece_bytes));
    let pages = (at.end.0.next_multiple_of(WAL_PAGE_SIZE)..far.0).step_by(WAL_PAGE_SIZE as usize);
    let headers: usize = pages.map(|page| PageHeader::size_at(Lsn(page), at.segment_size)).sum();
    let room = far.bytes_since(at.end) - headers as u64;
    let total = if far < end { piece_bytes } else { room };
    let body = total.checked_sub(HEADER_SIZE as u64).ok_or(WriteError::NoRoom { from: at.end, to: end })?;
    let length = if body <= SHORT_DATA_BYTES + 2 { body.saturating_sub(2) } else { body - 5 };
    let main_data = vec![0; length as usize];
    append_record(at, &RecordContent { rmid: rmgr::XLOG, info: rmgr::xlog::NOOP, xid: 0, main_data: &main_data })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Version, stream::StreamDecoder};

    const SIZE: u32 = 1 << 20;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// The lost records are written first, by the same writer that is tested against PostgreSQL.
        #[test]
        fn records_end_where_the_lost_ones_did(
            offset in 0..3_000_u64,
            lost in prop::collection::vec((prop_oneof![8 => 0..400_usize, 4 => 7_000..17_000_usize, 1 => 0..4_000_000_usize], any::<bool>()), 1..12),
        ) {
            let begin = Lsn(2 * u64::from(SIZE) - WAL_PAGE_SIZE + 24 + 8 * (offset % 1022));
            let first = AppendAt { version: Version::V17, end: begin, prev: Lsn(40), system_id: 7, segment_size: SIZE, timeline_id: 1 };
            let (mut at, mut landmarks) = (first, Vec::new());
            for (place, (length, is_landmark)) in lost.iter().enumerate() {
                let content = RecordContent { rmid: rmgr::XLOG, info: 0, xid: 0, main_data: &vec![1; *length] };
                let Appended { start, end, .. } = append_record(&at, &content).unwrap();
                landmarks.extend((*is_landmark || place + 1 == lost.len()).then_some(LostRecord { start, end, shutdown: None }));
                (at.end, at.prev) = (end, start);
            }
            let (mut at, mut decoder) = (first, StreamDecoder::new(Version::V17, begin, SIZE, Some(7)).unwrap().with_prev(first.prev));
            for landmark in &landmarks {
                while let Some(record) = next_record(&at, landmark).unwrap() {
                    (at.end, at.prev) = (record.end, record.start);
                    decoder.feed(record.bytes.into());
                }
                let last = std::iter::from_fn(|| decoder.next_record().unwrap()).last().unwrap();
                prop_assert_eq!((last.start, last.end), (landmark.start, landmark.end));
            }
        }
    }
}
