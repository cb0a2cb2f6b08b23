//! One compute in the host's registry.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Instant,
};

use compute::exit_code::CLEAN_STOP_FILE;
use ogel_api::{copies::DISPOSABLE, host::ComputeSpec, proxy::TicketSecret};
use ogel_ids::TimelineId;
use ogel_process::node::{Node, Phase};
use tokio::sync::Mutex;

use crate::{
    counter::Counter, cpu_share::CpuShare, direct_port::DirectPort, readiness::Readiness, switch::PageserverOrder,
};

pub struct Entry {
    pub id: String,
    /// As it was requested, with the assigned port, and without the pageserver, which may change.
    pub spec: ComputeSpec,
    /// A compute with a direct port stays in the registry while it is suspended.
    pub direct: Option<DirectPort>,
    pub pageserver: PageserverOrder,
    /// The supervisor's process.
    pub node: Node,
    pub sql_port: u16,
    pub http_port: AtomicU16,
    /// The system user of a confined compute, which also has resource limits and requires passwords. Only the tenant of
    /// `--own` runs unconfined.
    pub uid: Option<u32>,
    pub ticket_secret: Option<TicketSecret>,
    pub counter: Counter,
    pub cpu_share: CpuShare,
    pub readiness: Readiness,
    /// Held while a request lists or signals sessions.
    pub session_requests: Arc<Mutex<()>>,
}

impl Entry {
    pub fn writes(&self, timeline: TimelineId) -> bool {
        self.spec.timeline == timeline && !self.spec.follows
    }

    pub fn http_port(&self) -> u16 {
        self.http_port.load(Ordering::Relaxed)
    }

    /// Where the supervisor serves HTTP.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.http_port())
    }

    pub fn pid(&self) -> Option<i32> {
        self.node.state().pid
    }

    pub fn phase(&self) -> Phase {
        self.node.state().phase
    }

    /// Whether the compute is registered only for the sake of its direct port.
    pub fn is_dormant(&self) -> bool {
        self.direct.is_some() && self.pid().is_none()
    }

    /// Whether the compute serves a temporary copy of a branch.
    pub fn is_disposable(&self) -> bool {
        self.spec.settings.contains_key(DISPOSABLE)
    }

    /// The supervisor's log.
    pub fn log(&self) -> &Path {
        &self.node.spec.log
    }

    /// Brings the usage counter up to date.
    pub async fn measure(&self) {
        if let Some(pid) = self.pid()
            && let Ok(Some(used)) =
                ogel_service::task::spawn_blocking(move || ogel_process::used::by(&[pid]).remove(&pid)).await
        {
            self.counter.add(pid, used, Instant::now());
        }
    }

    /// Whether a compute that has exited failed to save its state.
    pub fn was_stop_lossy(&self) -> bool {
        !self.spec.follows && !self.node.spec.data.join(CLEAN_STOP_FILE).exists()
    }

    /// Shuts the compute down cleanly, or kills it if that takes too long.
    pub async fn shut_down(&self) -> anyhow::Result<()> {
        self.measure().await;
        self.node.stop(false).await
    }
}
