//! A store behind the store: after a takeover, layers and old WAL are read from the copy until they are brought over.
//!
//! ```text
//! behind/objects.json    {"version": 1, "made_unix_s": N, "folders": {FOLDER: {NAME: size}}}: what is borrowed
//! behind/gone/KEY        this one was deleted here, and counts no more
//! ```
//!
//! Only what the list names is read from the copy: the original may go on copying there, under names that this store
//! has for other content (H56). The copy is never written to. The list is removed when all is brought over, and from
//! then on each process that finds it gone asks nothing more.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::{ObjectInfo, ObjectStore, StoreError, StoreMetrics, second::Opening};

/// The variable that names a file with the [`Opening`] of the store behind. A file that is not there means none.
pub const BEHIND_VARIABLE: &str = "OGEL_BEHIND";
/// Folder of all that is written for this.
pub(crate) const FOLDER: &str = "behind";
const LIST: &str = "behind/objects.json";
const GONE: &str = "behind/gone";
const VERSION: u32 = 1;
const MAX_LIST_BYTES: u64 = 1 << 30;
/// Objects under way at once.
const PARALLEL: usize = 16;

pub(crate) struct Behind {
    /// The copy.
    store: ObjectStore,
    list: OnceCell<List>,
    has_ended: AtomicBool,
}

#[derive(Serialize, Deserialize)]
struct List {
    version: u32,
    /// When the list was made, which is told as the age of each object.
    made_unix_s: i64,
    folders: BTreeMap<String, BTreeMap<String, u64>>,
}

impl List {
    fn has(&self, key: &str) -> bool {
        let in_folder =
            |(folder, name)| self.folders.get::<str>(folder).is_some_and(|all| all.contains_key::<str>(name));
        key.rsplit_once('/').is_some_and(in_folder)
    }

    fn below(&self, folder: &str) -> Vec<ObjectInfo> {
        let is_below = |other: &str| folder.is_empty() || other == folder || other[folder.len()..].starts_with('/');
        let near = self.folders.range(folder.to_owned()..).take_while(|(other, _)| other.starts_with(folder));
        let mut objects = Vec::new();
        for (other, names) in near.filter(|(other, _)| is_below(other)) {
            objects.extend(names.iter().map(|(name, size)| ObjectInfo {
                key: format!("{other}/{name}"),
                size_bytes: *size,
                modified_unix_s: self.made_unix_s,
            }));
        }
        objects
    }
}

impl ObjectStore {
    /// The same store, which reads from `copy` what it has borrowed there.
    pub fn with_behind(&self, copy: ObjectStore) -> ObjectStore {
        let behind = Behind { store: copy, list: OnceCell::new(), has_ended: AtomicBool::new(false) };
        ObjectStore { behind: Some(behind.into()), ..self.clone() }
    }

    /// The same with the copy that this file names; without the file, the store as it is.
    pub fn with_behind_of(self, file: &Path) -> Result<ObjectStore, StoreError> {
        Ok(match Opening::read(file)? {
            Some(opening) => self.with_behind(opening.open(StoreMetrics::default())?),
            None => self,
        })
    }

    /// The same store with nothing behind it.
    pub(crate) fn own(&self) -> ObjectStore {
        ObjectStore { behind: None, ..self.clone() }
    }

    /// Notes which objects, by key and size, count as this store's although only the copy has them. It takes the place
    /// of an earlier list, so nobody may use the store meanwhile.
    pub async fn borrow(&self, objects: &BTreeMap<String, u64>, now_unix_s: i64) -> Result<(), StoreError> {
        self.stop_borrowing().await?;
        let mut list = List { version: VERSION, made_unix_s: now_unix_s, folders: BTreeMap::new() };
        for (key, size) in objects {
            let (folder, name) = key.rsplit_once('/').unwrap_or(("", key));
            list.folders.entry(folder.to_owned()).or_default().insert(name.to_owned(), *size);
        }
        self.put_new(LIST, serde_json::to_vec(&list).expect("numbers and texts are always JSON")).await
    }

    /// Whether some of its objects may still be in a copy only.
    pub async fn is_borrowing(&self) -> Result<bool, StoreError> {
        self.has_own(LIST).await
    }

    /// Forgets what is borrowed: what was not brought over is not there any more.
    pub async fn stop_borrowing(&self) -> Result<(), StoreError> {
        // The list first: with it and without the marks, deleted objects would be back.
        self.delete_own(&[LIST.to_owned()]).await?;
        let marks: Vec<String> = self.own().list_all(GONE).await?.into_iter().map(|mark| mark.key).collect();
        self.delete_own(&marks).await
    }

    /// Copies all that is borrowed into this store, which then needs the copy no more. `tell` hears how many bytes are
    /// left. Others may use the store meanwhile, and after an interruption it goes on with what is there.
    ///
    /// `transfer` verifies an object of its first argument and creates it in its second. It reports a corrupt object as
    /// [`StoreError::Unavailable`] that is not retryable.
    pub async fn bring_over(
        &self,
        transfer: impl AsyncFn(&ObjectStore, &ObjectStore, &ObjectInfo) -> Result<(), StoreError>,
        tell: impl Fn(u64),
    ) -> Result<(), StoreError> {
        let Some(behind) = &self.behind else { return Ok(()) };
        let there: BTreeSet<String> = self.own().list_all("").await?.into_iter().map(|object| object.key).collect();
        let mut missing = self.borrowed_below("").await?;
        missing.retain(|object| !there.contains(&object.key));
        let mut left_bytes: u64 = missing.iter().map(|object| object.size_bytes).sum();
        tell(left_bytes);
        let brought: Vec<_> = missing.iter().map(|object| self.bring_one(&behind.store, object, &transfer)).collect();
        let (mut brought, mut failed) = (stream::iter(brought).buffer_unordered(PARALLEL), Ok(()));
        while let Some(outcome) = brought.next().await {
            match outcome {
                Ok(size_bytes) => left_bytes -= size_bytes,
                // An object that the copy has lost keeps none of the others there.
                Err(error @ (StoreError::NotFound { .. } | StoreError::Unavailable { retryable: false, .. })) => {
                    failed = Err(error)
                }
                Err(error) => return Err(error),
            }
            tell(left_bytes);
        }
        failed?;
        self.stop_borrowing().await
    }

    async fn bring_one(
        &self,
        copy: &ObjectStore,
        object: &ObjectInfo,
        transfer: &impl AsyncFn(&ObjectStore, &ObjectStore, &ObjectInfo) -> Result<(), StoreError>,
    ) -> Result<u64, StoreError> {
        let mark = format!("{GONE}/{}", object.key);
        if !self.has_own(&mark).await? {
            match transfer(copy, &self.own(), object).await {
                // A safekeeper has stored that segment meanwhile, perhaps packed in another way.
                Ok(()) | Err(StoreError::AlreadyExists { .. }) => {}
                Err(error) => return Err(error),
            }
            if self.has_own(&mark).await? {
                self.delete_own(std::slice::from_ref(&object.key)).await?;
            }
        }
        Ok(object.size_bytes)
    }

    async fn has_own(&self, key: &str) -> Result<bool, StoreError> {
        match self.head_own(key).await {
            Err(StoreError::NotFound { .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// The list, unless it is known to have gone.
    async fn known_list(&self) -> Result<Option<(&Behind, &List)>, StoreError> {
        let Some(behind) = self.behind.as_deref().filter(|behind| !behind.has_ended.load(Ordering::Relaxed)) else {
            return Ok(None);
        };
        match behind.list.get_or_try_init(|| self.read_list()).await {
            Ok(list) => Ok(Some((behind, list))),
            Err(StoreError::NotFound { .. }) => {
                behind.has_ended.store(true, Ordering::Relaxed);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_list(&self) -> Result<List, StoreError> {
        let text = self.get_own(LIST, MAX_LIST_BYTES).await?;
        let list = serde_json::from_slice::<List>(&text).ok().filter(|list| list.version == VERSION);
        list.ok_or_else(|| StoreError::Refused {
            store: self.url().to_owned(),
            cause: format!("object {LIST} is corrupt or was written by a newer release"),
            remedy: "use the release that performed the failover, or restore the backup into an empty object store"
                .into(),
        })
    }

    async fn is_still_borrowing(&self, behind: &Behind) -> Result<bool, StoreError> {
        let is_borrowing = self.is_borrowing().await?;
        behind.has_ended.fetch_or(!is_borrowing, Ordering::Relaxed);
        Ok(is_borrowing)
    }

    /// Where to ask once more for an object that this store has not: the copy if it is borrowed, else this store, which
    /// may have been given it since.
    pub(crate) async fn second_place(&self, key: &str) -> Result<ObjectStore, StoreError> {
        let not_found = || StoreError::NotFound { key: key.to_owned() };
        let Some(behind) = self.behind.as_deref() else { return Err(not_found()) };
        let _loaded_unless_gone = self.known_list().await?;
        if behind.list.get().is_some_and(|list| !list.has(key)) {
            return Err(not_found());
        }
        let is_borrowed = !behind.has_ended.load(Ordering::Relaxed)
            && !self.has_own(&format!("{GONE}/{key}")).await?
            && self.is_still_borrowing(behind).await?;
        Ok(if is_borrowed { behind.store.clone() } else { self.own() })
    }

    /// The borrowed objects below a folder that were not deleted, whether they have been brought over or not.
    pub(crate) async fn borrowed_below(&self, folder: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        let Some((behind, list)) = self.known_list().await? else { return Ok(Vec::new()) };
        let mut objects = list.below(folder);
        if objects.is_empty() {
            return Ok(objects);
        }
        let marks: Vec<ObjectInfo> = self.own_pages(&format!("{GONE}/{folder}"), None).try_concat().await?;
        let gone: BTreeSet<&str> = marks.iter().filter_map(|mark| mark.key.get(GONE.len() + 1..)).collect();
        objects.retain(|object| !gone.contains(object.key.as_str()));
        Ok(if self.is_still_borrowing(behind).await? { objects } else { Vec::new() })
    }

    /// Marks those of the keys as deleted that are borrowed. That comes before their deletion, which
    /// [`ObjectStore::bring_over`] relies on.
    pub(crate) async fn mark_gone(&self, keys: &[String]) -> Result<(), StoreError> {
        let Some((behind, list)) = self.known_list().await? else { return Ok(()) };
        let marks: Vec<String> = keys.iter().filter(|key| list.has(key)).map(|key| format!("{GONE}/{key}")).collect();
        if marks.is_empty() || !self.is_still_borrowing(behind).await? {
            return Ok(());
        }
        let puts: Vec<_> = marks.iter().map(|mark| self.put_new(mark, &b"gone\n"[..])).collect();
        stream::iter(puts).buffer_unordered(PARALLEL).try_collect().await
    }
}
