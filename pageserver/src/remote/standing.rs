//! What a process may do with a tenant that it has claimed, as time passes. Pure.
//!
//! Time is counted down by whoever holds the claim. A process that was frozen has seen no time pass, so it waits longer
//! and never less.

use std::time::Duration;

use ogel_storage_api::ownership::PAUSE_LIMIT_S;

/// How long a pause lasts before the store is asked whether anybody has claimed.
pub const PAUSE_LIMIT: Duration = Duration::from_secs(PAUSE_LIMIT_S);
/// How long after a claim the predecessor may still read the layers that it knew (H89).
pub const PREDECESSOR_READS: Duration = Duration::from_secs(600);
/// How long after a claim replicas may take to renew their leases with the new owner.
const REPLICAS_FOLLOW: Duration = Duration::from_secs(60);

/// The changing part of a claim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standing {
    /// What is left of the pause of uploads. At zero the pause is overdue, and lasts until the store has been asked.
    pause_left: Option<Duration>,
    /// How long layers of earlier generations are still spared.
    sparing_left: Duration,
    is_closed: bool,
}

impl Standing {
    /// The standing of a new claim.
    pub fn begin(may_have_predecessor: bool) -> Self {
        let sparing_left = if may_have_predecessor { PREDECESSOR_READS } else { Duration::ZERO };
        Self { sparing_left, ..Self::default() }
    }

    /// Counts the timers down.
    pub fn pass(&mut self, time: Duration) {
        self.pause_left = self.pause_left.map(|left| left.saturating_sub(time));
        self.sparing_left = self.sparing_left.saturating_sub(time);
    }

    /// Begins a pause, or gives the present one its whole length again.
    pub fn pause(&mut self) {
        self.pause_left = (!self.is_closed).then_some(PAUSE_LIMIT);
    }

    pub fn resume(&mut self) {
        self.pause_left = None;
    }

    /// Ends all work under this claim, for good.
    pub fn close(&mut self) {
        (self.is_closed, self.pause_left) = (true, None);
    }

    pub fn is_paused(&self) -> bool {
        self.pause_left.is_some()
    }

    pub fn is_pause_overdue(&self) -> bool {
        self.pause_left == Some(Duration::ZERO)
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether layers of earlier generations must stay in the store.
    pub fn is_sparing(&self) -> bool {
        !self.sparing_left.is_zero()
    }

    /// Whether a move is under way or has just ended. Replicas then renew their leases with another pageserver than the
    /// one that decides about history, so none is given up.
    pub fn is_moving(&self) -> bool {
        self.is_paused() || self.sparing_left > PREDECESSOR_READS - REPLICAS_FOLLOW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_pageserver_waits_for_nobody() {
        let standing = Standing::begin(false);
        assert!(!standing.is_sparing() && !standing.is_moving() && !standing.is_paused());
    }

    #[test]
    fn history_stays_for_replicas_and_layers_for_longer() {
        let mut standing = Standing::begin(true);
        assert!(standing.is_moving());
        standing.pass(REPLICAS_FOLLOW);
        assert!(!standing.is_moving() && standing.is_sparing());
        standing.pass(PREDECESSOR_READS - REPLICAS_FOLLOW);
        assert!(!standing.is_sparing());
    }

    #[test]
    fn a_pause_does_not_end_by_time_alone_and_does_not_outlive_its_claim() {
        let mut standing = Standing::begin(false);
        standing.pause();
        standing.pass(2 * PAUSE_LIMIT);
        assert!(standing.is_paused() && standing.is_pause_overdue());
        standing.pause();
        assert!(!standing.is_pause_overdue());
        standing.close();
        standing.pause();
        assert!(!standing.is_paused(), "its uploads would wait for ever");
    }
}
