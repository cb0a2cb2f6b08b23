//! Reads an object, a file or memory once: a check sees each part, and an upload can get the same bytes.

use std::{collections::VecDeque, fs::File, io, ops::Range, path::Path, sync::Arc};

use bytes::Bytes;
use futures::future::try_join3;
use tokio::sync::{mpsc, oneshot};

use super::{
    PART_BYTES, Parts, SINGLE_PUT_BYTES, Upload, local_error,
    tasks::{self, Task},
    upload::Shape,
};
use crate::{ObjectStore, StoreError};

/// Parts of one object that are downloaded concurrently, and as many that are uploaded.
pub(super) const STREAM_PARTS: usize = 6;
/// Larger objects are checked on another thread.
const INLINE_BYTES: u64 = 64 << 10;

/// Bytes of a known length. Clones are cheap.
#[derive(Clone)]
pub struct Source {
    pub(super) origin: Origin,
    size_bytes: u64,
}

#[derive(Clone)]
pub(super) enum Origin {
    Memory(Bytes),
    File(Arc<File>, Arc<Path>),
    Object(ObjectStore, Arc<str>),
}

impl From<Bytes> for Source {
    fn from(bytes: Bytes) -> Self {
        Self { size_bytes: bytes.len() as u64, origin: Origin::Memory(bytes) }
    }
}

impl ObjectStore {
    /// Opens an object that should have `size_bytes`; the result has its actual size. An object of the expected size is
    /// read into memory if it has at most `load_bytes`.
    pub async fn open_source(&self, key: &str, size_bytes: u64, load_bytes: u64) -> Result<Source, StoreError> {
        if size_bytes <= load_bytes {
            let (store, name) = (self.clone(), key.to_owned());
            match tasks::run(size_bytes, Box::pin(async move { store.get(&name, size_bytes).await })).await {
                Ok(bytes) if bytes.len() as u64 == size_bytes => return Ok(bytes.into()),
                // The object may be shorter or longer than expected.
                Ok(_) | Err(StoreError::TooLarge { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Source { size_bytes: self.head(key).await?.size_bytes, origin: Origin::Object(self.clone(), key.into()) })
    }
}

impl Source {
    pub(super) fn file(file: Arc<File>, size_bytes: u64, path: &Path) -> Self {
        Self { origin: Origin::File(file, path.into()), size_bytes }
    }

    /// Opens a local file. A small one is read into memory.
    pub async fn open(path: &Path) -> io::Result<Self> {
        let (file, size_bytes) = super::open(path).await?;
        match size_bytes {
            ..=SINGLE_PUT_BYTES => super::read(&file, 0, size_bytes).await.map(Self::from),
            _ => Ok(Self::file(file, size_bytes, path)),
        }
    }

    /// Its length.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The bytes, if they are in memory. Otherwise two reads can return different ones.
    pub fn in_memory(&self) -> Option<&Bytes> {
        if let Origin::Memory(bytes) = &self.origin { Some(bytes) } else { None }
    }

    /// Exactly this range, which must lie within the source.
    pub async fn read(&self, range: Range<u64>) -> Result<Bytes, StoreError> {
        match &self.origin {
            Origin::Memory(bytes) => Ok(bytes.slice(range.start as usize..range.end as usize)),
            Origin::Object(store, key) => store.get_range(key, range).await,
            Origin::File(file, path) => {
                let read = super::read(file, range.start, range.end - range.start).await;
                read.map_err(|error| local_error("a file", path, &error))
            }
        }
    }

    /// Runs `check` on a thread that may block, while the following parts are downloaded. `copy` gets all parts, even
    /// those that `check` does not read; the caller decides afterwards whether to complete it.
    ///
    /// A failed request is an error of this function, and the result of `check` is discarded then.
    pub async fn scan<T: Send + 'static>(
        &self,
        copy: Option<&mut Upload>,
        check: impl FnOnce(&mut dyn Parts) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        if let (Some(bytes), None) = (self.in_memory().cloned(), &copy) {
            let check = move || check(&mut Whole { unread: bytes.clone(), bytes });
            return match self.size_bytes {
                ..=INLINE_BYTES => Ok(check()),
                _ => ogel_service::task::spawn_blocking(check).await.map_err(tasks::failed),
            };
        }
        let ((to_check, parts), (peeks, mut wanted)) = (mpsc::channel(1), mpsc::unbounded_channel::<Peek>());
        let mut arriving = Arriving { size_bytes: self.size_bytes, received_bytes: 0, parts, peeks };
        let checking = ogel_service::task::spawn_blocking(move || check(&mut arriving));
        let peeking = async {
            while let Some((range, reply)) = wanted.recv().await {
                let _check_has_panicked = reply.send(self.read(range).await?);
            }
            Ok(())
        };
        let checked = async { checking.await.map_err(tasks::failed) };
        Ok(try_join3(Box::pin(self.feed(to_check, copy)), Box::pin(peeking), checked).await?.2)
    }

    async fn feed(&self, check: mpsc::Sender<Bytes>, mut copy: Option<&mut Upload>) -> Result<(), StoreError> {
        let shape = copy.as_ref().map_or(Shape::new(0, PART_BYTES, STREAM_PARTS), |upload| upload.shape);
        let download = |range| {
            let source = self.clone();
            tasks::spawn(Box::pin(async move { source.read(range).await }))
        };
        let mut ranges = shape.parts(self.size_bytes);
        let mut downloads: VecDeque<Task<Bytes>> = ranges.by_ref().take(shape.parallel).map(download).collect();
        while let Some(next) = downloads.pop_front() {
            let part = next.await?;
            if let Some(upload) = &mut copy {
                upload.put(part.clone().into(), 0..part.len() as u64).await?;
            }
            if check.send(part).await.is_err() && copy.is_none() {
                break;
            }
            downloads.extend(ranges.next().map(download));
        }
        Ok(())
    }
}

struct Whole {
    bytes: Bytes,
    unread: Bytes,
}

impl Parts for Whole {
    fn size_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn next_part(&mut self) -> io::Result<Bytes> {
        Ok(std::mem::take(&mut self.unread))
    }

    fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        Ok(self.bytes.slice(range.start as usize..range.end as usize))
    }
}

type Peek = (Range<u64>, oneshot::Sender<Bytes>);

struct Arriving {
    size_bytes: u64,
    received_bytes: u64,
    parts: mpsc::Receiver<Bytes>,
    peeks: mpsc::UnboundedSender<Peek>,
}

fn canceled() -> io::Error {
    io::Error::other("the download was canceled")
}

impl Parts for Arriving {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn next_part(&mut self) -> io::Result<Bytes> {
        if self.received_bytes == self.size_bytes {
            return Ok(Bytes::new());
        }
        let part = self.parts.blocking_recv().ok_or_else(canceled)?;
        self.received_bytes += part.len() as u64;
        Ok(part)
    }

    fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        let (reply, bytes) = oneshot::channel();
        self.peeks.send((range, reply)).map_err(|_| canceled())?;
        bytes.blocking_recv().map_err(|_| canceled())
    }
}
