//! Metrics of a stage through which all WAL of a timeline passes in order, so that its time per byte limits throughput.

use std::{
    sync::atomic::AtomicU64,
    time::{Duration, Instant},
};

use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

type Labels = [(&'static str, &'static str); 1];

/// The stages of a process.
#[derive(Debug, Clone, Default)]
pub struct SerialStages {
    cpu_seconds: Family<Labels, Counter<f64, AtomicU64>>,
    seconds: Family<Labels, Counter<f64, AtomicU64>>,
    wal_bytes: Family<Labels, Counter>,
}

impl SerialStages {
    /// Registers the metrics, whose label `stage` has the name of each stage.
    pub fn register(&self, registry: &mut Registry) {
        let Self { cpu_seconds, seconds, wal_bytes } = self.clone();
        registry.register("stage_cpu_seconds", "CPU time of a stage that processes WAL in order", cpu_seconds);
        registry.register("stage_seconds", "Elapsed time in which a stage was working", seconds);
        registry.register("stage_wal_bytes", "WAL that has passed through a stage", wal_bytes);
    }

    /// The counters of a stage, which are exported from now on.
    pub fn stage(&self, name: &'static str) -> SerialStage {
        let labels = [("stage", name)];
        let cpu_seconds = self.cpu_seconds.get_or_create(&labels).clone();
        let seconds = self.seconds.get_or_create(&labels).clone();
        let wal_bytes = self.wal_bytes.get_or_create(&labels).clone();
        SerialStage { cpu_seconds, seconds, wal_bytes }
    }
}

/// The counters of one stage.
#[derive(Debug, Clone, Default)]
pub struct SerialStage {
    /// CPU time that cannot be parallelized.
    pub cpu_seconds: Counter<f64, AtomicU64>,
    /// Elapsed time, including waits for the disk and the object store.
    pub seconds: Counter<f64, AtomicU64>,
    /// WAL that has passed through the stage.
    pub wal_bytes: Counter,
}

impl SerialStage {
    /// Counts work that runs on this thread.
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let (cpu, began) = (thread_cpu_time(), Instant::now());
        let result = work();
        self.add_time(thread_cpu_time().saturating_sub(cpu), began.elapsed());
        result
    }

    /// Counts time that the caller has measured.
    pub fn add_time(&self, cpu: Duration, elapsed: Duration) {
        self.cpu_seconds.inc_by(cpu.as_secs_f64());
        self.seconds.inc_by(elapsed.as_secs_f64());
    }

    /// Counts WAL that has passed through the stage.
    pub fn add_wal(&self, bytes: u64) {
        self.wal_bytes.inc_by(bytes);
    }
}

/// The CPU time that this thread has used.
pub fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, which stays zero if it fails.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
