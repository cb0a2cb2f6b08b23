//! What the archive counts.

use std::sync::atomic::{AtomicI64, AtomicU64};

use ogel_service::metrics::{
    metrics::{
        counter::Counter,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use ogel_service::serial_stage::{SerialStage, SerialStages};

/// Names begin with `safekeeper_archive_`.
#[derive(Debug)]
pub struct ArchiveMetrics {
    /// WAL uploaded by this node, as PostgreSQL wrote it.
    pub uploaded_bytes: Counter<u64, AtomicU64>,
    /// What the objects with that WAL take.
    pub stored_bytes: Counter<u64, AtomicU64>,
    /// WAL read because it is not here any more.
    pub fetched_bytes: Counter<u64, AtomicU64>,
    /// Finished segments that are not in the object store, over all timelines that are open.
    pub waiting_segments: Gauge<i64, AtomicI64>,
    /// From the end of a segment to its being in the object store, for those that this node uploads.
    pub lag_seconds: Histogram,
    /// Attempts that failed.
    pub failures: Counter<u64, AtomicU64>,
    /// Objects that differ from committed WAL, and damaged WAL that was not uploaded.
    pub differences: Counter<u64, AtomicU64>,
    /// Segments removed here.
    pub removed_segments: Counter<u64, AtomicU64>,
    /// Timelines for which something is being done, or is planned for later.
    pub busy_timelines: Gauge<i64, AtomicI64>,
    /// Idle timelines whose WAL was dropped.
    pub dropped_tails: Counter<u64, AtomicU64>,
    /// Dropped tails that were brought back.
    pub restored_tails: Counter<u64, AtomicU64>,
    /// Verifies the records of each segment before its upload. All other work on segments runs in parallel.
    pub stage: SerialStage,
}

impl ArchiveMetrics {
    /// Makes and registers them.
    pub fn register(registry: &mut Registry, stages: &SerialStages) -> Self {
        let registry = registry.sub_registry_with_prefix("safekeeper_archive");
        let m = Self {
            uploaded_bytes: Counter::default(),
            stored_bytes: Counter::default(),
            fetched_bytes: Counter::default(),
            waiting_segments: Gauge::default(),
            // 10 ms to 87 min
            lag_seconds: Histogram::new(exponential_buckets(0.01, 2.0, 20)),
            failures: Counter::default(),
            differences: Counter::default(),
            removed_segments: Counter::default(),
            busy_timelines: Gauge::default(),
            dropped_tails: Counter::default(),
            restored_tails: Counter::default(),
            stage: stages.stage("archive"),
        };
        registry.register_with_unit("uploaded", "WAL uploaded by this node", Unit::Bytes, m.uploaded_bytes.clone());
        let stored = "Compressed size of the WAL uploaded by this node";
        registry.register_with_unit("stored", stored, Unit::Bytes, m.stored_bytes.clone());
        registry.register_with_unit(
            "fetched",
            "WAL downloaded from the archive for readers",
            Unit::Bytes,
            m.fetched_bytes.clone(),
        );
        registry.register("waiting_segments", "Finished segments not yet archived", m.waiting_segments.clone());
        let lag = "Time from completing a segment until this node has archived it";
        registry.register_with_unit("lag", lag, Unit::Seconds, m.lag_seconds.clone());
        registry.register("failures", "Failed archiving attempts", m.failures.clone());
        registry.register(
            "differences",
            "Objects that differ from committed WAL, or corrupt WAL not uploaded",
            m.differences.clone(),
        );
        registry.register(
            "removed_segments",
            "Archived segments removed from the local disk",
            m.removed_segments.clone(),
        );
        registry.register(
            "busy_timelines",
            "Timelines with WAL archiving in progress or scheduled",
            m.busy_timelines.clone(),
        );
        registry.register("dropped_tails", "Idle timelines whose local WAL was evicted", m.dropped_tails.clone());
        registry.register(
            "restored_tails",
            "Partial WAL segments restored to the local disk after eviction",
            m.restored_tails.clone(),
        );
        m
    }
}
