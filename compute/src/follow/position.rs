//! How far a replica is, for its own parts, its status and its metrics.

use std::{fmt, sync::Arc, time::Instant};

use ogel_api::host::Lag;
use ogel_ids::Lsn;
use ogel_service::metrics::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};
use parking_lot::Mutex;

use super::backlog::Backlog;

/// Shared by all lives; each begins it anew.
#[derive(Debug, Clone, Default)]
pub struct Position(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    backlog: Backlog,
    held_by: Option<String>,
    trouble: Option<String>,
}

impl Position {
    /// A life begins.
    pub(super) fn reset(&self) {
        *self.0.lock() = Inner::default();
    }

    pub(super) fn note_committed(&self, end: Lsn) {
        self.0.lock().backlog.note_committed(end, Instant::now());
    }

    pub(super) fn note_replayed(&self, end: Lsn) {
        self.0.lock().backlog.note_replayed(end);
    }

    pub(super) fn set_held_by(&self, query: Option<String>) {
        self.0.lock().held_by = query;
    }

    pub(super) fn set_trouble(&self, trouble: Option<String>) {
        self.0.lock().trouble = trouble;
    }

    /// The highest position that any safekeeper has called committed.
    pub fn committed(&self) -> Lsn {
        self.0.lock().backlog.committed()
    }

    /// End of the last record that is replayed.
    pub fn replayed(&self) -> Lsn {
        self.0.lock().backlog.replayed()
    }

    /// Why it cannot know whether it is behind.
    pub fn trouble(&self) -> Option<String> {
        self.0.lock().trouble.clone()
    }

    /// How far it is behind now.
    pub fn lag(&self) -> Lag {
        let inner = self.0.lock();
        let (bytes, age) = (inner.backlog.bytes(), inner.backlog.age(Instant::now()));
        Lag { bytes, seconds: age.as_millis() as f64 / 1e3, held_by: inner.held_by.clone().filter(|_| bytes > 0) }
    }
}

impl Collector for Position {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (lag, replayed) = (self.lag(), self.replayed());
        let mut gauge = |name, help, value: f64| {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
        };
        gauge("ogel_compute_replay_lsn_bytes", "End of the WAL that this replica has replayed", replayed.0 as f64)?;
        gauge("ogel_compute_replica_lag_bytes", "WAL that is committed and not replayed", lag.bytes as f64)?;
        gauge("ogel_compute_replica_lag_seconds", "Age of the oldest WAL that is not replayed", lag.seconds)
    }
}
