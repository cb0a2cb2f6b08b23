//! The background work of the audit log: it stores the counts of unauthenticated requests, and deletes old entries.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{
    Store,
    audit::{self, Entry, MAX_UNAUTHENTICATED},
    problem::Problem,
};
use jiff::Timestamp;
use ogel_service::observed_time::ObservedClock;
use parking_lot::Mutex;

use crate::{config::Config, jobs::runner::BackgroundJob};

pub struct AuditLog {
    store: Store,
    clock: Arc<ObservedClock>,
    retention: Duration,
    /// Counted in memory, so that a client without a key cannot cause a disk write with each request.
    unauthenticated: Mutex<Vec<Entry>>,
    /// Outcomes that could not be stored at the first attempt.
    unfinished: Mutex<Vec<Entry>>,
}

impl AuditLog {
    pub fn new(config: &Config, store: &Store, clock: &Arc<ObservedClock>) -> Self {
        let retention = Duration::from_secs(config.audit_retention_s.into());
        Self {
            store: store.clone(),
            clock: clock.clone(),
            retention,
            unauthenticated: Mutex::default(),
            unfinished: Mutex::default(),
        }
    }

    pub fn count_unauthenticated(&self, mut new: Entry) {
        let is_equal =
            |a: &Entry, b: &Entry| (a.key_id, &a.address, &a.via, a.status) == (b.key_id, &b.address, &b.via, b.status);
        let mut all = self.unauthenticated.lock();
        if all.len() >= MAX_UNAUTHENTICATED as usize && !all.iter().any(|known| is_equal(known, &new)) {
            (new.address, new.via) = (None, None);
        }
        match all.iter_mut().find(|known| is_equal(known, &new)) {
            Some(known) => (known.count, known.last_at) = (known.count + new.count, known.last_at.max(new.last_at)),
            None => all.push(new),
        }
    }

    /// Stores the outcome of a change. The change is already made, so a failure is left to the job.
    pub async fn finish(&self, entry: Entry) {
        let stored = entry.clone();
        if self.store.with_late_copy(move |tx| stored.finish(tx)).await.is_err() {
            self.unfinished.lock().push(entry);
        }
    }

    /// Stores what is only in memory.
    pub async fn flush(&self) -> Result<(), Problem> {
        let taken = [&self.unauthenticated, &self.unfinished].map(|entries| std::mem::take(&mut *entries.lock()));
        if taken.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let [counted, finished] = taken.clone();
        let stored = self.store.with_deferred_copy(move |tx| {
            counted.into_iter().try_for_each(|entry| entry.aggregate(tx))?;
            finished.into_iter().try_for_each(|entry| entry.finish(tx))
        });
        stored.await.inspect_err(|_| {
            let [counted, finished] = taken;
            counted.into_iter().for_each(|entry| self.count_unauthenticated(entry));
            self.unfinished.lock().extend(finished);
        })
    }
}

impl BackgroundJob for Arc<AuditLog> {
    const NAME: &'static str = "audit_log";
    const FAILURE: &'static str = "could not update the audit log";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        self.flush().await?;
        let before = self.clock.read().await.now_for(self.retention) - self.retention;
        let before = Timestamp::try_from(before).map_err(Problem::internal)?;
        self.store.with_deferred_copy(move |tx| audit::prune(tx, before)).await
    }
}
