//! A node that lost its store takes its place again (H4): for every timeline of which an earlier store of this node was a
//! member, the others adopt a membership that names the present store, then their WAL is copied, and only then does this node
//! vote and count.
//!
//! One job at a time does all timelines ([`Rejoin::start`]); every step may be repeated, so after a crash or a failure the job
//! is simply started again. The rules are `quorum`'s: [`quorum::Acceptor::adopt`] and [`quorum::Join::plan`].

pub mod pull;
mod timeline;

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::FutureExt;
use ogel_service::Shutdown;
pub use ogel_storage_api::safekeeper::Step;
use ogel_storage_api::safekeeper::{Rejoining, RejoiningTimeline};

use crate::{peers::ask, registry::Registry, timeline_key::TimelineKey};

/// A source that changed its term, or a peer that restarts, is tried again.
const TRIES: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The job as a whole.
#[derive(Debug, Clone, Default)]
struct Progress {
    running: bool,
    /// Peers that could not be asked for their timelines.
    errors: Vec<String>,
    timelines: BTreeMap<TimelineKey, Step>,
}

/// The job of this node; at most one runs.
pub struct Rejoin {
    registry: Arc<Registry>,
    shutdown: Shutdown,
    progress: Mutex<Progress>,
    /// Held for one timeline: two copies must not be built in one place.
    one: tokio::sync::Mutex<()>,
}

impl Rejoin {
    /// Nothing runs yet.
    pub fn new(registry: Arc<Registry>, shutdown: Shutdown) -> Arc<Self> {
        Arc::new(Self { registry, shutdown, progress: Mutex::default(), one: tokio::sync::Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the job unless it runs.
    pub fn start(self: &Arc<Self>) {
        {
            let mut progress = self.lock();
            if progress.running {
                return;
            }
            *progress = Progress { running: true, ..Progress::default() };
        }
        let rejoin = self.clone();
        ogel_service::task::spawn(async move {
            let ended = tokio::select! {
                ended = AssertUnwindSafe(rejoin.run()).catch_unwind() => ended,
                () = rejoin.shutdown.wait() => Ok(()),
            };
            let mut progress = rejoin.lock();
            progress.running = false;
            if ended.is_err() {
                progress.errors.push(
                    "the rejoin task has panicked (a bug: please report it with the log); start the rejoin again"
                        .into(),
                );
            }
        });
    }

    /// How far it is.
    pub fn status(&self) -> Rejoining {
        let Progress { running, errors, timelines } = self.lock().clone();
        let unfinished =
            |step: &Step| matches!(step, Step::Waiting | Step::Adopting | Step::Pulling { .. } | Step::Failed { .. });
        let asked = !timelines.is_empty() || !errors.is_empty();
        let complete = !running && asked && errors.is_empty() && !timelines.values().any(unfinished);
        let timelines = timelines.into_iter().map(|(key, step)| RejoiningTimeline { timeline: key.to_string(), step });
        Rejoining { running, complete, errors, timelines: timelines.collect() }
    }

    /// Does one timeline.
    pub async fn pull(&self, key: TimelineKey) -> Step {
        self.attempt(key).await
    }

    async fn run(&self) {
        let mut found = BTreeSet::new();
        for (peer, address) in self.registry.peers().addresses() {
            match ask::timelines(&address).await {
                Ok(keys) => found.extend(keys),
                Err(error) => self.lock().errors.push(format!(
                    "could not list the timelines of safekeeper {peer} at {address} ({error}): start it, then try \
                     again"
                )),
            }
        }
        self.lock().timelines = found.iter().map(|&key| (key, Step::Waiting)).collect();
        for key in found {
            let step = self.attempt(key).await;
            if let Step::Failed { error } = &step {
                tracing::warn!(timeline = %key, error, "could not rejoin the timeline");
            }
            self.set(key, step);
        }
    }

    async fn attempt(&self, key: TimelineKey) -> Step {
        let _one_at_a_time = self.one.lock().await;
        let mut last = Step::Waiting;
        for attempt in 0..TRIES {
            if attempt > 0 {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            last = timeline::rejoin(&self.registry, key, &|step| self.set(key, step)).await;
            if !matches!(last, Step::Failed { .. }) {
                break;
            }
        }
        last
    }

    fn set(&self, key: TimelineKey, step: Step) {
        if let Some(entry) = self.lock().timelines.get_mut(&key) {
            *entry = step;
        }
    }
}
