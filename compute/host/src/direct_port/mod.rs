//! A direct port: a listening socket on loopback that outlives the processes of its compute. The route `/v1/doors` and
//! the file `doors.json` call it a *door*.
//!
//! The host lends the socket to PostgreSQL, which accepts clients from it. While no server runs, clients wait in the
//! socket's queue, and the host resumes the compute or refuses them (`queue`).
//!
//! The control plane sends the list of ports (`list`). A host that starts reads it from the endpoint cache, and the
//! desired states from `doors.json`, so it needs no other process to resume.

mod actions;
mod http;
mod list;
mod queue;
mod shared;

use std::{
    net::TcpListener,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use ogel_api::doors::{Does, Door, Reason, WantedDoor};
use ogel_process::node::{self, Phase};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

pub use self::{http::routes, shared::Ports};

/// The desired state of a compute, and the reason for it.
type RunState = (Does, Option<Reason>);

pub struct DirectPort(Mutex<State>);

struct State {
    /// Settings take effect at the next start.
    wanted: WantedDoor,
    /// The settings of the last start.
    started_with: Vec<String>,
    run: RunState,
    socket: Option<Arc<TcpListener>>,
    /// The task that watches the socket's queue.
    watcher: Option<JoinHandle<()>>,
    /// The compute is being removed, and never starts again.
    is_closed: bool,
    last_client: Instant,
}

impl DirectPort {
    fn new(wanted: WantedDoor, run: RunState, socket: Option<Arc<TcpListener>>) -> Self {
        Self(Mutex::new(State {
            wanted,
            started_with: Vec::new(),
            run,
            socket,
            watcher: None,
            is_closed: false,
            last_client: Instant::now(),
        }))
    }

    pub fn wanted(&self) -> WantedDoor {
        self.0.lock().wanted.clone()
    }

    pub fn is_reconfigured(&self) -> bool {
        let state = self.0.lock();
        state.started_with != state.wanted.settings
    }

    fn does(&self) -> Does {
        self.0.lock().run.0.clone()
    }

    /// The reason is the end of a sentence that begins with "because".
    fn set_does(&self, does: Does, because: &str) {
        self.0.lock().run = (does, Some(Reason { text: because.to_owned(), since: Timestamp::now() }));
    }

    fn is_paused(&self) -> bool {
        self.0.lock().wanted.is_paused
    }

    fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    fn socket(&self) -> Option<Arc<TcpListener>> {
        self.0.lock().socket.clone()
    }

    /// Records that a client was connected this long ago.
    pub fn note_client(&self, ago: Duration) {
        let now = Instant::now();
        self.0.lock().last_client = now.checked_sub(ago).unwrap_or(now);
    }

    pub fn idle_ms(&self) -> u64 {
        u64::try_from(self.0.lock().last_client.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn describe(&self, process: node::State, http_port: u16) -> Door {
        let (does, mut reason) = self.0.lock().run.clone();
        if let Some(reason) = reason.as_mut().filter(|_| self.0.lock().wanted.is_rolled_back) {
            reason.text = "the catalog was rolled back, and it cannot start before `ogel recover`".into();
        }
        let is_awake = does == Does::Run && !matches!(process.phase, Phase::Failed | Phase::Fenced);
        Door { http_port, is_awake, wakes: !matches!(does, Does::Refuse(_)), reason, process, idle_ms: self.idle_ms() }
    }
}
