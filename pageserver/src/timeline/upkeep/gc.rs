//! Giving up history.
//!
//! The cutoff is moved first, by an edit of the manifest, which also takes branches and leases: whichever comes first, the other sees it
//! (H27). Merges drop only what lies below the cutoff that the manifest has. A reader pins its snapshot before it looks at the
//! cutoff: what the snapshot lacks, the cutoff tells.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use ogel_ids::Lsn;
use parking_lot::MutexGuard;

use super::seen_time::Moment;
use crate::{
    failpoints,
    keyspace::Timestamp,
    manifest::Edit,
    timeline::{Ancestor, ReadError, Timeline, commit_index::Position},
};

/// The cutoff is moved at most this often.
const MIN_PAUSE: Duration = Duration::from_secs(20);

/// How much history is kept, beside what branches and leases need.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// Everything younger than this.
    pub window: Duration,
    /// At least this much WAL, whatever its age.
    pub wal_bytes: u64,
}

impl Retention {
    /// Time between two passes: if the window is long, a hundred fit into it.
    pub fn pause(&self) -> Duration {
        MIN_PAUSE.max(self.window / 100)
    }
}

/// What a pass did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, utoipa::ToSchema)]
pub struct GcReport {
    /// History is kept from here on.
    pub cutoff: Lsn,
    /// Leases that have expired.
    pub leases_expired: usize,
}

impl Timeline {
    /// Held by whoever decides about history in several steps: creation of branches and leases, and moving the cutoff.
    pub fn history_lock(&self) -> MutexGuard<'_, ()> {
        self.gc.history.lock()
    }

    /// Lets go of expired leases and moves the cutoff to where the retention window begins. Merges do the rest. While nothing is committed the
    /// window stands still. Blocks.
    pub fn collect_garbage(&self, retention: &Retention, now: Moment) -> anyhow::Result<GcReport> {
        let _guard = self.history_lock();
        let expired = self.expired_leases(now.date);
        for id in &expired {
            self.publish(&Edit::LeaseRemoved { id: id.clone() }, &[], None)?;
        }
        let newest_commit = self.head().state.newest_commit;
        let end = self.gc.window.lock().advance(now, newest_commit, retention.pause());
        let oldest_kept = Timestamp(end.0.saturating_sub(retention.window.as_micros() as i64));
        let by_bytes = Lsn(self.last_record_lsn().0.saturating_sub(retention.wal_bytes));
        let (floor, limit) = (self.cutoff(), by_bytes.min(self.disk_consistent_lsn()));
        let limit = limit.min(self.needed_by_replicas().unwrap_or(Lsn::MAX));
        if limit > floor {
            self.move_cutoff(self.position_of(oldest_kept, floor, now)?.min(limit))?;
        }
        self.expire_retired_ancestors(oldest_kept, now)?;
        Ok(GcReport { cutoff: self.cutoff(), leases_expired: expired.len() })
    }

    /// Seconds since 1970 up to which leases are over.
    pub(crate) fn leases_over_s(&self, now: SystemTime) -> u64 {
        self.environment.seen_time.leases_over_s(now)
    }

    /// Gives up history below `to`; never moves back.
    pub(in crate::timeline) fn move_cutoff(&self, to: Lsn) -> anyhow::Result<()> {
        if to <= self.cutoff() {
            return Ok(());
        }
        failpoints::reach(failpoints::GC_BEFORE_CUTOFF);
        self.publish(&Edit::Cutoff { lsn: to }, &[], None)?;
        failpoints::reach(failpoints::GC_CUTOFF_PUBLISHED);
        tracing::debug!(tenant = %self.tenant, timeline = %self.id, cutoff = %to, "advanced the garbage collection cutoff");
        Ok(())
    }

    /// Up to where everything was committed by `time`, at least `floor`.
    fn position_of(&self, time: Timestamp, floor: Lsn, now: Moment) -> anyhow::Result<Lsn> {
        let head = self.head();
        // The commits that show a later timestamp to be wrong may be in an ancestor.
        let first = if head.state.clock_stepped_at.is_some() { self.history_start().min(floor) } else { floor };
        Ok(match self.expired_position(time, (first, head.lsn), now)? {
            Position::Exact(entry) => entry.lsn.max(floor),
            Position::Newest(_) => self.newest_state(head.lsn)?.map_or(floor, |(lsn, _)| lsn.max(floor)),
            Position::BeforeHistory(_) => floor,
        })
    }

    /// The position of `time` for the purpose of discarding the history before it.
    ///
    /// A clock that is behind makes correct timestamps appear to be in the future. Unless the commits around them
    /// confirm the clock, they must therefore also be in the future of the time that this process has observed.
    pub(super) fn expired_position(&self, time: Timestamp, range: (Lsn, Lsn), now: Moment) -> anyhow::Result<Position> {
        let found = self.find_time(time, range, Timestamp::from_unix(now.date))?;
        if found.is_confirmed {
            return Ok(found.position);
        }
        let latest = now.date.max(self.environment.seen_time.observed_date());
        Ok(self.find_time(time, range, Timestamp::from_unix(latest))?.position)
    }

    /// Refuses reads of history that is not kept. The snapshot to be read must have been pinned before.
    pub(in crate::timeline) fn check_readable(&self, at: Lsn) -> Result<(), ReadError> {
        let mut next = self.check_own_history(at)?;
        while let Some(ancestor) = next {
            next = ancestor.timeline.check_own_history(at)?;
        }
        Ok(())
    }

    /// Returns the ancestor if the decision is left to it.
    fn check_own_history(&self, at: Lsn) -> Result<Option<Arc<Ancestor>>, ReadError> {
        if at > self.ceiling() {
            return Err(ReadError::Discarded { timeline: self.id, ceiling: self.ceiling() });
        }
        let cutoff = self.cutoff();
        if at >= cutoff {
            return Ok(None);
        }
        if let Some(ancestor) = self.ancestor().filter(|ancestor| at <= ancestor.lsn) {
            return Ok(Some(ancestor));
        }
        if self.manifest.lock().is_readable(at) { Ok(None) } else { Err(ReadError::BelowCutoff { at, cutoff }) }
    }
}
