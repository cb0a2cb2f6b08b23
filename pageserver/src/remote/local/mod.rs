//! What the data directory records about the object store, so that a rollback of the store is noticed (H143).
//!
//! ```text
//! tenants/TENANT/generation.json                        the last claim that this directory made
//! tenants/TENANT/timelines/TIMELINE/manifest-journal    the durable manifest: see `journal`
//! tenants/TENANT/timelines/TIMELINE/objects/            see `small_objects`
//! rollback-check                                        exists until all timelines were compared with the store
//! ```
//!
//! A record is written after the object that it describes is durable, so it is never ahead of a store that has lost
//! nothing. It names the store's identity, and means nothing for another store. All of them may be lost.

mod claims;
pub mod journal;
pub(super) mod recorder;
pub mod small_objects;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use ogel_ids::{ObjectStoreId, TenantId, TimelineId};
use ogel_object_store::{ObjectStore, StoreError};
use tokio::sync::{Notify, OnceCell};

use self::journal::Recorded;
use super::layout;

const CHECK_FILE: &str = "rollback-check";

/// The records of one data directory.
#[derive(Debug)]
pub struct LocalRecords {
    store: ObjectStore,
    root: PathBuf,
    store_id: OnceCell<ObjectStoreId>,
    /// A rollback was noticed since the last check of all timelines began.
    is_check_wanted: AtomicBool,
    check_wanted: Notify,
}

impl LocalRecords {
    pub fn new(store: ObjectStore, root: &Path) -> Self {
        let is_check_wanted = AtomicBool::new(root.join(CHECK_FILE).exists());
        Self { store, root: root.to_owned(), store_id: OnceCell::new(), is_check_wanted, check_wanted: Notify::new() }
    }

    pub fn timeline_directory(&self, tenant: TenantId, timeline: TimelineId) -> PathBuf {
        self.root.join(layout::timeline(tenant, timeline))
    }

    /// The journal of a timeline, if it has a readable one.
    pub async fn journal(&self, tenant: TenantId, timeline: TimelineId) -> Option<Recorded> {
        let directory = self.timeline_directory(tenant, timeline);
        ogel_service::task::spawn_blocking(move || Recorded::read(&directory)).await.ok()?
    }

    /// Whether the store at this address now has this identity. An unmounted volume has none (H31).
    pub async fn is_store(&self, id: ObjectStoreId) -> Result<bool, StoreError> {
        Ok(self.store.identity().await? == Some(id))
    }

    /// Has all timelines compared with the store, even if the process restarts first.
    pub fn request_check(&self) {
        if let Err(error) = fs::write(self.root.join(CHECK_FILE), "") {
            tracing::warn!(%error, "could not record that the object store must be checked after a restart");
        }
        self.is_check_wanted.store(true, Ordering::Relaxed);
        self.check_wanted.notify_one();
    }

    /// Returns once for each [`LocalRecords::request_check`], or once for several.
    pub async fn until_check_requested(&self) {
        while !self.take_check_request() {
            self.check_wanted.notified().await;
        }
    }

    pub fn take_check_request(&self) -> bool {
        self.is_check_wanted.swap(false, Ordering::Relaxed)
    }

    /// Notes that the store lacks nothing.
    pub fn finish_check(&self) -> io::Result<()> {
        match self.is_check_wanted.load(Ordering::Relaxed) {
            true => Ok(()),
            false => remove_if_present(&self.root.join(CHECK_FILE)),
        }
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
