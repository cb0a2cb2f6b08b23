//! Which object store this node's WAL is in.
//!
//! Local WAL goes once it is in the object store. In another one than before, by a changed setting, a typing error or a volume that is not
//! mounted, it would lie where nobody looks for it. So the node notes the store's identity in its data folder, and asks the store for it around
//! everything that local WAL is removed for. Peers tell theirs: what is in another store is not believed to be in this one.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::TryStreamExt;
use ogel_ids::ObjectStoreId;
use ogel_object_store::{ObjectStore, StoreError};
use ogel_service::durable_file;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::names;
use crate::{disk::control_file, node_folder, timeline_key::TimelineKey};

/// Name of the note in the data folder.
const FILE_NAME: &str = "object-store.json";
const FORMAT_VERSION: u32 = 1;
/// So many timelines are looked for in a store before it is taken for the one that they were archived in.
const SAMPLES: usize = 8;

/// Why a store is not taken for this node's. No WAL is removed here for what is in it.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// It does not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The note.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The note cannot be read.
    #[error(
        "{path}, which identifies this safekeeper's object store, is corrupt ({reason}); restore it, or recreate it \
         with: safekeeper archive adopt --data-dir DIR --remote URL"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// Another store than before.
    #[error(
        "this safekeeper's WAL is in the object store {known} ({known_id}), but OGEL_REMOTE (--remote) specifies \
         {given} ({given_id}), where archived WAL would be missing. Set OGEL_REMOTE to the original store. If all \
         objects were copied to the new store, or the original is permanently lost, run: safekeeper archive adopt \
         --data-dir {data_dir} --remote {given}"
    )]
    Other {
        /// Address of the store that was used before.
        known: String,
        /// Its identity.
        known_id: ObjectStoreId,
        /// Address by the settings.
        given: String,
        /// Identity of what is there.
        given_id: GivenId,
        /// Of this node.
        data_dir: String,
    },
    /// The node has archived WAL, but nothing of it is there.
    #[error(
        "this safekeeper has archived WAL (for example of timeline {timeline}), but the object store {given} has \
         none of it: set OGEL_REMOTE (--remote) to the original store. If that store is permanently lost, run: \
         safekeeper archive adopt --data-dir {data_dir} --remote {given}"
    )]
    Strange {
        /// One that is missing.
        timeline: TimelineKey,
        /// Address by the settings.
        given: String,
        /// Of this node.
        data_dir: String,
    },
}

/// What was found where an identity should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GivenId(Option<ObjectStoreId>);

impl std::fmt::Display for GivenId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(id) => id.fmt(f),
            None => f.write_str("without an identity: it is new, or not mounted"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    format_version: u32,
    id: ObjectStoreId,
    /// For people: where it was when this was written.
    url: String,
}

/// The node's knowledge of its object store.
#[derive(Debug)]
pub struct Home {
    data_dir: PathBuf,
    noted: OnceLock<Note>,
    /// The store was the noted one at least once since the start.
    confirmed: AtomicBool,
    /// Held while the first store is taken.
    adopting: Mutex<()>,
}

impl Home {
    /// Reads the note, if there is one. Blocks.
    pub fn open(data_dir: &Path) -> Result<Self, HomeError> {
        let path = data_dir.join(FILE_NAME);
        let noted = OnceLock::new();
        match fs::read(&path) {
            Ok(bytes) => {
                let note = serde_json::from_slice(&bytes)
                    .map_err(|error| HomeError::Damaged { path, reason: error.to_string() })?;
                let _ = noted.set(note); // it is new: nobody has set it
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(HomeError::Io { path, error }),
        }
        Ok(Self { data_dir: data_dir.to_owned(), noted, confirmed: AtomicBool::new(false), adopting: Mutex::default() })
    }

    /// Identity of the store that this node's WAL is in, if it is known yet.
    pub fn id(&self) -> Option<ObjectStoreId> {
        self.noted.get().map(|note| note.id)
    }

    /// As [`Home::confirm`], but asks only until the store was confirmed once: nothing goes into a wrong one. What is in it then counts only after
    /// another look, because a volume may have vanished.
    pub async fn confirm_once(&self, store: &ObjectStore) -> Result<(), HomeError> {
        if self.confirmed.load(Ordering::Relaxed) { Ok(()) } else { self.confirm(store).await }
    }

    /// Asks the store whether it is the one that this node knows. The first one that a node uses is noted; it must have what was archived by a
    /// version that did not note it.
    pub async fn confirm(&self, store: &ObjectStore) -> Result<(), HomeError> {
        if self.noted.get().is_none() {
            let _adopting = self.adopting.lock().await;
            if self.noted.get().is_none() {
                return self.take_first(store).await;
            }
        }
        let (Some(known), found) = (self.noted.get(), store.identity().await?) else { return Ok(()) };
        if found == Some(known.id) {
            if !self.confirmed.swap(true, Ordering::Relaxed) && known.url != store.url() {
                // It was moved, or is called otherwise now: errors shall name a place that somebody knows.
                let (data_dir, note) = (self.data_dir.clone(), Note { url: store.url().to_owned(), ..known.clone() });
                blocking(&self.data_dir, move || write(&data_dir, &note)).await?;
            }
            return Ok(());
        }
        Err(HomeError::Other {
            known: known.url.clone(),
            known_id: known.id,
            given: store.url().to_owned(),
            given_id: GivenId(found),
            data_dir: self.data_dir.display().to_string(),
        })
    }

    async fn take_first(&self, store: &ObjectStore) -> Result<(), HomeError> {
        self.check_archived(store).await?;
        let note = note_of(store).await?;
        // What is in memory is gone with the process, and so is what was known of it.
        if store.is_lasting() {
            let (data_dir, written) = (self.data_dir.clone(), note.clone());
            blocking(&self.data_dir, move || write(&data_dir, &written)).await?;
        }
        let _ = self.noted.set(note); // under the lock
        Ok(())
    }

    /// Whether the store has what this node has archived so far: earlier versions did not note where.
    async fn check_archived(&self, store: &ObjectStore) -> Result<(), HomeError> {
        let data_dir = self.data_dir.clone();
        let samples = blocking(&self.data_dir, move || archived_timelines(&data_dir)).await?;
        for &timeline in &samples {
            let mut pages = std::pin::pin!(store.list(&names::timeline_folder(timeline)));
            if pages.try_next().await?.is_some_and(|page| !page.is_empty()) {
                return Ok(());
            }
        }
        let Some(&timeline) = samples.first() else { return Ok(()) };
        let data_dir = self.data_dir.display().to_string();
        Err(HomeError::Strange { timeline, given: store.url().to_owned(), data_dir })
    }
}

/// Notes this store as the node's, whatever was noted before. Nobody may use the folder meanwhile.
pub async fn adopt(data_dir: &Path, store: &ObjectStore) -> Result<ObjectStoreId, HomeError> {
    let note = note_of(store).await?;
    let id = note.id;
    let folder = data_dir.to_owned();
    blocking(data_dir, move || write(&folder, &note)).await?;
    Ok(id)
}

async fn note_of(store: &ObjectStore) -> Result<Note, StoreError> {
    let id = store.identity_or_new().await?;
    Ok(Note { format_version: FORMAT_VERSION, id, url: store.url().to_owned() })
}

fn write(data_dir: &Path, note: &Note) -> io::Result<()> {
    durable_file::replace(&data_dir.join(FILE_NAME), &serde_json::to_vec_pretty(note)?)
}

/// Some timelines that have WAL in the object store, by their control files.
fn archived_timelines(data_dir: &Path) -> io::Result<Vec<TimelineKey>> {
    let is_archived = |key: &TimelineKey| {
        let state = control_file::read(&node_folder::timeline_path(data_dir, *key));
        state.is_ok_and(|state| {
            let size = u64::from(state.identity.wal_segment_size_bytes);
            let has_tail = state.archived_tail.is_some_and(|tail| tail.end.segment_offset(size) > 0);
            has_tail || state.backup_lsn.segment_number(size) > state.identity.start_lsn.segment_number(size)
        })
    };
    Ok(node_folder::timelines(data_dir)?.into_iter().filter(is_archived).take(SAMPLES).collect())
}

async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, HomeError> {
    let done = ogel_service::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| HomeError::Io { path: path.to_owned(), error })
}
