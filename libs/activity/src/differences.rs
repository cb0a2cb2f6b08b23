//! Turns the totals of `pg_stat_statements` into differences.

use std::collections::HashMap;

use crate::minute::{Calls, MAX_STATEMENTS};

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
}

impl Differences {
    /// Returns the numbers of the most expensive statements since [`Self::remember`].
    ///
    /// An unknown entry that is older than that call, or than the server, only becomes the baseline. Its totals can
    /// come from an earlier run, or from the parent branch.
    pub fn changes(&self, totals: &HashMap<Key, Totals>, started_us: i64) -> Vec<(Key, Calls)> {
        let new_since_us = self.read_at_us.unwrap_or(started_us);
        let changed = totals.iter().filter_map(|(key, now)| {
            let known = self.previous.get(key).filter(|before| before.since_us == now.since_us).copied();
            let before = known.or((now.since_us >= new_since_us).then(Totals::default))?;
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
        (self.previous, self.read_at_us) = (totals, Some(now_us));
    }
}
