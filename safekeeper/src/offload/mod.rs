//! What a timeline's WAL does: finished segments go into the object store, what is not needed here any more is removed here.
//!
//! ```text
//! plan.rs   what a timeline does next (pure)
//! duty.rs   which member uploads (pure)
//! pace.rs   when an upload rests
//! uploads.rs  the parallel uploads of a timeline
//! jobs.rs   a task per timeline, while it has something to do
//! ```
//!
//! What must never be: local WAL removed that is not in the object store, or that a restart would not know to be there.

mod duty;
mod jobs;
mod pace;
mod plan;
mod uploads;

use std::{fmt, sync::Arc, time::Duration};

use ogel_ids::NodeId;
use ogel_service::Shutdown;

use crate::archive::Archive;
use jobs::Jobs;
use pace::LastUpload;

/// Brings WAL into the object store.
pub struct Offload {
    archive: Arc<Archive>,
    me: NodeId,
    idle_after: Duration,
    jobs: Jobs,
    last_upload: LastUpload,
    shutdown: Shutdown,
}

impl fmt::Debug for Offload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offload to {:?}", self.archive)
    }
}

impl Offload {
    /// WAL of timelines that were idle for `idle_after` is dropped.
    pub fn new(archive: Arc<Archive>, me: NodeId, idle_after: Duration, shutdown: Shutdown) -> Arc<Self> {
        Arc::new(Self { archive, me, idle_after, jobs: Jobs::default(), last_upload: LastUpload::default(), shutdown })
    }
}
