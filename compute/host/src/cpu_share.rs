//! What a compute gets of busy processors: kept for its later processes, which begin with all.
//!
//! The system shares processors out by process. Where computes have no control groups, one with many busy sessions would make all others slow: so
//! a compute with high recent CPU usage gets a lower priority.
//! Shares apply only under [contention](super::contention).

use std::{
    cell::LazyCell,
    time::{Duration, Instant},
};

use ogel_process::{
    priority::{self, FULL_PERCENT},
    tree::Processes,
};
use parking_lot::Mutex;

/// From so many processors on a compute gives way, and below so many it does not any more.
const MUCH: (f64, f64) = (0.5, 0.25);
/// Who pauses for a moment, between two statements for example, does not get everything back for the next one.
const RESTS_FOR: Duration = Duration::from_secs(10);
/// What it gets then, beside those who have used little. They use less than half a processor each, so much is left for it all the same.
const YIELDING_PERCENT: u32 = 5;
/// Who uses more than this may have begun new processes, which have to be given their share.
pub const ACTIVE: f64 = 0.05;

/// Of one compute, whose process may be another one after a crash.
#[derive(Default)]
pub struct CpuShare(Mutex<State>);

#[derive(Default)]
struct State {
    /// None: nobody has set it.
    percent: Option<u32>,
    /// When it last used much, if it gives way.
    yields: Option<Instant>,
    given: Option<(i32, u32)>,
    /// Sessions of its processes still have what it had before.
    is_owed: bool,
    is_active: bool,
    is_contended: bool,
}

impl State {
    fn wanted(&self) -> u32 {
        let percent = self.percent.unwrap_or(FULL_PERCENT);
        if self.yields.is_some() { (percent * YIELDING_PERCENT / FULL_PERCENT).max(1) } else { percent }
    }
}

impl CpuShare {
    /// It shall be this.
    pub fn set(&self, percent: u32) {
        self.0.lock().percent = Some(percent);
    }

    pub fn set_contended(&self, is_contended: bool) {
        self.0.lock().is_contended = is_contended;
    }

    /// It has kept so many processors busy since the last look.
    pub fn note_use(&self, processors: f64, now: Instant) {
        let state = &mut *self.0.lock();
        if processors > if state.yields.is_some() { MUCH.1 } else { MUCH.0 } {
            state.yields = Some(now);
        }
        state.is_active = processors > ACTIVE;
        state.yields = state.yields.filter(|last| now.duration_since(*last) < RESTS_FOR);
    }

    /// Gives it to this process and those below, unless they have it. `processes` are read when they are needed, once for all computes.
    pub fn give(&self, pid: i32, processes: &LazyCell<Processes>) {
        let state = &mut *self.0.lock();
        let wanted = if state.is_contended { state.wanted() } else { FULL_PERCENT };
        let has = state.given.filter(|(given_to, _)| *given_to == pid).map_or(FULL_PERCENT, |(_, percent)| percent);
        if has != wanted {
            state.is_owed = !priority::give(pid, wanted, state.is_contended && state.yields.is_some());
            state.given = Some((pid, wanted));
        } else if state.is_owed || wanted != FULL_PERCENT && state.is_active {
            state.is_owed = !priority::give_sessions(&processes.descendants(pid));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_used_much_gives_way_until_it_rests() {
        let (share, began) = (CpuShare::default(), Instant::now());
        let wanted = |second: u64, processors: f64| {
            share.note_use(processors, began + Duration::from_secs(second));
            share.0.lock().wanted()
        };
        let looks = [(0, 0.4), (1, 1.9), (2, 0.0), (3, 0.4), (12, 0.2), (13, 0.2), (14, 0.4)];
        assert_eq!(looks.map(|(second, processors)| wanted(second, processors)), [100, 5, 5, 5, 5, 100, 100]);
        share.set(50);
        assert_eq!([wanted(15, 0.1), wanted(16, 1.0)], [50, 2]);
    }
}
