//! Finds positions by bisecting the running states that are stored after each commit.

use std::{collections::BTreeMap, ops::Range};

use ogel_ids::Lsn;
use tokio::task::block_in_place;
use wal_decoder::{
    key::{PAGE_SIZE, Page, SlruKind},
    slru::{locate, xid_precedes},
};

use super::HistoryError;
use crate::{
    keyspace::RunningState,
    layer::Io,
    timeline::{PageId, Timeline},
};

const COMMITTED: u8 = 1;

/// The end of a record, and the state there.
pub type Position = (Lsn, RunningState);

/// The last position at or before `lsn` that has a state.
pub fn state_before(timeline: &Timeline, lsn: Lsn) -> Result<Position, HistoryError> {
    block_in_place(|| timeline.newest_state(lsn))?.ok_or(HistoryError::MissingWal)
}

pub fn next_xid(state: &RunningState) -> u64 {
    state.checkpoint.checkpoint.next_xid
}

/// The last position in `range` at which `holds` is true. It must be true at the start, and never again once it is
/// false.
fn last_where(
    timeline: &Timeline,
    range: Range<Lsn>,
    mut holds: impl FnMut(&Position) -> Result<bool, HistoryError>,
) -> Result<Range<Lsn>, HistoryError> {
    let (mut low, mut high, mut found) = (range.start, range.end, range.start);
    while high.bytes_since(low) > 8 {
        let middle = Lsn(low.0 + high.bytes_since(low) / 16 * 8);
        let position = state_before(timeline, middle)?;
        if position.0 <= found || holds(&position)? {
            (low, found) = (middle, found.max(position.0));
        } else {
            high = position.0;
        }
    }
    Ok(found..high)
}

/// A position at or before `until` that precedes all records of `xid`. Fails if the history begins later.
pub fn start_of_xid(timeline: &Timeline, xid: u64, until: Lsn) -> Result<Lsn, HistoryError> {
    let (first, state) = state_before(timeline, timeline.history_start().min(until))?;
    if next_xid(&state) > xid {
        return Err(HistoryError::MissingWal);
    }
    Ok(last_where(timeline, first..until, |(_, state)| Ok(next_xid(state) <= xid))?.start)
}

/// The two consecutive positions between which `xid` committed, if it did. The caller must check the WAL there.
pub fn commit_interval(timeline: &Timeline, xid: u64, until: Lsn) -> Result<Range<Lsn>, HistoryError> {
    let (first, _) = state_before(timeline, timeline.history_start())?;
    last_where(timeline, first..until, |(lsn, state)| {
        let checkpoint = &state.checkpoint.checkpoint;
        if checkpoint.next_xid <= xid {
            return Ok(true);
        }
        // VACUUM has truncated the status of this transaction, which therefore ended earlier.
        let is_forgotten = checkpoint.next_xid - xid >= 1 << 31 || xid_precedes(xid as u32, checkpoint.oldest_xid);
        Ok(!is_forgotten && !block_in_place(|| CommitLog::new(timeline, *lsn).is_committed(xid as u32))?)
    })
}

/// `pg_xact` at one position.
pub struct CommitLog<'a> {
    timeline: &'a Timeline,
    lsn: Lsn,
    pages: BTreeMap<u32, Box<Page>>,
}

impl<'a> CommitLog<'a> {
    pub fn new(timeline: &'a Timeline, lsn: Lsn) -> Self {
        Self { timeline, lsn, pages: BTreeMap::new() }
    }

    /// Blocks.
    pub fn is_committed(&mut self, xid: u32) -> Result<bool, HistoryError> {
        let (number, index) = locate(SlruKind::Clog, xid);
        if !self.pages.contains_key(&number) {
            let mut page = Box::new([0; PAGE_SIZE]);
            let batch = self.timeline.gather_pages(&[PageId::Slru(SlruKind::Clog, number)], self.lsn, Io::MayBlock)?;
            self.timeline.make_pages(batch).next_into(&mut page)?;
            self.pages.insert(number, page);
        }
        Ok(self.pages[&number][usize::from(index / 4)] >> (index % 4 * 2) & 3 == COMMITTED)
    }
}
