//! The runs of computes. A run lasts from a start to a stop. Its number (`life`) ensures that its usage is billed once.

use std::{collections::HashMap, sync::Arc, time::Instant};

use control_plane_catalog::{Endpoint, Store, problem::Problem, usage};
use fleet::meter::Totals;
use jiff::Timestamp;
use ogel_api::host::{Compute, StopOptions, Used};
use parking_lot::Mutex;

use crate::{hosts::Hosts, metrics::Metrics, usage::hours::hour_of};

/// A start that the charts do not have yet.
pub struct Woken {
    pub endpoint: String,
    pub branch: String,
    /// The reason that people are told; empty for a compute that was lost and is started again.
    pub reason: String,
    pub at: Timestamp,
}

pub struct ComputeRuns {
    store: Store,
    hosts: Arc<Hosts>,
    metrics: Arc<Metrics>,
    /// The life of each compute that was seen last, by endpoint.
    last: Mutex<HashMap<String, u64>>,
    woken: Mutex<Vec<Woken>>,
}

pub fn totals(Used { life, awake_s, cpu_ms, memory_mib_s }: Used) -> Totals {
    Totals { life, awake_s, cpu_ms, memory_mib_s }
}

impl ComputeRuns {
    pub fn new(store: &Store, hosts: &Arc<Hosts>, metrics: &Arc<Metrics>) -> Self {
        Self {
            store: store.clone(),
            hosts: hosts.clone(),
            metrics: metrics.clone(),
            last: Mutex::default(),
            woken: Mutex::default(),
        }
    }

    /// The number of a life that begins now. It is higher than those before, also when the clock was put back.
    pub async fn next_number(&self, endpoint: &str) -> Result<u64, Problem> {
        let id = endpoint.to_owned();
        let counted = self.store.with(move |tx| usage::last_life(tx, &id)).await?;
        let last = counted.max(self.last.lock().get(endpoint).copied()).unwrap_or_default();
        Ok(u64::try_from(Timestamp::now().as_microsecond()).unwrap_or_default().max(last + 1))
    }

    /// Awaits the start of a compute, and notes how it went. A compute that ran already counts for nothing.
    pub async fn note_start(
        &self,
        endpoint: &Endpoint,
        reason: &str,
        start: impl Future<Output = Result<Compute, Problem>>,
    ) -> Result<Compute, Problem> {
        let began = Instant::now();
        let started = start.await;
        match &started {
            Ok(compute) => {
                let life = compute.used.life;
                let before = self.last.lock().insert(endpoint.id.clone(), life);
                if !endpoint.is_awake || before.is_some_and(|before| before != life) {
                    self.metrics.time_wake("total", began.elapsed().as_secs_f64());
                    let (endpoint, branch, reason) = (endpoint.id.clone(), endpoint.branch.clone(), reason.to_owned());
                    self.woken.lock().push(Woken { endpoint, branch, reason, at: Timestamp::now() });
                }
            }
            Err(_) => drop(self.metrics.wake_failures.inc()),
        }
        started
    }

    /// Notes a compute that its host has woken by itself.
    pub fn note_woken(&self, Endpoint { id, branch, reason, since, .. }: &Endpoint) {
        let (endpoint, branch, reason) = (id.clone(), branch.clone(), reason.clone());
        self.woken.lock().push(Woken { endpoint, branch, reason, at: *since });
    }

    /// Hands over the starts that are ripe, each of them once.
    pub fn take_woken(&self, is_ripe: impl Fn(&Woken) -> bool) -> Vec<Woken> {
        self.woken.lock().extract_if(.., |woken| is_ripe(woken)).collect()
    }

    /// Stops a compute, and counts what it has used up to its end.
    pub async fn end(&self, endpoint: &str) -> Result<(), Problem> {
        self.end_with(endpoint, StopOptions::default()).await
    }

    /// As [`Self::end`], but the file cache can be kept.
    pub async fn end_with(&self, endpoint: &str, options: StopOptions) -> Result<(), Problem> {
        self.count(endpoint, self.hosts.stop(endpoint, options).await?).await
    }

    /// Records the usage that a host has reported for a compute.
    pub async fn count(&self, endpoint: &str, used: Option<Used>) -> Result<(), Problem> {
        let Some(used) = used else { return Ok(()) };
        let (id, hour) = (endpoint.to_owned(), hour_of(Timestamp::now()));
        self.store.with_late_copy(move |tx| usage::count(tx, &id, totals(used), hour)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    /// A lower number would be taken for a late report of an earlier life.
    #[tokio::test]
    async fn a_clock_that_was_put_back_makes_nothing_free() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        let now = u64::try_from(Timestamp::now().as_microsecond()).expect("after 1970");
        let first = world.core.runs.next_number("ep").await.expect("a number");
        assert!(first >= now);
        let later = Totals { life: now + 3_600_000_000, awake_s: 100, ..Totals::default() };
        let count = |totals: Totals| world.core.store.with(move |tx| usage::count(tx, "ep", totals, 1));
        count(later).await.expect("counted");
        let life = world.core.runs.next_number("ep").await.expect("a number");
        assert!(life > later.life);
        count(Totals { life, awake_s: 10, ..Totals::default() }).await.expect("counted");
        let awake = world.core.store.with(move |tx| usage::awake_s(tx, &project, None, 0)).await;
        assert_eq!(awake.expect("read"), [(1, 110)]);
    }
}
