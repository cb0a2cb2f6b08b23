//! Ingest that pauses for merges. They must neither sleep nor rest meanwhile, or nobody would work.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, sleep},
};

use crate::pageserver::compaction_throttle::Throttle;

/// Pause after a flush when merging lags behind as far as it may.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// One for all timelines, because they are merged one after another.
pub struct MergeDemand {
    /// A large timeline may have a job for the compaction pool.
    pub pool_work: Notify,
    /// One permit for each idle thread of the pool.
    pub pool_threads: Arc<Semaphore>,
    pub(crate) throttle: Throttle,
    pause_begun: Notify,
    /// Each pause holds a receiver, so one that is cancelled stops counting too.
    pauses: watch::Sender<()>,
}

impl MergeDemand {
    pub fn new(workers: usize) -> Self {
        let (pool_work, throttle, pause_begun, pauses) = Default::default();
        Self { pool_work, pool_threads: Arc::new(Semaphore::new(workers)), throttle, pause_begun, pauses }
    }

    /// Waits for a `part` of the longest pause, which shrinks as merges end. So WAL is slowed down, but never refused.
    pub async fn pause(&self, part: impl Fn() -> f64) {
        if part() == 0.0 {
            return;
        }
        let (_counted, began) = (self.pauses.subscribe(), Instant::now());
        self.pause_begun.notify_one();
        while began.elapsed() < LONGEST_PAUSE.mul_f64(part()) {
            sleep(LOOK_AGAIN).await;
        }
    }

    pub async fn until_pause(&self) {
        self.pause_begun.notified().await;
    }

    pub fn has_pause(&self) -> bool {
        self.pauses.receiver_count() > 0
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;
    use tokio::time::timeout;

    use super::*;
    use crate::timeline::store_model::World;

    const PATIENCE: Duration = Duration::from_secs(20);
    const AN_HOUR: f64 = 3600.0;

    #[tokio::test]
    async fn a_pause_calls_for_merges_and_ends_with_them_or_in_time() {
        let demand = MergeDemand::new(1);
        assert!(demand.pause(|| 0.0).now_or_never().is_some());
        assert!(demand.until_pause().now_or_never().is_none(), "merges that keep up are left alone");

        let part = Cell::new(AN_HOUR);
        let mut pause = Box::pin(demand.pause(|| part.get()));
        assert!(pause.as_mut().now_or_never().is_none());
        assert!(demand.until_pause().now_or_never().is_some());
        part.set(0.0);
        timeout(PATIENCE, pause).await.expect("nothing is left to wait for");
        timeout(PATIENCE, demand.pause(|| 0.01)).await.expect("merges that fail do not stop ingest");
    }

    #[test]
    fn no_timeline_rests_while_another_waits_for_its_merges() {
        let (world, runtime) = (World::new(None), tokio::runtime::Runtime::new().expect("a runtime"));
        let (timeline, _timers) = (&world.timelines[0], runtime.enter());
        let environment = &timeline.environment;
        environment.inflow.took(1 << 50);
        environment.inflow.busy_for(std::time::Instant::now() + 100 * PATIENCE);
        let mut pause = Box::pin(environment.merge_demand.pause(|| AN_HOUR));
        assert!(pause.as_mut().now_or_never().is_none());
        assert!(!timeline.merges_rest());
        drop(pause);
        assert!(timeline.merges_rest());
    }
}
