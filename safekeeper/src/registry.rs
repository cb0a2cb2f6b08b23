//! All timelines of the node. One is opened when it is first asked for; one that cannot be opened is refused, the others go on.

mod renewal;

use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::StoreError;
use quorum::{AcceptorState, PeerStatus, RefusalCode, Refused};
use tokio::sync::OnceCell;

use crate::{
    disk::{
        control_file,
        recovery::{Checks, RecoveryError},
    },
    node::Node,
    node_folder::{
        MAKING_PREFIX, NodeFolder, TombstoneError,
        creation::{self, CreationError},
    },
    peers::Peers,
    timeline::{OpenError, Shared, Timeline},
    timeline_key::TimelineKey,
};

/// A timeline on disk: open, or refused with a reason.
type Slot = Result<Arc<Timeline>, Refused>;

/// How a creation ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Created {
    /// It was made now.
    New,
    /// It was there already, with the same parameters.
    Present,
    /// It was there with other parameters; which.
    Differs(String),
}

/// A deletion that is not complete; repeat it.
#[derive(Debug, thiserror::Error)]
pub enum DeletionError {
    /// Nothing was deleted.
    #[error(transparent)]
    Tombstone(#[from] TombstoneError),
    /// It is deleted here, but its WAL is still in the object store, until it is deleted again.
    #[error("deleted locally, but could not delete the WAL in the object store: {0}")]
    Archive(#[from] StoreError),
    /// It is deleted, but its files may still be there; they go at the next start, or when it is deleted again.
    #[error("could not remove the files: {0}")]
    Io(#[from] io::Error),
}

/// A timeline that was built is not taken.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// It is there, or must not come back.
    #[error("{0}")]
    Refused(String),
    /// The disk.
    #[error("could not move the timeline's directory into place: {0}")]
    Io(#[from] io::Error),
}

/// All timelines of the node.
pub struct Registry {
    folder: Arc<NodeFolder>,
    node: Arc<Node>,
    shared: Shared,
    slots: Mutex<HashMap<TimelineKey, Arc<OnceCell<Slot>>>>,
    /// Held during a creation: two requests for one timeline must not build it twice.
    creating: tokio::sync::Mutex<()>,
    /// Held while a timeline's files are removed: two requests for one must not do it at once.
    deleting: tokio::sync::Mutex<()>,
    damaged: Mutex<HashMap<TimelineKey, Damage>>,
}

/// A timeline with damaged WAL.
#[derive(Debug)]
struct Damage {
    /// End of the last valid record before the damage.
    readable: Lsn,
    /// Why it is not repaired yet, as last logged.
    said: Option<String>,
}

impl Registry {
    /// None is open yet.
    pub fn new(folder: Arc<NodeFolder>, node: Arc<Node>, shared: Shared) -> Self {
        Self {
            folder,
            node,
            shared,
            slots: Mutex::default(),
            creating: tokio::sync::Mutex::new(()),
            deleting: tokio::sync::Mutex::new(()),
            damaged: Mutex::default(),
        }
    }

    /// Opens the timeline, or returns it when it is open.
    pub async fn get(&self, key: TimelineKey) -> Slot {
        self.get_with(key, Checks::LookBack).await
    }

    /// As [`Registry::get`], directly after [`Registry::create`] has returned `created`.
    pub async fn get_created(&self, key: TimelineKey, created: &Created) -> Slot {
        self.get_with(key, if *created == Created::New { Checks::Created } else { Checks::LookBack }).await
    }

    async fn get_with(&self, key: TimelineKey, checks: Checks) -> Slot {
        if let Some(time) = self.folder.tombstones().find(key) {
            return Err(self.deleted(key, time));
        }
        let known = self.slots.lock().unwrap_or_else(PoisonError::into_inner).get(&key).cloned();
        let cell = match known {
            Some(cell) => cell,
            // Only timelines on disk get a slot: the map does not grow with what strangers ask for.
            None if !self.folder.timeline_path(key.tenant, key.timeline).is_dir() => {
                return Err(Refused {
                    code: RefusalCode::UnknownTimeline,
                    text: format!(
                        "timeline {key} is not on safekeeper {}; create it with PUT /v1/tenant/T/timeline/TL before \
                         connecting",
                        self.shared.me.node_id
                    ),
                });
            }
            None => self.slots.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default().clone(),
        };
        let slot = cell.get_or_init(|| self.open(key, checks)).await.clone();
        if slot.as_ref().is_err_and(|refused| refused.code == RefusalCode::OutOfSpace) {
            // Whoever asks next tries again.
            let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
            if slots.get(&key).is_some_and(|present| Arc::ptr_eq(present, &cell)) {
                slots.remove(&key);
            }
        }
        slot
    }

    async fn open(&self, key: TimelineKey, checks: Checks) -> Slot {
        let path = self.folder.timeline_path(key.tenant, key.timeline);
        let shared = self.shared.clone();
        let opened = ogel_service::task::spawn_blocking(move || Timeline::open(&path, key, shared, checks)).await;
        let opened = opened.unwrap_or_else(|error| {
            Err(OpenError::from(crate::disk::recovery::RecoveryError::Io(io::Error::other(error))))
        });
        match opened {
            Ok(timeline) => {
                self.shared.metrics.open_timelines.inc();
                self.node.peers.status_changed(&timeline, true);
                timeline.wake_archive();
                Ok(timeline)
            }
            Err(OpenError::Recovery(error)) if error.lacks_files() => {
                tracing::error!(timeline = %key, %error, "could not open a timeline; retrying on the next request");
                let text = format!("could not open timeline {key} on safekeeper {}: {error}", self.shared.me.node_id);
                Err(Refused { code: RefusalCode::OutOfSpace, text })
            }
            Err(error) => {
                tracing::error!(timeline = %key, %error, "could not load the timeline; refusing requests for it");
                if let OpenError::Recovery(RecoveryError::Rot { readable, .. }) = &error {
                    self.lock_damaged().insert(key, Damage { readable: *readable, said: None });
                }
                self.shared.metrics.refused_timelines.inc();
                Err(Refused {
                    code: RefusalCode::DamagedWal,
                    text: format!(
                        "timeline {key} on safekeeper {} cannot be served: {error}; the other safekeepers are not \
                         affected, and corrupt WAL is repaired from them automatically; see this node's log",
                        self.shared.me.node_id
                    ),
                })
            }
        }
    }

    fn lock_damaged(&self) -> MutexGuard<'_, HashMap<TimelineKey, Damage>> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Timelines whose WAL is to be repaired, and up to where it is readable.
    pub fn damaged(&self) -> Vec<(TimelineKey, Lsn)> {
        let mut damaged = self.lock_damaged();
        damaged.retain(|&key, _| !self.is_deleted(key) && self.is_here(key));
        damaged.iter().map(|(&key, damage)| (key, damage.readable)).collect()
    }

    /// A damaged timeline's WAL is whole again: it is opened, and takes part again.
    pub async fn repaired(&self, key: TimelineKey, written_bytes: u64) {
        self.lock_damaged().remove(&key);
        let cell = Arc::new(OnceCell::new());
        // What look-back complains of although it is the peers' own content does not keep it closed.
        let slot = cell.get_or_init(|| self.open(key, Checks::End)).await.clone();
        if slot.is_ok() {
            self.shared.metrics.refused_timelines.dec();
            self.shared.metrics.repaired_timelines.inc();
            self.shared.metrics.repaired_wal_bytes.inc_by(written_bytes);
            tracing::info!(timeline = %key, written_bytes, "corrupt WAL repaired from a peer: the timeline is served again");
        }
        self.slots.lock().unwrap_or_else(PoisonError::into_inner).insert(key, cell);
    }

    /// It is tried again; each reason is said once.
    pub fn not_repaired(&self, key: TimelineKey, reason: &str) {
        if let Some(damage) = self.lock_damaged().get_mut(&key)
            && damage.said.as_deref() != Some(reason)
        {
            tracing::warn!(timeline = %key, reason, "could not repair corrupt WAL yet");
            damage.said = Some(reason.to_owned());
        }
    }

    /// Leaves all logs as earlier programs read them, after the last one came to rest. Blocks.
    pub fn unpack_beginnings(&self) -> io::Result<()> {
        self.folder.unpack_beginnings()
    }

    /// Where a timeline is.
    pub fn path(&self, key: TimelineKey) -> PathBuf {
        self.folder.timeline_path(key.tenant, key.timeline)
    }

    fn deleted(&self, key: TimelineKey, time: u64) -> Refused {
        Refused {
            code: RefusalCode::UnknownTimeline,
            text: format!(
                "timeline {key} was deleted on safekeeper {} (at Unix time {time}) and cannot be recreated; use a \
                 new timeline id",
                self.shared.me.node_id
            ),
        }
    }

    /// Deletes a timeline, or all of a tenant, for good; repeating it is harmless. What uses them is ended. Says when it was
    /// deleted first, in seconds since 1970.
    pub async fn delete(&self, tenant: TenantId, timeline: Option<TimelineId>) -> Result<u64, DeletionError> {
        // Whoever creates looks for the tombstone under this lock: from its release on, nothing of this can be made any more.
        let creating = self.creating.lock().await;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let folder = self.folder.clone();
        let time = ogel_service::task::spawn_blocking(move || folder.tombstones().bury(tenant, timeline, now))
            .await
            .map_err(io::Error::other)??;
        drop(creating);
        let doomed = match timeline {
            Some(timeline) => vec![TimelineKey { tenant, timeline }],
            None => {
                let folder = self.folder.clone();
                let found = ogel_service::task::spawn_blocking(move || folder.timelines_of(tenant)).await;
                found.map_err(io::Error::other)??
            }
        };
        for &key in &doomed {
            let _deleting = self.deleting.lock().await;
            self.end(key, time).await;
            let folder = self.folder.clone();
            if ogel_service::task::spawn_blocking(move || folder.remove(key)).await.map_err(io::Error::other)?? {
                tracing::info!(timeline = %key, "timeline deleted");
            }
        }
        // Also where nothing was here: an attempt before may have left its objects.
        if let Some(archive) = &self.shared.archive {
            for key in doomed {
                if let Some(offload) = &self.node.offload {
                    offload.stop(key).await;
                }
                archive.delete(key).await?;
            }
        }
        Ok(time)
    }

    /// Ends a timeline's use; an opening that is under way is waited for.
    async fn end(&self, key: TimelineKey, time: u64) {
        let cell = self.slots.lock().unwrap_or_else(PoisonError::into_inner).remove(&key);
        let Some(cell) = cell else { return };
        let refused = self.deleted(key, time);
        match cell.get_or_init(|| async { Err(refused.clone()) }).await {
            Ok(timeline) => {
                timeline.end(refused.clone()).await;
                self.shared.metrics.open_timelines.dec();
            }
            Err(before) if *before != refused => {
                self.shared.metrics.refused_timelines.dec();
            }
            Err(_) => {}
        }
    }

    /// Opens every timeline that has WAL here, so that what is not in the object store goes there, and what is idle is dropped.
    /// Those whose WAL is there already stay closed.
    pub async fn open_unarchived(&self) -> io::Result<()> {
        let folder = self.folder.clone();
        let found =
            ogel_service::task::spawn_blocking(move || folder.timelines()).await.map_err(io::Error::other)??;
        for (tenant, timeline) in found {
            let path = self.folder.timeline_path(tenant, timeline);
            let state = ogel_service::task::spawn_blocking(move || control_file::read(&path)).await;
            if !matches!(state, Ok(Ok(state)) if state.archived_tail.is_some()) {
                let _refused_with_a_reason = self.get(TimelineKey { tenant, timeline }).await;
            }
        }
        Ok(())
    }

    /// Closes timelines that nobody uses and whose WAL is in the object store, as a restart would leave them: whoever asks opens them again.
    pub fn close_resting(&self) {
        self.open_timelines().iter().for_each(Timeline::save_progress_at_rest);
        self.slots.lock().unwrap_or_else(PoisonError::into_inner).retain(|&key, cell| {
            // Whoever uses a timeline, or waits until it is open, holds a reference: an exclusive one shows that there is nobody, and the lock
            // that nobody comes by one.
            let slot = Arc::get_mut(cell).and_then(OnceCell::get_mut);
            let timeline = slot.and_then(|slot| slot.as_mut().ok()).and_then(Arc::get_mut);
            let closes = timeline.is_some_and(Timeline::can_be_closed);
            if closes {
                self.shared.metrics.open_timelines.dec();
                tracing::info!(timeline = %key, "closed an idle timeline");
            }
            !closes
        });
    }

    /// Whether the timeline is closed with all its WAL in the object store, and a peer says nothing but that. Such news do not open it, or the
    /// peers would open each other's for ever.
    pub async fn is_at_rest_as(&self, key: TimelineKey, peer: &PeerStatus) -> bool {
        if self.slots.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&key) {
            return false;
        }
        let path = self.folder.timeline_path(key.tenant, key.timeline);
        let Ok(Ok(state)) = ogel_service::task::spawn_blocking(move || control_file::read(&path)).await else {
            return false;
        };
        state.archived_tail.is_some_and(|tail| tail.end == peer.flush_lsn)
            && (state.term, state.membership.generation(), state.commit_lsn)
                == (peer.term, peer.generation, peer.commit_lsn)
            && peer.backup_lsn <= state.backup_lsn
            && peer.remote_consistent_lsn <= state.remote_consistent_lsn
    }

    /// Gives a timeline whose folder was built beside its place to this node, and opens it.
    pub async fn install(&self, key: TimelineKey, built: PathBuf) -> Result<Arc<Timeline>, InstallError> {
        {
            let _creating = self.creating.lock().await;
            if let Some(time) = self.folder.tombstones().find(key) {
                return Err(InstallError::Refused(self.deleted(key, time).text));
            }
            let path = self.folder.timeline_path(key.tenant, key.timeline);
            if path.exists() {
                return Err(InstallError::Refused(format!("timeline {key} already exists")));
            }
            let rename = move || -> io::Result<()> {
                std::fs::rename(built, &path)?;
                ogel_service::durable_file::sync_parent(&path)
            };
            ogel_service::task::spawn_blocking(rename).await.map_err(io::Error::other)??;
        }
        self.get(key).await.map_err(|refused| InstallError::Refused(refused.text))
    }

    /// Whether it was deleted here.
    pub fn is_deleted(&self, key: TimelineKey) -> bool {
        self.folder.tombstones().find(key).is_some()
    }

    /// Whether the timeline has a folder here.
    pub fn is_here(&self, key: TimelineKey) -> bool {
        self.folder.timeline_path(key.tenant, key.timeline).is_dir()
    }

    /// Where a timeline's folder is built before it is installed.
    pub fn building_path(&self, key: TimelineKey) -> PathBuf {
        self.folder.timelines_path(key.tenant).join(format!("{MAKING_PREFIX}copy-{}", key.timeline))
    }

    /// The other safekeepers.
    pub fn peers(&self) -> &Peers {
        &self.node.peers
    }

    /// What the timelines share.
    pub fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Those that are open.
    pub fn open_timelines(&self) -> Vec<Arc<Timeline>> {
        let slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.values().filter_map(|cell| cell.get()?.as_ref().ok().cloned()).collect()
    }

    /// All that have a folder.
    pub async fn keys(&self) -> io::Result<Vec<TimelineKey>> {
        let folder = self.folder.clone();
        let found =
            ogel_service::task::spawn_blocking(move || folder.timelines()).await.map_err(io::Error::other)??;
        Ok(found.into_iter().map(|(tenant, timeline)| TimelineKey { tenant, timeline }).collect())
    }

    /// All that have a folder, with the state of those that were asked for: `open`, `idle` (not opened yet) or the refusal.
    pub async fn list(&self) -> io::Result<Vec<(TimelineKey, String)>> {
        let folder = self.folder.clone();
        let found =
            ogel_service::task::spawn_blocking(move || folder.timelines()).await.map_err(io::Error::other)??;
        let slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(found
            .into_iter()
            .map(|(tenant, timeline)| {
                let key = TimelineKey { tenant, timeline };
                let state = match slots.get(&key).and_then(|cell| cell.get()) {
                    None => "idle".into(),
                    Some(Ok(_)) => "open".into(),
                    Some(Err(refused)) => refused.text.clone(),
                };
                (key, state)
            })
            .collect())
    }

    /// Makes a timeline with the WAL of its first segment up to its start; see [`Created`].
    pub async fn create(
        &self,
        key: TimelineKey,
        state: AcceptorState,
        prefix: Bytes,
    ) -> Result<Created, CreationError> {
        creation::check(&state, &prefix, self.shared.me)?;
        let _creating = self.creating.lock().await;
        if let Some(time) = self.folder.tombstones().find(key) {
            return Ok(Created::Differs(self.deleted(key, time).text));
        }
        let path = self.folder.timeline_path(key.tenant, key.timeline);
        if !path.is_dir() {
            let sync = self.shared.sync;
            ogel_service::task::spawn_blocking(move || creation::make(&path, &state, &prefix, sync))
                .await
                .map_err(io::Error::other)??;
            tracing::info!(timeline = %key, "timeline created");
            return Ok(Created::New);
        }
        Ok(match self.get(key).await {
            Err(refused) => Created::Differs(refused.text),
            Ok(timeline) if *timeline.identity() != state.identity => {
                Created::Differs(format!("the existing timeline has {:?}", timeline.identity()))
            }
            Ok(timeline) if timeline.state().membership != state.membership => {
                Created::Differs(format!("the existing timeline has {:?}", timeline.state().membership))
            }
            Ok(_) => Created::Present,
        })
    }
}
