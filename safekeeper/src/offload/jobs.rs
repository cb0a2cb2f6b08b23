//! A task per timeline, while it has something to do.

use std::{
    collections::HashMap,
    io,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::FutureExt;
use quorum::AcceptorEvent;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    Offload,
    duty::rank,
    pace,
    plan::{self, Past, Step, View},
    uploads::{Outcome, Uploads},
};
use crate::{
    archive::ArchiveError,
    disk::beginning,
    health::ARCHIVE,
    timeline::{CHECKPOINT_PAUSE, Timeline},
    timeline_key::TimelineKey,
};

/// Pause after the first failure; each further one doubles it, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// What is persisted is on disk by then, unless there is no space.
const PERSIST_TIMEOUT: Duration = Duration::from_secs(5);

const UPLOAD_FAILED: &str = "could not archive a WAL segment";

/// The timelines that have something to do.
#[derive(Default)]
pub(super) struct Jobs {
    running: Mutex<HashMap<TimelineKey, Arc<Job>>>,
    /// One has ended.
    ended: Notify,
}

/// One of them.
#[derive(Default)]
struct Job {
    news: Notify,
    stop: Notify,
}

impl Jobs {
    fn lock(&self) -> MutexGuard<'_, HashMap<TimelineKey, Arc<Job>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Offload {
    /// Something about the timeline has changed: looks whether there is something to do, soon. Does not block.
    pub fn wake(self: &Arc<Self>, timeline: &Arc<Timeline>) {
        let mut running = self.jobs.lock();
        if let Some(job) = running.get(&timeline.key()) {
            return job.news.notify_one();
        }
        let job = Arc::new(Job::default());
        running.insert(timeline.key(), job.clone());
        drop(running);
        self.archive.metrics().busy_timelines.inc();
        let (offload, timeline) = (self.clone(), timeline.clone());
        ogel_service::task::spawn(async move {
            let work = async {
                // After a panic, which has been logged, another worker begins: without one, WAL would stay here until the disk is full.
                while AssertUnwindSafe(Worker::new(&offload, &timeline, &job).work()).catch_unwind().await.is_err() {
                    tokio::time::sleep(MAX_PAUSE).await;
                }
            };
            tokio::select! {
                () = work => {}
                () = job.stop.notified() => drop(offload.jobs.lock().remove(&timeline.key())),
                () = offload.shutdown.wait() => drop(offload.jobs.lock().remove(&timeline.key())),
            }
            // Nothing is left to archive, for example because a peer has done it.
            let key = timeline.key().to_string();
            ARCHIVE.retain(|subject| subject != key);
            offload.archive.metrics().busy_timelines.dec();
            offload.jobs.ended.notify_waiters();
        });
    }

    /// Waits until no task is left, after a shutdown has begun.
    pub async fn ended(&self) {
        self.wait_until(HashMap::is_empty).await;
    }

    /// Ends a timeline's task; its WAL is about to go.
    pub async fn stop(&self, key: TimelineKey) {
        if let Some(job) = self.jobs.lock().get(&key) {
            job.stop.notify_one();
        }
        self.wait_until(|running| !running.contains_key(&key)).await;
    }

    async fn wait_until(&self, done: impl Fn(&HashMap<TimelineKey, Arc<Job>>) -> bool) {
        loop {
            let ended = self.jobs.ended.notified();
            if done(&self.jobs.lock()) {
                return;
            }
            ended.await;
        }
    }
}

struct Worker<'a> {
    offload: &'a Offload,
    timeline: &'a Arc<Timeline>,
    job: &'a Arc<Job>,
    began: Instant,
    past: Past,
    failures: u32,
    uploads: Uploads,
    /// The segment that waits, as last seen.
    waiting: Option<u64>,
    /// As counted in the metric.
    counted: i64,
}

impl<'a> Worker<'a> {
    fn new(offload: &'a Offload, timeline: &'a Arc<Timeline>, job: &'a Arc<Job>) -> Self {
        let past = Past { idle_after: offload.idle_after, ..Past::default() };
        Self {
            offload,
            timeline,
            job,
            began: Instant::now(),
            past,
            failures: 0,
            uploads: Uploads::new(offload.archive.clone(), timeline.clone()),
            waiting: None,
            counted: 0,
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns when nothing is left to do.
    async fn work(&mut self) {
        loop {
            let Some(view) = self.look().await else { return self.end_unless_news().await };
            let step = plan::next(&view, &self.past, self.now());
            self.past.has_just_uploaded = matches!(step, Step::Upload(_));
            match step {
                Step::Upload(number) => self.start_upload(&view, number).await,
                Step::Checkpoint => {
                    self.timeline.apply_and_write_elsewhere(AcceptorEvent::Checkpoint);
                    let _retried_later =
                        timeout(PERSIST_TIMEOUT, self.timeline.horizon_moves_from(view.horizon_lsn)).await;
                    self.past.checkpoint_at = self.now() + CHECKPOINT_PAUSE;
                }
                Step::Remove(below) => {
                    let removed = self.timeline.remove_segments(below).await;
                    let removed = removed.map(|count| {
                        self.offload.archive.metrics().removed_segments.inc_by(count);
                    });
                    let failed = removed.is_err();
                    self.note(
                        "could not remove archived WAL segments from the local disk",
                        removed.map_err(ArchiveError::from),
                    );
                    if failed {
                        tokio::time::sleep(FIRST_PAUSE).await;
                    }
                }
                Step::ArchiveTail => {
                    let dropped = self.drop_tail(&view).await;
                    self.note("could not evict the WAL of an idle timeline", dropped);
                }
                Step::Wait(until) => {
                    let until = self.began + until;
                    tokio::select! {
                        (number, outcome) = self.uploads.first_ended() => self.upload_ended(number, outcome),
                        () = self.job.news.notified() => {}
                        () = tokio::time::sleep_until(until) => {}
                    }
                }
                Step::Done => {
                    if self.ends() {
                        return;
                    }
                }
            }
        }
    }

    /// Takes in how things are; `None` if the timeline was deleted.
    async fn look(&mut self) -> Option<View> {
        if self.timeline.ended().is_some() {
            return None;
        }
        let (view, quiet) = loop {
            match self.view().await {
                Ok(view) => break view,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
                Err(error) => {
                    ARCHIVE.fail(self.timeline.key(), &error);
                    tracing::warn!(timeline = %self.timeline.key(), %error, "could not read the timeline's directory; will retry");
                    tokio::time::sleep(MAX_PAUSE).await;
                }
            }
        };
        self.past.quiet_since = quiet.map(|quiet| self.now().saturating_sub(quiet));
        self.past.upload_time = self.offload.last_upload.duration();
        (self.past.next_upload, self.past.may_overlap) = (self.uploads.next(), self.uploads.may_start());
        let waiting = plan::waiting_segment(&view);
        if waiting != self.waiting {
            // The segment that could not be uploaded may have been archived by a peer.
            if self.waiting.is_some() {
                ARCHIVE.succeed(self.timeline.key());
            }
            (self.waiting, self.past.waiting_since, self.past.mine) = (waiting, self.now(), false);
        }
        self.count(&view);
        Some(view)
    }

    /// How things are, and for how long nobody has been connected, if nobody is.
    async fn view(&self) -> io::Result<(View, Option<Duration>)> {
        let folder = self.timeline.folder().clone();
        let numbers =
            ogel_service::task::spawn_blocking(move || folder.numbers()).await.map_err(io::Error::other)??;
        let segment_size_bytes = self.timeline.folder().segment_size_bytes();
        Ok(self.timeline.look(|acceptor, is_connected, quiet| {
            let state = acceptor.state();
            let view = View {
                segment_size_bytes,
                rank: rank(self.timeline.key().timeline, &state.membership, self.offload.me),
                flush_lsn: acceptor.flush_lsn(),
                commit_lsn: state.commit_lsn,
                backup_lsn: state.backup_lsn,
                remote_consistent_lsn: state.remote_consistent_lsn,
                horizon_lsn: acceptor.removal_horizon(),
                first_segment: numbers.first().copied().filter(|_| state.archived_tail.is_none()),
                idle: acceptor.is_idle() && !is_connected,
            };
            (view, quiet)
        }))
    }

    /// Starts the upload of a segment, unless the situation changes while it waits.
    async fn start_upload(&mut self, view: &View, number: u64) {
        if self.uploads.next().is_none() && !self.is_first_upload_needed(view, number).await {
            return;
        }
        if let Err(error) = self.uploads.survey(number).await {
            return self.note(UPLOAD_FAILED, Err(error));
        }
        tokio::select! {
            biased;
            (ended, outcome) = self.uploads.first_ended() => self.upload_ended(ended, outcome),
            memory = self.offload.archive.reserve_memory(view.segment_size_bytes) => self.uploads.start(number, memory),
        }
    }

    /// Not if the segment was in the object store and has gone: a node that was away does not know that it was.
    async fn is_first_upload_needed(&mut self, view: &View, number: u64) -> bool {
        let floor = if self.failures == 0 { self.timeline.recent_floor().await } else { self.timeline.floor().await };
        if number < floor.segment_number(view.segment_size_bytes) {
            self.timeline.apply_and_write_elsewhere(AcceptorEvent::BackedUp { backup_lsn: floor });
            return false;
        }
        // A rest before each segment of a backlog would limit the rate.
        if self.uploads.first_unfinished() == number + 1 {
            pace::rest(self.timeline, number).await;
        }
        self.past.is_overtaken = self.is_archived(number);
        !self.past.is_overtaken
    }

    fn is_archived(&self, number: u64) -> bool {
        self.timeline.state().backup_lsn.segment_number(self.timeline.folder().segment_size_bytes()) > number
    }

    /// Results arrive in the order of the segments, and a failure cancels the later uploads. So `backup_lsn` advances
    /// only over a contiguous prefix.
    fn upload_ended(&mut self, number: u64, outcome: Outcome) {
        self.past.is_overtaken = self.is_archived(number);
        if outcome.is_ok() && !self.past.is_overtaken {
            self.uploaded(number);
        } else {
            self.uploads.cancel();
            self.past.mine = false;
        }
        match outcome {
            // The local segment may have been removed after a peer archived it.
            Err(ArchiveError::Local(_)) if self.past.is_overtaken => {}
            outcome => self.note(UPLOAD_FAILED, outcome.map(|duration| self.offload.last_upload.record(duration))),
        }
    }

    fn count(&mut self, view: &View) {
        let segment = |lsn: ogel_ids::Lsn| lsn.segment_number(view.segment_size_bytes);
        let waiting = segment(view.commit_lsn).saturating_sub(segment(view.backup_lsn)) as i64;
        self.offload.archive.metrics().waiting_segments.inc_by(waiting - self.counted);
        self.counted = waiting;
    }

    fn uploaded(&mut self, number: u64) {
        let backup_lsn = ogel_ids::Lsn((number + 1) * self.timeline.folder().segment_size_bytes());
        self.timeline.apply_and_write_elsewhere(AcceptorEvent::BackedUp { backup_lsn });
        let now = self.now();
        let lag = now.saturating_sub(self.past.waiting_since);
        self.offload.archive.metrics().lag_seconds.observe(lag.as_secs_f64());
        tracing::info!(timeline = %self.timeline.key(), %backup_lsn, lag_ms = lag.as_millis() as u64, "WAL segment archived");
        let next = Some(number + 1).filter(|next| *next < self.uploads.first_unfinished());
        (self.waiting, self.past.waiting_since, self.past.mine) = (next, now, true);
    }

    async fn drop_tail(&mut self, view: &View) -> Result<(), ArchiveError> {
        let term = self.timeline.watch().borrow().last_log_term;
        let local = self.timeline.local_wal();
        let (tail, packed) = self.offload.archive.upload_tail(&local, term, view.commit_lsn).await?;
        if let Some(packed) = packed {
            // With it the timeline goes on while the object store is away. Without it that is asked.
            let segment = local.folder.segment_path(tail.end.segment_number(view.segment_size_bytes));
            let kept = ogel_service::task::spawn_blocking(move || beginning::keep_packed(&segment, &packed)).await;
            if let Err(error) = kept.map_err(io::Error::other).flatten()
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(timeline = %self.timeline.key(), %error, "could not keep a local compressed copy of the last partial WAL segment; it is only in the \
                     object store");
            }
        }
        self.timeline.apply_and_write_elsewhere(AcceptorEvent::TailArchived(tail));
        let _retried_later = timeout(PERSIST_TIMEOUT, self.timeline.settled()).await;
        if self.timeline.state().archived_tail == Some(tail) {
            self.offload.archive.metrics().dropped_tails.inc();
            let before = ogel_ids::Lsn(tail.end.0 - 1);
            if view.rank == Some(0) {
                self.offload.archive.delete_tails(&self.timeline.local_wal(), before).await;
            }
        } else {
            // Somebody came meanwhile, or the log is not at rest after all.
            self.past.retry_at = self.now() + MAX_PAUSE;
        }
        Ok(())
    }

    fn note(&mut self, what: &str, result: Result<(), ArchiveError>) {
        let timeline = self.timeline.key();
        ARCHIVE.report(timeline, &result);
        match result {
            Ok(()) => self.failures = 0,
            Err(error) => {
                let pause = (FIRST_PAUSE * 2_u32.saturating_pow(self.failures.min(8))).min(MAX_PAUSE);
                self.failures += 1;
                self.past.retry_at = self.now() + pause;
                self.offload.archive.metrics().failures.inc();
                if let ArchiveError::Differs { .. } | ArchiveError::OtherHistory { .. } | ArchiveError::Rotten(_) =
                    error
                {
                    self.past.retry_at = self.now() + MAX_PAUSE;
                    self.offload.archive.metrics().differences.inc();
                    tracing::error!(%timeline, %error, "{what}");
                } else {
                    tracing::warn!(%timeline, %error, "{what}; will retry, and the WAL stays on the local disk until then");
                }
            }
        }
    }

    /// Takes itself off the list, unless there was news meanwhile.
    fn ends(&self) -> bool {
        let mut running = self.offload.jobs.lock();
        let mut news = std::pin::pin!(self.job.news.notified());
        if news.as_mut().enable() {
            return false;
        }
        running.remove(&self.timeline.key());
        true
    }

    async fn end_unless_news(&self) {
        while !self.ends() {
            tokio::time::sleep(FIRST_PAUSE).await;
        }
    }
}

impl Drop for Worker<'_> {
    fn drop(&mut self) {
        self.offload.archive.metrics().waiting_segments.dec_by(self.counted);
    }
}
