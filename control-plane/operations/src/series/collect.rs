//! Feeds the charts and the metrics of wakes: looks at the computes that are awake, and marks who has woken, slept and
//! was restored.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{Branch, Endpoint, Record, Store, problem::Problem};
use control_plane_core::{
    computes::{
        runs::{ComputeRuns, Woken},
        suspend::{activity::Activity, maintenance::MaintenanceWatch},
    },
    jobs::runner::BackgroundJob,
    metrics::Metrics,
    pageservers::Pageservers,
};
use fleet::tier::awake::Because;
use jiff::Timestamp;
use ogel_api::reasons::ComputeReason;

use super::{Series, since, start_phases};
use crate::Parts;

const LOOK_EVERY: Duration = Duration::from_secs(10);
const TIDY_EVERY: Duration = Duration::from_secs(600);
const MINUTE_S: i64 = 60;
/// A compute is asked this long after its start: whoever has woken it comes first.
const DELAY: Duration = Duration::from_secs(1);

pub struct CollectSeries {
    store: Store,
    metrics: Arc<Metrics>,
    series: Arc<Series>,
    pageservers: Arc<Pageservers>,
    runs: Arc<ComputeRuns>,
    activity: Arc<Activity>,
    maintenance: Arc<MaintenanceWatch>,
    looked: Instant,
    tidied: Option<Instant>,
    minute: i64,
    is_sample_due: bool,
    activity_minute: i64,
    /// The rounds until the next collection repeat its result, so that a lasting failure is reported as one.
    activity_result: Result<(), Problem>,
    /// The computes whose sleep is to be marked.
    awake: HashSet<String>,
    /// The computes that were woken ahead of users who have not come yet.
    expecting: HashSet<String>,
}

impl BackgroundJob for CollectSeries {
    const NAME: &'static str = "series";
    const FAILURE: &'static str = "could not collect all compute metrics";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        // First, because it needs neither SQL sessions nor the catalog's copy (G1).
        let activity = self.collect_activity().await;
        self.collect_metrics().await.and(activity)
    }
}

impl CollectSeries {
    async fn collect_activity(&mut self) -> Result<(), Problem> {
        if std::mem::replace(&mut self.activity_minute, this_minute()) == self.activity_minute {
            return self.series.store_waits().await.and(self.activity_result.clone());
        }
        self.activity_result = self.series.collect_activity(None).await;
        self.activity_result.clone()
    }

    async fn collect_metrics(&mut self) -> Result<(), Problem> {
        self.greet().await?;
        if self.looked.elapsed() >= LOOK_EVERY {
            let elapsed = std::mem::replace(&mut self.looked, Instant::now()).elapsed();
            let awake = self.store.with(|tx| Endpoint::all(tx, "SELECT * FROM endpoint WHERE is_awake", [])).await?;
            self.count_awake(&awake, elapsed);
            let before = std::mem::replace(&mut self.awake, awake.into_iter().map(|endpoint| endpoint.id).collect());
            self.mark_sleepers(before.difference(&self.awake)).await?;
            // An idle host can be stopped before the next minute.
            if !before.is_subset(&self.awake) {
                self.series.collect_stopped().await?;
            }
        }
        let minute = this_minute();
        if minute != self.minute {
            let from = std::mem::replace(&mut self.minute, minute);
            self.mark_restores(from).await?;
            self.is_sample_due = true;
        }
        if !self.pageservers.is_in_takeover() && std::mem::take(&mut self.is_sample_due) {
            self.series.sample(None).await?;
            // A takeover has cut it short.
            self.is_sample_due = self.pageservers.is_in_takeover();
        }
        if self.tidied.is_none_or(|at| at.elapsed() > TIDY_EVERY) {
            self.tidied = Some(Instant::now());
            self.series.tidy().await?;
        }
        Ok(())
    }
}

fn this_minute() -> i64 {
    Timestamp::now().as_second().div_euclid(MINUTE_S)
}

impl CollectSeries {
    pub fn new(parts: &Parts) -> Self {
        Self {
            store: parts.store.clone(),
            metrics: parts.metrics.clone(),
            series: parts.series.clone(),
            pageservers: parts.pageservers.clone(),
            runs: parts.runs.clone(),
            activity: parts.activity.clone(),
            maintenance: parts.maintenance.clone(),
            looked: Instant::now(),
            tidied: None,
            minute: this_minute(),
            is_sample_due: false,
            activity_minute: this_minute(),
            activity_result: Ok(()),
            awake: HashSet::default(),
            expecting: HashSet::default(),
        }
    }

    /// Marks the computes that have just woken, and asks them how they started.
    async fn greet(&mut self) -> Result<(), Problem> {
        let now = Timestamp::now();
        let woken = self.runs.take_woken(|woken| since(now, woken.at) >= DELAY);
        if woken.is_empty() {
            return Ok(());
        }
        for Woken { endpoint, branch, reason, at } in &woken {
            let stay = self.activity.seen(endpoint).and_then(|seen| seen.stay);
            let is_planned = stay.is_some_and(|stay| matches!(stay.because, Because::Expected(..)));
            let cause = match reason.as_str() {
                _ if is_planned => "plan",
                text if ComputeReason::of(text) == ComputeReason::ClientConnected => "connection",
                "" => "restart",
                _ => "request",
            };
            self.metrics.count_wake(cause);
            if is_planned {
                self.expecting.insert(endpoint.clone());
            }
            // The charts show only the primary. That of a new project starts before its branch is in the catalog.
            let ids = [branch.clone(), endpoint.clone()];
            let query = "SELECT * FROM branch WHERE id = ?1
                         AND NOT EXISTS (SELECT 1 FROM endpoint WHERE id = ?2 AND NOT is_read_only)";
            if self.store.with(move |tx| Branch::one(tx, query, ids)).await?.is_some() {
                continue;
            }
            let text = if reason.is_empty() { "Started again".into() } else { format!("Awake: {reason}") };
            self.series.mark(branch.clone(), *at, text).await?;
        }
        let woken: HashSet<String> = woken.into_iter().map(|woken| woken.endpoint).collect();
        self.awake.extend(woken.iter().cloned());
        for (_, text) in self.series.sample(Some(woken)).await? {
            start_phases(&text).for_each(|(phase, seconds)| self.metrics.time_wake(phase, seconds));
        }
        Ok(())
    }

    /// Adds up what keeps computes awake, and whether those came who were expected.
    fn count_awake(&mut self, awake: &[Endpoint], elapsed: Duration) {
        for endpoint in awake {
            let stay = self.activity.seen(&endpoint.id).map(|seen| seen.stay);
            let never_sleeps = endpoint.suspend_s.is_some_and(|seconds| seconds < 0);
            let reason = match stay.map(|stay| stay.map(|stay| stay.because)) {
                Some(None) => "use",
                Some(Some(Because::Used(..) | Because::Usual(..))) if self.maintenance.is_maintained(&endpoint.id) => {
                    "maintenance"
                }
                Some(Some(because)) if !never_sleeps => match because {
                    Because::Used(last, _) if last.is_heartbeat => "heartbeat",
                    Because::Used(..) => "after_use",
                    Because::Usual(..) => "habit",
                    Because::Expected(..) => "expected",
                },
                _ => "always",
            };
            self.metrics.count_awake_time(reason, elapsed.min(since(Timestamp::now(), endpoint.since)));
            if reason != "expected" && self.expecting.remove(&endpoint.id) {
                self.metrics.count_planned("used");
            }
        }
        self.expecting.retain(|id| {
            let still_waits = awake.iter().any(|endpoint| endpoint.id == *id);
            if !still_waits {
                self.metrics.count_planned("unused");
            }
            still_waits
        });
    }

    async fn mark_sleepers(&self, gone: impl Iterator<Item = &String>) -> Result<(), Problem> {
        for id in gone.cloned() {
            let found = self.store.with(move |tx| Endpoint::one(tx, "SELECT * FROM endpoint WHERE id = ?", [id]));
            if let Some(endpoint) = found.await?.filter(|endpoint| !endpoint.is_awake && !endpoint.is_read_only) {
                self.series.mark_sleep(endpoint).await?;
            }
        }
        Ok(())
    }

    async fn mark_restores(&self, from_minute: i64) -> Result<(), Problem> {
        let from = (from_minute - 1) * MINUTE_S * 1_000_000;
        let query = "SELECT * FROM branch WHERE last_reset_at >= ?";
        for branch in self.store.with(move |tx| Branch::all(tx, query, [from])).await? {
            if let Some(at) = branch.last_reset_at {
                self.series.mark(branch.id, at, "Restored".into()).await?;
            }
        }
        Ok(())
    }
}
