//! Detects that the safekeepers have lost committed WAL, as after the restore of a disk snapshot (H140).
//!
//! The pageserver ingests only committed WAL, the archive contains only committed WAL, and a safekeeper's commit
//! position was true when it was set. A majority has flushed committed WAL and never truncates it. So if the WAL of a
//! majority ends before one of these positions, it was rolled back.

use std::time::Duration;

use ogel_ids::Lsn;
use ogel_object_store::StoreError;
use ogel_pgwire::Endpoint;
use ogel_storage_api::continuity::{Continuity, WalLoss};

use crate::{
    branch::quorum_position::{Poll, poll},
    remote::archived_wal::ArchivedWal,
    timeline::Timeline,
};

/// How long a safekeeper is awaited after a majority has responded. It may be the only one that has later commits.
const GRACE: Duration = Duration::from_secs(1);

/// What is known about the continuity of an open timeline.
#[derive(Debug, Clone, Copy, Default)]
pub struct ContinuityState {
    /// The result of the last survey.
    pub loss: Option<WalLoss>,
    /// The highest committed position that the last survey found.
    pub committed_lsn: Lsn,
    /// The end of the archived WAL when it was last listed.
    archive_end: Lsn,
    /// The epoch of the connections to the safekeepers in which a primary has last passed the complete check.
    pub(crate) verified_epoch: Option<u64>,
}

impl Timeline {
    pub fn continuity(&self) -> ContinuityState {
        *self.continuity.lock()
    }

    /// Lists the archived WAL, whose end later surveys take into account.
    pub async fn archived_wal(&self) -> Result<ArchivedWal, StoreError> {
        let store = self.store().store();
        let archive = ArchivedWal::list(store, (self.tenant, self.id), self.wal_segment_size.into()).await?;
        self.continuity.lock().archive_end = archive.end();
        Ok(archive)
    }

    /// Compares the safekeepers' WAL with what is known to be committed, and records the result.
    pub async fn survey(&self, safekeepers: &[Endpoint]) -> Continuity {
        let (key, members) = ((self.tenant, self.id), safekeepers.len());
        let known = self.last_record_lsn().max(self.continuity().archive_end);
        let mut polled = poll(safekeepers, key, GRACE, true).await;
        let safekeeper_commit_lsn = polled.positions.iter().map(|one| one.commit_lsn).max().unwrap_or_default();
        let committed_lsn = known.max(safekeeper_commit_lsn);
        if committed_lsn > known && loss(&polled, committed_lsn, members).is_some() {
            // A running primary may have committed between the responses. Only later ones prove anything.
            polled = poll(safekeepers, key, GRACE, false).await;
        }
        let loss = loss(&polled, committed_lsn, members);
        let mut state = self.continuity.lock();
        if loss == Some(WalLoss::RolledBack) && state.loss != loss && !self.is_retired() {
            tracing::error!(
                tenant = %self.tenant, timeline = %self.id, %committed_lsn,
                "a majority of the safekeepers lacks committed WAL; no primary can start"
            );
        }
        (state.loss, state.committed_lsn) = (loss, committed_lsn);
        Continuity {
            loss,
            committed_lsn,
            safekeeper_commit_lsn,
            safekeeper_flush_lsn: polled.positions.iter().map(|one| one.flush_lsn).max().unwrap_or_default(),
            has_quorum: 2 * polled.positions.len() > members,
            unavailable: members - polled.positions.len() - polled.without,
        }
    }
}

/// An empty safekeeper and a lagging one are not added up: both recover from the third.
fn loss(polled: &Poll, committed_lsn: Lsn, members: usize) -> Option<WalLoss> {
    let leaves_no_majority = |count: usize| count > 0 && 2 * count >= members;
    let outdated = polled.positions.iter().filter(|one| one.flush_lsn < committed_lsn).count();
    match leaves_no_majority(outdated) {
        true => Some(WalLoss::RolledBack),
        false => leaves_no_majority(polled.without).then_some(WalLoss::QuorumLost),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branch::quorum_position::Position;

    #[test]
    fn only_a_majority_without_committed_wal_is_a_loss() {
        let loss = |flushed: &[u64], without, members| {
            let mut polled = Poll::default();
            polled.positions.extend(flushed.iter().map(|lsn| Position { flush_lsn: Lsn(*lsn), commit_lsn: Lsn(0) }));
            polled.without = without;
            super::loss(&polled, Lsn(20), members)
        };
        assert_eq!(loss(&[20, 30, 10], 0, 3), None, "one lags");
        assert_eq!(loss(&[20, 10], 1, 3), None, "one lags, and one has lost its disk");
        assert_eq!(loss(&[10], 0, 3), None, "two are down");
        assert_eq!(loss(&[], 0, 0), None);
        assert_eq!(loss(&[10, 10], 0, 3), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[10, 19, 20], 0, 3), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[10], 0, 1), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[20], 2, 3), Some(WalLoss::QuorumLost));
    }
}
