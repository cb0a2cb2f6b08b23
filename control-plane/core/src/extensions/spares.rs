//! Keeps a copy of each bundle on the control plane's disk, and uploads it again if the object store loses it.
//!
//! Hosts that have a bundle would never notice that the store lacks it.

use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use axum::body::Bytes;
use control_plane_catalog::{bundles::StoredBundle, problem::Problem};
use ogel_api::extensions::MAX_BYTES;
use ogel_object_store::ObjectStore;
use ogel_service::{disk_space, durable_file, task::spawn_blocking};
use parking_lot::Mutex;

use super::references;
use crate::config::Config;

const VERIFY_EVERY: Duration = Duration::from_secs(3600);
/// A copy is kept only if this much space stays free for the catalog.
const MIN_FREE_BYTES: u64 = 512 << 20;

pub struct SpareBundles {
    data_dir: PathBuf,
    catalog: String,
    /// A follower's store is a mirror, which only the backups may change.
    is_follower: bool,
    /// When all objects were last found in the store.
    verified_at: Mutex<Option<Instant>>,
}

/// Returns none if the object is missing or corrupt.
async fn download(objects: &ObjectStore, stored: &StoredBundle) -> Result<Option<Bytes>, Problem> {
    match objects.get(&stored.object, MAX_BYTES as u64).await {
        Ok(content) => Ok(Some(content).filter(|content| StoredBundle::id_of(content) == stored.id)),
        Err(error) if error.is_object_lost() => Ok(None),
        Err(error) => Err(Problem::not_now(error)),
    }
}

async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Problem> {
    let done = spawn_blocking(work).await.map_err(Problem::internal)?;
    done.map_err(|error| Problem::not_now(format!("could not access the copies of the extensions: {error}")))
}

impl SpareBundles {
    pub fn new(config: &Config) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            catalog: config.catalog.clone(),
            is_follower: config.follows_copies,
            verified_at: Mutex::default(),
        }
    }

    fn directory(&self) -> PathBuf {
        self.data_dir.join("bundles")
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        disk_space::free_bytes(&self.data_dir).is_ok_and(|free| free >= bytes + MIN_FREE_BYTES)
    }

    pub(super) async fn keep(&self, id: &str, content: Bytes) -> Result<(), Problem> {
        if !self.has_room_for(content.len() as u64) {
            return Ok(());
        }
        let (directory, file) = (self.directory(), self.directory().join(id));
        on_disk(move || durable_file::create_folders(&directory).and_then(|()| durable_file::replace(&file, &content)))
            .await
    }

    pub(super) async fn keep_only(&self, ids: Vec<String>) -> Result<(), Problem> {
        let directory = self.directory();
        on_disk(move || {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            let mut unwanted = entries.filter(|entry| ids.iter().all(|id| entry.file_name() != id.as_str()));
            unwanted.try_for_each(|entry| fs::remove_file(entry.path()))
        })
        .await
    }

    /// The content from the store, or else from the copy. Returns none if both are missing or corrupt.
    pub(super) async fn read(&self, objects: &ObjectStore, stored: &StoredBundle) -> Result<Option<Bytes>, Problem> {
        if let Some(content) = download(objects, stored).await? {
            return Ok(Some(content));
        }
        let (file, id) = (self.directory().join(&stored.id), stored.id.clone());
        on_disk(move || Ok(fs::read(file).ok().filter(|content| StoredBundle::id_of(content) == id).map(Bytes::from)))
            .await
    }

    /// Makes the next [`Self::verify`] check everything.
    pub(super) fn verify_soon(&self) {
        *self.verified_at.lock() = None;
    }

    /// Completes the store from the copies, and the copies from the store.
    pub(super) async fn verify(&self, objects: &ObjectStore, wanted: &[StoredBundle]) -> Result<(), Problem> {
        if self.verified_at.lock().is_some_and(|at| at.elapsed() < VERIFY_EVERY) {
            return Ok(());
        }
        let mut outcome = Ok(());
        if !self.is_follower {
            outcome = references::publish(objects, &self.catalog, wanted).await.map_err(Problem::not_now);
        }
        for stored in wanted {
            outcome = outcome.and(self.verify_one(objects, stored).await);
        }
        outcome.inspect(|()| *self.verified_at.lock() = Some(Instant::now()))
    }

    async fn verify_one(&self, objects: &ObjectStore, stored: &StoredBundle) -> Result<(), Problem> {
        let lost = || {
            Problem::rule(format!(
                "the object store has lost extension {}, so backups are incomplete; hint: copy {} back from a backup \
                 repository, or run `ogel extension add` again",
                stored.bundle.name, stored.object
            ))
        };
        let stored_bytes = match objects.head(&stored.object).await {
            Ok(found) => Some(found.size_bytes),
            Err(error) if error.is_object_lost() => None,
            Err(error) => {
                return Err(Problem::not_now(format!("could not find extension {}: {error}", stored.bundle.name)));
            }
        };
        if let Some(stored_bytes) = stored_bytes {
            let copy = fs::metadata(self.directory().join(&stored.id));
            if copy.map_or_else(|_| !self.has_room_for(stored_bytes), |copy| copy.len() == stored_bytes) {
                return Ok(());
            }
            if let Some(content) = download(objects, stored).await? {
                return self.keep(&stored.id, content).await;
            }
        }
        let content = self.read(objects, stored).await?.filter(|_| !self.is_follower).ok_or_else(lost)?;
        tracing::warn!(extension = stored.bundle.name, "uploading a bundle that the object store has lost");
        if stored_bytes.is_some() {
            objects.delete(&stored.object).await.map_err(Problem::not_now)?;
        }
        objects.upload_bytes(&stored.object, content).await.map(drop).map_err(Problem::not_now)
    }
}
