//! What all direct ports of a host share. Their files are in the cluster directory, which contains the host's:
//!
//! ```text
//! compute-BRANCH/                data directory
//! logs/compute-BRANCH.log        the supervisor's log
//! auth/compute-TIMELINE.token    the token for the storage services, if they require one
//! ```

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::Context;
use jiff::Timestamp;
use ogel_api::{doors::Event, host::ComputeSpec};
use ogel_service::{
    auth::{Claims, Scope, SigningKey, sign},
    durable_file,
};
use parking_lot::Mutex;
use tokio::sync::watch;

const TOKEN_LIFETIME_S: u64 = 3650 * 24 * 3600;
const MAX_EVENTS: usize = 100;

#[derive(Default)]
pub struct Ports {
    pub directory: PathBuf,
    /// Whether the host has read or received the list.
    pub(super) is_listed: AtomicBool,
    /// The host is shutting down, and `doors.json` is final.
    pub(super) are_closed: AtomicBool,
    pub(super) list_lock: tokio::sync::Mutex<()>,
    pub(super) file_lock: Mutex<()>,
    pub(super) change: watch::Sender<u64>,
    pub(super) events: Mutex<VecDeque<Event>>,
}

impl Ports {
    pub fn new(host_directory: &Path) -> Self {
        // A client that has waited for a change at the previous host must find another number.
        let change = watch::Sender::new(Timestamp::now().as_microsecond().unsigned_abs());
        Self { directory: host_directory.parent().unwrap_or(host_directory).to_owned(), change, ..Self::default() }
    }

    pub(super) fn are_closed(&self) -> bool {
        self.are_closed.load(Ordering::SeqCst)
    }

    /// Logs an event, and keeps it for `GET /v1/doors`.
    pub(super) fn report(&self, text: String) {
        tracing::info!("{text}");
        let mut events = self.events.lock();
        self.change.send_modify(|change| {
            *change += 1;
            events.push_back(Event { change: *change, text });
        });
        let excess = events.len().saturating_sub(MAX_EVENTS);
        events.drain(..excess);
    }

    /// Creates a token for one timeline only, because the compute's superuser can read it. If the signing key was moved
    /// away, the tenant's token is used.
    pub fn token(&self, spec: &ComputeSpec, file: PathBuf) -> anyhow::Result<Option<PathBuf>> {
        let key = self.directory.join("auth/key");
        if key.exists() && !file.exists() {
            let exp = Timestamp::now().as_second().unsigned_abs() + TOKEN_LIFETIME_S;
            let claims = Claims { scope: Scope::Tenant, tenant: Some(spec.tenant), timeline: Some(spec.timeline), exp };
            let written = durable_file::replace_secret(&file, sign(&SigningKey::load(&key)?, &claims).as_bytes());
            written.with_context(|| format!("could not write {}", file.display()))?;
        }
        Ok([file, self.directory.join("auth/compute.token")].into_iter().find(|file| file.exists()))
    }
}
