//! Decides whether the CPU priorities of computes are needed.
//!
//! A compute with a low priority is preempted for each message that the proxy, a safekeeper or a local client handles.
//! That costs short transactions a sixth of their throughput. So priorities apply only while they protect someone:
//! another compute is in use, or every process on the machine waits long for a CPU.

use std::time::{Duration, Instant};

/// Priorities remain for this long, so that they do not change with each pause of a workload.
const HOLD: Duration = Duration::from_secs(10);
/// With at most this many runnable threads per CPU, a thread that wakes up runs soon.
const SHORT_QUEUE: f64 = 2.0;
/// A longer queue is harmless if all its threads together run for at most this long.
const MAX_WAIT_S: f64 = 0.001;

/// The machine's scheduler at one moment.
#[derive(Clone, Copy)]
pub struct Scheduler {
    cpus: f64,
    runnable: f64,
    context_switches: f64,
}

impl Scheduler {
    /// Parses `/proc/stat`.
    pub fn parse(stat: &str) -> Option<Self> {
        let value = |name| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
        let cpus = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count() as f64;
        // The reader is running too.
        Some(Self { cpus, runnable: value("procs_running ")? - 1.0, context_switches: value("ctxt ")? })
    }

    fn is_overloaded(self, earlier: Self, elapsed: Duration) -> bool {
        let switches = self.context_switches - earlier.context_switches;
        self.runnable > SHORT_QUEUE * self.cpus && self.runnable * elapsed.as_secs_f64() > MAX_WAIT_S * switches
    }
}

#[derive(Clone, Copy, Default)]
pub struct Contention {
    previous: Option<(Scheduler, Instant)>,
    last_seen: Option<Instant>,
}

impl Contention {
    /// Records a sample, and returns whether priorities apply. They do if the scheduler's state is unknown.
    pub fn observe(&mut self, computes_in_use: usize, scheduler: Option<Scheduler>, now: Instant) -> bool {
        let previous = std::mem::replace(&mut self.previous, scheduler.zip(Some(now)));
        let is_overloaded = scheduler
            .is_none_or(|current| previous.is_some_and(|(earlier, at)| current.is_overloaded(earlier, now - at)));
        if computes_in_use > 1 || is_overloaded {
            self.last_seen = Some(now);
        }
        self.last_seen.is_some_and(|seen| now - seen < HOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_apply_for_a_neighbor_or_for_long_waits() {
        for (case, computes, runnable, switches, applies) in [
            ("short transactions", 1, 12, 40_000, false),
            ("one parallel query", 1, 4, 600, false),
            ("many long queries", 1, 12, 600, true),
            ("hundreds of clients", 1, 200, 40_000, true),
            ("a neighbor", 2, 1, 40_000, true),
        ] {
            let (mut contention, start) = (Contention::default(), Instant::now());
            let samples = [(0, 1, 1, 0), (1, computes, runnable, switches), (10, 1, 1, switches), (11, 1, 1, switches)];
            let results = samples.map(|(second, computes, runnable, switches)| {
                let stat = format!("cpu  2\ncpu0 1\ncpu1 1\nctxt {switches}\nprocs_running {runnable}\n");
                contention.observe(computes, Scheduler::parse(&stat), start + Duration::from_secs(second))
            });
            assert_eq!(results, [false, applies, applies, false], "{case}");
        }
    }
}
