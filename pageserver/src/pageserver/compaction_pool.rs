//! Runs the compaction jobs of large timelines on a bounded number of threads.
//!
//! A thread runs one job and then queues again, and each tenant has a bounded number of places in that queue. So a
//! tenant with a backlog can use all threads, but cannot starve another. The threads have normal priority, because
//! ingest would stop without them; `compaction_throttle.rs` slows them down until that is a risk. Small timelines have
//! their own thread: see `compactor.rs`.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use ogel_ids::{TenantId, TimelineId};
use ogel_service::Shutdown;
use tokio::{sync::Semaphore, task::JoinSet};

use super::Pageserver;
use crate::timeline::Timeline;

/// Local images and retries become due without a notification.
const INTERVAL: Duration = Duration::from_secs(2);

struct Pool {
    workers: usize,
    threads: Arc<Semaphore>,
    tenant_places: HashMap<TenantId, Arc<Semaphore>>,
    /// A *lane* is one of the concurrent loops that run a timeline's jobs. Each holds a reference to its entry here.
    lane_counts: HashMap<(TenantId, TimelineId), Arc<()>>,
    lanes: JoinSet<()>,
}

impl Pool {
    fn new(workers: usize, threads: Arc<Semaphore>) -> Self {
        let (tenant_places, lane_counts, lanes) = Default::default();
        Self { workers, threads, tenant_places, lane_counts, lanes }
    }

    fn forget_finished(&mut self) {
        while self.lanes.try_join_next().is_some() {}
        self.tenant_places.retain(|_, places| Arc::strong_count(places) > 1);
        self.lane_counts.retain(|_, count| Arc::strong_count(count) > 1);
    }

    /// Gives the timeline one lane per worker. A lane calls `job` until that returns `false`.
    fn start(&mut self, tenant: TenantId, timeline: TimelineId, job: impl Fn() -> bool + Clone + Send + 'static) {
        let places = self.tenant_places.entry(tenant).or_insert_with(|| Arc::new(Semaphore::new(self.workers)));
        let count = self.lane_counts.entry((tenant, timeline)).or_default();
        for _ in Arc::strong_count(count)..=self.workers {
            let (count, places, threads, job) = (count.clone(), places.clone(), self.threads.clone(), job.clone());
            self.lanes.spawn(async move {
                let _counted = count;
                loop {
                    let _permits = (places.acquire().await, threads.acquire().await);
                    let running = ogel_service::task::spawn_blocking(job.clone());
                    match running.await {
                        Ok(true) => {}
                        Ok(false) => return,
                        Err(error) => return tracing::error!(%tenant, %timeline, %error, "a compaction job aborted"),
                    }
                }
            });
        }
    }
}

impl Pageserver {
    pub(super) async fn run_compaction_pool(&self) {
        let mut pool = Pool::new(self.compaction_workers, self.environment.merge_demand.pool_threads.clone());
        let throttle = &self.environment.merge_demand.throttle;
        loop {
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.environment.merge_demand.pool_work.notified() => {}
                () = self.shutdown.wait() => break,
            }
            pool.forget_finished();
            let open = self.timeline_ids().into_iter().filter_map(|(tenant, id)| self.timeline(tenant, id).ok());
            let large: Vec<_> = open.filter(|timeline| timeline.has_levels()).collect();
            self.metrics().root_depth.set(large.iter().map(|timeline| timeline.root_depth()).max().unwrap_or(0) as i64);
            // All timelines share the threads, so a slow job of one would delay an urgent job of another.
            throttle.set_urgent(large.iter().any(|timeline| timeline.is_compaction_urgent()));
            large.iter().for_each(|timeline| timeline.observe_load(Instant::now()));
            for timeline in large.into_iter().filter(|timeline| timeline.is_compaction_due()) {
                let (shutdown, throttle) = (self.shutdown.clone(), throttle.clone());
                let pages_served = self.metrics().pages_served.clone();
                pool.start(timeline.tenant, timeline.id, move || {
                    run_job(&timeline, &shutdown, &throttle.for_job(&pages_served))
                });
            }
        }
        while pool.lanes.join_next().await.is_some() {}
    }
}

/// Returns whether a job has run and succeeded. Blocks.
fn run_job(timeline: &Timeline, shutdown: &Shutdown, pause_if_due: &(dyn Fn() + Sync)) -> bool {
    // The output would only wait on the local disk.
    if timeline.store().tenant().standing().is_paused() || timeline.is_upload_queue_full() {
        return false;
    }
    let stop = || {
        pause_if_due();
        shutdown.has_begun() || timeline.closing.has_begun()
    };
    let _attempt = timeline.begin_attempt(super::health::COMPACTION);
    let result = timeline.compact_once(&stop);
    timeline.report_compaction(&result);
    result.unwrap_or_else(|error| {
        if !timeline.is_ending() {
            let (tenant, timeline, error) = (timeline.tenant, timeline.id, format!("{error:#}"));
            tracing::warn!(%tenant, %timeline, error, "compaction failed and will be retried");
        }
        false
    })
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn a_tenant_with_many_busy_timelines_does_not_starve_another() {
        let [busy, other] = [1, 2].map(|byte| TenantId::from_bytes([byte; 16]));
        let (mut pool, order) = (Pool::new(1, Arc::new(Semaphore::new(1))), Arc::new(Mutex::new(Vec::new())));
        let occupied = pool.threads.clone().acquire_owned().await.unwrap();
        for (number, tenant) in (0..).zip([busy; 20].into_iter().chain([other])) {
            let order = order.clone();
            pool.start(tenant, TimelineId::from_bytes([number; 16]), move || {
                let mut order = order.lock();
                order.push(tenant);
                order.len() < 20
            });
        }
        let places = pool.tenant_places[&other].available_permits();
        while pool.tenant_places[&other].available_permits() == places {
            tokio::task::yield_now().await;
        }
        drop(occupied);
        while pool.lanes.join_next().await.is_some() {}
        assert!(order.lock()[..20].windows(2).all(|jobs| jobs.contains(&other)), "{order:?}");
    }
}
