//! The running uploads of a timeline: consecutive segments, whose results are taken in order (H145).

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use ogel_ids::Lsn;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use wal_decoder::stream::StreamDecoder;

use super::pace;
use crate::{
    archive::{Archive, ArchiveError, SegmentUpload},
    health::ARCHIVE,
    owned_task::OwnedTask,
    timeline::Timeline,
};

/// The duration of a successful upload.
pub type Outcome = Result<Duration, ArchiveError>;

pub struct Uploads {
    archive: Arc<Archive>,
    timeline: Arc<Timeline>,
    running: VecDeque<(u64, OwnedTask<Outcome>)>,
    /// Yields the decoder that has verified the segment that was started last.
    decoder: Option<oneshot::Receiver<StreamDecoder>>,
    /// The waiting segments that were already archived when a backlog first formed.
    found: Option<BTreeSet<u64>>,
    /// The last upload deletes the tails up to its end, so all segments before it must be archived.
    replaces_tails: bool,
}

impl Uploads {
    pub fn new(archive: Arc<Archive>, timeline: Arc<Timeline>) -> Self {
        Self { archive, timeline, running: VecDeque::new(), decoder: None, found: None, replaces_tails: false }
    }

    /// The segment after the running uploads, if there are any.
    pub fn next(&self) -> Option<u64> {
        self.running.back().map(|(last, _)| last + 1)
    }

    /// Whether another upload may start now. Objects that are already archived may belong to another history, so
    /// nothing after them is uploaded until they have been compared (H140).
    pub fn may_start(&self) -> bool {
        let Some((first, _)) = self.running.front() else { return true };
        let has_tails = self.replaces_tails || self.timeline.old_tails_flag().load(Ordering::Relaxed);
        !has_tails && self.found.as_ref().is_none_or(|found| found.last() < Some(first))
    }

    /// Must precede [`Self::start`]. Lists the archive once, when more than one segment waits.
    pub async fn survey(&mut self, number: u64) -> Result<(), ArchiveError> {
        let first = self.running.front().map_or(number, |(first, _)| *first);
        if self.found.is_none() && self.first_unfinished() > first + 1 {
            self.found = Some(self.archive.segments_from(&self.timeline.local_wal(), first).await?);
        }
        Ok(())
    }

    /// Starts nothing if [`Self::may_start`] has become false.
    pub fn start(&mut self, number: u64, memory: OwnedSemaphorePermit) {
        if !self.may_start() {
            return;
        }
        let (archive, timeline) = (self.archive.clone(), self.timeline.clone());
        let has_tails = self.running.is_empty() && timeline.old_tails_flag().load(Ordering::Relaxed);
        let following = self.found.as_ref().and_then(|found| found.range(number..).next().copied());
        let after_gap = following.filter(|later| *later > number && *later < self.first_unfinished());
        let (next, decoder) = oneshot::channel();
        let (previous, is_urgent) = (self.decoder.replace(decoder), pace::is_behind(&timeline, number));
        let upload = SegmentUpload { number, is_urgent, has_tails, after_gap, previous, next, memory };
        self.replaces_tails = has_tails;
        self.running.push_back((number, OwnedTask::spawn(run(archive, timeline, upload))));
    }

    /// Waits for the first upload, or for ever if there is none. Safe to cancel.
    pub async fn first_ended(&mut self) -> (u64, Outcome) {
        let Some((number, task)) = self.running.front_mut() else { return std::future::pending().await };
        let ended = (*number, task.result().await.unwrap_or_else(|error| Err(error.into())));
        self.running.pop_front();
        ended
    }

    pub fn cancel(&mut self) {
        self.running.clear();
        self.decoder = None;
    }

    /// The segment that contains the commit position.
    pub fn first_unfinished(&self) -> u64 {
        self.timeline.progress().0.segment_number(self.timeline.folder().segment_size_bytes())
    }
}

async fn run(archive: Arc<Archive>, timeline: Arc<Timeline>, upload: SegmentUpload) -> Outcome {
    let _attempt = ARCHIVE.begin(timeline.key());
    let (local, began, has_tails) = (timeline.local_wal(), Instant::now(), upload.has_tails);
    let end = Lsn((upload.number + 1) * local.folder.segment_size_bytes());
    archive.upload_segment(&local, upload).await?;
    let duration = began.elapsed();
    // A listing costs as much as the upload, so there is none for each segment.
    let flag = timeline.old_tails_flag();
    if has_tails && flag.swap(false, Ordering::Relaxed) && !archive.delete_tails(&local, end).await {
        flag.store(true, Ordering::Relaxed);
    }
    Ok(duration)
}
