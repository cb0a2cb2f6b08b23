//! The pageserver's background jobs in the health model.

use std::{collections::HashSet, fmt, sync::Arc, time::Duration};

use ogel_ids::{TenantId, TimelineId};
use ogel_service::health::{Attempt, Job, JobBacklog};
use tokio::time::timeout;

use super::{Pageserver, TimelineSlot};
use crate::timeline::Timeline;

const INTERVAL: Duration = Duration::from_secs(2);

pub const MONITOR: Job = Job::continuous("monitor");
pub const CONTINUITY: Job = Job::continuous("continuity");
pub const ACTIVITY: Job = Job::routine("activity", "could not receive the status of timelines from a safekeeper");
pub const COMPACTION: Job = Job::critical("compaction", "could not compact layers, so reads and writes become slower");
pub const FLUSH: Job = Job::critical("flush", "could not write layers to the local disk");
pub const WAL_TRIM: Job = Job::routine("wal_trim", "could not delete obsolete archived WAL");
pub const LAYER_DELETION: Job =
    Job::routine("layer_deletion", "could not delete obsolete layers from the object store");
pub const ABSORPTION: Job = Job::routine("absorption", "could not absorb a deleted ancestor, so its data is not freed");
pub const JOURNAL: Job = Job::routine(
    "journal",
    "could not record the manifest locally, so a rollback of the object store may lose commits",
);
pub const KEY_REMOVAL: Job =
    Job::routine("key_removal", "could not remove the wrapped keys of a project that has left this pageserver");
pub const STORE_ROLLBACK: Job = Job::critical("store_rollback", "could not repair the object store");
pub const EVICTION: Job = Job::critical("eviction", "could not evict layers from the local disk");
pub const KERNEL_CACHE: Job = Job::routine("kernel_cache", "could not release the page cache of idle timelines");
pub const ENCRYPTION: Job = Job::routine("encryption", "could not encrypt older objects");
const OPEN: Job = Job::critical("open", "could not open the timeline");
const INGEST: Job = Job::critical("ingest", "could not ingest WAL");
pub const UPLOAD: Job = Job::critical("upload", "could not upload layers to the object store");
const PAGE_READS: Job = Job::critical("page_reads", "pages are corrupt");

/// A timeline as the subject of a job.
pub struct Subject(pub TenantId, pub TimelineId);

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0, self.1)
    }
}

impl Timeline {
    /// See [`Job::begin`].
    pub(crate) fn begin_attempt(&self, job: Job) -> Attempt {
        job.begin(Subject(self.tenant, self.id))
    }

    /// Records the result of a job. Failures are expected while a timeline is closed or deleted.
    pub(crate) fn report<T>(&self, job: Job, result: &anyhow::Result<T>) {
        if !self.is_ending() {
            job.report(Subject(self.tenant, self.id), result);
        }
    }

    /// Other jobs may succeed while a failed one waits for its retry.
    pub(super) fn report_compaction<T>(&self, result: &anyhow::Result<T>) {
        if result.is_err() || !self.is_compaction_retry_pending() {
            self.report(COMPACTION, result);
        }
    }
}

fn ingest_error(timeline: &Timeline) -> Option<String> {
    let status = timeline.ingest_status();
    // The control plane reports lost WAL, unless a recovery has already replaced the timeline.
    status.error.filter(|_| status.stopped || !status.unwritten && timeline.continuity().loss.is_none())
}

fn read_error(timeline: &Timeline) -> Option<String> {
    let (page, failed) = timeline.damaged_pages().named.into_iter().next()?;
    Some(format!("{page}: {}; hint: see docs/troubleshooting.md#data-corruption", failed.error))
}

impl Pageserver {
    /// Reports the errors that timelines keep in their own state, and saves the observed time, until shutdown begins.
    pub(super) async fn run_monitor(self: Arc<Self>) {
        self.environment.seen_time.save().await;
        while timeout(INTERVAL, self.shutdown.wait()).await.is_err() {
            for timeline in self.active_timelines().into_iter().filter(|one| one.take_damaged_pages_retry()) {
                // The object store may not respond. The result then shows in a later round.
                let retry = ogel_service::task::spawn_blocking(move || timeline.retry_damaged_pages());
                let _page_reads_reports_the_result = timeout(INTERVAL, retry).await;
            }
            self.report_timelines();
            self.retry_key_removals().await;
            self.environment.seen_time.save().await;
        }
    }

    fn report_timelines(&self) {
        let (mut open, mut broken) = (Vec::new(), Vec::new());
        // Does not mark the timelines as in use, which would keep idle ones open.
        for (&(tenant, id), slot) in self.timelines.read().iter() {
            match slot {
                TimelineSlot::Active(timeline) => open.push(timeline.clone()),
                TimelineSlot::Broken(error) => broken.push((Subject(tenant, id).to_string(), error.to_string())),
            }
        }
        open.retain(|timeline| !timeline.is_ending());
        let subject = |timeline: &Arc<Timeline>| Subject(timeline.tenant, timeline.id).to_string();
        let failures = |error: fn(&Timeline) -> Option<String>| {
            open.iter().filter_map(move |timeline| error(timeline).map(|error| (subject(timeline), error)))
        };
        OPEN.report_all(broken);
        INGEST.report_all(failures(ingest_error));
        UPLOAD.report_all(failures(|timeline| timeline.store().status().error));
        PAGE_READS.report_all(failures(read_error));
        let backlog = |bytes: fn(&Timeline) -> u64| JobBacklog::of_bytes(open.iter().map(|one| bytes(one)).sum());
        INGEST.set_backlog(backlog(|one| one.ingest_status().commit_lsn.0.saturating_sub(one.last_record_lsn().0)));
        UPLOAD.set_backlog(backlog(|one| one.store().status().queued_bytes));
        COMPACTION.set_backlog(backlog(Timeline::overdue_compaction_bytes));
        let subjects = std::cell::LazyCell::new(|| open.iter().map(subject).collect::<HashSet<_>>());
        for job in [ABSORPTION, COMPACTION, FLUSH, JOURNAL, WAL_TRIM, LAYER_DELETION] {
            job.retain(|subject| subjects.contains(subject));
        }
    }
}
