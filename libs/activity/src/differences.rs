//! Turns the totals of `pg_stat_statements` into differences.

use std::collections::HashMap;

use crate::minute::{Calls, MAX_STATEMENTS};

/// The entries that a reading contains at most, which are those with the highest total time.
pub const MAX_ENTRIES: usize = 2000;
/// An entry that may have been omitted from the previous reading counts in full if at most this part can be older.
const MAX_ERROR: f64 = 0.1;

/// The OIDs of the database and the role, and the query ID.
pub type Key = (u32, u32, i64);

/// The numbers of one entry.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    /// When the entry was created or reset, in microseconds since 1970.
    pub since_us: i64,
    /// As in [`Calls`].
    pub calls: u64,
    /// As in [`Calls`].
    pub total_ms: f64,
    /// As in [`Calls`].
    pub rows: u64,
    /// As in [`Calls`].
    pub pages: u64,
}

/// The previous totals.
#[derive(Default)]
pub struct Differences {
    previous: HashMap<Key, Totals>,
    read_at_us: Option<i64>,
    /// No entry that was omitted from the previous reading had more total time.
    omitted_ms: f64,
}

impl Differences {
    /// Returns the numbers of the most expensive statements since [`Self::remember`].
    ///
    /// An unknown entry that is older than the server only becomes the baseline, because its totals come from an
    /// earlier run or from the parent branch. An entry can also be older than the previous reading and still be new:
    /// it is created when its statement is parsed, but is hidden until the first execution has ended.
    pub fn changes(&self, totals: &HashMap<Key, Totals>, started_us: i64) -> Vec<(Key, Calls)> {
        let new_since_us = self.read_at_us.unwrap_or(started_us);
        let changed = totals.iter().filter_map(|(key, now)| {
            let known = self.previous.get(key).filter(|before| before.since_us == now.since_us).copied();
            let was_hidden = now.since_us >= started_us && MAX_ERROR * now.total_ms >= self.omitted_ms;
            let before = known.or((now.since_us >= new_since_us || was_hidden).then(Totals::default))?;
            let calls = Calls {
                calls: now.calls.checked_sub(before.calls).filter(|calls| *calls > 0)?,
                total_ms: ((now.total_ms - before.total_ms).max(0.0) * 100.0).round() / 100.0,
                rows: now.rows.saturating_sub(before.rows),
                pages: now.pages.saturating_sub(before.pages),
                ..Calls::default()
            };
            calls.total_ms.is_finite().then_some((*key, calls))
        });
        let mut changed: Vec<_> = changed.collect();
        changed.sort_by(|(_, left), (_, right)| right.total_ms.total_cmp(&left.total_ms));
        changed.truncate(MAX_STATEMENTS);
        changed
    }

    /// Makes these totals the baseline.
    pub fn remember(&mut self, totals: HashMap<Key, Totals>, now_us: i64) {
        let least_ms = totals.values().map(|one| one.total_ms).fold(f64::MAX, f64::min);
        self.omitted_ms = if totals.len() < MAX_ENTRIES { 0.0 } else { least_ms };
        (self.previous, self.read_at_us) = (totals, Some(now_us));
    }
}
