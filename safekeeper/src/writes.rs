//! Whether this node takes WAL at all: `/v1/writes`, and the file `writes.json` (H98).
//!
//! The copier of a second store stops the node when another cluster has taken over, and may give it a deadline that
//! each copy moves on. Every commit needs a majority of the safekeepers, so no other service has to know of either.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use axum::{Json, extract::State};
use ogel_service::{
    durable_file,
    http::{
        ApiError, Sent,
        described::{Routes, get},
    },
};
use ogel_storage_api::restore::{NO_WRITES, Writes};
use quorum::{RefusalCode, Refused};
use tokio::sync::{Mutex, watch};

const FILE: &str = "writes.json";
const FOLLOWS: &str = "it is a standby that follows the backups of another cluster; run `ogel takeover` to promote it";
const OVERDUE: &str = "commits wait until the next backup completes (OGEL_STOP_WITHOUT_COPY_S); see the backup service's status for \
     the cause of the delay";

#[derive(Debug)]
pub struct WriteGate {
    path: PathBuf,
    /// The node belongs to a follower, which nothing opens for writes.
    follows_copies: bool,
    rule: watch::Sender<Writes>,
    /// `rule` for the path of a commit: milliseconds since 1970 from which WAL is refused.
    closes_at_ms: AtomicU64,
    /// Held while the file is replaced.
    changing: Mutex<()>,
}

impl WriteGate {
    /// Reads the file in the node's folder. Blocks.
    pub fn open(folder: &Path, follows_copies: bool) -> anyhow::Result<Self> {
        let path = folder.join(FILE);
        let unread = || {
            format!(
                "could not read {}, which may disable writes: delete the file if writes were not disabled",
                path.display()
            )
        };
        let rule = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Writes::default(),
            text => serde_json::from_slice(&text.with_context(unread)?).with_context(unread)?,
        };
        let (closes_at_ms, changing) = (AtomicU64::new(0), Mutex::default());
        let gate = Self { path, follows_copies, rule: watch::Sender::default(), closes_at_ms, changing };
        gate.put_in_force(rule);
        Ok(gate)
    }

    fn put_in_force(&self, mut rule: Writes) {
        if self.follows_copies {
            rule.stopped = Some(FOLLOWS.into());
        }
        let closes_at_ms = if rule.stopped.is_some() { 0 } else { rule.until_unix_ms.unwrap_or(u64::MAX) };
        self.rule.send_replace(rule);
        self.closes_at_ms.store(closes_at_ms, Ordering::SeqCst);
    }

    pub fn is_closed(&self) -> bool {
        let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64);
        match self.closes_at_ms.load(Ordering::SeqCst) {
            u64::MAX => false,
            closes_at_ms => now_ms() >= closes_at_ms,
        }
    }

    /// Whether it is closed for good, and not only until the next copy.
    pub fn is_stopped(&self) -> bool {
        self.is_closed() && self.rule.borrow().stopped.is_some()
    }

    /// What a proposer is told while it is closed. A released compute cannot decode `WritesDisabled`.
    pub fn refusal(&self, knows_code: bool) -> Refused {
        let stopped = self.rule.borrow().stopped.clone();
        let code =
            if knows_code && stopped.is_some() { RefusalCode::WritesDisabled } else { RefusalCode::ProtocolError };
        Refused { code, text: stopped.map_or(OVERDUE.into(), |why| format!("{NO_WRITES}: {why}")) }
    }

    async fn change(&self, change: impl FnOnce(Writes) -> Writes) -> Result<Json<Writes>, ApiError> {
        let _one_at_a_time = self.changing.lock().await;
        let before = self.rule.borrow().clone();
        let rule = change(before.clone());
        if rule.stopped != before.stopped {
            tracing::warn!(stopped = rule.stopped, "writes were enabled or disabled on this safekeeper");
        }
        // First, because a stop must hold although the disk is full.
        self.put_in_force(rule.clone());
        let (path, text) = (self.path.clone(), serde_json::to_vec(&rule).expect("numbers and texts are always JSON"));
        let written = ogel_service::task::spawn_blocking(move || durable_file::replace(&path, &text)).await;
        written
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(|error| ApiError::internal(error, "check the disk and the permissions, then try again"))?;
        Ok(Json(self.rule.borrow().clone()))
    }
}

pub fn routes(gate: Arc<WriteGate>) -> Routes {
    let all = get("Get whether the node accepts WAL.", tell)
        .post("Set or clear the deadline for writes, and optionally disable writes.", restrict)
        .delete("Enable writes and clear the deadline.", allow);
    Routes::default().at("/v1/writes", all).with_state(gate).uninterrupted()
}

async fn tell(State(gate): State<Arc<WriteGate>>) -> Result<Json<Writes>, ApiError> {
    Ok(Json(gate.rule.borrow().clone()))
}

async fn restrict(State(gate): State<Arc<WriteGate>>, body: Sent<Writes>) -> Result<Json<Writes>, ApiError> {
    let wanted = body.read(r#"send {"stopped": why or null, "until_unix_ms": a time or null}"#)?;
    gate.change(|before| Writes { stopped: before.stopped.or(wanted.stopped), ..wanted }).await
}

async fn allow(State(gate): State<Arc<WriteGate>>) -> Result<Json<Writes>, ApiError> {
    gate.change(|_| Writes::default()).await
}
