//! Reports the backlog of the WAL archive, and limits the rate of WAL while it threatens this node's disk (H146).
//!
//! The compute applies a limit only as far as a quorum requests it.

use std::{num::NonZeroU64, sync::Arc};

use ogel_service::{disk_space, health::JobBacklog, task::spawn_blocking};

use crate::{disk::space::SpaceLimits, health::ARCHIVE, timeline::Timeline};

/// The limit begins when the backlog takes this share of the space that it can use, and is lowest from the second on.
const SHARES: (f64, f64) = (0.5, 0.9);
/// The limits at those shares, in bytes per second. The lowest still lets every writer make progress.
const RATES: (f64, f64) = (256e6, 1e6);
/// A timeline with fewer finished segments waiting is not the cause, and has no limit.
const LEAST_SEGMENTS: u64 = 2;

/// The limit for a backlog that can grow by `room_bytes` before commits wait. It falls geometrically.
fn rate_limit(backlog_bytes: u64, room_bytes: u64) -> Option<NonZeroU64> {
    let share = backlog_bytes as f64 / (backlog_bytes as f64 + room_bytes as f64);
    let pressure = (share - SHARES.0) / (SHARES.1 - SHARES.0);
    NonZeroU64::new((RATES.0 * (RATES.1 / RATES.0).powf(pressure.min(1.0))) as u64).filter(|_| pressure > 0.0)
}

/// The finished segments that are not archived, and all local WAL, in bytes.
fn usage(timeline: &Timeline) -> (u64, u64) {
    let size = timeline.folder().segment_size_bytes();
    timeline.look(|acceptor, _, _| {
        let state = acceptor.state();
        let waiting = state.commit_lsn.segment_number(size).saturating_sub(state.backup_lsn.segment_number(size));
        let first = acceptor.removal_horizon().max(state.identity.start_lsn).segment_number(size);
        (waiting * size, (acceptor.flush_lsn().segment_number(size) + 1).saturating_sub(first) * size)
    })
}

/// Sends each timeline's limit to its compute, and records the backlog in the health model.
pub async fn regulate(timelines: &[Arc<Timeline>], limits: SpaceLimits) {
    let usages: Vec<_> = timelines.iter().map(|timeline| usage(timeline)).collect();
    let total_bytes = usages.iter().map(|(waiting, _)| waiting).sum();
    let mut of_disk = None;
    if let Some(timeline) = timelines.first().filter(|_| total_bytes > 0) {
        let path = timeline.folder().path().to_owned();
        // This fails only if the timeline has just been deleted, or if writes fail too and report it.
        if let Ok(Ok(free_bytes)) = spawn_blocking(move || disk_space::free_bytes(&path)).await {
            of_disk = rate_limit(total_bytes, free_bytes.saturating_sub(limits.floor_bytes));
        }
    }
    let mut lowest = None;
    for (timeline, (waiting, used)) in timelines.iter().zip(usages) {
        let of_quota = rate_limit(waiting, limits.quota_bytes.saturating_sub(used)).filter(|_| limits.quota_bytes > 0);
        let is_cause = waiting >= LEAST_SEGMENTS * timeline.folder().segment_size_bytes();
        let limit = of_disk.into_iter().chain(of_quota).min().filter(|_| is_cause);
        timeline.limit_rate(limit);
        lowest = lowest.into_iter().chain(limit).min();
    }
    ARCHIVE
        .set_backlog(JobBacklog { wal_rate_limit: lowest.map(NonZeroU64::get), ..JobBacklog::of_bytes(total_bytes) });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_falls_gradually_and_never_reaches_zero() {
        let megabytes = |backlog, room| rate_limit(backlog, room).map(|rate| (rate.get() as f64 / 1e6).round() as u64);
        let limits = [0, 50, 60, 70, 80, 90, 100].map(|percent| megabytes(percent, 100 - percent));
        assert_eq!(limits, [None, None, Some(64), Some(16), Some(4), Some(1), Some(1)]);
        assert_eq!(megabytes(0, 0), None);
    }
}
