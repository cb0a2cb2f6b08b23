//! When many clients wait for the store at once, as after the loss of a pageserver, work that nobody waits for comes
//! later.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep};

/// So much urgent work at once is a rush.
const CROWD: usize = 8;
/// A rush lasts so much longer than its crowd: the clients read their first pages then.
const AFTERMATH: Duration = Duration::from_secs(5);
/// Nothing is put off for longer, even if one rush follows the other.
const LONGEST_WAIT: Duration = Duration::from_secs(30);
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// The urgent work of one process.
#[derive(Default)]
pub struct Rush(Mutex<State>);

#[derive(Default)]
struct State {
    urgent: usize,
    crowded_until: Option<Instant>,
}

/// Counts as urgent work until it is dropped.
pub struct Urgent<'a>(&'a Rush);

impl Rush {
    /// Begins work that a client waits for.
    pub fn join(&self) -> Urgent<'_> {
        self.state().urgent += 1;
        Urgent(self)
    }

    /// Waits for the end of a rush, if there is one.
    pub async fn give_way(&self) {
        self.give_way_while(|| true).await;
    }

    /// The same, as long as the work `can_wait`.
    pub async fn give_way_while(&self, can_wait: impl Fn() -> bool) {
        let began = Instant::now();
        while self.is_on() && can_wait() && began.elapsed() < LONGEST_WAIT {
            sleep(LOOK_AGAIN).await;
        }
    }

    fn is_on(&self) -> bool {
        let state = self.state();
        state.urgent >= CROWD || state.crowded_until.is_some_and(|end| end.elapsed() < AFTERMATH)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Urgent<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.urgent >= CROWD {
            state.crowded_until = Some(Instant::now());
        }
        state.urgent -= 1;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_crowd_puts_work_off_and_not_for_ever() {
        let rush = Rush::default();
        let wait = async || {
            let began = Instant::now();
            rush.give_way().await;
            began.elapsed()
        };
        let mut urgent: Vec<_> = (1..CROWD).map(|_| rush.join()).collect();
        assert_eq!(wait().await, Duration::ZERO);
        urgent.push(rush.join());
        assert_eq!(wait().await, LONGEST_WAIT);
        assert!(rush.give_way_while(|| false).now_or_never().is_some());
        urgent.clear();
        assert_eq!(wait().await, AFTERMATH);
        drop(rush.join());
        assert_eq!(wait().await, Duration::ZERO);
    }
}
