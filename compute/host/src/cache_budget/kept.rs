//! The file caches of suspended and restarting computes. Supervisors fill and adopt the directories, and the host
//! deletes them.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Json,
    extract::{Path, State},
};
use compute::life::kept_cache::{self, SavedCache};
use ogel_api::{
    copies::DISPOSABLE,
    host::{KEPT_CACHES_PATH, KeptCache, KeptCaches},
};
use ogel_service::{
    http::{
        ApiError,
        described::{Routes, delete, get},
    },
    privacy::{self, Others},
};
use parking_lot::Mutex;

use crate::{computes::Host, config::Config, entry::Entry, folders::EndedFolders};

/// A cache is outside the budget for this long, because its compute may be restarting. It was on the disk before.
const RESTART_GRACE: Duration = Duration::from_secs(30);

struct Kept {
    saved: SavedCache,
    listed_at: Instant,
    /// Whether the kernel's page cache of its files has been released.
    is_released: bool,
}

impl Kept {
    fn describe(&self, id: &str) -> KeptCache {
        KeptCache {
            id: id.to_owned(),
            timeline: self.saved.timeline,
            size_mb: self.saved.size_bytes.div_ceil(1 << 20),
            age_ms: (self.saved.age + self.listed_at.elapsed()).as_millis() as u64,
        }
    }

    /// As [`Self::describe`], with the size that counts toward the budget.
    fn budgeted(&self, id: &str, now: Instant) -> KeptCache {
        let cache = self.describe(id);
        KeptCache { size_mb: if now < self.listed_at + RESTART_GRACE { 0 } else { cache.size_mb }, ..cache }
    }
}

pub struct CacheStore {
    root: PathBuf,
    max_age: Duration,
    ended: Arc<EndedFolders>,
    /// The directory of a running compute is not listed, so nothing evicts it during an adoption.
    caches: Mutex<BTreeMap<String, Kept>>,
}

impl CacheStore {
    pub fn new(config: &Config, ended: Arc<EndedFolders>) -> io::Result<Self> {
        let root = config.data_dir.join("caches");
        privacy::create_folder(&root, Others::StayOut)?;
        Ok(Self { root, max_age: config.keep_cache_for, ended, caches: Mutex::default() })
    }

    /// `None` for a compute whose cache is never kept.
    pub fn directory(&self, entry: &Entry) -> Option<PathBuf> {
        let spec = &entry.spec;
        let is_exempt = spec.follows && spec.warms_for.is_none() || spec.settings.contains_key(DISPOSABLE);
        (!is_exempt && !self.max_age.is_zero()).then(|| self.root.join(&entry.id))
    }

    /// Leaves the directory to a compute that is about to start.
    pub fn hand_over(&self, id: &str) {
        self.caches.lock().remove(id);
    }

    /// Deletes what a compute has not adopted, or has left behind.
    pub fn clear(&self, entry: &Entry) -> io::Result<()> {
        self.delete(&entry.id)?;
        self.ended.take(&self.root.join(&entry.id))
    }

    /// Lists the cache of a stopped compute, if it has saved one.
    pub fn keep(&self, entry: &Entry) -> io::Result<()> {
        self.list_or_delete(&entry.id, Some(entry))
    }

    /// Gives the listed cache of a stopped replica to the primary that is about to move here.
    pub fn pass_on(&self, replica: &str, primary: &str) -> io::Result<()> {
        let mut caches = self.caches.lock();
        if caches.contains_key(replica) {
            self.ended.take(&self.root.join(primary))?;
            caches.remove(primary);
            std::fs::rename(self.root.join(replica), self.root.join(primary))?;
            let kept = caches.remove(replica);
            caches.extend(kept.map(|kept| (primary.to_owned(), kept)));
        }
        Ok(())
    }

    fn list_or_delete(&self, id: &str, entry: Option<&Entry>) -> io::Result<()> {
        let is_usable = |saved: &SavedCache| {
            saved.age < self.max_age && entry.is_none_or(|entry| entry.spec.timeline == saved.timeline)
        };
        let mut caches = self.caches.lock();
        match SavedCache::find(&self.root.join(id)).filter(is_usable) {
            Some(saved) => {
                caches.insert(id.to_owned(), Kept { saved, listed_at: Instant::now(), is_released: false });
            }
            None => {
                self.ended.take(&self.root.join(id))?;
                caches.remove(id);
            }
        }
        Ok(())
    }

    /// Deletes a listed cache. After a failure, it stays listed.
    pub fn delete(&self, id: &str) -> io::Result<()> {
        let mut caches = self.caches.lock();
        if caches.contains_key(id) {
            self.ended.take(&self.root.join(id))?;
            caches.remove(id);
        }
        Ok(())
    }

    /// Returns each cache once, with its directory, after it has been listed for `idle_time`.
    pub fn next_to_release(&self, idle_time: Duration) -> Option<(String, PathBuf)> {
        let mut caches = self.caches.lock();
        let (id, kept) =
            caches.iter_mut().find(|(_, kept)| !kept.is_released && kept.listed_at.elapsed() >= idle_time)?;
        kept.is_released = true;
        Some((id.clone(), self.root.join(id)))
    }

    pub fn list(&self) -> Vec<KeptCache> {
        self.caches.lock().iter().map(|(id, kept)| kept.describe(id)).collect()
    }

    pub fn budgeted_mb(&self, now: Instant) -> u64 {
        self.caches.lock().iter().map(|(id, kept)| kept.budgeted(id, now).size_mb).sum()
    }

    /// Deletes the caches that have expired or do not fit, and returns the failures.
    pub fn evict(&self, room_mb: u64, now: Instant) -> Vec<(String, String)> {
        let caches = self.caches.lock().iter().map(|(id, kept)| kept.budgeted(id, now)).collect();
        let evicted = super::allocation::evictions(caches, room_mb, self.max_age).into_iter();
        evicted.filter_map(|id| self.delete(&id).err().map(|error| (id, error.to_string()))).collect()
    }
}

impl Host {
    /// Lists the caches of an earlier host, and deletes those that no start can adopt (F6). Its supervisors must have
    /// exited, because one of them may still be saving a cache.
    pub async fn inherit_caches(&self) -> io::Result<()> {
        let store = &self.kept_caches;
        for found in store.root.read_dir()? {
            let found = found?;
            let Ok(id) = found.file_name().into_string() else { continue };
            // Computes with a direct port are starting meanwhile.
            let _lock = self.lock(&id).await;
            let entry = self.find(&id);
            let is_adopting =
                entry.as_ref().is_some_and(|one| one.phase().is_awake() && store.directory(one).is_some());
            if !is_adopting && kept_cache::is_cache_directory(&found.path()) {
                store.list_or_delete(&id, entry.as_deref())?;
            }
        }
        Ok(())
    }
}

pub fn routes() -> Routes<Arc<Host>> {
    Routes::default().at(KEPT_CACHES_PATH, get("Lists the file caches of suspended computes.", list)).at(
        &format!("{KEPT_CACHES_PATH}/{{id}}"),
        delete("Deletes the file cache of a suspended compute, and lists the remaining ones.", delete_one),
    )
}

/// Omits the computes with a direct port, whose changes this host cannot miss.
async fn list(State(host): State<Arc<Host>>) -> Json<KeptCaches> {
    let mut caches = host.kept_caches.list();
    caches.retain(|cache| host.find(&cache.id).is_none_or(|entry| entry.direct.is_none()));
    Json(KeptCaches { caches })
}

async fn delete_one(host: State<Arc<Host>>, Path(id): Path<String>) -> Result<Json<KeptCaches>, ApiError> {
    host.kept_caches.delete(&id).map_err(|error| ApiError::internal(error, "check the host's disk"))?;
    Ok(list(host).await)
}
