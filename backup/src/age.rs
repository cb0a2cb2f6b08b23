//! The observed age of backups. Pure.
//!
//! Pruning may run on any machine, so it keeps no record of its own running time. The backups are that record: each
//! shows that the cluster was running at its time, and probably for a while afterwards.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ogel_service::observed_time::{CATCH_UP_FACTOR, ObservedTime};
use pageserver::keyspace::Timestamp;

/// A backup vouches for at least this much time, unless another follows sooner.
const MIN_VOUCHED: Duration = Duration::from_secs(3600);
/// Fewer long intervals than this may be jumps of the clock rather than a schedule.
const MIN_LONG_INTERVALS: usize = 5;

pub fn system_time(time: Timestamp) -> SystemTime {
    UNIX_EPOCH + between(Timestamp::from_unix(UNIX_EPOCH), time)
}

fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    Duration::from_micros(later.0.saturating_sub(earlier.0).max(0).unsigned_abs())
}

pub fn is_older(observed: &ObservedTime, created_at: SystemTime, age_s: i64) -> bool {
    observed.has_passed(created_at, created_at + Duration::from_secs(age_s.unsigned_abs()))
}

/// The usual time between backups, or between groups of backups. A jump of the clock does not affect a quantile.
fn usual_interval(times: &[Timestamp]) -> Duration {
    let mut intervals: Vec<Duration> = times.windows(2).map(|pair| between(pair[0], pair[1])).collect();
    intervals.sort_unstable();
    let long = &intervals[intervals.partition_point(|interval| *interval <= MIN_VOUCHED * CATCH_UP_FACTOR)..];
    if long.len() >= MIN_LONG_INTERVALS {
        return long[(long.len() - 1) * 2 / 3];
    }
    intervals.get(intervals.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

/// What backups that began at these ascending times have observed up to `now`.
pub fn observed(times: &[Timestamp], now: Timestamp) -> ObservedTime {
    let times = &times[..times.partition_point(|time| *time <= now)];
    // With this much, rare backups still catch up with the clock.
    let vouched = MIN_VOUCHED.max(usual_interval(times) * 5 / (4 * CATCH_UP_FACTOR));
    let (mut observed, mut previous) = (ObservedTime::default(), None);
    for time in times.iter().copied().chain([now]) {
        let running = previous.replace(time).map_or(Duration::ZERO, |previous| between(previous, time).min(vouched));
        observed.record(system_time(time), running);
    }
    observed
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_S: i64 = 3600;
    const DAY_S: i64 = 24 * HOUR_S;

    fn at(seconds: i64) -> Timestamp {
        Timestamp((9_000 * DAY_S + seconds) * 1_000_000)
    }

    /// The number of backups that are at least 35 days old.
    fn expired(times_s: impl Iterator<Item = i64>, now_s: i64) -> usize {
        let times: Vec<Timestamp> = times_s.map(at).collect();
        let observed = observed(&times, at(now_s));
        times.iter().filter(|time| is_older(&observed, system_time(**time), 35 * DAY_S)).count()
    }

    #[test]
    fn a_jump_of_the_clock_does_not_age_backups() {
        let (right, jump_s) = (|| (0..34 * DAY_S).step_by(900), 94 * DAY_S);
        assert_eq!(expired(right(), jump_s), 0);
        assert_eq!(expired(right().chain((jump_s..jump_s + HOUR_S).step_by(10)), jump_s + HOUR_S), 0);
        assert_eq!(expired([0, 10, jump_s].into_iter(), jump_s + 70), 0);
        // After the correction, the backups from the future count for nothing.
        assert_eq!(expired(right().chain(jump_s..jump_s + 100), 34 * DAY_S), 0);
    }

    #[test]
    fn regular_backups_expire_at_most_one_interval_late() {
        for interval_s in [900, DAY_S, 7 * DAY_S] {
            let times = (0..=70 * DAY_S).step_by(interval_s as usize);
            let (found, by_clock) = (expired(times, 70 * DAY_S + 60), (35 * DAY_S / interval_s + 1) as usize);
            assert!((by_clock - 1..=by_clock).contains(&found), "{found} of {by_clock} at {interval_s} s");
        }
    }

    #[test]
    fn rare_groups_of_backups_expire_on_time_despite_a_jump() {
        let times = || (0..=10).flat_map(|week| [0, 60, 120].map(|second| week * 7 * DAY_S + second));
        assert_eq!(expired(times(), 71 * DAY_S), 6 * 3);
        assert_eq!(expired(times().chain([160 * DAY_S]), 160 * DAY_S + HOUR_S), 6 * 3);
    }

    #[test]
    fn the_backups_of_a_cluster_that_is_often_stopped_expire() {
        let times = (0..50).flat_map(|day| (0..3 * HOUR_S).step_by(900).map(move |second| day * DAY_S + second));
        assert_eq!(expired(times, 49 * DAY_S + 3 * HOUR_S), 15 * 12);
    }
}
