//! Detects a load that writes much and reads little. Pure.
//!
//! Merges of overlapping layers only make reads cheaper. Under such a load, a push or a seal replaces their output
//! before reads have repaid them, so they are postponed.

use std::time::{Duration, Instant};

use ogel_ids::Lsn;

/// A load that needs longer for one window of WAL is not heavy.
const LONGEST_WINDOW: Duration = Duration::from_secs(5);
/// Merging this much WAL again costs several times as much CPU time as one visit of a read to a layer.
const WAL_BYTES_PER_VISIT: u64 = 2 << 10;

/// Cumulative counters.
#[derive(Clone, Copy)]
pub struct Sample {
    pub at: Instant,
    pub lsn: Lsn,
    /// Of all timelines, because branches read their ancestors' layers.
    pub layers_visited: u64,
}

#[derive(Default)]
pub struct Load {
    window_start: Option<Sample>,
    is_write_only: bool,
}

impl Load {
    pub fn is_write_only(&self) -> bool {
        self.is_write_only
    }

    /// Returns `true` if a write-only load has just ended.
    pub fn observe(&mut self, now: Sample, window_bytes: u64) -> bool {
        let start = *self.window_start.get_or_insert(now);
        let (wal_bytes, visits) = (now.lsn.0.saturating_sub(start.lsn.0), now.layers_visited - start.layers_visited);
        let is_heavy = wal_bytes >= window_bytes;
        if !is_heavy && now.at.duration_since(start.at) < LONGEST_WINDOW {
            return false;
        }
        let was_write_only = self.is_write_only;
        *self = Self { window_start: Some(now), is_write_only: is_heavy && visits <= wal_bytes / WAL_BYTES_PER_VISIT };
        was_write_only && !self.is_write_only
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_only_load_ends_with_reads_or_with_its_writes() {
        let (mut load, began) = (Load::default(), Instant::now());
        let mut observe = |seconds, mb: u64, layers_visited| {
            let sample = Sample { at: began + Duration::from_secs(seconds), lsn: Lsn(mb << 20), layers_visited };
            (load.observe(sample, 8 << 20), load.is_write_only())
        };
        assert_eq!(observe(0, 100, 0), (false, false));
        assert_eq!(observe(1, 110, 100), (false, true));
        assert_eq!(observe(3, 110, 100), (false, true), "a short pause");
        assert_eq!(observe(4, 120, 100_000), (true, false), "reads");
        assert_eq!(observe(5, 130, 100_000), (false, true));
        assert_eq!(observe(10, 131, 100_000), (true, false), "a trickle");
    }
}
