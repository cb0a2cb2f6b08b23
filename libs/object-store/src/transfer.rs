//! Large objects, from and to files and memory.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path as FilePath, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{MultipartUpload, PutPayload, multipart::MultipartStore, path::Path};
use tokio::time::timeout;

use crate::{ObjectStore, StoreError, error::Failure, folder::Folder};

/// Length of all parts but the last: some stores (R2) demand equal ones, all demand 5 MiB.
const PART_BYTES: u64 = 8 << 20;
/// Objects up to this size go in one request, whose create-if-absent is exact.
const SINGLE_PUT_BYTES: u64 = 2 * PART_BYTES;
/// Parts of one download that are requested concurrently. A single request to S3 reaches about 80 MB/s.
const PARALLEL_PARTS: usize = 4;

/// The part size of an upload to a bucket. Each part is a billed request, so large objects get larger parts.
fn part_bytes(size: u64) -> u64 {
    if size > 6 * PART_BYTES { 4 * PART_BYTES } else { PART_BYTES }
}

/// What an upload reads.
enum Source {
    File(Arc<File>),
    Memory(Bytes),
}

impl Source {
    async fn read(&self, start: u64, length: u64) -> Result<Bytes, Failure> {
        match self {
            Source::File(file) => read(file, start, length).await.map_err(Failure::transient),
            Source::Memory(bytes) => Ok(bytes.slice(start as usize..(start + length) as usize)),
        }
    }
}

/// Returns `false` if the library must create the object instead.
async fn copy_to_folder(folder: &Folder, path: &Path, file: &Arc<File>, size: u64) -> Result<bool, Failure> {
    folder.copy_new(path.as_ref(), file.clone(), size).await.map_err(|error| {
        let source = format!("could not copy a local file to the object store: {error}").into();
        object_store::Error::Generic { store: "folder", source }.into()
    })
}

impl ObjectStore {
    /// Uploads a file as a new object under a name that is used only once. Above 16 MiB in equal parts: there the store does not check
    /// that the name is free, so an object that is there is taken for an earlier upload of the same file when its length is the same.
    pub async fn upload(&self, key: &str, file: &FilePath) -> Result<(), StoreError> {
        let opened = open(file).await.map_err(|error| self.local_error(key, file, &error))?;
        let (file_handle, size) = opened;
        if size > SINGLE_PUT_BYTES {
            return self.upload_large(key, &Source::File(file_handle), size).await;
        }
        let Some(folder) = &self.inner.backend.folder else {
            let content = read(&file_handle, 0, size).await.map_err(|error| self.local_error(key, file, &error))?;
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
                Err(error) => Ok(Err(self.local_error(key, file, &error))),
            }
        });
        outcome.await?
    }

    /// As [`ObjectStore::upload`], from memory.
    pub async fn upload_bytes(&self, key: &str, content: Bytes) -> Result<(), StoreError> {
        let size_bytes = content.len() as u64;
        if size_bytes > SINGLE_PUT_BYTES {
            return self.upload_large(key, &Source::Memory(content), size_bytes).await;
        }
        self.put_new(key, content).await
    }

    async fn upload_large(&self, key: &str, source: &Source, size: u64) -> Result<(), StoreError> {
        match self.head(key).await {
            Ok(info) if info.size_bytes == size => {
                let path = self.path(key)?;
                return self.attempts("put", key, 0, || self.sync_names(&path)).await;
            }
            Ok(_) => return Err(StoreError::AlreadyExists { key: key.to_owned() }),
            Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        let path = self.path(key)?;
        let backend = &self.inner.backend;
        loop {
            let had_checksums = backend.has_switched_to_checksums();
            let Some(store) = backend.multipart_client() else {
                return self.upload_local(key, &path, source, size).await;
            };
            match self.upload_parts(key, &path, store, source, size).await {
                // The checksum algorithm is fixed when an upload is created, so the upload starts again.
                Err(_) if !had_checksums && backend.has_switched_to_checksums() => {}
                outcome => return outcome,
            }
        }
    }

    async fn upload_parts(
        &self,
        key: &str,
        path: &Path,
        store: Arc<dyn MultipartStore>,
        source: &Source,
        size: u64,
    ) -> Result<(), StoreError> {
        let id = self.attempts("part", key, 0, || async { Ok(store.create_multipart(path).await?) }).await?;
        let result = async {
            let mut parts = Vec::new();
            for (number, start) in (0..size).step_by(part_bytes(size) as usize).enumerate() {
                let length = part_bytes(size).min(size - start);
                let part = self.attempts("part", key, length, || async {
                    let content = source.read(start, length).await?;
                    let put = store.put_part(path, &id, number, PutPayload::from_bytes(content)).await;
                    Ok(put.inspect_err(|error| self.inner.backend.note_upload_error(error))?)
                });
                parts.push(part.await?);
            }
            self.attempts("put", key, 0, || async {
                match store.complete_multipart(path, &id, parts.clone()).await.map_err(Failure::from) {
                    Ok(_) => Ok(()),
                    // The reply to a completion that worked may have been lost: the upload is gone, the object is there.
                    Err(error) => match self.inner.backend.store.get_opts(path, head()).await {
                        Ok(result) if result.meta.size == size => Ok(()),
                        _ => Err(error),
                    },
                }
            })
            .await
        }
        .await;
        if result.is_err() {
            // If this fails too, only a lifecycle rule of the bucket removes the parts. The manual asks for one.
            let _ = timeout(self.inner.timeout, store.abort_multipart(path, &id)).await;
        }
        result
    }

    async fn upload_local(&self, key: &str, path: &Path, source: &Source, size: u64) -> Result<(), StoreError> {
        self.attempts("put", key, size, || async {
            if let (Source::File(file), Some(folder)) = (source, &self.inner.backend.folder)
                && copy_to_folder(folder, path, file, size).await?
            {
                return Ok(());
            }
            let mut upload = self.inner.backend.store.put_multipart_opts(path, Default::default()).await?;
            for start in (0..size).step_by(PART_BYTES as usize) {
                let put = match source.read(start, PART_BYTES.min(size - start)).await {
                    Ok(content) => upload.put_part(PutPayload::from_bytes(content)).await.map_err(Failure::from),
                    Err(failure) => Err(failure),
                };
                if let Err(failure) = put {
                    let _ = upload.abort().await;
                    return Err(failure);
                }
            }
            upload.complete().await?;
            Ok(())
        })
        .await
    }

    /// Writes an object of a known length to a new file, piece by piece. Not fsynced: what is downloaded can be downloaded again.
    pub async fn download(&self, key: &str, size_bytes: u64, file: &FilePath) -> Result<(), StoreError> {
        let (path, key_text) = (file.to_owned(), key);
        let file_handle = ogel_service::task::spawn_blocking(move || File::create(path))
            .await
            .unwrap_or_else(|join| Err(io::Error::other(join)))
            .map_err(|error| self.local_error(key, file, &error))?;
        let file_handle = &Arc::new(file_handle);
        let part = |start: u64| async move {
            let content = self.get_range(key_text, start..size_bytes.min(start + PART_BYTES)).await?;
            let handle = file_handle.clone();
            ogel_service::task::spawn_blocking(move || handle.write_all_at(&content, start))
                .await
                .unwrap_or_else(|join| Err(io::Error::other(join)))
                .map_err(|error| self.local_error(key, file, &error))
        };
        let starts = stream::iter((0..size_bytes).step_by(PART_BYTES as usize));
        starts.map(Ok).try_for_each_concurrent(PARALLEL_PARTS, part).await
    }

    fn local_error(&self, key: &str, file: &FilePath, error: &io::Error) -> StoreError {
        StoreError::Unavailable {
            operation: "copy",
            key: key.to_owned(),
            cause: format!("could not access local file {}: {error}", file.display()),
            retryable: error.kind() != io::ErrorKind::NotFound,
        }
    }
}

fn head() -> object_store::GetOptions {
    object_store::GetOptions { head: true, ..Default::default() }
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
