//! Measures the delays of notifications.

use jiff::{SignedDuration, Timestamp};

/// The length of a minute, which tests shorten.
#[derive(Debug, Clone, Copy)]
pub struct Pace(pub SignedDuration);

impl Default for Pace {
    fn default() -> Self {
        Self(SignedDuration::from_mins(1))
    }
}

impl Pace {
    /// A clock that is set back also ends a delay, because it would otherwise suspend all notifications.
    pub fn has_passed(self, seconds: u32, since: Timestamp, now: Timestamp) -> bool {
        now.duration_since(since).as_millis().abs() * 60 >= self.0.as_millis() * i128::from(seconds)
    }
}

/// The delay after the `count`th occurrence. The last one applies to all later occurrences.
pub fn nth_delay(delays_s: &[u32], count: usize) -> u32 {
    delays_s.get(count.saturating_sub(1)).or(delays_s.last()).copied().unwrap_or_default()
}
