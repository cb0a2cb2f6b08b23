//! Timelines that are being created. Each is recorded as unfinished first, so that a crash leaves nothing unknown.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{NOT_COPIED, Store, Unfinished, problem::Problem, stamp::History};
use ogel_ids::{TenantId, TimelineId};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

const SWEEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The unfinished timelines that the job `cleanup` has to leave alone.
pub struct PendingTimelines {
    store: Store,
    /// The name of the catalog.
    catalog: String,
    timelines: Mutex<HashSet<TimelineId>>,
    leftovers: Notify,
    /// When the last completed round of the job `cleanup` began.
    swept: watch::Sender<Option<Instant>>,
}

/// A timeline that is being made. Unless it is entered in the catalog before this is dropped, it is removed.
pub struct PendingTimeline {
    pub timeline: TimelineId,
    all: Arc<PendingTimelines>,
}

impl Drop for PendingTimeline {
    fn drop(&mut self) {
        self.all.timelines.lock().remove(&self.timeline);
        self.all.request_cleanup();
    }
}

impl PendingTimelines {
    pub fn new(store: &Store, catalog: &str) -> Self {
        Self {
            store: store.clone(),
            catalog: catalog.to_owned(),
            timelines: Mutex::default(),
            leftovers: Notify::default(),
            swept: watch::Sender::default(),
        }
    }

    /// Notes a new timeline, and the endpoint that is made for it, before anything of them is made.
    pub async fn begin(self: &Arc<Self>, tenant: TenantId, endpoint: Option<&str>) -> Result<PendingTimeline, Problem> {
        let (all, endpoint) = (self.clone(), endpoint.map(str::to_owned));
        let noted = self.store.with(move |tx| {
            let timeline = History::new_timeline(tx, &all.catalog, tenant)?;
            all.timelines.lock().insert(timeline);
            let pending = PendingTimeline { timeline, all };
            Unfinished { timeline, tenant, endpoint }.save(tx).map(|()| pending)
        });
        match noted.await {
            // The note is made, but not what somebody has asked for.
            Err(problem) if problem.message == NOT_COPIED => Err(Problem::not_now(
                "the object store is not responding, so nothing was changed; hint: try again later",
            )),
            noted => noted,
        }
    }

    pub fn contains(&self, timeline: TimelineId) -> bool {
        self.timelines.lock().contains(&timeline)
    }

    /// Whether the catalog calls a timeline whole whose maker has not been answered yet.
    pub async fn has_entered_any(&self) -> Result<bool, Problem> {
        let timelines = self.timelines.lock().clone();
        let any = self.store.with_late_copy(move |tx| {
            timelines.into_iter().try_fold(false, |any, timeline| Ok(any || !Unfinished::is_there(tx, timeline)?))
        });
        any.await
    }

    /// Has the job `cleanup` look at once: a timeline may have been given up.
    pub fn request_cleanup(&self) {
        self.leftovers.notify_one();
    }

    pub fn note_swept(&self, began: Instant) {
        self.swept.send_replace(Some(began));
    }

    /// Waits, for a limited time, until the timelines that were given up so far are removed.
    pub async fn sweep(&self) {
        let (now, mut rounds) = (Some(Instant::now()), self.swept.subscribe());
        self.request_cleanup();
        let _the_job_continues = timeout(SWEEP_TIMEOUT, rounds.wait_for(|began| *began >= now)).await.is_ok();
    }

    pub async fn until_cleanup_requested(&self) {
        self.leftovers.notified().await;
    }
}
