//! Spreads a compaction job over time while it competes with page reads for the CPU.
//!
//! A lower thread priority would not do: it has no effect across containers, and an unprivileged process cannot raise
//! it again when the job becomes urgent.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use ogel_service::metrics::metrics::counter::Counter;
use parking_lot::Mutex;

/// A job runs this long between pauses.
const SLICE: Duration = Duration::from_millis(10);
/// A throttled job keeps at least an eighth of a CPU.
const MAX_PAUSE_PER_RUN: u32 = 7;
const PAUSE_PER_WAIT: u32 = 16;

/// Cumulative counters of one thread and of the server.
#[derive(Clone, Copy, Default)]
struct Sample {
    ran: Duration,
    /// The time that the thread was runnable, but had no CPU.
    waited: Duration,
    pages_served: u64,
}

/// The pause after the slice between two samples. Pure.
fn pause(before: Sample, after: Sample, is_urgent: bool) -> Duration {
    if is_urgent || after.pages_served == before.pages_served {
        return Duration::ZERO;
    }
    // A slice is longer if the job has had no opportunity to pause. The limit keeps cancellation prompt.
    let ran = after.ran.saturating_sub(before.ran).min(2 * SLICE);
    (after.waited.saturating_sub(before.waited) * PAUSE_PER_WAIT).min(ran * MAX_PAUSE_PER_RUN)
}

/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Throttle {
    is_urgent: Arc<AtomicBool>,
}

impl Throttle {
    /// No job pauses while this is set.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Returns the function that the job on this thread must call often. Without scheduler statistics it never pauses.
    pub fn for_job(&self, pages_served: &Counter) -> impl Fn() + Sync {
        let slice = Mutex::new((Instant::now(), sample(pages_served)));
        move || {
            let (began, before) = &mut *slice.lock();
            if began.elapsed() < SLICE {
                return;
            }
            if let Some((before, after)) = before.zip(sample(pages_served)) {
                std::thread::sleep(pause(before, after, self.is_urgent.load(Ordering::Relaxed)));
            }
            (*began, *before) = (Instant::now(), sample(pages_served));
        }
    }
}

fn sample(pages_served: &Counter) -> Option<Sample> {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let mut times = statistics.split(' ').map(|field| field.parse().ok().map(Duration::from_nanos));
    Some(Sample { ran: times.next()??, waited: times.next()??, pages_served: pages_served.get() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause_ms(ran_ms: u64, waited_ms: u64, pages_served: u64, is_urgent: bool) -> u128 {
        let (ran, waited) = (Duration::from_millis(ran_ms), Duration::from_millis(waited_ms));
        pause(Sample::default(), Sample { ran, waited, pages_served }, is_urgent).as_millis()
    }

    #[test]
    fn a_job_pauses_only_if_it_competes_with_reads_and_can_wait() {
        assert_eq!(pause_ms(5, 5, 1, false), 35);
        assert_eq!(pause_ms(9, 1, 1, false), 16);
        assert_eq!(pause_ms(10, 0, 1, false), 0, "a CPU was free");
        assert_eq!(pause_ms(5, 5, 0, false), 0, "nobody reads");
        assert_eq!(pause_ms(5, 5, 1, true), 0, "ingest would soon wait");
        assert_eq!(pause_ms(9000, 9000, 1, false), 140);
    }
}
