//! Large objects, whose ranges and parts are transferred in parallel.
//!
//! | file | responsibility |
//! |---|---|
//! | `source.rs` | reads an object, a file or memory ahead of a check, and can upload it meanwhile |
//! | `reader.rs` | that check's blocking view of the bytes |
//! | `upload.rs` | an object that is written in parts, and exists only once it is completed |
//! | `abandoned.rs` | removes the parts that a killed process has left |
//! | `budget.rs` | the memory that all transfers of a process share |
//! | `tasks.rs` | the threads on which requests run |

mod abandoned;
mod budget;
mod reader;
mod source;
mod tasks;
mod upload;

use std::{fs::File, io, os::unix::fs::FileExt, path::Path as FilePath, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;

use crate::{ObjectStore, StoreError, error::Failure, folder::Folder};
pub(crate) use abandoned::{Signer, UploadList};
pub use budget::reserve_memory;
pub use reader::{Parts, Reader};
pub use source::Source;
pub use tasks::use_own_threads;
use upload::Shape;
pub use upload::{Upload, finish_aborts};

/// Length of all parts but the last: some stores (R2) demand equal ones, all demand 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// Objects up to this size go in one request, whose create-if-absent is exact.
pub const SINGLE_PUT_BYTES: u64 = 2 * PART_BYTES;
/// Parts of one file that are transferred concurrently. A single request to S3 reaches about 80 MB/s.
const PARALLEL_PARTS: usize = 4;
/// Objects that a bulk operation transfers concurrently, as far as [`reserve_memory`] allows.
pub const PARALLEL_OBJECTS: usize = 32;

/// The part size of an upload to a bucket. Each part is a billed request, so large objects get larger parts.
fn part_bytes(size: u64) -> u64 {
    if size > 6 * PART_BYTES { 4 * PART_BYTES } else { PART_BYTES }
}

/// Returns `false` if the library must create the object instead.
async fn copy_to_folder(folder: &Folder, path: &Path, file: &Arc<File>, size: u64) -> Result<bool, Failure> {
    folder.copy_new(path.as_ref(), file.clone(), size).await.map_err(folder_failure)
}

fn folder_failure(error: io::Error) -> Failure {
    let source = format!("could not copy a local file to the object store: {error}").into();
    object_store::Error::Generic { store: "folder", source }.into()
}

impl ObjectStore {
    /// Uploads a file as a new object under a name that is used only once. Above 16 MiB in equal parts: there the store does not check
    /// that the name is free, so an object that is there is taken for an earlier upload of the same file when its length is the same.
    pub async fn upload(&self, key: &str, file: &FilePath) -> Result<(), StoreError> {
        let opened = open(file).await.map_err(|error| local_error(key, file, &error))?;
        let (file_handle, size) = opened;
        if size > SINGLE_PUT_BYTES {
            return Box::pin(self.upload_large(key, &Source::file(file_handle, size, file))).await;
        }
        let Some(folder) = &self.inner.backend.folder else {
            let content = read(&file_handle, 0, size).await.map_err(|error| local_error(key, file, &error))?;
            return self.put_new(key, content).await;
        };
        self.probe().await?;
        let path = self.path(key)?;
        let outcome = self.attempts("put", key, size, || async {
            if copy_to_folder(folder, &path, &file_handle, size).await? {
                return Ok(Ok(()));
            }
            match read(&file_handle, 0, size).await {
                Ok(content) => self.create(&path, &content).await.map(Ok),
                Err(error) => Ok(Err(local_error(key, file, &error))),
            }
        });
        outcome.await?
    }

    /// As [`ObjectStore::upload`], from memory.
    pub async fn upload_bytes(&self, key: &str, content: Bytes) -> Result<(), StoreError> {
        let size_bytes = content.len() as u64;
        if size_bytes > SINGLE_PUT_BYTES {
            return Box::pin(self.upload_large(key, &content.into())).await;
        }
        let (store, name) = (self.clone(), key.to_owned());
        tasks::run(size_bytes, Box::pin(async move { store.put_new(&name, content).await })).await
    }

    /// Whether an earlier upload has created the object. Fails if the object has another length.
    async fn is_uploaded(&self, key: &str, size: u64) -> Result<bool, StoreError> {
        match self.head(key).await {
            Ok(info) if info.size_bytes == size => {
                let path = self.path(key)?;
                self.attempts("put", key, 0, || self.sync_names(&path)).await.map(|()| true)
            }
            Ok(_) => Err(StoreError::AlreadyExists { key: key.to_owned() }),
            Err(StoreError::NotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn upload_large(&self, key: &str, source: &Source) -> Result<(), StoreError> {
        let (backend, size) = (&self.inner.backend, source.size_bytes());
        if self.is_uploaded(key, size).await? {
            return Ok(());
        }
        let mut shape = Shape::new(size, part_bytes(size), PARALLEL_PARTS);
        // Only parts of a file for a bucket need buffers. Commits may wait for this upload, so it waits for no memory.
        let _memory = (backend.folder.is_none() && source.in_memory().is_none()).then(|| {
            let spare = budget::reserve_spare(shape.part_bytes, shape.parallel - 1);
            shape.parallel = 1 + spare.len();
            spare
        });
        loop {
            let had_checksums = backend.has_switched_to_checksums();
            let uploaded = async {
                let mut upload = Upload::begin(self, key, size, shape).await?;
                for part in shape.parts(size) {
                    upload.put(source.clone(), part).await?;
                }
                upload.commit(false).await
            };
            match uploaded.await {
                // The checksum algorithm is fixed when an upload is created, so the upload starts again.
                Err(_) if !had_checksums && backend.has_switched_to_checksums() => {}
                outcome => return outcome,
            }
        }
    }

    /// Writes an object of a known length to a new file, piece by piece. Not fsynced: what is downloaded can be downloaded again.
    pub async fn download(&self, key: &str, size_bytes: u64, file: &FilePath) -> Result<(), StoreError> {
        let (path, key_text) = (file.to_owned(), key);
        let file_handle = ogel_service::task::spawn_blocking(move || File::create(path))
            .await
            .unwrap_or_else(|join| Err(io::Error::other(join)))
            .map_err(|error| local_error(key, file, &error))?;
        let file_handle = &Arc::new(file_handle);
        let part = |start: u64| async move {
            let content = self.get_range(key_text, start..size_bytes.min(start + PART_BYTES)).await?;
            let handle = file_handle.clone();
            ogel_service::task::spawn_blocking(move || handle.write_all_at(&content, start))
                .await
                .unwrap_or_else(|join| Err(io::Error::other(join)))
                .map_err(|error| local_error(key, file, &error))
        };
        let starts = stream::iter((0..size_bytes).step_by(PART_BYTES as usize));
        starts.map(Ok).try_for_each_concurrent(PARALLEL_PARTS, part).await
    }
}

fn local_error(key: &str, file: &FilePath, error: &io::Error) -> StoreError {
    StoreError::Unavailable {
        operation: "copy",
        key: key.to_owned(),
        cause: format!("could not access local file {}: {error}", file.display()),
        retryable: error.kind() != io::ErrorKind::NotFound,
    }
}

async fn open(path: &FilePath) -> io::Result<(Arc<File>, u64)> {
    let path = path.to_owned();
    let opened = ogel_service::task::spawn_blocking(move || {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        Ok((Arc::new(file), size))
    });
    opened.await.unwrap_or_else(|join| Err(io::Error::other(join)))
}

pub(crate) async fn read(file: &Arc<File>, start: u64, length: u64) -> io::Result<Bytes> {
    let file = file.clone();
    let read = ogel_service::task::spawn_blocking(move || {
        let mut content = vec![0; length as usize];
        file.read_exact_at(&mut content, start)?;
        Ok(content.into())
    });
    read.await.unwrap_or_else(|join| Err(io::Error::other(join)))
}
