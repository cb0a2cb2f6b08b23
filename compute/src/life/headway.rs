//! How long a stop of Postgres may take: as long as it gets on.

use std::time::{Duration, Instant};

use ogel_ids::Lsn;

/// The WAL writer flushes whole pages, so local WAL may end within a record, which no quorum can commit yet. But for rare ones a record has no
/// more than 32 page images.
const LONGEST_PART_BYTES: u64 = 256 << 10;
/// Who saves state moves more than this, and who only says in the log what it waits for does not.
const WORTH_WAITING_FOR_BYTES: u64 = 64 << 10;

/// What a look finds.
#[derive(Debug, Clone, Copy)]
pub struct Seen {
    /// End of the WAL that a quorum has.
    pub commit_lsn: Lsn,
    /// End of the local WAL.
    pub flush_lsn: Lsn,
    /// Read and written by the state keeper, whose WAL may stay in buffers for long, and by the checkpointer, which
    /// writes dirty buffers and the file cache's table without any WAL.
    pub saver_bytes: u64,
}

impl Seen {
    pub(super) fn lacks_quorum(self) -> bool {
        let lacking_bytes = self.flush_lsn.bytes_since(self.commit_lsn);
        let is_part = self.flush_lsn.page_offset() == 0 && lacking_bytes <= LONGEST_PART_BYTES;
        lacking_bytes > 0 && !is_part
    }
}

/// Why a stop gets nowhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stuck {
    /// No quorum takes the last WAL.
    Quorum,
    /// A process of Postgres does not end.
    Postgres,
}

/// Remembers when the stop last got on.
#[derive(Debug)]
pub struct Headway {
    limit: Duration,
    since: Instant,
    commit_lsn: Lsn,
    saver_bytes: u64,
}

impl Headway {
    /// `limit` is how long it may stand still.
    pub fn new(limit: Duration, now: Instant, seen: Seen) -> Self {
        Self { limit, since: now, commit_lsn: seen.commit_lsn, saver_bytes: seen.saver_bytes }
    }

    /// When the stop last made progress, or else when it began.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// `None` as long as it is worth waiting.
    pub fn look(&mut self, now: Instant, seen: Seen) -> Option<Stuck> {
        let saves = !seen.lacks_quorum() && seen.saver_bytes > self.saver_bytes + WORTH_WAITING_FOR_BYTES;
        if seen.commit_lsn > self.commit_lsn || saves {
            (self.since, self.commit_lsn, self.saver_bytes) = (now, seen.commit_lsn, seen.saver_bytes);
        }
        let stuck = if seen.lacks_quorum() { Stuck::Quorum } else { Stuck::Postgres };
        (now.duration_since(self.since) > self.limit).then_some(stuck)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    /// What is said at each look: the second, commit and flush position, and what was saved.
    fn looks(looks: &[(u64, u64, u64, u64)]) -> Vec<Option<Stuck>> {
        let began = Instant::now();
        let seen = |&(_, commit, flush, saver_bytes): &(u64, u64, u64, u64)| Seen {
            commit_lsn: Lsn(commit),
            flush_lsn: Lsn(flush),
            saver_bytes,
        };
        let mut headway = Headway::new(LIMIT, began, seen(&looks[0]));
        looks[1..].iter().map(|look| headway.look(began + Duration::from_secs(look.0), seen(look))).collect()
    }

    #[test]
    fn only_what_moves_is_waited_for() {
        assert_eq!(looks(&[(0, 100, 100, 0), (9, 100, 100, 0), (11, 100, 100, 0)]), [None, Some(Stuck::Postgres)]);
        assert_eq!(looks(&[(0, 100, 200, 0), (9, 100, 200, 0), (11, 100, 200, 0)]), [None, Some(Stuck::Quorum)]);
        assert_eq!(looks(&[(0, 100, 300, 0), (9, 200, 300, 0), (11, 200, 300, 0), (20, 300, 300, 0)]), [None; 3]);
    }

    #[test]
    fn padding_is_no_missing_quorum() {
        let (commit, flush) = (0x1A22_FFF8, 0x1A23_0000);
        assert_eq!(looks(&[(0, commit, flush, 0), (11, commit, flush, 0)]), [Some(Stuck::Postgres)]);
    }

    #[test]
    fn saving_state_takes_the_time_it_takes() {
        let saves = [(0, 8, 8, 0), (9, 8, 8, 1 << 20), (18, 8, 8, 2 << 20), (27, 8, 8, 3 << 20), (38, 8, 8, 3 << 20)];
        assert_eq!(looks(&saves), [None, None, None, Some(Stuck::Postgres)]);
        let without_quorum = saves.map(|(second, commit, _, bytes)| (second, commit, 16, bytes));
        assert_eq!(looks(&without_quorum)[1], Some(Stuck::Quorum), "nobody takes what is saved");
        let complaints = [(0, 8, 8, 0), (5, 8, 8, 300), (11, 8, 8, 600)];
        assert_eq!(looks(&complaints), [None, Some(Stuck::Postgres)]);
    }
}
