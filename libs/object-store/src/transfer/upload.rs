//! An object that is written in parallel parts. It exists only after it has been completed (H147).

use std::{collections::VecDeque, ops::Range, sync::Arc};

use object_store::{
    GetOptions, MultipartId, PutPayload,
    multipart::{MultipartStore, PartId},
    path::Path,
};
use tokio::{runtime::Handle, sync::RwLock, time::timeout};

use super::{
    PART_BYTES, Source, folder_failure,
    source::{Origin, STREAM_PARTS},
    tasks::{self, Task},
};
use crate::{ObjectStore, StoreError, error::Failure, folder::Unfinished, retry};

/// The limit of S3 and Google Cloud Storage.
const MAX_PARTS: u64 = 10_000;
/// A store may take a time to join the parts that grows with their size, but much less than their transfer takes.
const JOIN_SPEEDUP: u64 = 16;

/// Each abort in progress holds a read lock.
static ABORTS: RwLock<()> = RwLock::const_new(());

/// Waits until the uploads that were dropped have been aborted. For the end of a process.
pub async fn finish_aborts() {
    drop(ABORTS.write().await);
}

/// How an object is divided. Pure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    pub part_bytes: u64,
    /// Parts that are transferred concurrently.
    pub parallel: usize,
}

impl Shape {
    /// An object that would have too many parts gets larger ones, and fewer of them at a time.
    pub fn new(size_bytes: u64, usual_part_bytes: u64, parallel: usize) -> Self {
        let factor = size_bytes.div_ceil(MAX_PARTS * usual_part_bytes).max(1);
        Self { part_bytes: factor * usual_part_bytes, parallel: (parallel / factor as usize).max(1) }
    }

    pub fn parts(self, size_bytes: u64) -> impl Iterator<Item = Range<u64>> {
        let starts = (0..size_bytes).step_by(self.part_bytes as usize);
        starts.map(move |start| start..size_bytes.min(start + self.part_bytes))
    }
}

#[derive(Clone)]
enum Target {
    Bucket(Arc<dyn MultipartStore>, MultipartId),
    Directory(Arc<Unfinished>),
}

/// What the tasks of an upload share.
struct Destination {
    store: ObjectStore,
    key: String,
    path: Path,
    target: Target,
}

/// An upload in parts, which is aborted if it is dropped before it is complete.
pub struct Upload {
    to: Arc<Destination>,
    size_bytes: u64,
    pub(super) shape: Shape,
    given_bytes: u64,
    running: VecDeque<Task<Option<PartId>>>,
    /// In order. A directory needs none.
    stored: Vec<PartId>,
    is_complete: bool,
}

impl ObjectStore {
    /// Begins an upload for [`Source::scan`].
    pub async fn begin_upload(&self, key: &str, size_bytes: u64) -> Result<Upload, StoreError> {
        // The probe finds out whether the server requires checksum headers, which an upload cannot add later.
        self.probe().await?;
        Upload::begin(self, key, size_bytes, Shape::new(size_bytes, PART_BYTES, STREAM_PARTS)).await
    }
}

impl Upload {
    pub(super) async fn begin(
        store: &ObjectStore,
        key: &str,
        size_bytes: u64,
        shape: Shape,
    ) -> Result<Self, StoreError> {
        let (path, backend) = (store.path(key)?, &store.inner.backend);
        let target = store.attempts("part", key, 0, || async {
            if let Some(folder) = &backend.folder {
                return Ok(Target::Directory(folder.begin(path.as_ref()).await.map_err(folder_failure)?));
            }
            let client = backend.multipart_client().expect("every bucket has multipart uploads");
            let id = client.create_multipart(&path).await?;
            Ok(Target::Bucket(client, id))
        });
        let target = target.await?;
        let to = Arc::new(Destination { store: store.clone(), key: key.to_owned(), path, target });
        Ok(Self {
            to,
            size_bytes,
            shape,
            given_bytes: 0,
            running: VecDeque::new(),
            stored: Vec::new(),
            is_complete: false,
        })
    }

    /// The name that the object gets.
    pub fn key(&self) -> &str {
        &self.to.key
    }

    /// Starts to upload this range of `source` as the next part. Waits while too many parts are in progress.
    pub(super) async fn put(&mut self, source: Source, range: Range<u64>) -> Result<(), StoreError> {
        self.wait_for_parts(self.shape.parallel - 1).await?;
        let (to, offset) = (self.to.clone(), self.given_bytes);
        let number = (offset / self.shape.part_bytes) as usize;
        self.given_bytes += range.end - range.start;
        self.running.push_back(tasks::spawn(Box::pin(async move { to.put(&source, range, (number, offset)).await })));
        Ok(())
    }

    async fn wait_for_parts(&mut self, may_remain: usize) -> Result<(), StoreError> {
        while self.running.len() > may_remain
            && let Some(part) = self.running.pop_front()
        {
            // A part that has failed stays missing, so the upload can never be completed.
            let given_bytes = std::mem::replace(&mut self.given_bytes, u64::MAX);
            self.stored.extend(part.await?);
            self.given_bytes = given_bytes;
        }
        Ok(())
    }

    /// Creates the object. An existing object of the same length counts as an earlier upload of the same bytes.
    pub async fn complete(self) -> Result<(), StoreError> {
        if self.to.store.is_uploaded(&self.to.key, self.size_bytes).await? {
            return Ok(());
        }
        self.commit(false).await
    }

    /// Stores the object atomically, whether or not its name is taken. See [`ObjectStore::overwrite`].
    pub async fn overwrite(self) -> Result<(), StoreError> {
        self.commit(true).await
    }

    pub(super) async fn commit(mut self, overwrites: bool) -> Result<(), StoreError> {
        self.wait_for_parts(0).await?;
        if self.given_bytes != self.size_bytes {
            return Err(tasks::failed(format!("some parts of {} were not uploaded", self.to.key)));
        }
        let (Destination { store, key, path, target }, size_bytes) = (&*self.to, self.size_bytes);
        let limit = retry::time_limit(store.inner.timeout, size_bytes / JOIN_SPEEDUP);
        let completed = store.attempts_within(limit, "put", key, 0, || async {
            let failure = match target {
                Target::Directory(file) => {
                    return file.clone().finish(size_bytes, overwrites).await.map_err(folder_failure);
                }
                Target::Bucket(client, id) => match client.complete_multipart(path, id, self.stored.clone()).await {
                    Ok(_) => return Ok(true),
                    Err(error) => Failure::from(error),
                },
            };
            // The reply to a completion that worked may have been lost: the upload is gone, and the object is there.
            // An object that is to be overwritten was there before, so it proves nothing while the upload exists.
            let head = GetOptions { head: true, ..GetOptions::default() };
            match store.inner.backend.store.get_opts(path, head).await {
                Ok(found) if found.meta.size == size_bytes && (!overwrites || matches!(failure, Failure::NotFound)) => {
                    Ok(true)
                }
                _ => Err(failure),
            }
        });
        // In a directory, another writer may have been faster.
        if !completed.await.map_err(expired)? && !store.is_uploaded(key, size_bytes).await? {
            return Err(StoreError::AlreadyExists { key: key.clone() });
        }
        self.is_complete = true;
        Ok(())
    }
}

impl Destination {
    async fn put(
        &self,
        source: &Source,
        range: Range<u64>,
        (number, offset): (usize, u64),
    ) -> Result<Option<PartId>, StoreError> {
        let Self { store, key, path, target } = self;
        let length = range.end - range.start;
        if let (Target::Directory(to), Origin::File(from, _)) = (target, &source.origin) {
            let copy = || async { to.clone().copy(from.clone(), range.clone(), offset).await.map_err(folder_failure) };
            return store.attempts("part", key, length, copy).await.map(|()| None);
        }
        let content = source.read(range).await?;
        let stored = store.attempts("part", key, length, || async {
            match target {
                Target::Directory(to) => {
                    to.clone().write(content.clone(), offset).await.map(|()| None).map_err(folder_failure)
                }
                Target::Bucket(client, id) => {
                    let put = client.put_part(path, id, number, PutPayload::from_bytes(content.clone())).await;
                    Ok(Some(put.inspect_err(|error| store.inner.backend.note_upload_error(error))?))
                }
            }
        });
        stored.await.map_err(expired)
    }
}

/// A bucket reports an aborted upload like a missing object, which a caller would take for the loss of its source.
fn expired(error: StoreError) -> StoreError {
    let StoreError::NotFound { key } = error else { return error };
    StoreError::Unavailable { operation: "put", key, cause: "the multipart upload was aborted".into(), retryable: true }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.running.clear();
        match (self.to.target.clone(), Handle::try_current()) {
            (Target::Directory(file), _) => file.discard(),
            (Target::Bucket(client, id), Ok(_)) if !self.is_complete => {
                let (to, in_progress) = (self.to.clone(), ABORTS.try_read());
                ogel_service::task::spawn(async move {
                    // If this fails, `remove_abandoned_uploads` finds the upload.
                    let _ = timeout(to.store.inner.timeout, client.abort_multipart(&to.path, &id)).await;
                    drop(in_progress);
                });
            }
            (Target::Bucket(..), _) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_object_has_more_parts_than_a_bucket_accepts() {
        for size_bytes in [17 << 20, MAX_PARTS * PART_BYTES, MAX_PARTS * PART_BYTES + 1, 1 << 40] {
            let shape = Shape::new(size_bytes, PART_BYTES, STREAM_PARTS);
            assert!(shape.parts(size_bytes).count() as u64 <= MAX_PARTS && shape.parallel > 0, "{shape:?}");
            assert_eq!(shape.parts(size_bytes).map(|part| part.end - part.start).sum::<u64>(), size_bytes);
        }
    }
}
