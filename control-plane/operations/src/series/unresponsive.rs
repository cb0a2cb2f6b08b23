//! Finds the running computes whose PostgreSQL has stopped responding. Pure.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

/// Longer than a restart of PostgreSQL, and shorter than the interval between two samples.
const GRACE: Duration = Duration::from_secs(30);

/// By endpoint: the first and the last of consecutive samples without a response.
#[derive(Default)]
pub struct Unresponsive(HashMap<String, (Instant, Instant)>);

impl Unresponsive {
    /// Records one round of samples. `failed` is a subset of the endpoints for which `is_sampled` holds.
    pub fn record(&mut self, is_sampled: impl Fn(&String) -> bool, failed: &HashSet<&String>, now: Instant) {
        self.0.retain(|endpoint, _| failed.contains(endpoint) || !is_sampled(endpoint));
        for endpoint in failed {
            self.0.entry((*endpoint).clone()).or_insert((now, now)).1 = now;
        }
    }

    pub fn endpoints(&self) -> HashSet<String> {
        let confirmed = self.0.iter().filter(|(_, (first, last))| last.duration_since(*first) >= GRACE);
        confirmed.map(|(endpoint, _)| endpoint.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_failures_over_the_grace_period_count() {
        let (mut state, start, endpoint) = (Unresponsive::default(), Instant::now(), "ep".to_owned());
        let mut is_reported = |second, is_sampled, has_failed: bool| {
            let failed = has_failed.then_some(&endpoint).into_iter().collect();
            state.record(|_| is_sampled, &failed, start + Duration::from_secs(second));
            !state.endpoints().is_empty()
        };
        assert!(!is_reported(0, true, true) && !is_reported(5, true, true) && !is_reported(50, false, false));
        assert!(is_reported(60, true, true) && is_reported(61, false, false));
        assert!(!is_reported(120, true, false) && !is_reported(180, true, true));
    }
}
