//! Searches WAL for changes that the consumer of a logical slot has not confirmed. Pure.
//!
//! Positions alone cannot tell: checkpoints and other databases write WAL that a consumer never receives.

use ogel_ids::Lsn;
use wal_decoder::{
    Version,
    pg::rmgr::{self, xact},
    record::ParsedRecord,
    stream::{Payload, StreamDecoder},
};

pub struct Backlog {
    decoder: StreamDecoder,
    database: u32,
    confirmed_flush: Lsn,
    /// The position of the next byte to feed.
    pub position: Lsn,
}

impl Backlog {
    pub fn new(version: Version, segment_size: u32, database: u32, confirmed_flush: Lsn) -> anyhow::Result<Self> {
        // A consumer can confirm a position inside a record.
        let position = Lsn(confirmed_flush.0 - confirmed_flush.page_offset());
        let decoder = StreamDecoder::find_first(version, position, segment_size, None)?;
        Ok(Self { decoder, database, confirmed_flush, position })
    }

    /// Returns true if this part of the WAL completes an unconfirmed change.
    pub fn feed(&mut self, wal: &[u8]) -> anyhow::Result<bool> {
        self.decoder.feed_slice(wal);
        self.position = Lsn(self.position.0 + wal.len() as u64);
        // A logical message can have 1 GB, and only the first bytes of a record's data are needed.
        while let Some(record) = self.decoder.next_record_with(&mut |_, _| Payload::Discard)? {
            let data = match record.rmid() {
                rmgr::XACT | rmgr::LOGICALMSG => ParsedRecord::parse_prefix(&record.bytes)?.main_data,
                _ => continue,
            };
            if record.start >= self.confirmed_flush && is_sent(record.rmid(), record.info(), data, self.database) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether logical decoding of `database` can produce output at this record. An upgrade requires every prepared
/// transaction to have ended, so the record of its end stands for its `PREPARE` too.
fn is_sent(rmid: u8, info: u8, data: &[u8], database: u32) -> bool {
    let u32_at = |at: usize| Some(u32::from_le_bytes(*data.get(at..)?.first_chunk()?));
    match (rmid, info & xact::OPMASK) {
        // The time (8 bytes), `xinfo`, and the database if `xinfo` says so.
        (rmgr::XACT, xact::COMMIT | xact::COMMIT_PREPARED | xact::ABORT_PREPARED) => {
            let xinfo = u32_at(8).filter(|_| info & xact::HAS_INFO != 0).unwrap_or(0);
            xinfo & xact::XINFO_HAS_DBINFO == 0 || u32_at(12) == Some(database)
        }
        // The database, and whether the message is sent with its transaction instead.
        (rmgr::LOGICALMSG, _) => u32_at(0) == Some(database) && data.get(4) == Some(&0),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_output_of_the_slots_database_counts() {
        let of_transaction = |operation, database| {
            let data = [0, 0, xact::XINFO_HAS_DBINFO, database].map(u32::to_le_bytes).concat();
            is_sent(rmgr::XACT, operation | xact::HAS_INFO, &data, 5)
        };
        assert!(of_transaction(xact::COMMIT, 5) && of_transaction(xact::ABORT_PREPARED, 5));
        assert!(!of_transaction(xact::COMMIT, 6) && !of_transaction(xact::ABORT, 5));
        assert!(is_sent(rmgr::XACT, xact::COMMIT, &[0; 8], 5), "the database is unknown");
        let messages = [[5, 0, 0, 0, 0], [5, 0, 0, 0, 1], [0; 5]];
        assert_eq!(messages.map(|data| is_sent(rmgr::LOGICALMSG, 0, &data, 5)), [true, false, false]);
    }
}
