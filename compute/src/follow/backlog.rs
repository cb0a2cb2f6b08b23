//! WAL that is committed and not replayed, and since when. Pure.
//!
//! Times are those at which this process heard of the WAL, by its own monotonic clock: those in commit records are another machine's.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use ogel_ids::Lsn;

/// What is heard of within this time has one age.
const GRAIN: Duration = Duration::from_millis(10);
/// With more of them, each two become one.
const MAX_MARKS: usize = 4096;
/// Replay takes longer for so much than until its position is asked for again.
const MAX_AHEAD_BYTES: u64 = 128 << 20;
/// Several such questions have had the same answer by then.
const STANDS_STILL: Duration = Duration::from_secs(1);

/// `replayed < marks[0].end < marks[1].end < … ≤ committed`.
#[derive(Debug, Default)]
pub struct Backlog {
    committed: Lsn,
    replayed: Lsn,
    marks: VecDeque<Mark>,
}

/// WAL from the mark before up to `end` was first heard of at `heard`, or later.
#[derive(Debug, Clone, Copy)]
struct Mark {
    end: Lsn,
    heard: Instant,
}

impl Backlog {
    /// The highest position that any safekeeper has called committed.
    pub fn committed(&self) -> Lsn {
        self.committed
    }

    /// End of the last record that is replayed.
    pub fn replayed(&self) -> Lsn {
        self.replayed
    }

    /// A safekeeper knows that WAL up to here is committed.
    pub fn note_committed(&mut self, end: Lsn, now: Instant) {
        let is_news = end > self.committed.max(self.replayed);
        self.committed = self.committed.max(end);
        match self.marks.back_mut() {
            _ if !is_news => {}
            Some(last) if now.duration_since(last.heard) < GRAIN => last.end = end,
            _ => self.marks.push_back(Mark { end, heard: now }),
        }
        if self.marks.len() > MAX_MARKS {
            let pairs = self.marks.make_contiguous().chunks(2);
            self.marks = pairs.map(|pair| Mark { end: pair[pair.len() - 1].end, heard: pair[0].heard }).collect();
        }
    }

    /// Replay has come so far.
    pub fn note_replayed(&mut self, end: Lsn) {
        self.replayed = self.replayed.max(end);
        let done = self.marks.partition_point(|mark| mark.end <= self.replayed);
        self.marks.drain(..done);
    }

    /// How much there is.
    pub fn bytes(&self) -> u64 {
        self.committed.bytes_since(self.replayed)
    }

    /// How long its first byte has been waiting.
    pub fn age(&self, now: Instant) -> Duration {
        self.marks.front().map_or(Duration::ZERO, |oldest| now.duration_since(oldest.heard))
    }
}

/// Keeps WAL that replay is not ready for with the safekeepers, instead of on this disk.
#[derive(Debug, Default)]
pub struct Pace {
    /// Where replay was seen last, and since when.
    replay: Option<(Lsn, Instant)>,
}

impl Pace {
    /// Whether Postgres, which has the WAL up to `sent`, is to get more. Replay that stands still may be waiting for the rest of a long record.
    pub fn may_send(&mut self, sent: Lsn, replayed: Lsn, now: Instant) -> bool {
        let same = self.replay.filter(|(before, _)| *before == replayed);
        let (_, since) = *self.replay.insert(same.unwrap_or((replayed, now)));
        sent.bytes_since(replayed) < MAX_AHEAD_BYTES || now.duration_since(since) > STANDS_STILL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_waits_for_replay_only_while_that_moves() {
        let (start, mut pace, far) = (Instant::now(), Pace::default(), Lsn(2 * MAX_AHEAD_BYTES));
        assert!(pace.may_send(Lsn(800), Lsn(8), start));
        assert!(!pace.may_send(far, Lsn(8), start));
        assert!(pace.may_send(far, Lsn(8), start + 2 * STANDS_STILL));
        assert!(!pace.may_send(far, Lsn(16), start + 3 * STANDS_STILL));
    }

    #[test]
    fn the_age_is_that_of_the_oldest_wal_that_waits() {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        backlog.note_committed(Lsn(100), at(1));
        backlog.note_committed(Lsn(200), at(5));
        backlog.note_committed(Lsn(150), at(6));
        let mut after = |replayed| {
            backlog.note_replayed(Lsn(replayed));
            (backlog.bytes(), backlog.age(at(9)).as_secs())
        };
        assert_eq!([40, 100, 160, 200, 320].map(&mut after), [(160, 8), (100, 4), (40, 4), (0, 0), (0, 0)]);
        backlog.note_committed(Lsn(320), at(10));
        assert_eq!(backlog.age(at(99)), Duration::ZERO, "it was replayed before it was heard of");
    }

    #[test]
    fn a_long_wait_takes_bounded_memory_and_keeps_its_age() {
        let (start, mut backlog) = (Instant::now(), Backlog::default());
        for second in 0..100_000 {
            backlog.note_committed(Lsn(8 + 8 * second), start + Duration::from_secs(second));
        }
        assert!(backlog.marks.len() <= MAX_MARKS);
        assert_eq!(backlog.age(start + Duration::from_secs(100_000)).as_secs(), 100_000);
    }
}
