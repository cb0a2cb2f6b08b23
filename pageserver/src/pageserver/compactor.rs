//! Background merges and the giving up of history, for all timelines of a process. Timelines with levels are merged by
//! `compaction_pool.rs` instead.
//!
//! One timeline after another, on a thread that steps back for readers and ingest, and that rests while much WAL comes in
//! ([`Timeline::merges_rest`]): what it does can wait until the load is over. It does not wait for ever, nor for stacks that have grown half-way
//! to their bound; and a flush that finds a stack at its bound stops the merge under way and merges by itself, on a thread that does not step back.
//! A timeline without news costs nothing but a look at a flag; its cutoff is moved a hundred times per retention window at most.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use ogel_ids::{TenantId, TimelineId};

use super::{
    Pageserver,
    health::{COMPACTION, WAL_TRIM},
};
use crate::timeline::{InUse, Moment, Retention};

/// How often timelines are looked at.
const INTERVAL: Duration = Duration::from_secs(2);
/// Cached blocks of layers that were merged away go this long after it, at most as often.
const FORGET_INTERVAL: Duration = Duration::from_secs(60);
/// How often merges that rest look up.
const REST_PIECE: Duration = Duration::from_millis(20);

impl Pageserver {
    /// Merges layers and gives up history until shutdown begins.
    pub fn run_compaction(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            _ = tokio::join!(self.run_compaction_pool(), self.run_absorption(), self.clone().compact_until_shutdown())
        })
    }

    async fn compact_until_shutdown(self: Arc<Self>) {
        let mut next_gc: HashMap<(TenantId, TimelineId), Instant> = HashMap::new();
        let mut forget: Option<Instant> = None;
        let mut trims = tokio::task::JoinSet::new();
        while !self.shutdown.has_begun() {
            while trims.try_join_next().is_some() {}
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.environment.merge_demand.until_pause() => {}
                () = self.shutdown.wait() => return,
            }
            let timelines = self.timeline_ids(); // in order
            next_gc.retain(|key, _| timelines.binary_search(key).is_ok());
            for key in timelines {
                let Ok(timeline) = self.timeline(key.0, key.1) else { continue };
                let now = Instant::now();
                let standing = timeline.store().tenant().standing();
                if standing.is_paused() {
                    continue; // its merges would only fill the queue
                }
                let gc = now >= *next_gc.entry(key).or_insert(now) && !standing.is_moving();
                if gc {
                    next_gc.insert(key, now + self.retention.pause());
                }
                let has_history = timeline.cutoff() < timeline.disk_consistent_lsn();
                let is_due = timeline.is_compaction_due() || gc && has_history;
                if is_due || gc && timeline.is_retired() {
                    self.maintain(timeline.clone(), gc).await;
                    forget.get_or_insert_with(|| Instant::now() + FORGET_INTERVAL);
                }
                if let Some(margin) = self.wal_margin.filter(|_| gc) {
                    // It may wait for the object store, which merges must not.
                    trims.spawn(trim_wal(timeline, margin));
                }
            }
            if forget.take_if(|at| *at <= Instant::now()).is_some() {
                self.forget_closed_files().await;
            }
        }
    }

    async fn maintain(&self, timeline: InUse, gc: bool) {
        let (retention, shutdown, worked_on) = (self.retention, self.shutdown.clone(), timeline.clone());
        let work = move || {
            let must_stop = || shutdown.has_begun() || worked_on.closing.has_begun() || worked_on.is_room_wanted();
            let rest = || {
                while worked_on.merges_rest() && !must_stop() {
                    std::thread::sleep(REST_PIECE);
                }
                must_stop()
            };
            rest();
            if gc {
                worked_on.collect_garbage(&retention, Moment::now())?;
            }
            worked_on.compact_small(&rest)
        };
        let _attempt = timeline.begin_attempt(COMPACTION);
        let result = self.background.run_blocking(work).await;
        let result = result.map_err(anyhow::Error::from).and_then(|result| result);
        timeline.report_compaction(&result);
        if let Err(error) = result
            && !timeline.is_ending()
        {
            let (tenant, error) = (timeline.tenant, format!("{error:#}"));
            tracing::warn!(%tenant, timeline = %timeline.id, error, "compaction failed and will be retried");
        }
    }

    /// How much history is kept.
    pub fn retention(&self) -> Retention {
        self.retention
    }
}

async fn trim_wal(timeline: InUse, margin: Duration) {
    let _attempt = timeline.begin_attempt(WAL_TRIM);
    let result = timeline.trim_wal_if_due(margin).await;
    timeline.report(WAL_TRIM, &result);
    if let Err(error) = result
        && !timeline.is_ending()
    {
        let (tenant, error) = (timeline.tenant, format!("{error:#}"));
        tracing::warn!(%tenant, timeline = %timeline.id, error, "could not delete obsolete archived WAL; will retry");
    }
}
