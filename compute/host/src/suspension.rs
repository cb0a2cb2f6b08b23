//! Suspends idle computes, and remembers the shutdowns that failed halfway.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{Path, State},
};
use jiff::Timestamp;
use ogel_api::{
    host::{StopOptions, Stopped, Suspend},
    suspension::{Assessment, LOSSES_FILE, Loss, Obstacle, ObstacleKind},
};
use ogel_service::{
    durable_file,
    http::{
        ApiError,
        described::{Routes, get},
    },
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

use crate::{computes::Host, entry::Entry};

/// For a supervisor to report what prevents a suspension.
const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a supervisor to confirm that its compute is idle.
const IDLE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Suspensions {
    file: PathBuf,
    /// Computes reserve disk space one at a time. Otherwise each would count the same space as free.
    reserving: tokio::sync::Mutex<()>,
    /// By compute. The control plane can miss the response to a suspension, and forgets it when it restarts.
    losses: Mutex<BTreeMap<String, Loss>>,
}

impl Suspensions {
    /// Reads the losses of earlier runs of the host.
    pub fn new(data_dir: &std::path::Path) -> Self {
        let losses = Mutex::new(Loss::read_all(data_dir));
        Self { file: data_dir.join(LOSSES_FILE), reserving: tokio::sync::Mutex::default(), losses }
    }

    pub fn last_loss(&self, id: &str) -> Option<Loss> {
        self.losses.lock().get(id).copied()
    }

    pub fn recent_losses(&self) -> BTreeMap<String, Loss> {
        let (mut losses, now) = (self.losses.lock(), Timestamp::now());
        losses.retain(|_, loss| loss.is_recent(now));
        losses.clone()
    }

    pub fn forget(&self, id: &str) {
        let mut losses = self.losses.lock();
        if losses.remove(id).is_some() {
            self.store(&losses);
        }
    }

    fn store(&self, losses: &BTreeMap<String, Loss>) {
        if let Err(error) = durable_file::replace(&self.file, json!(losses).to_string().as_bytes()) {
            tracing::warn!(%error, "could not record the failed shutdowns for the next run of the host");
        }
    }

    /// `unlogged_bytes` is known if the supervisor has confirmed that the quorum had all commits.
    pub fn record_loss(&self, id: &str, unlogged_bytes: Option<u64>) {
        let loss = Loss {
            at: Timestamp::now(),
            unlogged_rows: unlogged_bytes != Some(0),
            asynchronous_commits: unlogged_bytes.is_none(),
        };
        tracing::warn!(compute = id, loss = loss.text(), "the shutdown of a compute failed");
        let mut losses = self.losses.lock();
        losses.insert(id.to_owned(), loss);
        self.store(&losses);
    }
}

/// A supervisor's response to `POST /v1/stop`.
#[derive(Deserialize)]
struct Stopping {
    state: String,
    unused_for_s: Option<u64>,
    obstacle: Option<Obstacle>,
    unlogged_bytes: Option<u64>,
}

enum Verdict {
    /// A client was connected this long ago.
    Used(Duration),
    Obstructed(Obstacle),
    /// The compute is to be shut down. Its supervisor has checked it if `unlogged_bytes` is set.
    Idle {
        unlogged_bytes: Option<u64>,
    },
}

pub fn routes() -> Routes<Arc<Host>> {
    let description = "Reports whether a shutdown could save a compute's state now.";
    Routes::default().at("/v1/computes/{id}/suspension", get(description, assess))
}

async fn assess(State(host): State<Arc<Host>>, Path(id): Path<String>) -> Result<Json<Assessment>, ApiError> {
    let entry = host.running(&id)?;
    host.assess(&entry).await.map(Json)
}

impl Host {
    /// Stops a compute unless it has a client, or would lose data. PostgreSQL accepts no connection during the check,
    /// so a client either prevents the suspension or has no session to lose (H34).
    pub async fn suspend(&self, id: &str, request: &Suspend) -> anyhow::Result<Stopped> {
        let _lock = self.lock(id).await;
        let Some(entry) = self.find(id).filter(|entry| !entry.is_dormant()) else {
            return Ok(Stopped { stopped: true, last_loss: self.suspensions.last_loss(id), ..Stopped::default() });
        };
        entry.measure().await;
        let mut done = Stopped::default();
        match self.request_suspension(&entry, request).await {
            // Polls miss short sessions.
            Verdict::Used(ago) => entry.direct.iter().for_each(|port| port.note_client(ago)),
            Verdict::Obstructed(obstacle) => done.obstacle = Some(obstacle),
            Verdict::Idle { unlogged_bytes } => {
                (done.stopped, done.is_lossy) = (true, self.finish_suspension(&entry, request, unlogged_bytes).await?);
            }
        }
        Ok(Stopped { used: Some(entry.counter.read()), last_loss: self.suspensions.last_loss(id), ..done })
    }

    async fn assess(&self, entry: &Entry) -> Result<Assessment, ApiError> {
        self.http.within(ASSESSMENT_TIMEOUT).get(&entry.address(), "/v1/suspension").await
    }

    async fn request_suspension(&self, entry: &Entry, request: &Suspend) -> Verdict {
        // On a full disk, the stop request would fail before it could name the obstacle.
        let Assessment { obstacle, unlogged_bytes, .. } = self.assess(entry).await.unwrap_or_default();
        if let Some(obstacle) = obstacle {
            return Verdict::Obstructed(obstacle);
        }
        let _reserving = if unlogged_bytes > 0 { Some(self.suspensions.reserving.lock().await) } else { None };
        // The proxy reports the clients of other computes to the control plane.
        let unused_for_s = if entry.direct.is_some() { request.idle_s } else { 0 };
        let check = json!({ "unused_for_s": unused_for_s, "keep_cache": true });
        match self.http.within(IDLE_CHECK_TIMEOUT).post(&entry.address(), "/v1/stop", &check).await {
            Ok(Stopping { state, unlogged_bytes, .. }) if state == "stopping" => Verdict::Idle { unlogged_bytes },
            Ok(Stopping { obstacle: Some(obstacle), .. }) => Verdict::Obstructed(obstacle),
            Ok(Stopping { unused_for_s, .. }) => Verdict::Used(Duration::from_secs(unused_for_s.unwrap_or(0))),
            Err(error) if unlogged_bytes > 0 => {
                let because = format!("it could not prepare to save its unlogged tables: {}", error.error);
                Verdict::Obstructed(Obstacle { kind: ObstacleKind::Other, because })
            }
            // A compute that hangs must still release its resources.
            Err(_) if entry.direct.is_none() && !self.clients.now().await.contains_key(&entry.sql_port) => {
                Verdict::Idle { unlogged_bytes: None }
            }
            Err(_) => Verdict::Used(Duration::ZERO),
        }
    }

    /// Returns whether the shutdown failed to save the compute's state.
    async fn finish_suspension(
        &self,
        entry: &Entry,
        request: &Suspend,
        unlogged_bytes: Option<u64>,
    ) -> anyhow::Result<bool> {
        entry.direct.iter().for_each(|port| self.note_suspended(port, request));
        // Saving unlogged tables takes time, and a responsive supervisor ends a shutdown that makes no progress.
        let is_patient = unlogged_bytes.is_some_and(|bytes| bytes > 0);
        entry.node.stop(is_patient).await?;
        let is_lossy = entry.was_stop_lossy();
        if is_lossy {
            self.suspensions.record_loss(&entry.id, unlogged_bytes);
        }
        match entry.direct {
            Some(_) => self.kept_caches.keep(entry)?,
            None => drop(self.end(&entry.id, StopOptions { keep_cache: true }).await?),
        }
        Ok(is_lossy)
    }
}
