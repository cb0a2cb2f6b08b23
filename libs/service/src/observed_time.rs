//! Time for deadlines that destroy data. A system clock that jumps forward must not make them pass.
//!
//! While a service runs, it compares the system clock with the monotonic clock. Time on which both agree is *observed*.
//! Any other difference is either downtime or a wrong clock, and no process can tell which. So it counts only
//! gradually, at [`CATCH_UP_FACTOR`] times the running time that follows.
//!
//! Each deadline is judged from the time at which it was set. Earlier downtime therefore does not delay it.

use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A clock that is wrong for a minute costs ten minutes, and a week of downtime is made up within a day.
pub const CATCH_UP_FACTOR: u32 = 10;
/// A smaller difference between the two clocks is not a jump.
const TOLERANCE_MS: i64 = 2_000;
const MAX_PERIODS: usize = 256;
/// A crash loses at most this much running time.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const VERSION: u32 = 1;

/// Advances a time from `before` toward `wanted`, as far as `running` permits. All are in the same unit. The result is
/// never before `before`.
pub fn catch_up(before: i64, wanted: i64, running: i64) -> i64 {
    wanted.min(before.saturating_add(running.saturating_mul(CATCH_UP_FACTOR.into()))).max(before)
}

fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, milliseconds)
}

/// Running time without a jump, in milliseconds since 1970 by the system clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    start_ms: i64,
    end_ms: i64,
}

impl Period {
    fn length_ms(self) -> i64 {
        self.end_ms.saturating_sub(self.start_ms)
    }
}

/// What has been observed up to a reading of the clock. Pure.
#[derive(Debug, Clone, Default)]
pub struct ObservedTime {
    /// In the order in which they were observed. The last one ends now.
    periods: Vec<Period>,
}

impl ObservedTime {
    /// As if all time up to `now` had been observed.
    pub fn trusting(now: SystemTime) -> Self {
        Self { periods: vec![Period { start_ms: 0, end_ms: unix_ms(now) }] }
    }

    /// Adds a reading of the system clock, which was taken `running` after the previous one.
    pub fn record(&mut self, now: SystemTime, running: Duration) {
        let now_ms = unix_ms(now);
        if let Some(last) = self.periods.last_mut() {
            last.end_ms = last.end_ms.saturating_add(milliseconds(running));
            if last.end_ms.abs_diff(now_ms) <= TOLERANCE_MS.unsigned_abs() && last.start_ms <= now_ms {
                last.end_ms = now_ms;
                return;
            }
        }
        self.periods.push(Period { start_ms: now_ms, end_ms: now_ms });
        if self.periods.len() > MAX_PERIODS {
            // Its running time still counts, or a deadline that spans many short runs would never pass.
            let oldest = self.periods.remove(0);
            self.periods[0].start_ms = self.periods[0].start_ms.saturating_sub(oldest.length_ms());
        }
    }

    fn now_ms(&self) -> i64 {
        self.periods.last().map_or(0, |last| last.end_ms)
    }

    /// The current time for a deadline that was set at `start_ms`.
    fn since(&self, start_ms: i64) -> i64 {
        // After a backward jump, a time occurs twice. Its later occurrence gives the later deadline.
        let within = self.periods.iter().rposition(|period| (period.start_ms..=period.end_ms).contains(&start_ms));
        let before = within.or_else(|| self.periods.iter().rposition(|period| period.start_ms <= start_ms));
        let first = within.map_or(start_ms, |index| self.periods[index].end_ms);
        let later = self.periods[before.map_or(0, |index| index + 1)..].iter();
        later.fold(first, |time, period| catch_up(time, period.end_ms, period.length_ms())).min(self.now_ms())
    }

    /// Whether a deadline that was set at `set_at` has passed.
    pub fn has_passed(&self, set_at: impl Into<SystemTime>, deadline: impl Into<SystemTime>) -> bool {
        self.since(unix_ms(set_at.into())) >= unix_ms(deadline.into())
    }

    /// The current time for deadlines of which it is not known when they were set. All earlier downtime delays them.
    pub fn now_for_any(&self) -> SystemTime {
        let Some((first, later)) = self.periods.split_first() else { return UNIX_EPOCH };
        let caught_up = later.iter().fold(first.end_ms, |time, next| catch_up(time, next.end_ms, next.length_ms()));
        UNIX_EPOCH + Duration::from_millis(caught_up.min(self.now_ms()).unsigned_abs())
    }

    /// The current time for all deadlines that are `length` after the time at which they were set.
    pub fn now_for(&self, length: Duration) -> SystemTime {
        let length_ms = milliseconds(length);
        let (mut passed, mut pending) = (0, self.now_ms().saturating_sub(length_ms).saturating_add(1));
        while pending > passed + 1 {
            let middle = passed.midpoint(pending);
            if self.since(middle) >= middle + length_ms { passed = middle } else { pending = middle }
        }
        UNIX_EPOCH + Duration::from_millis(passed.saturating_add(length_ms).min(self.now_ms()).unsigned_abs())
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    periods: Vec<Period>,
}

/// Observes time across restarts. The loss of its file can only delay deadlines, so that file is not flushed.
pub struct ObservedClock {
    file: PathBuf,
    state: Mutex<State>,
}

struct State {
    time: ObservedTime,
    read_at: Instant,
    saved_at: Option<Instant>,
}

impl ObservedClock {
    /// Continues what `file` has recorded, if it is readable.
    pub fn open(file: PathBuf) -> Self {
        let stored = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Stored>(&bytes).ok());
        let periods = stored.filter(|stored| stored.version == VERSION).map(|stored| stored.periods);
        let mut time = ObservedTime { periods: periods.unwrap_or_default() };
        time.record(SystemTime::now(), Duration::ZERO);
        Self { file, state: Mutex::new(State { time, read_at: Instant::now(), saved_at: None }) }
    }

    /// Reads the clocks, and saves nothing.
    pub fn current(&self) -> ObservedTime {
        let mut state = self.state.lock();
        let now = Instant::now();
        let running = now - std::mem::replace(&mut state.read_at, now);
        state.time.record(SystemTime::now(), running);
        state.time.clone()
    }

    /// Reads the clocks. Call it every few seconds, so that running time is saved.
    pub async fn read(&self) -> ObservedTime {
        let time = self.current();
        let must_save = {
            let mut state = self.state.lock();
            let must_save = state.saved_at.is_none_or(|saved_at| saved_at.elapsed() >= SAVE_INTERVAL);
            if must_save {
                state.saved_at = Some(Instant::now());
            }
            must_save
        };
        if must_save && let Err(error) = self.save(&time).await {
            tracing::debug!(file = %self.file.display(), %error, "could not save the observed time");
        }
        time
    }

    async fn save(&self, time: &ObservedTime) -> io::Result<()> {
        let bytes = serde_json::to_vec(&Stored { version: VERSION, periods: time.periods.clone() })?;
        let (file, temporary) = (self.file.clone(), self.file.with_extension("new"));
        let write = move || fs::write(&temporary, bytes).and_then(|()| fs::rename(&temporary, file));
        crate::task::spawn_blocking(write).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3600);
    const DAY: Duration = Duration::from_secs(86_400);

    struct Machine {
        clock: SystemTime,
        time: ObservedTime,
    }

    impl Machine {
        fn new() -> Self {
            let mut machine = Self { clock: UNIX_EPOCH + 20_000 * DAY, time: ObservedTime::default() };
            machine.run(Duration::ZERO);
            machine
        }

        fn run(&mut self, length: Duration) {
            self.clock += length;
            self.time.record(self.clock, length);
        }

        /// A jump, or downtime.
        fn set_clock(&mut self, to: SystemTime) {
            self.clock = to;
            self.run(Duration::ZERO);
        }

        fn is_older(&self, start: SystemTime, age: Duration) -> bool {
            self.time.has_passed(start, start + age)
        }
    }

    #[test]
    fn a_corrected_jump_in_either_direction_does_not_move_a_deadline() {
        for is_forward in [true, false] {
            let mut machine = Machine::new();
            let start = machine.clock;
            machine.run(6 * DAY);
            machine.set_clock(if is_forward { machine.clock + 60 * DAY } else { machine.clock - 60 * DAY });
            machine.run(HOUR);
            assert!(!machine.is_older(start, 7 * DAY));
            assert!(machine.time.now_for(7 * DAY) < start + 7 * DAY);
            machine.set_clock(start + 6 * DAY + HOUR);
            machine.run(23 * HOUR - MINUTE);
            assert!(!machine.is_older(start, 7 * DAY));
            machine.run(MINUTE);
            assert!(machine.is_older(start, 7 * DAY));
            assert_eq!(machine.time.now_for(7 * DAY), machine.clock);
        }
    }

    #[test]
    fn a_deadline_of_unknown_origin_waits_for_running_time_after_a_jump() {
        let mut machine = Machine::new();
        machine.run(HOUR);
        let right = machine.clock;
        assert_eq!(machine.time.now_for_any(), right);
        machine.set_clock(right + 60 * DAY);
        machine.run(HOUR);
        assert_eq!(machine.time.now_for_any(), right + 10 * HOUR);
        machine.set_clock(right + HOUR);
        assert_eq!(machine.time.now_for_any(), machine.clock);
        machine.set_clock(machine.clock + 9 * DAY);
        machine.run(DAY);
        assert_eq!(machine.time.now_for_any(), machine.clock, "downtime is made up");
    }

    #[test]
    fn a_deadline_that_a_slow_clock_has_set_does_not_pass_at_its_correction() {
        let mut machine = Machine::new();
        let right = machine.clock;
        machine.set_clock(right - 60 * DAY);
        machine.run(MINUTE);
        let start = machine.clock;
        machine.set_clock(right + MINUTE);
        machine.run(16 * HOUR);
        assert!(!machine.is_older(start, 7 * DAY));
    }

    #[test]
    fn deadlines_pass_on_a_machine_that_rarely_runs() {
        let mut machine = Machine::new();
        let start = machine.clock;
        // 7 days need 1,008 minutes of running time, in more periods than are kept.
        for runs in 0..1_010 {
            assert!(runs > 1_000 || !machine.is_older(start, 7 * DAY), "after {runs} runs");
            machine.run(MINUTE);
            machine.set_clock(machine.clock + DAY);
        }
        assert!(machine.is_older(start, 7 * DAY) && machine.time.periods.len() == MAX_PERIODS);
        let start = machine.clock;
        machine.run(HOUR);
        assert!(machine.is_older(start, HOUR), "earlier downtime does not delay a new deadline");
    }

    #[tokio::test]
    async fn running_time_survives_a_restart_and_a_corrupt_file_only_delays() {
        let directory = tempfile::tempdir().unwrap();
        let (file, start) = (directory.path().join("time.json"), SystemTime::now() - 60 * DAY);
        let mut earlier = ObservedTime::default();
        earlier.record(start, Duration::ZERO);
        earlier.record(start + DAY, DAY);
        ObservedClock::open(file.clone()).save(&earlier).await.unwrap();
        let time = ObservedClock::open(file.clone()).read().await;
        assert_eq!([DAY, 2 * DAY].map(|age| time.has_passed(start, start + age)), [true, false]);
        fs::write(&file, "{").unwrap();
        assert!(!ObservedClock::open(file).read().await.has_passed(start, start + DAY));
    }
}
