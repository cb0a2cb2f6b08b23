//! Retired timelines: deleted ones that branches still read, such as the state that a reset discards.
//!
//! Nothing can read, branch or take a lease after the *ceiling*, the last LSN that a branch or a lease needs. So the
//! ceiling never rises, and compaction drops all versions after it.
//!
//! The history before the ceiling is also the history of the branches, and stays for their retention period. Then the
//! cutoff moves to the end of the timeline. That releases the archived WAL too, which can only be deleted from its
//! beginning.

use ogel_ids::Lsn;

use super::Moment;
use crate::{
    keyspace::{Key, Timestamp},
    layer::{file::LayerError, merge::Version},
    manifest::TimelineState,
    timeline::{ReadError, Timeline, commit_index::Position},
};

/// Filters the input of a compaction. Running states stay: they hold no user data, and opening or restoring
/// the timeline needs them. Only the layers of an absorbed ancestor reach beyond `end`, the last LSN of the output.
pub(super) fn without_discarded(
    versions: impl Iterator<Item = Result<Version, LayerError>>,
    ceiling: Lsn,
    end: Lsn,
) -> impl Iterator<Item = Result<Version, ReadError>> {
    let is_discarded =
        move |version: &Version| version.lsn > ceiling && (version.key != Key::checkpoint() || version.lsn > end);
    versions.filter(move |version| !version.as_ref().is_ok_and(is_discarded)).map(|version| Ok(version?))
}

impl Timeline {
    /// See [`crate::manifest::Manifest::ceiling`].
    pub(in crate::timeline) fn ceiling(&self) -> Lsn {
        self.gc.ceiling()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.ceiling() != Lsn::MAX
    }

    /// Whether the layers may still hold versions after the ceiling.
    pub fn has_discarded_data(&self) -> bool {
        matches!(self.lifecycle(), TimelineState::Retired { trimmed_to } if trimmed_to > self.ceiling())
    }

    /// Releases the history of retired ancestors whose readable commits all precede `oldest_kept`. Their own retention
    /// windows stopped at their last commits, and the clock alone is not trusted with history. Blocks.
    pub(super) fn expire_retired_ancestors(&self, oldest_kept: Timestamp, now: Moment) -> anyhow::Result<()> {
        // This also covers an ancestor whose last commits have wrong timestamps.
        let is_inherited_history_expired = self.cutoff() > self.start_lsn;
        for ancestor in self.ancestors().filter(|ancestor| ancestor.timeline.is_retired()) {
            let retired = &ancestor.timeline;
            let _guard = retired.history_lock();
            let end = retired.disk_consistent_lsn().min(retired.needed_by_replicas().unwrap_or(Lsn::MAX));
            if retired.cutoff() < end
                && (is_inherited_history_expired && retired.ceiling() == ancestor.lsn
                    || retired.are_commits_expired(oldest_kept, now)?)
            {
                retired.move_cutoff(end)?;
            }
        }
        Ok(())
    }

    /// Whether all commits up to the ceiling precede `oldest_kept`.
    fn are_commits_expired(&self, oldest_kept: Timestamp, now: Moment) -> anyhow::Result<bool> {
        let Some((lsn, state)) = self.newest_state(self.ceiling())? else { return Ok(false) };
        let is_newest_expired = state.newest_commit <= Some(oldest_kept);
        if !is_newest_expired || state.clock_stepped_at.is_none() {
            return Ok(is_newest_expired);
        }
        let position = self.expired_position(oldest_kept, (self.history_start().min(lsn), lsn), now)?;
        Ok(matches!(position, Position::Newest(_)))
    }
}
