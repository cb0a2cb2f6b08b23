//! Measures the time that more CPUs cannot shorten in each stage that a timeline's WAL passes through.
//!
//! A stage that needs `t` such milliseconds per MB of WAL limits the timeline to `1000 / t` MB/s on any machine.

use std::{
    future::poll_fn,
    pin::pin,
    sync::atomic::AtomicU64,
    time::{Duration, Instant},
};

use ogel_service::metrics::{
    metrics::{counter::Counter, family::Family},
    registry::{Registry, Unit},
};
use parking_lot::Mutex;

type Seconds = Counter<f64, AtomicU64>;
type ByStage<M> = Family<[(&'static str, &'static str); 1], M>;

/// The counters of one stage.
#[derive(Debug, Clone, Default)]
pub struct Stage {
    pub seconds: Seconds,
    pub cpu_seconds: Seconds,
    pub wal_bytes: Counter,
}

#[derive(Debug, Clone, Default)]
pub struct Stages {
    pub ingest: Stage,
    pub flush: Stage,
    pub root_push: Stage,
}

impl Stages {
    pub fn register(registry: &mut Registry) -> Self {
        let (seconds, cpu_seconds, wal_bytes): (ByStage<Seconds>, ByStage<Seconds>, ByStage<Counter>) =
            Default::default();
        let help = "Time that cannot be parallelized, including waits for the disk and the object store, by stage";
        registry.register_with_unit("stage", help, Unit::Seconds, seconds.clone());
        let help = "CPU time that cannot be parallelized, by stage";
        registry.register_with_unit("stage_cpu", help, Unit::Seconds, cpu_seconds.clone());
        registry.register_with_unit("stage_wal", "WAL that has passed each stage", Unit::Bytes, wal_bytes.clone());
        let stage = |name| Stage {
            seconds: seconds.get_or_create_owned(&[("stage", name)]),
            cpu_seconds: cpu_seconds.get_or_create_owned(&[("stage", name)]),
            wal_bytes: wal_bytes.get_or_create_owned(&[("stage", name)]),
        };
        Self { ingest: stage("ingest"), flush: stage("flush"), root_push: stage("root_push") }
    }
}

impl Stage {
    /// Counts a job that has ended. Call it on the thread that started `timer`.
    pub fn record(&self, timer: SerialTimer, wal_bytes: u64) {
        self.add(timer.total());
        self.wal_bytes.inc_by(wal_bytes);
    }

    /// Counts the time during which `task` occupies a thread, whichever thread that is.
    pub async fn measure<T>(&self, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        poll_fn(|context| {
            let (poll, time) = timed(|| task.as_mut().poll(context));
            self.add(time);
            poll
        })
        .await
    }

    fn add(&self, time: Time) {
        self.seconds.inc_by(time.wall.as_secs_f64());
        self.cpu_seconds.inc_by(time.cpu.as_secs_f64());
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Time {
    wall: Duration,
    cpu: Duration,
}

impl Time {
    fn plus(self, other: Self) -> Self {
        Self { wall: self.wall + other.wall, cpu: self.cpu + other.cpu }
    }

    fn minus(self, other: Self) -> Self {
        Self { wall: self.wall.saturating_sub(other.wall), cpu: self.cpu.saturating_sub(other.cpu) }
    }
}

/// Valid only on the thread that started it.
struct Stopwatch(Instant, Duration);

impl Stopwatch {
    fn start() -> Self {
        Self(Instant::now(), thread_cpu_time())
    }

    fn elapsed(&self) -> Time {
        Time { cpu: thread_cpu_time().saturating_sub(self.1), wall: self.0.elapsed() }
    }
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Time) {
    let stopwatch = Stopwatch::start();
    (work(), stopwatch.elapsed())
}

fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call. After a failure the time stays zero.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Calculates how long a job would take with an unlimited number of threads.
pub struct SerialTimer {
    job: Stopwatch,
    sections: Mutex<Sections>,
}

#[derive(Default)]
struct Sections {
    parallel: Time,
    serial: Time,
    longest_part: Time,
}

impl SerialTimer {
    pub fn start() -> Self {
        Self { job: Stopwatch::start(), sections: Mutex::default() }
    }

    /// Excludes a section that the job's thread shares with other threads.
    pub fn parallel<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, time) = timed(work);
        let parallel = &mut self.sections.lock().parallel;
        *parallel = parallel.plus(time);
        result
    }

    /// Within a parallel section, includes work that only one thread at a time can do.
    pub fn serial<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, time) = timed(work);
        let serial = &mut self.sections.lock().serial;
        *serial = serial.plus(time);
        result
    }

    /// Within a parallel section, runs an indivisible part. The longest one is included.
    pub fn part<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, time) = timed(work);
        let longest = &mut self.sections.lock().longest_part;
        *longest = Time { wall: longest.wall.max(time.wall), cpu: longest.cpu.max(time.cpu) };
        result
    }

    fn total(self) -> Time {
        let Sections { parallel, serial, longest_part } = self.sections.into_inner();
        self.job.elapsed().minus(parallel).plus(serial).plus(longest_part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compute_for(ms: u64) {
        let stopwatch = Stopwatch::start();
        while stopwatch.elapsed().cpu < Duration::from_millis(ms) {}
    }

    #[test]
    fn a_job_counts_its_serial_work_and_its_longest_part() {
        let (stage, timer) = (Stage::default(), SerialTimer::start());
        compute_for(10);
        timer.parallel(|| {
            std::thread::scope(|scope| {
                scope.spawn(|| timer.serial(|| compute_for(20)));
                timer.part(|| compute_for(40));
                timer.part(|| compute_for(30));
            });
        });
        stage.record(timer, 7);
        let cpu_s = stage.cpu_seconds.get();
        assert!((0.070..0.095).contains(&cpu_s) && stage.seconds.get() >= 0.070, "{stage:?}");
    }
}
