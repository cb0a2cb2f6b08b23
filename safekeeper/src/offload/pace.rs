//! When an upload rests, because commits go first.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use super::plan::TAKE_OVER;
use crate::timeline::Timeline;

/// Finished segments of a timeline that wait for their upload. When there are more, uploads take a larger part of the processors: the
/// segments take disk space until they are there.
const MAX_WAITING: u64 = 32;
/// Uploads rest while more WAL than this is committed in [`REST_PIECE`], bytes.
const BUSY_BYTES: u64 = 1 << 20;
/// How often uploads that rest look up.
const REST_PIECE: Duration = Duration::from_millis(100);
/// A segment waits no longer: nobody shall take its upload over for that.
const LONGEST_REST: Duration = Duration::from_secs(1);
const _: () = assert!(LONGEST_REST.as_millis() < TAKE_OVER.as_millis());

/// The duration of an older upload says nothing about the object store's current speed.
const UPLOAD_TIME_VALID: Duration = Duration::from_secs(300);

/// The end and the duration of this node's last upload of a segment, on any timeline.
#[derive(Default)]
pub struct LastUpload(Mutex<Option<(Instant, Duration)>>);

impl LastUpload {
    /// Records an upload that has just succeeded.
    pub fn record(&self, duration: Duration) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), duration));
    }

    /// Returns zero if there was no recent upload.
    pub fn duration(&self) -> Duration {
        let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|(ended, _)| ended.elapsed() < UPLOAD_TIME_VALID).map_or(Duration::ZERO, |(_, duration)| duration)
    }
}

/// Whether too many segments wait behind this one.
pub fn is_behind(timeline: &Timeline, number: u64) -> bool {
    let newest = timeline.watch().borrow().commit_lsn.segment_number(timeline.folder().segment_size_bytes());
    newest.saturating_sub(number) > MAX_WAITING
}

/// Commits go first: waits while much WAL comes in, unless uploads are behind already.
pub async fn rest(timeline: &Timeline, number: u64) {
    let commit_lsn = || timeline.watch().borrow().commit_lsn;
    let (mut before, began) = (commit_lsn(), Instant::now());
    while !is_behind(timeline, number) && began.elapsed() < LONGEST_REST {
        tokio::time::sleep(REST_PIECE).await;
        let now = commit_lsn();
        if now.bytes_since(before) < BUSY_BYTES {
            return;
        }
        before = now;
    }
}
