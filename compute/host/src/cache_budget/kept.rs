//! The file caches of suspended computes. Supervisors fill and adopt the directories, and the host deletes them.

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
use compute::life::kept_cache;
use ogel_api::{
    copies::DISPOSABLE,
    host::{KEPT_CACHES_PATH, KeptCache, KeptCaches},
};
use ogel_ids::TimelineId;
use ogel_service::{
    http::{
        ApiError,
        described::{Routes, delete, get},
    },
    privacy::{self, Others},
};
use parking_lot::Mutex;

use crate::{computes::Host, config::Config, entry::Entry, folders::EndedFolders};

struct Kept {
    timeline: TimelineId,
    size_mb: u64,
    since: Instant,
    has_direct_port: bool,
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

    /// Deletes the caches of an earlier host, whose machine may have lost power or missed a deletion (F6, F7).
    /// Its supervisors must have exited, because one of them may still be saving a cache.
    pub fn remove_leftovers(&self) -> io::Result<()> {
        for entry in self.root.read_dir()? {
            let directory = entry?.path();
            if kept_cache::is_cache_directory(&directory) {
                self.ended.take(&directory)?;
            }
        }
        Ok(())
    }

    /// `None` for a compute whose cache is never kept.
    pub fn directory(&self, entry: &Entry) -> Option<PathBuf> {
        let is_exempt = entry.spec.follows || entry.spec.settings.contains_key(DISPOSABLE);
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

    /// Lists the cache of a suspended compute, if it has saved one.
    pub fn keep(&self, entry: &Entry) -> io::Result<()> {
        let Some(bytes) = kept_cache::size_bytes(&self.root.join(&entry.id)) else { return self.clear(entry) };
        let kept = Kept {
            timeline: entry.spec.timeline,
            size_mb: bytes.div_ceil(1 << 20),
            since: Instant::now(),
            has_direct_port: entry.direct.is_some(),
        };
        self.caches.lock().insert(entry.id.clone(), kept);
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

    pub fn list(&self) -> Vec<KeptCache> {
        let describe = |(id, kept): (&String, &Kept)| KeptCache {
            id: id.clone(),
            timeline: kept.timeline,
            size_mb: kept.size_mb,
            age_ms: kept.since.elapsed().as_millis() as u64,
        };
        self.caches.lock().iter().map(describe).collect()
    }

    pub fn size_mb(&self) -> u64 {
        self.caches.lock().values().map(|kept| kept.size_mb).sum()
    }

    /// Deletes the caches that have expired or do not fit, and returns the failures.
    pub fn evict(&self, room_mb: u64) -> Vec<(String, String)> {
        let evicted = super::allocation::evictions(self.list(), room_mb, self.max_age).into_iter();
        evicted.filter_map(|id| self.delete(&id).err().map(|error| (id, error.to_string()))).collect()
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
    caches.retain(|cache| host.kept_caches.caches.lock().get(&cache.id).is_some_and(|kept| !kept.has_direct_port));
    Json(KeptCaches { caches })
}

async fn delete_one(host: State<Arc<Host>>, Path(id): Path<String>) -> Result<Json<KeptCaches>, ApiError> {
    host.kept_caches.delete(&id).map_err(|error| ApiError::internal(error, "check the host's disk"))?;
    Ok(list(host).await)
}
