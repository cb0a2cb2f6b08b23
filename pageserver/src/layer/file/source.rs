//! Where the bytes of a layer file come from: the local disk, or the object store.

use std::{
    fs::File,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use ogel_object_store::{ObjectStore, StoreError, encryption::envelope::Cipher};
use ogel_service::large_file;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use super::{LayerError, descriptor::Descriptor, local_read};
use crate::layer::Io;

/// A layer is downloaded whole once this share of it (or this many ranges) has been read piecemeal.
const DOWNLOAD_AFTER_SHARE: u64 = 4;
const DOWNLOAD_AFTER_READS: u32 = 16;
const DOWNLOAD_IN_RUSH_AFTER_READS: u32 = 128;
/// Layers that are downloaded at once.
const PARALLEL_DOWNLOADS: usize = 8;
/// Concurrent range requests of one batch of reads.
const PARALLEL_RANGES: usize = 32;
/// The value of `used_s` for a file that is not expected to be read.
const UNUSED: u32 = u32::MAX;

/// The object store as layers read from it; shared by all layers of a process.
pub struct RemoteReader {
    store: ObjectStore,
    runtime: tokio::runtime::Handle,
    downloads: Semaphore,
    started: Instant,
    /// Disk space that can be filled without evicting a file in use.
    room_bytes: AtomicU64,
}

impl RemoteReader {
    /// Must be made within the runtime that serves it.
    pub fn new(store: ObjectStore) -> Arc<RemoteReader> {
        Arc::new(RemoteReader {
            store,
            runtime: tokio::runtime::Handle::current(),
            downloads: Semaphore::new(PARALLEL_DOWNLOADS),
            started: Instant::now(),
            room_bytes: AtomicU64::new(u64::MAX),
        })
    }

    /// Sets the disk space that downloads and local images may take until the next call.
    pub fn set_room(&self, room_bytes: u64) {
        self.room_bytes.store(room_bytes, Ordering::Relaxed);
    }

    /// Takes some of that space. Returns `false` if too little is left.
    pub fn reserve_room(&self, bytes: u64) -> bool {
        self.room_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(bytes)).is_ok()
    }
}

/// A layer's object.
pub struct RemoteLayer {
    /// The store.
    pub reader: Arc<RemoteReader>,
    /// Name of the object.
    pub key: String,
    /// Whether it is there already; until then the local file must stay.
    pub uploaded: bool,
}

/// The bytes of one layer file.
///
/// Invariant: there is a local file of exactly `size_bytes`, or the object is there.
pub(super) struct Source {
    pub path: PathBuf,
    pub size_bytes: u64,
    local: RwLock<Local>,
    remote: Option<Remote>,
    /// Nobody needs it any more: it is not brought to the local disk. Changes under the lock of `local`.
    discarded: AtomicBool,
}

/// The local file.
enum Local {
    Open(Descriptor),
    /// The file exists, but has no descriptor. The next read opens it.
    Closed,
    /// There is none, or none of any use.
    Missing,
}

impl Local {
    /// Returns the new state, and the file if it exists.
    fn open(path: &Path, size_bytes: u64) -> (Local, io::Result<Option<Arc<File>>>) {
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), Arc::new(file))));
        match opened {
            Ok((found_bytes, file)) if found_bytes == size_bytes => (Local::of(&file), Ok(Some(file))),
            Ok(_) => (Local::Missing, Ok(None)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Local::Missing, Ok(None)),
            Err(error) => (Local::Closed, Err(error)),
        }
    }

    /// The state of a file, without opening it.
    fn find(path: &Path, size_bytes: u64) -> Local {
        match path.metadata() {
            Ok(found) if found.len() != size_bytes => Local::Missing,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Local::Missing,
            _ => Local::Closed,
        }
    }

    fn of(file: &Arc<File>) -> Local {
        Descriptor::keep(file).map_or(Local::Closed, Local::Open)
    }
}

struct Remote {
    reader: Arc<RemoteReader>,
    key: String,
    uploaded: AtomicBool,
    /// Seconds since `reader.started`.
    used_s: AtomicU32,
    remote_bytes: AtomicU64,
    remote_reads: AtomicU32,
    downloading: AtomicBool,
}

impl Remote {
    /// Callers are on threads that may block; on one of the runtime's own another takes its place meanwhile.
    fn wait_for<T>(&self, get: impl Future<Output = Result<T, StoreError>>) -> Result<T, LayerError> {
        tokio::task::block_in_place(|| self.reader.runtime.block_on(get)).map_err(LayerError::Remote)
    }

    /// The next download needs as many reads again.
    fn reset_reads(&self) {
        self.remote_bytes.store(0, Ordering::Relaxed);
        self.remote_reads.store(0, Ordering::Relaxed);
        self.downloading.store(false, Ordering::Relaxed);
    }
}

/// Which one it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Local,
    Remote,
}

impl Source {
    /// A local file and nothing else.
    pub fn local(path: &Path) -> io::Result<Source> {
        let file = File::open(path)?;
        let size_bytes = file.metadata()?.len();
        let local = RwLock::new(Local::of(&Arc::new(file)));
        Ok(Source { path: path.to_owned(), size_bytes, local, remote: None, discarded: AtomicBool::new(false) })
    }

    /// An object, and the local file if there is one of the right size.
    pub fn remote(path: PathBuf, size_bytes: u64, layer: RemoteLayer) -> Source {
        // Most layers of a timeline that is opened are history, which nobody reads.
        let local = if layer.uploaded { Local::find(&path, size_bytes) } else { Local::open(&path, size_bytes).0 };
        let remote = Remote {
            used_s: AtomicU32::new(layer.reader.started.elapsed().as_secs() as u32),
            reader: layer.reader,
            key: layer.key,
            uploaded: AtomicBool::new(layer.uploaded),
            remote_bytes: AtomicU64::new(0),
            remote_reads: AtomicU32::new(0),
            downloading: AtomicBool::new(false),
        };
        Source { path, size_bytes, local: RwLock::new(local), remote: Some(remote), discarded: AtomicBool::new(false) }
    }

    /// The local file, if there is one. One that cannot be opened is an error as long as there is no other copy.
    fn local_file(&self) -> Result<Option<Arc<File>>, LayerError> {
        match &*self.local.read() {
            Local::Open(file) => return Ok(Some(file.0.clone())),
            Local::Missing => return Ok(None),
            Local::Closed => {}
        }
        let mut local = self.local.write();
        if matches!(*local, Local::Missing) {
            return Ok(None);
        }
        let (state, file) = Local::open(&self.path, self.size_bytes);
        *local = state;
        let is_uploaded = self.remote.as_ref().is_some_and(|remote| remote.uploaded.load(Ordering::Acquire));
        file.or_else(
            |source| if is_uploaded { Ok(None) } else { Err(LayerError::Io { path: self.path.clone(), source }) },
        )
    }

    pub fn close(&self) {
        let mut local = self.local.write();
        if matches!(*local, Local::Open(_)) {
            *local = Local::Closed;
        }
    }

    /// Reads several ranges concurrently. A first pass starts all local reads, and waits only for the last one.
    pub fn read_all(requests: &[(&Arc<Source>, Range<u64>)], io: Io) -> Vec<Result<(Bytes, Origin), LayerError>> {
        let first_io = |number: usize| match io {
            Io::LocalOnly | Io::MayBlock if number + 1 == requests.len() => Io::LocalOnly,
            _ => Io::MemoryOnly,
        };
        let numbered = requests.iter().enumerate();
        let mut results: Vec<_> =
            numbered.map(|(number, (source, range))| source.read(range.start, range.end, first_io(number))).collect();
        if io == Io::MemoryOnly {
            return results;
        }
        let (mut gets, mut runtime) = (Vec::new(), None);
        let pending =
            results.iter_mut().zip(requests).filter(|(result, _)| matches!(result, Err(LayerError::WouldBlock)));
        for (result, (source, range)) in pending {
            let Some(remote) = source.remote.as_ref().filter(|_| io == Io::MayBlock && !source.is_local()) else {
                *result = source.read(range.start, range.end, io);
                continue;
            };
            runtime = Some(&remote.reader.runtime);
            gets.push(async move {
                let bytes = remote.reader.store.get_range(&remote.key, range.clone()).await.map_err(LayerError::Remote);
                *result =
                    bytes.inspect(|bytes| source.note_remote_read(bytes.len())).map(|bytes| (bytes, Origin::Remote));
            });
        }
        let all = stream::iter(gets).for_each_concurrent(PARALLEL_RANGES, |get| get);
        match runtime {
            Some(runtime) => tokio::task::block_in_place(|| runtime.block_on(all)),
            None => drop(all),
        }
        results
    }

    /// The bytes from `start` up to `end`. With [`Io::MemoryOnly`] those that the system has in its memory.
    pub fn read(self: &Arc<Self>, start: u64, end: u64, io: Io) -> Result<(Bytes, Origin), LayerError> {
        if let Some(remote) = &self.remote {
            // All readers of the file share this cache line, so it is written only once per second.
            let now_s = remote.reader.started.elapsed().as_secs() as u32;
            if remote.used_s.load(Ordering::Relaxed) != now_s {
                remote.used_s.store(now_s, Ordering::Relaxed);
            }
        }
        let (bytes, origin) = self.read_once(start..end, io)?;
        if origin == Origin::Remote {
            self.note_remote_read(bytes.len());
        }
        Ok((bytes, origin))
    }

    /// Like [`Source::read`], without influence on evictions and downloads.
    pub fn read_once(&self, Range { start, end }: Range<u64>, io: Io) -> Result<(Bytes, Origin), LayerError> {
        if start > end || end > self.size_bytes {
            return Err(LayerError::Damaged { path: self.path.clone(), what: "a block is outside the file".into() });
        }
        let local = self.local_file()?;
        match (local, &self.remote) {
            (Some(file), _) => {
                let bytes = match io {
                    Io::MemoryOnly => local_read::without_waiting(&file, start..end).ok_or(LayerError::WouldBlock)?,
                    Io::LocalOnly | Io::MayBlock => local_read::exact(&file, start..end)
                        .map_err(|source| LayerError::Io { path: self.path.clone(), source })?,
                };
                Ok((bytes.into(), Origin::Local))
            }
            (None, Some(_)) if io != Io::MayBlock => Err(LayerError::WouldBlock),
            (None, Some(remote)) => {
                Ok((remote.wait_for(remote.reader.store.get_range(&remote.key, start..end))?, Origin::Remote))
            }
            (None, None) => Err(LayerError::Io { path: self.path.clone(), source: io::ErrorKind::NotFound.into() }),
        }
    }

    /// Fails if the settings refuse unencrypted layers.
    pub fn allow_unencrypted(&self) -> Result<(), LayerError> {
        let allowed = self.remote.as_ref().map(|remote| remote.reader.store.allow_unencrypted(&remote.key));
        allowed.unwrap_or(Ok(())).map_err(LayerError::Remote)
    }

    /// The cipher of a file that begins with these bytes. Blocks if its key is not in memory.
    pub fn cipher(&self, start: &[u8]) -> Result<Cipher, LayerError> {
        let remote = self.remote.as_ref().expect("only layers of an object store are encrypted");
        remote.wait_for(remote.reader.store.cipher(&remote.key, start))
    }

    /// Whether the object exists, and begins with other bytes than these. Blocks.
    pub fn differs_from_object(&self, start: &[u8]) -> bool {
        self.remote.as_ref().is_some_and(|remote| {
            let stored = remote.wait_for(remote.reader.store.get_range(&remote.key, 0..start.len() as u64));
            stored.is_ok_and(|stored| stored != start)
        })
    }

    /// The first `head_bytes` of the file, and a range at its end: both in the time of one. Blocks.
    pub fn read_ends(
        self: &Arc<Self>,
        head_bytes: u64,
        tail: Range<u64>,
    ) -> Result<(Bytes, Bytes, Origin), LayerError> {
        let Range { start, end } = tail;
        match (&self.remote, self.is_local()) {
            (Some(remote), false) => {
                let (store, key) = (&remote.reader.store, &remote.key[..]);
                let both =
                    futures::future::try_join(store.get_range(key, 0..head_bytes), store.get_range(key, start..end));
                let (head, tail) = remote.wait_for(both)?;
                self.note_remote_read(head.len() + tail.len());
                Ok((head, tail, Origin::Remote))
            }
            _ => {
                let (tail, origin) = self.read(start, end, Io::MayBlock)?;
                Ok((self.read(0, head_bytes, Io::MayBlock)?.0, tail, origin))
            }
        }
    }

    /// Starts a download of the whole file once it is read often.
    fn note_remote_read(self: &Arc<Self>, len: usize) {
        let (Some(remote), size_bytes) = (&self.remote, len as u64) else { return };
        let so_far = remote.remote_bytes.fetch_add(size_bytes, Ordering::Relaxed) + size_bytes;
        let reads = remote.remote_reads.fetch_add(1, Ordering::Relaxed) + 1;
        let often = reads >= DOWNLOAD_AFTER_READS || so_far >= self.size_bytes / DOWNLOAD_AFTER_SHARE;
        if often && !remote.downloading.swap(true, Ordering::Relaxed) {
            remote.reader.runtime.spawn(download_after_rush(Arc::downgrade(self), remote.reader.clone()));
        }
    }

    /// The local file is corrupt, so the object is read from now on. `false` when there is only the local file.
    pub fn distrust_local(&self, io: Io) -> Result<bool, LayerError> {
        if io != Io::MayBlock && self.evictable_idle_s().is_some() {
            return Err(LayerError::WouldBlock);
        }
        let evicted = self.evict_if_stored()?;
        if evicted {
            tracing::warn!(file = %self.path.display(), "a local layer file is corrupt; reading it from the object store instead");
        }
        Ok(evicted)
    }

    /// Like [`Source::evict`], after the store has confirmed that it still has the object. Blocks.
    pub fn evict_if_stored(&self) -> Result<bool, LayerError> {
        let Some(remote) = self.remote.as_ref().filter(|_| self.evictable_idle_s().is_some()) else { return Ok(false) };
        match remote.wait_for(remote.reader.store.head(&remote.key)) {
            Ok(object) => Ok(object.size_bytes == self.size_bytes && self.evict()),
            Err(LayerError::Remote(StoreError::NotFound { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The object is there: the local file may go.
    pub fn mark_uploaded(&self) {
        if let Some(remote) = &self.remote {
            remote.uploaded.store(true, Ordering::Release);
        }
    }

    /// Gives the local file back; reads go on from the object store. `false` when it is not local, or nowhere else.
    pub fn evict(&self) -> bool {
        let Some(remote) = self.remote.as_ref().filter(|remote| remote.uploaded.load(Ordering::Acquire)) else {
            return false;
        };
        if let Local::Missing = std::mem::replace(&mut *self.local.write(), Local::Missing) {
            return false;
        }
        remote.reset_reads();
        if let Err(error) = large_file::remove(&self.path) {
            tracing::warn!(file = %self.path.display(), %error, "could not remove a layer file from the local disk");
        }
        true
    }

    /// Removes the local file for good. Blocks.
    pub fn discard(&self) -> io::Result<()> {
        let mut local = self.local.write();
        self.discarded.store(true, Ordering::Relaxed);
        *local = Local::Missing;
        match large_file::remove(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Seconds since its bytes were last asked for, when it is on the local disk and may be evicted.
    pub fn evictable_idle_s(&self) -> Option<u32> {
        self.remote.as_ref().filter(|remote| remote.uploaded.load(Ordering::Acquire))?;
        self.is_local().then(|| self.idle_s())
    }

    pub fn idle_s(&self) -> u32 {
        self.remote.as_ref().map_or(0, |remote| match remote.used_s.load(Ordering::Relaxed) {
            UNUSED => u32::MAX,
            used_s => (remote.reader.started.elapsed().as_secs() as u32).saturating_sub(used_s),
        })
    }

    pub fn mark_unused(&self) {
        if let Some(remote) = &self.remote {
            remote.used_s.store(UNUSED, Ordering::Relaxed);
        }
    }

    pub fn is_local(&self) -> bool {
        !matches!(*self.local.read(), Local::Missing)
    }
}

/// First pages come before whole layers, unless a layer is read all the time. It may be closed or replaced meanwhile.
async fn download_after_rush(source: Weak<Source>, reader: Arc<RemoteReader>) {
    let reads = || Some(source.upgrade()?.remote.as_ref()?.remote_reads.load(Ordering::Relaxed));
    reader.store.rush().give_way_while(|| reads().is_some_and(|reads| reads < DOWNLOAD_IN_RUSH_AFTER_READS)).await;
    let _place = reader.downloads.acquire().await;
    if let Some(source) = source.upgrade().filter(|source| !source.discarded.load(Ordering::Relaxed)) {
        download(source).await;
    }
}

/// Brings a layer to the local disk.
async fn download(source: Arc<Source>) {
    let Some(remote) = &source.remote else { return };
    if !remote.reader.reserve_room(source.size_bytes) {
        return remote.reset_reads();
    }
    let partial = source.path.with_extension("download");
    let downloaded = remote.reader.store.download(&remote.key, source.size_bytes, &partial).await;
    let (arrived, file_source) = (partial.clone(), source.clone());
    let opened = match downloaded {
        Ok(()) => ogel_service::task::spawn_blocking(move || {
            let mut local = file_source.local.write();
            if file_source.discarded.load(Ordering::Relaxed) {
                return Err(io::Error::other("the layer file is no longer needed"));
            }
            std::fs::rename(&arrived, &file_source.path)?;
            *local = Local::open(&file_source.path, file_source.size_bytes).0;
            io::Result::Ok(())
        })
        .await
        .unwrap_or_else(|join| Err(io::Error::other(join)))
        .map_err(|error| error.to_string()),
        Err(error) => Err(store_error(&error)),
    };
    if let Err(error) = opened {
        let _ = std::fs::remove_file(&partial);
        tracing::debug!(
            key = remote.key,
            error,
            "could not download a layer to the local disk; reading it from the object store"
        );
        remote.reset_reads();
    }
}

fn store_error(error: &StoreError) -> String {
    error.to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures::FutureExt;
    use ogel_object_store::StoreMetrics;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_file_that_cannot_be_opened_now_is_not_taken_for_one_that_is_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x.layer");
        let layer = |uploaded| {
            let reader = RemoteReader::new(ObjectStore::memory(StoreMetrics::default()));
            Arc::new(Source::remote(path.clone(), 4, RemoteLayer { reader, key: "x".to_owned(), uploaded }))
        };
        std::os::unix::fs::symlink(&path, &path).unwrap(); // opening it is an error, for root too
        let (only_copy, copied) = (layer(false), layer(true));
        assert!(only_copy.is_local());
        assert!(matches!(only_copy.read(0, 4, Io::MayBlock), Err(LayerError::Io { .. })));
        assert!(matches!(copied.read(0, 4, Io::MayBlock), Err(LayerError::Remote(_))), "the object is asked for");

        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, b"1234").unwrap();
        for source in [only_copy, copied] {
            assert_eq!(source.read(1, 3, Io::MayBlock).unwrap(), (Bytes::from_static(b"23"), Origin::Local));
        }
    }

    #[tokio::test]
    async fn a_layer_that_is_closed_while_it_waits_for_its_turn_is_not_downloaded() {
        let reader = RemoteReader::new(ObjectStore::memory(StoreMetrics::default()));
        reader.store.put_new("x", "1234").await.unwrap();
        for stays_open in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("x.layer");
            let layer = RemoteLayer { reader: reader.clone(), key: "x".to_owned(), uploaded: true };
            let source = Arc::new(Source::remote(path.clone(), 4, layer));
            let others = reader.downloads.acquire_many(PARALLEL_DOWNLOADS as u32).await;
            let mut waiting = Box::pin(download_after_rush(Arc::downgrade(&source), reader.clone()));
            assert!(waiting.as_mut().now_or_never().is_none());
            let _open = stays_open.then_some(source);
            drop(others);
            waiting.await;
            assert_eq!(path.exists(), stays_open);
        }
    }
}
