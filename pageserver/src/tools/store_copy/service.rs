//! The copier as a service: a copy every so often, and a port that tells how old the newest one is.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use axum::Json;
use ogel_service::{
    Shutdown,
    http::{
        Readiness, base_routes,
        described::{Routes, get},
        serve,
    },
    listen,
    metrics::{metrics::gauge::Gauge, registry::Registry},
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{CopyArgs, copier::Copier, safekeepers::OverHttp};
use crate::keyspace::Timestamp;

/// The first pause after a copy that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A copy is stale when it is so many intervals old.
const STALE_INTERVALS: u64 = 3;
/// Problems of a copy that are told one by one.
const PROBLEMS_TOLD: usize = 3;

/// `GET /v1/status`
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub struct Status {
    /// Address of the second store.
    pub store: String,
    /// Seconds from one copy to the next.
    pub every_s: u64,
    /// When the newest finished copy was begun (RFC 3339).
    pub newest_copy_at: Option<String>,
    /// Seconds since then.
    pub age_s: Option<u64>,
    /// Whether the store has refused a deletion; null while that is not known.
    pub is_locked: Option<bool>,
    /// Why the last copy, or the trial of the lock, has failed.
    pub failure: Option<String>,
    /// What the newest copy lacks.
    pub lacks: Vec<String>,
    /// What somebody must see to, a sentence each; none when all is well.
    pub troubles: Vec<String>,
}

impl Status {
    /// With age and troubles as of `now`.
    pub fn judged(mut self, now: Timestamp) -> Status {
        let newest = self.newest_copy_at.as_ref().and_then(|text| text.parse::<Timestamp>().ok());
        self.age_s = newest.map(|newest| u64::try_from((now.0 - newest.0) / 1_000_000).unwrap_or(0));
        let store = &self.store;
        let why =
            self.failure.as_ref().map_or("one is under way".into(), |failure| format!("the last try said: {failure}"));
        match self.age_s {
            None => self.troubles.push(format!("no whole copy is known in the second store {store}; {why}")),
            Some(age_s) if age_s > STALE_INTERVALS * self.every_s => self.troubles.push(format!(
                "the newest whole copy in the second store {store} is {age_s} s old, and one is due every {} s; {why}",
                self.every_s
            )),
            Some(_) => {}
        }
        match self.is_locked {
            Some(false) => self.troubles.push(super::unlocked(store)),
            None if self.troubles.is_empty() => {
                self.troubles.push(format!("whether the second store {store} is locked is not known; {why}"));
            }
            _ => {}
        }
        let lacks = self.lacks.iter().take(PROBLEMS_TOLD);
        self.troubles.extend(lacks.map(|lack| format!("in the newest copy in the second store, {lack}")));
        self
    }

    fn note(&mut self, copier: &Copier<OverHttp>) {
        self.newest_copy_at = copier.newest.as_ref().map(|copy| copy.began_at.clone());
        self.lacks = copier.newest.as_ref().map(|copy| copy.problems.clone()).unwrap_or_default();
        let is_locked = copier.lock.clone().and_then(Result::ok);
        if is_locked == Some(false) && self.is_locked != is_locked {
            tracing::error!("{}", super::unlocked(&self.store));
        }
        self.is_locked = is_locked;
    }
}

/// Runs until it is told to stop. Settings that are wrong end nothing: the status says so, where somebody looks.
pub async fn run(args: &CopyArgs, (listen_http, every_s): (&str, u64)) -> anyhow::Result<()> {
    let shutdown = Shutdown::on_signals().context("signals cannot be handled")?;
    let listener = listen::bind(listen_http).await?;
    let store = args.second.second_remote.clone().unwrap_or_default();
    let status = Arc::new(Mutex::new(Status { store, every_s, ..Status::default() }));
    let (mut registry, age, troubles) = (Registry::default(), Gauge::<i64>::default(), Gauge::<i64>::default());
    registry.register("copier_newest_copy_age_seconds", "Age of the newest whole copy; -1 without one", age.clone());
    registry.register("copier_troubles", "What somebody must see to: stale, not locked, not whole", troubles.clone());
    let (readiness, told) = (Readiness::starting(), status.clone());
    readiness.set_ready();
    let tell = move || {
        let status = told.lock().clone().judged(Timestamp::now());
        async move { Json(status) }
    };
    let own = Routes::default().at("/v1/status", get("How old the newest copy is, and what is wrong.", tell));
    let router = base_routes(readiness, Arc::new(registry)).merge(own).into_router("OgelBase copier");
    let measure = async {
        loop {
            let now = status.lock().clone().judged(Timestamp::now());
            age.set(now.age_s.map_or(-1, u64::cast_signed));
            troubles.set(now.troubles.len() as i64);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        served = serve(listener, router, shutdown.clone()) => served?,
        () = copy_for_ever(args, Duration::from_secs(every_s), &status) => {}
        () = measure => {}
    }
    shutdown.result()
}

async fn copy_for_ever(args: &CopyArgs, every: Duration, status: &Mutex<Status>) {
    let mut copier = loop {
        match args.copier() {
            Ok(copier) => break copier,
            Err(error) => {
                tracing::error!("nothing is copied: {error:#}");
                status.lock().failure = Some(format!("{error:#}"));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    };
    let mut pause = RETRY_PAUSE;
    loop {
        let began = Instant::now();
        let made = async {
            copier.prepare().await?;
            status.lock().note(&copier);
            copier.finish(false).await
        };
        let made = made.await;
        match &made {
            Ok(made) => {
                made.problems.iter().for_each(|problem| tracing::warn!(problem, "the copy lacks something"));
                tracing::info!(made.timelines, made.new.objects, made.new.bytes, "a copy is finished");
            }
            Err(error) => tracing::error!("a copy has failed: {error:#}"),
        }
        // What is wrong may pass in a moment. If it does not, listings must not become a bill.
        let is_whole = made.as_ref().is_ok_and(|made| made.problems.is_empty());
        let next = began + if is_whole { every } else { every.min(pause) };
        pause = if is_whole { RETRY_PAUSE } else { every.min(2 * pause) };
        status.lock().note(&copier);
        let unknown_lock = copier.lock.clone().and_then(Result::err);
        status.lock().failure = made.err().map(|error| format!("{error:#}")).or(unknown_lock);
        tokio::time::sleep_until(next).await;
    }
}
