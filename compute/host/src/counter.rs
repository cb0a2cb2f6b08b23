//! What a compute has used in one life, for the bill.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ogel_api::host::Used;
use ogel_process::used;
use parking_lot::Mutex;

const KIB_PER_MIB: u128 = 1024;

/// Running totals of a compute, whose process may be another one after a crash.
pub struct Counter(Mutex<State>);

struct State {
    life: u64,
    awake: Duration,
    memory_kib_ms: u128,
    /// Processor time of earlier processes, and of the present one.
    cpu_ms: (u64, u64),
    seen: Option<(i32, Instant)>,
}

impl Counter {
    /// Of a compute that starts now. Who has no number for this life goes by the clock, which may be behind that of another host.
    pub fn new(life: Option<u64>) -> Self {
        let clock = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        let life = life.unwrap_or_else(clock);
        Self(Mutex::new(State { life, awake: Duration::ZERO, memory_kib_ms: 0, cpu_ms: (0, 0), seen: None }))
    }

    /// What it has used so far.
    pub fn read(&self) -> Used {
        let State { life, awake, memory_kib_ms, cpu_ms, .. } = &*self.0.lock();
        Used {
            life: *life,
            awake_s: awake.as_secs(),
            cpu_ms: cpu_ms.0 + cpu_ms.1,
            memory_mib_s: (memory_kib_ms / KIB_PER_MIB / 1000) as u64,
        }
    }

    /// Clients can connect from now on, and it counts. One that has run before goes on.
    pub fn begin(&self, pid: i32, now: Instant) {
        if self.0.lock().seen.is_none_or(|(before, _)| before != pid) {
            self.add(pid, used::Used::default(), now);
        }
    }

    /// What this process has used until now. Answers how many processors it has kept busy since the last look.
    pub fn add(&self, pid: i32, used: used::Used, now: Instant) -> f64 {
        let state = &mut *self.0.lock();
        let (before_ms, mut elapsed) = (state.cpu_ms.1, Duration::ZERO);
        match state.seen {
            Some((before, at)) if before == pid => {
                elapsed = now.duration_since(at);
                state.awake += elapsed;
                state.memory_kib_ms += u128::from(used.memory_kib) * elapsed.as_millis();
            }
            _ => state.cpu_ms = (state.cpu_ms.0 + state.cpu_ms.1, 0),
        }
        // An ended process may not have been added to its parent yet.
        state.cpu_ms.1 = state.cpu_ms.1.max(used.cpu_ms);
        state.seen = Some((pid, now));
        if elapsed.is_zero() { 0.0 } else { (state.cpu_ms.1 - before_ms) as f64 / 1000.0 / elapsed.as_secs_f64() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_after_a_crash_counts_on() {
        let (counter, began) = (Counter::new(None), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let used = |cpu_ms| used::Used { cpu_ms, memory_kib: 2048 };
        counter.add(1, used(100), at(0));
        assert_eq!(counter.add(1, used(300), at(10)), 0.02, "200 ms of 10 s");
        counter.add(2, used(50), at(20));
        counter.add(2, used(70), at(25));
        let Used { awake_s, cpu_ms, memory_mib_s, .. } = counter.read();
        assert_eq!((awake_s, cpu_ms, memory_mib_s), (15, 370, 30));
    }

    #[test]
    fn a_short_life_counts_as_well() {
        let (counter, began) = (Counter::new(Some(7)), Instant::now());
        counter.begin(1, began);
        counter.add(1, used::Used { cpu_ms: 40, memory_kib: 1024 }, began + Duration::from_secs(4));
        counter.begin(1, began + Duration::from_secs(9));
        let expected = Used { life: 7, awake_s: 4, cpu_ms: 40, memory_mib_s: 4 };
        assert_eq!(counter.read(), expected);
    }
}
