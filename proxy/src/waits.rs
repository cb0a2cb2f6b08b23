//! Measures how long clients wait for a connection or a wake, for the activity history.

use std::{
    collections::{BTreeMap, HashMap},
    pin::pin,
    time::{Duration, Instant},
};

use ogel_api::proxy::{Waited, Waiter};
use parking_lot::Mutex;

use crate::key::Key;

/// As for the sessions of a compute, a wait is sustained after this time.
const SUSTAINED: Duration = Duration::from_secs(2);
/// Beyond this many groups in one report, further waits of a compute are summed without names (G4).
const MAX_GROUPS: usize = 1000;
const MAX_NAME_CHARS: usize = 63;

#[derive(Default)]
pub struct Waits(Mutex<State>);

#[derive(Default)]
struct State {
    next: u64,
    ongoing: HashMap<u64, Ongoing>,
    /// The unreported time, and its sustained part.
    totals: BTreeMap<Waiter, (Duration, Duration)>,
}

struct Ongoing {
    waiter: Waiter,
    began: Instant,
    counted_until: Instant,
}

/// Ends a wait, also when the client disconnects.
struct Registration<'a>(&'a Waits, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let State { ongoing, totals, .. } = &mut *self.0.0.lock();
        ongoing.remove(&self.1).iter_mut().for_each(|wait| wait.count(totals, Instant::now()));
    }
}

impl Ongoing {
    fn count(&mut self, totals: &mut BTreeMap<Waiter, (Duration, Duration)>, now: Instant) {
        let from = std::mem::replace(&mut self.counted_until, now);
        let waiter = if totals.len() < MAX_GROUPS || totals.contains_key(&self.waiter) {
            self.waiter.clone()
        } else {
            Waiter { endpoint: self.waiter.endpoint.clone(), is_wake: self.waiter.is_wake, ..Waiter::default() }
        };
        let (total, sustained) = totals.entry(waiter).or_default();
        *total += now.saturating_duration_since(from);
        *sustained += now.saturating_duration_since(from.max(self.began + SUSTAINED));
    }
}

impl Waits {
    /// Measures a wait for a connection to a compute.
    pub async fn for_connection<T>(&self, endpoint: &str, key: &Key, wait: impl Future<Output = T>) -> T {
        let (mut wait, mut registration) = (pin!(wait), None);
        // Most clients get a connection at once, and take no lock here.
        std::future::poll_fn(|context| {
            let polled = wait.as_mut().poll(context);
            if polled.is_pending() && registration.is_none() {
                registration = Some(self.register(endpoint, key, false));
            }
            polled
        })
        .await
    }

    /// Measures a wait for a compute's start, until the result is dropped.
    pub fn for_wake(&self, endpoint: &str, key: &Key) -> impl Drop + Send + use<'_> {
        self.register(endpoint, key, true)
    }

    fn register(&self, endpoint: &str, key: &Key, is_wake: bool) -> Registration<'_> {
        let short = |name: &str| name.chars().take(MAX_NAME_CHARS).collect();
        let (database, role) = key.names();
        let waiter = Waiter {
            endpoint: endpoint.to_owned(),
            is_wake,
            database: short(&database),
            role: short(&role),
            application: key.parameters.get("application_name").map(|name| short(name)).unwrap_or_default(),
        };
        let (mut state, now) = (self.0.lock(), Instant::now());
        state.next += 1;
        let id = state.next;
        state.ongoing.insert(id, Ongoing { waiter, began: now, counted_until: now });
        Registration(self, id)
    }

    /// The time since the previous call, including that of the clients that still wait.
    pub fn take(&self) -> Vec<Waited> {
        let (State { ongoing, totals, .. }, now) = (&mut *self.0.lock(), Instant::now());
        ongoing.values_mut().for_each(|wait| wait.count(totals, now));
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let all = std::mem::take(totals).into_iter();
        all.map(|(waiter, (total, sustained))| Waited { waiter, ms: ms(total), sustained_ms: ms(sustained) }).collect()
    }
}
