//! The state of a timeline's garbage collection.

use std::sync::{
    Weak,
    atomic::{AtomicU64, Ordering},
};

use ogel_ids::Lsn;
use parking_lot::Mutex;

use super::seen_time::Window;
use crate::{keyspace::Timestamp, manifest::Manifest, remote::wal_floor::Needs, timeline::Ancestor};

pub struct GcState {
    /// Copies of the manifest's bounds of readable history, which every read checks without a lock.
    cutoff: AtomicU64,
    ceiling: AtomicU64,
    /// See [`crate::timeline::Timeline::history_lock`].
    pub(super) history: Mutex<()>,
    /// The end of the retention period.
    pub(super) window: Mutex<Window>,
    /// The link to the ancestor that was absorbed last. It is alive while a reader has a snapshot from before that.
    pub(in crate::timeline) absorbed_link: Mutex<Weak<Ancestor>>,
    /// Locked while archived WAL is deleted. Holds the needs for which the last deletion was completed.
    pub(crate) wal_trim: tokio::sync::Mutex<Option<Needs>>,
}

impl GcState {
    pub fn new(manifest: &Manifest, newest_commit: Option<Timestamp>) -> Self {
        Self {
            cutoff: AtomicU64::new(manifest.gc_cutoff.0),
            ceiling: AtomicU64::new(manifest.ceiling().0),
            history: Mutex::default(),
            window: Mutex::new(Window::begin(newest_commit)),
            absorbed_link: Mutex::default(),
            wal_trim: tokio::sync::Mutex::default(),
        }
    }

    /// Copies the bounds after an edit. The caller holds the manifest's lock.
    pub(super) fn update_bounds(&self, manifest: &Manifest) {
        self.ceiling.store(manifest.ceiling().0, Ordering::Release);
        self.cutoff.store(manifest.gc_cutoff.0, Ordering::Release);
    }

    pub fn cutoff(&self) -> Lsn {
        Lsn(self.cutoff.load(Ordering::Acquire))
    }

    pub fn ceiling(&self) -> Lsn {
        Lsn(self.ceiling.load(Ordering::Acquire))
    }
}
