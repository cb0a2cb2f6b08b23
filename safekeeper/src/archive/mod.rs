//! WAL in the object store: put there, read from there, checked. [`crate::offload`] decides what goes when.
//!
//! ```text
//! names.rs    names of objects (pure)
//! object.rs   one object read, whole or a range, in whichever form
//! upload.rs   segments and idle tails up; compared with what is there
//! local_wal.rs  local WAL, read and verified for an upload
//! same_history.rs  refuses an upload that contradicts archived WAL
//! home.rs     which object store it is
//! fetch.rs    WAL that is not here any more; an idle tail back; the floor, below which the store has none either
//! read_ahead.rs  downloads segments in parallel for a reader that catches up
//! metrics.rs  what is counted
//! check/      `safekeeper archive check`
//! ```
//!
//! What must never be: an object of WAL above commit_lsn; an object that is changed.

pub mod check;
mod fetch;
mod home;
mod local_wal;
mod metrics;
pub mod names;
mod object;
mod read_ahead;
mod same_history;
mod upload;

use std::sync::Arc;

use ogel_ids::{Lsn, ObjectStoreId};
use ogel_object_store::{ObjectStore, StoreError};
use ogel_service::{Background, StepBack};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wal_decoder::stream::StreamError;

pub use home::{Home, HomeError};
pub use local_wal::LocalWal;
pub use metrics::ArchiveMetrics;
use packed::PackedError;
pub use read_ahead::ReadAhead;
pub use upload::SegmentUpload;
pub use wal_decoder::packed;

/// Memory for the uploads of all timelines, in MiB. The maximum admits one timeline's full window of 16 MiB segments.
/// Segments that are downloaded ahead of readers get half as much again.
fn upload_memory_mib(total_bytes: u64) -> u32 {
    (total_bytes >> 22).clamp(32, 256) as u32
}

/// Why something did not go into the object store, or come from it.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The object store. What failed may be tried again.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It is in the store, but in which?
    #[error(transparent)]
    Home(#[from] HomeError),
    /// Local WAL cannot be read.
    #[error("could not read local WAL: {0}")]
    Local(#[from] std::io::Error),
    /// What was to be uploaded is damaged on this disk. Another member takes over.
    #[error(
        "local WAL is corrupt ({0}) and is not uploaded; restart this safekeeper, so that it repairs the segment \
         from a peer"
    )]
    Rotten(#[from] StreamError),
    /// The store has other bytes than were committed. Nothing that depends on the object is removed.
    #[error(
        "the object {key} differs from the committed WAL on this safekeeper: one of the two is corrupt, or the \
         safekeepers were rolled back (docs/troubleshooting.md#rollback); WAL is kept here; run `safekeeper archive \
         check` with --data-dir, and if the object is corrupt, move it away"
    )]
    Differs {
        /// The object.
        key: String,
    },
    /// The store has intact WAL of another history.
    #[error(
        "the object {key} contains other commits than this safekeeper has at the same LSNs, so the safekeepers were \
         rolled back and then written to; nothing is archived or deleted; hint: see docs/troubleshooting.md#rollback"
    )]
    OtherHistory {
        /// The object.
        key: String,
    },
    /// An object does not give the WAL that was put there.
    #[error(
        "could not decompress the WAL in object {key}: {error}; restore the object, or pull the timeline from \
         another safekeeper; run `safekeeper archive check` to find all corrupt objects"
    )]
    Packed {
        /// The object.
        key: String,
        /// What is wrong with it.
        error: PackedError,
    },
    /// Nobody was known to need it any more.
    #[error(
        "the requested WAL has been removed because no retained history, lease or replication slot needed it: the \
         WAL of this timeline begins at {floor}; start again from a newer copy of the database, and retain WAL with \
         a lease, OGEL_WAL_MARGIN_S or OGEL_KEEP_WAL"
    )]
    BelowFloor {
        /// From here on it is kept.
        floor: Lsn,
    },
    /// The tail came back, but not as it went.
    #[error(
        "could not restore evicted WAL: the object {key} differs from what was uploaded; restore the object, or pull \
         the timeline from another safekeeper"
    )]
    Damaged {
        /// The object.
        key: String,
    },
}

/// The node's connection to the object store.
pub struct Archive {
    store: ObjectStore,
    home: Home,
    /// In MiB.
    memory: Arc<Semaphore>,
    memory_mib: u32,
    read_ahead_memory: Arc<Semaphore>,
    metrics: Arc<ArchiveMetrics>,
    /// Reads, decodes and uploads: commits go first.
    background: Background,
    /// The same where uploads lag behind.
    behind: Background,
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "archive in {}", self.store.url())
    }
}

impl Archive {
    /// Uses this store, which `home` says is this node's.
    pub fn new(store: ObjectStore, home: Home, metrics: Arc<ArchiveMetrics>) -> std::io::Result<Arc<Self>> {
        let memory_mib = upload_memory_mib(ogel_service::memory::total_bytes());
        let memory = Arc::new(Semaphore::new(memory_mib as usize));
        let read_ahead_memory = Arc::new(Semaphore::new(memory_mib as usize / 2));
        let background = Background::start("archive", StepBack::Far)?;
        let behind = Background::start("archive", StepBack::Some)?;
        Ok(Arc::new(Self { store, home, memory, memory_mib, read_ahead_memory, metrics, background, behind }))
    }

    /// What is counted.
    pub fn metrics(&self) -> &ArchiveMetrics {
        &self.metrics
    }

    /// Identity of the object store, if it is known yet.
    pub fn store_id(&self) -> Option<ObjectStoreId> {
        self.home.id()
    }

    /// Reserves the memory for an upload of this much WAL, which exists in two forms at a time.
    pub async fn reserve_memory(&self, wal_bytes: u64) -> OwnedSemaphorePermit {
        let mib = (2 * wal_bytes).div_ceil(1 << 20).clamp(1, self.memory_mib.into()) as u32;
        self.memory.clone().acquire_many_owned(mib).await.expect("the semaphore is never closed")
    }
}
