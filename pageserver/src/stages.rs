//! Measures the time that more CPUs cannot shorten in each stage that a timeline's WAL passes through.
//!
//! A stage that needs `t` such milliseconds per MB of WAL limits the timeline to `1000 / t` MB/s on any machine.

use std::{
    future::poll_fn,
    pin::pin,
    time::{Duration, Instant},
};

use ogel_service::{
    metrics::registry::Registry,
    serial_stage::{SerialStage, SerialStages, thread_cpu_time},
};
use parking_lot::Mutex;

#[derive(Debug, Clone, Default)]
pub struct Stages {
    pub ingest: SerialStage,
    pub flush: SerialStage,
    pub root_push: SerialStage,
}

impl Stages {
    pub fn register(registry: &mut Registry) -> Self {
        let stages = SerialStages::default();
        stages.register(registry);
        let stage = |name| stages.stage(name);
        Self { ingest: stage("ingest"), flush: stage("flush"), root_push: stage("root_push") }
    }
}

/// Counts the time during which `task` occupies a thread, whichever thread that is.
pub async fn measure_task<T>(stage: &SerialStage, task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    poll_fn(|context| stage.measure(|| task.as_mut().poll(context))).await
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

    /// Counts the job, which has ended. Call it on the thread that started the timer.
    pub fn record(self, stage: &SerialStage, wal_bytes: u64) {
        let Sections { parallel, serial, longest_part } = self.sections.into_inner();
        let time = self.job.elapsed().minus(parallel).plus(serial).plus(longest_part);
        stage.add_time(time.cpu, time.wall);
        stage.add_wal(wal_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time that it took, which is longer if a virtual machine was paused.
    fn compute_for(ms: u64) -> Duration {
        let stopwatch = Stopwatch::start();
        while stopwatch.elapsed().cpu < Duration::from_millis(ms) {}
        stopwatch.elapsed().cpu
    }

    #[test]
    fn a_job_counts_its_serial_work_and_its_longest_part() {
        let (stage, timer) = (SerialStage::default(), SerialTimer::start());
        let before = compute_for(10);
        let during = timer.parallel(|| {
            std::thread::scope(|scope| {
                let serial = scope.spawn(|| timer.serial(|| compute_for(20)));
                timer.part(|| compute_for(40)).max(timer.part(|| compute_for(30))) + serial.join().unwrap()
            })
        });
        timer.record(&stage, 7);
        let excess_s = stage.cpu_seconds.get() - (before + during).as_secs_f64();
        assert!((0.0..0.025).contains(&excess_s) && stage.seconds.get() >= 0.070, "{stage:?}");
    }
}
