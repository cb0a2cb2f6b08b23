//! The catalog's copy in the object store. A change is answered when it is there: so a lost volume costs nothing.
//!
//! ```text
//! control/NAME/NNNNNNNN.base    the whole file
//! control/NAME/NNNNNNNN.wal     what SQLite has committed to its WAL since the object before
//! ```
//!
//! Objects are numbered from 1 without gaps, and created if they are absent: of two control planes that write, the
//! second one to take a number learns that the other has taken over. Each object begins with the id of its writer; the
//! rest is compressed (zstd).

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use futures::{StreamExt, stream};
use ogel_api::client::mandate;
use ogel_object_store::{ObjectStore, StoreError, item};
use ogel_service::durable_file;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::secrets;

const WRITER_BYTES: usize = 16;
const LEVEL: i32 = 1;
/// Far more than a catalog of all projects that one control plane can have.
const MAX_OBJECT_BYTES: u64 = 4 << 30;
/// Between two tries while the store is away.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Thousands of small objects may follow a base, and a takeover waits for all of them.
const PARALLEL_READS: usize = 64;
/// Pieces that wait together are put into one object, up to this size.
const MAX_WAL_BYTES: usize = 16 << 20;

/// Another control plane writes this catalog now.
#[derive(Debug, thiserror::Error)]
#[error("another control plane has taken over the catalog {0}: this one stops")]
pub struct Superseded(String);

/// What has changed.
pub enum Piece {
    /// The whole file.
    Base(Vec<u8>),
    /// The next bytes of the WAL.
    Wal(Vec<u8>),
}

/// A piece, and who waits until it is in the store.
pub type Change = (Piece, oneshot::Sender<()>);

/// Since when a change has been on its way into the store. Clones share that.
#[derive(Clone, Default)]
pub struct Backlog(Arc<Mutex<Option<Instant>>>);

impl Backlog {
    /// Zero while nothing is on its way.
    pub fn age(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Counts the time that these requests to the store take.
    pub async fn during<T>(&self, requests: impl Future<Output = T>) -> T {
        *self.0.lock() = Some(Instant::now());
        let outcome = requests.await;
        *self.0.lock() = None;
        outcome
    }
}

/// Where the copies are.
pub struct Copies {
    store: ObjectStore,
    folder: String,
    writer: [u8; WRITER_BYTES],
    /// Number of the next object.
    next: u32,
    pub backlog: Backlog,
}

/// Beside the catalog: who has written the objects that it is in.
fn writer_file(catalog: &Path) -> PathBuf {
    catalog.with_extension("writer")
}

/// Beside the catalog: SQLite's WAL.
pub fn wal_file(catalog: &Path) -> PathBuf {
    catalog.with_extension("sqlite-wal")
}

fn number(key: &str) -> Option<(u32, bool)> {
    let (number, kind) = key.rsplit('/').next()?.split_once('.')?;
    Some((number.parse().ok()?, kind == "base"))
}

impl Copies {
    /// Looks for the copy of this name. When somebody else has written it since, or the file is lost, the file is made
    /// anew from it.
    pub async fn open(store: ObjectStore, name: &str, catalog: &Path) -> anyhow::Result<Self> {
        let folder = item::catalog(name);
        let mut objects: Vec<(u32, bool)> =
            store.list_all(&folder).await?.iter().filter_map(|object| number(&object.key)).collect();
        objects.sort_unstable();
        let mut copies = Self { store, folder, writer: secrets::random(), next: 1, backlog: Backlog::default() };
        // A listing may be late.
        while let Some(kind) = copies.kind_of(objects.last().map_or(1, |(last, _)| last + 1)).await? {
            objects.push((objects.last().map_or(1, |(last, _)| last + 1), kind));
        }
        if let Some((last, is_base)) = objects.last().copied() {
            copies.next = last + 1;
            let (writer, _) = copies.read(last, is_base).await?;
            if !catalog.exists() || fs::read(writer_file(catalog)).ok().as_deref() != Some(&writer[..]) {
                copies.restore(&objects, catalog).await.context("the catalog cannot be restored from its copy")?;
            }
        }
        // Before the first object of this writer, which the file may be known by next time.
        durable_file::replace(&writer_file(catalog), &copies.writer).context("noting who writes the catalog")?;
        Ok(copies)
    }

    fn key(&self, number: u32, is_base: bool) -> String {
        format!("{}/{number:08}.{}", self.folder, if is_base { "base" } else { "wal" })
    }

    /// Whether there is an object with this number, and whether it is a base.
    async fn kind_of(&self, number: u32) -> Result<Option<bool>, StoreError> {
        for is_base in [true, false] {
            match self.store.head(&self.key(number, is_base)).await {
                Ok(_) => return Ok(Some(is_base)),
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn read(&self, number: u32, is_base: bool) -> anyhow::Result<([u8; WRITER_BYTES], Vec<u8>)> {
        let key = self.key(number, is_base);
        let bytes = self.store.get(&key, MAX_OBJECT_BYTES).await?;
        let (writer, packed) = bytes.split_first_chunk().with_context(|| format!("{key} is damaged"))?;
        Ok((*writer, zstd::decode_all(packed).with_context(|| format!("{key} is damaged"))?))
    }

    async fn restore(&self, objects: &[(u32, bool)], catalog: &Path) -> anyhow::Result<()> {
        let base = objects.iter().rposition(|(_, is_base)| *is_base).context("no object has the whole file")?;
        for (&(number, _), expected) in objects[base..].iter().zip(objects[base].0..) {
            ensure!(number == expected, "object {expected} is missing");
        }
        let reads = stream::iter(objects[base..].to_vec());
        let reads = reads.map(|(number, is_base)| async move { (is_base, self.read(number, is_base).await) });
        let (mut reads, mut wal) = (reads.buffered(PARALLEL_READS), Vec::new());
        while let Some((is_base, read)) = reads.next().await {
            let (_, bytes) = read?;
            if is_base {
                for old in [wal_file(catalog), catalog.with_extension("sqlite-shm")] {
                    let _is_not_there = fs::remove_file(old);
                }
                durable_file::replace(catalog, &bytes)?;
            } else {
                wal.extend(bytes);
            }
        }
        durable_file::replace(&wal_file(catalog), &wal)?;
        tracing::info!(objects = objects.len() - base, "the catalog was restored from its copy");
        Ok(())
    }

    /// Puts changes into the store, in order, as long as there are any to come. Tells those who wait for them.
    pub async fn run(mut self, mut changes: mpsc::UnboundedReceiver<Change>) -> Result<(), Superseded> {
        let mut held = None;
        while let Some((mut piece, done)) = match held.take() {
            Some(change) => Some(change),
            None => changes.recv().await,
        } {
            let mut waiting = vec![done];
            while let Ok((next, done)) = changes.try_recv() {
                match (&mut piece, next) {
                    (Piece::Wal(bytes), Piece::Wal(more)) if bytes.len() + more.len() <= MAX_WAL_BYTES => {
                        bytes.extend(more);
                        waiting.push(done);
                    }
                    (_, next) => {
                        held = Some((next, done));
                        break;
                    }
                }
            }
            // An empty piece only asks whether all before it are there.
            if !matches!(&piece, Piece::Wal(bytes) if bytes.is_empty()) {
                self.backlog.clone().during(self.put(&piece)).await?;
            }
            // A standby that has read the catalog before this object came would lack a change that was answered (H97).
            mandate::until_sure().await;
            waiting.into_iter().for_each(|done| _ = done.send(()));
        }
        Ok(())
    }

    /// Puts one change there, and waits for a store that is away.
    pub async fn put(&mut self, piece: &Piece) -> Result<(), Superseded> {
        let (is_base, bytes) = match piece {
            Piece::Base(bytes) => (true, bytes),
            Piece::Wal(bytes) => (false, bytes),
        };
        let packed = zstd::encode_all(&bytes[..], LEVEL).expect("memory is always written to");
        let object = [&self.writer[..], &packed].concat();
        let mut said = false;
        // Two names can have this number: the other kind is another's.
        let superseded = || Superseded(self.folder.clone());
        loop {
            mandate::until_sure().await;
            let other = self.store.head(&self.key(self.next, !is_base)).await;
            let put = match other {
                Ok(_) => return Err(superseded()),
                Err(error) if error.is_not_found() => {
                    self.store.put_new(&self.key(self.next, is_base), object.clone()).await
                }
                Err(error) => Err(error),
            };
            match put {
                Ok(()) => break,
                Err(StoreError::AlreadyExists { .. }) => return Err(superseded()),
                Err(error) => {
                    if !said {
                        tracing::warn!(%error, "changes of the catalog wait for the object store");
                        said = true;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        self.next += 1;
        if is_base {
            self.forget_older(self.next - 1).await;
        }
        Ok(())
    }

    /// What lies before a base is not needed any more.
    async fn forget_older(&self, base: u32) {
        let Ok(objects) = self.store.list_all(&self.folder).await else { return };
        let is_old = |key: &str| number(key).is_some_and(|(number, _)| number < base);
        let old: Vec<String> = objects.into_iter().map(|object| object.key).filter(|key| is_old(key)).collect();
        // The next base takes what is left.
        let _not_now = self.store.delete_all(old).await;
    }
}
