//! Branches whose clients wait for a major upgrade (H85, H86), and computes whose clients wait for a restart.
//!
//! A pause has two stages. In the first one no compute of the branch is woken for a client, and proxies let go of its
//! servers between transactions. In the second one the computes are stopped, and nothing starts them.
//!
//! A pause is in memory only, and the catalog goes on saying that the computes shall run. So a control plane that is
//! started again serves the branch with the timeline that the catalog names, as after any crash. A pause does not hold
//! its project's lock: the other branches go on.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use control_plane_catalog::{Endpoint, problem::Problem};
use jiff::Timestamp;
use ogel_api::proxy::{self, KnownPauses};
use ogel_ids::TimelineId;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, timeout},
};

use super::state_changes::StateChanges;

/// A proxy's request waits so long for a change.
const LONGEST_WAIT: Duration = Duration::from_secs(20);
/// A proxy that still has servers of a paused compute tells this often how many.
const COUNT_EVERY: Duration = Duration::from_millis(25);
/// A proxy that does not ask again within this time has no servers, or has gone.
const ASKS_AGAIN_IN: Duration = Duration::from_secs(2);
/// A wake is answered after this time: proxies that know no pauses give up after a minute.
const WAKE_PATIENCE: Duration = Duration::from_secs(50);

/// All proxies have found a new control plane after this time.
const DISCOVERY_TIME: Duration = Duration::from_secs(1);
/// The least time between a move and a handover of the control plane, so that no client waits for both.
const HANDOVER_GAP: Duration = Duration::from_secs(3);

/// A shutdown waits this long for the restarts in progress.
const RESTARTS_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_RESTARTS: u32 = 1 << 20;

const BEING_UPGRADED: &str = "the endpoint's branch is being upgraded; hint: try again shortly";

#[derive(Default)]
struct State {
    /// By the id of the branch, or for a restart, of the endpoint.
    paused: HashMap<String, Paused>,
    /// The control plane ends, and waits for its requests.
    is_closed: bool,
}

struct Paused {
    endpoints: Vec<String>,
    /// When the second stage began.
    stopped_at: Option<Timestamp>,
}

impl State {
    fn of(&self, endpoint: &str) -> Option<&Paused> {
        self.paused.values().find(|paused| paused.endpoints.iter().any(|id| id == endpoint))
    }

    fn endpoints(&self) -> BTreeSet<String> {
        self.paused.values().flat_map(|paused| paused.endpoints.iter().cloned()).collect()
    }
}

/// What a proxy has said last.
struct Heard {
    servers: BTreeMap<String, u32>,
    /// None while its request waits.
    answered_at: Option<Instant>,
}

pub struct Pauses {
    state: watch::Sender<State>,
    /// By the life of the proxy.
    proxies: Mutex<HashMap<u64, Heard>>,
    /// For each timeline that an upgrade has made since the start, the one that it goes on from.
    upgraded: Mutex<HashMap<TimelineId, TimelineId>>,
    state_changes: Arc<StateChanges>,
    began: Instant,
    last_restart: Mutex<Option<Instant>>,
    /// Each restart holds a permit.
    restarts: Arc<Semaphore>,
}

/// The branch is paused until this is dropped.
pub struct Pause {
    all: Arc<Pauses>,
    branch: String,
    endpoints: Vec<String>,
    restart: Option<OwnedSemaphorePermit>,
}

/// A proxy's request, until it is answered or the proxy has gone.
struct Asking<'a>(&'a Pauses, u64);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.proxies.lock().entry(self.1).and_modify(|heard| heard.answered_at = Some(Instant::now()));
    }
}

impl Pauses {
    pub fn new(state_changes: &Arc<StateChanges>) -> Self {
        let (state, state_changes) = (watch::Sender::default(), state_changes.clone());
        Self {
            state,
            proxies: Mutex::default(),
            upgraded: Mutex::default(),
            state_changes,
            began: Instant::now(),
            last_restart: Mutex::default(),
            restarts: Arc::new(Semaphore::new(MAX_RESTARTS as usize)),
        }
    }

    /// Pauses a branch with these endpoints. One upgrade of a branch runs at a time, so it has no other pause.
    pub fn begin(self: &Arc<Self>, branch: &str, endpoints: Vec<String>) -> Pause {
        let paused = Paused { endpoints: endpoints.clone(), stopped_at: None };
        self.state.send_modify(|state| drop(state.paused.insert(branch.to_owned(), paused)));
        Pause { all: self.clone(), branch: branch.to_owned(), endpoints, restart: None }
    }

    /// Pauses one compute.
    pub async fn begin_restart(self: &Arc<Self>, endpoint: &str) -> Result<Pause, Problem> {
        tokio::time::sleep(DISCOVERY_TIME.saturating_sub(self.began.elapsed())).await;
        let permit = self.restarts.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Problem::not_now("the control plane is shutting down; hint: try again"))?;
        let mut pause = self.begin(endpoint, vec![endpoint.to_owned()]);
        pause.restart = Some(permit);
        Ok(pause)
    }

    /// Refuses new restarts, and waits for the others, because proxies resume when their control plane stops.
    pub async fn finish_restarts(&self, has_successor: bool) {
        let _all_permits = timeout(RESTARTS_TIMEOUT, self.restarts.acquire_many(MAX_RESTARTS)).await;
        self.restarts.close();
        // The resumed clients ask for their compute's new address.
        let gap = if has_successor { HANDOVER_GAP } else { DISCOVERY_TIME };
        let since_last = self.last_restart.lock().map_or(gap, |at| at.elapsed());
        tokio::time::sleep(gap.saturating_sub(since_last)).await;
    }

    /// Just before and after a change of the control plane, the same clients would wait twice in a row.
    pub fn is_good_time_to_move(&self) -> bool {
        self.began.elapsed() > HANDOVER_GAP && self.restarts.available_permits() > 0 && !self.restarts.is_closed()
    }

    pub fn is_closed(&self) -> bool {
        self.state.borrow().is_closed
    }

    /// Answers all requests that wait, and those to come.
    pub fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
        self.state_changes.note();
    }

    pub fn is_paused(&self, endpoint: &str) -> bool {
        self.state.borrow().of(endpoint).is_some()
    }

    /// Since when a pause keeps this compute stopped.
    pub fn stopped_at(&self, endpoint: &str) -> Option<Timestamp> {
        self.state.borrow().of(endpoint)?.stopped_at
    }

    /// Refuses to give a paused branch another state.
    pub fn check_branch(&self, id: &str) -> Result<(), Problem> {
        match self.state.borrow().paused.contains_key(id) {
            true => Err(Problem::not_now("the branch is being upgraded; hint: try again shortly")),
            false => Ok(()),
        }
    }

    /// Refuses the start of a compute on the timeline of a branch whose computes were stopped. It is asked by the
    /// branch, because an endpoint may have been added since.
    pub fn check_start(&self, endpoint: &Endpoint) -> Result<(), Problem> {
        let state = self.state.borrow();
        match state.paused.get(&endpoint.branch).is_some_and(|paused| paused.stopped_at.is_some()) {
            true if !endpoint.shows_a_moment() => Err(Problem::not_now(BEING_UPGRADED)),
            _ => Ok(()),
        }
    }

    /// Returns when a compute is not paused. The caller must not have the project's lock, which the upgrade needs.
    pub async fn until_resumed(&self, endpoint: &str) -> Result<(), Problem> {
        let mut changes = self.state.subscribe();
        let resumed = changes.wait_for(|state| state.is_closed || state.of(endpoint).is_none());
        let _the_state_tells = timeout(WAKE_PATIENCE, resumed).await.map(drop);
        if self.is_paused(endpoint) { Err(Problem::not_now(BEING_UPGRADED)) } else { Ok(()) }
    }

    /// Notes, before a pause ends, that a timeline goes on where another one has ended.
    pub fn note_upgraded(&self, old: TimelineId, new: TimelineId) {
        self.upgraded.lock().insert(new, old);
    }

    pub fn upgraded_from(&self, timeline: TimelineId) -> Option<TimelineId> {
        self.upgraded.lock().get(&timeline).copied()
    }

    /// The paused computes, as soon as a proxy does not know them or has to count its servers again.
    pub async fn changed(&self, KnownPauses { life, servers }: KnownPauses) -> proxy::Pauses {
        let wait = if servers.values().any(|count| *count > 0) { COUNT_EVERY } else { LONGEST_WAIT };
        let known: BTreeSet<String> = servers.keys().cloned().collect();
        {
            let mut proxies = self.proxies.lock();
            proxies.retain(|_, heard| heard.is_current());
            proxies.insert(life, Heard { servers, answered_at: None });
        }
        let (_asking, mut changes) = (Asking(self, life), self.state.subscribe());
        let differs = changes.wait_for(|state| state.is_closed || state.endpoints() != known);
        let _the_state_tells = timeout(wait, differs).await.map(drop);
        proxy::Pauses { endpoints: self.state.borrow().endpoints() }
    }
}

impl Heard {
    fn is_current(&self) -> bool {
        self.answered_at.is_none_or(|at| at.elapsed() < ASKS_AGAIN_IN)
    }
}

impl Pause {
    /// Whether each proxy has heard of the pause, and has no server of the branch any more.
    pub fn is_let_go(&self) -> bool {
        let has_none = |heard: &Heard| self.endpoints.iter().all(|id| heard.servers.get(id) == Some(&0));
        self.all.proxies.lock().values().filter(|heard| heard.is_current()).all(has_none)
    }

    /// Begins the second stage. The caller has the project's lock, so no start of the writer is under way.
    pub fn forbid_starts(&self) {
        self.all.state.send_modify(|state| {
            state.paused.entry(self.branch.clone()).and_modify(|paused| paused.stopped_at = Some(Timestamp::now()));
        });
        self.all.state_changes.note();
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if self.restart.is_some() {
            *self.all.last_restart.lock() = Some(Instant::now());
        }
        self.all.state.send_modify(|state| drop(state.paused.remove(&self.branch)));
        self.all.state_changes.note();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;
    use ogel_api::branches::ResetBranch;

    use super::*;
    use crate::testing::World;

    #[tokio::test]
    async fn nothing_starts_a_stopped_compute_until_its_pause_ends() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let core = &world.core;
        let pause = core.pauses.begin(&world.endpoint("ep").await.branch, vec!["ep".into()]);
        pause.forbid_starts();
        core.runs.end("ep").await.expect("stopped");

        let waker = core.waker.clone();
        let client = ogel_service::task::spawn(async move { waker.wake("ep").await });
        world.settle().await;
        let started = core.endpoints.reach(&project, "-", true).await;
        assert!(started.is_err_and(|problem| problem.message.contains("being upgraded")));
        let back = ResetBranch { from: None, at: Some("0/1000000".into()), keep: true };
        let reset = core.restorer.reset(&project, "main", back).await;
        assert!(reset.is_err_and(|problem| problem.message.contains("the branch is being upgraded")));
        assert!(world.machines.running.lock().is_empty() && !client.is_finished());

        drop(pause);
        client.await.expect("ended").expect("the client has only waited");
        assert!(world.machines.running.lock().contains_key("ep"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_waits_for_each_proxy_that_has_servers() {
        let pauses = Arc::new(Pauses::new(&Arc::default()));
        let knows = |servers: Option<u32>| {
            pauses
                .changed(KnownPauses { life: 7, servers: servers.map(|n| ("ep".to_owned(), n)).into_iter().collect() })
        };
        let mut waiting = pin!(knows(None));
        assert!(poll!(&mut waiting).is_pending());
        let pause = pauses.begin("br", vec!["ep".into()]);
        assert!(waiting.await.endpoints.contains("ep") && !pause.is_let_go(), "it has not said that it knows");
        knows(Some(1)).await;
        assert!(!pause.is_let_go());
        let mut waiting = pin!(knows(Some(0)));
        assert!(poll!(&mut waiting).is_pending() && pause.is_let_go());
        drop(pause);
        assert!(waiting.await.endpoints.is_empty());

        let pause = pauses.begin("br", vec!["other".into()]);
        tokio::time::advance(ASKS_AGAIN_IN).await;
        assert!(pause.is_let_go(), "a proxy that has gone keeps nobody waiting");
    }
}
