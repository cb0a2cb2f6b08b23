//! Releases the kernel's page cache of the layer files of idle timelines. The kernel keeps it until memory is short,
//! and container platforms bill it as memory.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::task::spawn_blocking;
use rustix::fs::{Advice, fadvise};
use tokio::time::timeout;

use super::{Pageserver, eviction::named_folders, health::KERNEL_CACHE, layer_usage::for_each_resident};
use crate::{
    remote::layout::TENANTS,
    timeline::{LAYERS_FOLDER, Timeline},
};

/// A timeline with a connected compute must be idle this many times as long, because its workload may only be pausing.
const IN_USE_FACTOR: u32 = 10;
const ROUNDS_PER_IDLE_TIME: u32 = 4;

/// What the previous rounds have seen of a timeline.
struct Observed {
    /// `None` while it is closed.
    lsn: Option<Lsn>,
    files_changed_at: SystemTime,
    idle_since: Instant,
    released_at: Option<Instant>,
}

type Observations = HashMap<(TenantId, TimelineId), Observed>;

impl Observed {
    fn new(lsn: Option<Lsn>, files_changed_at: SystemTime) -> Self {
        Self { lsn, files_changed_at, idle_since: Instant::now(), released_at: None }
    }

    fn update(self, lsn: Option<Lsn>, files_changed_at: SystemTime) -> Self {
        let has_new_files = files_changed_at != self.files_changed_at;
        // Compaction also changes the files of an idle timeline. A closed one gets files as a busy one's secondary.
        if lsn != self.lsn || has_new_files && lsn.is_none() {
            return Self::new(lsn, files_changed_at);
        }
        Self { files_changed_at, released_at: self.released_at.filter(|_| !has_new_files), ..self }
    }

    fn is_due(&self, open: Option<&Timeline>, idle_time: Duration) -> bool {
        let in_use = open.filter(|timeline| timeline.users() > 0);
        let idle_time = if in_use.is_some() { idle_time * IN_USE_FACTOR } else { idle_time };
        // Uploads and brief requests read the files of an open timeline again.
        self.released_at.is_none_or(|at| open.is_some() && at.elapsed() >= idle_time)
            && self.idle_since.elapsed() >= idle_time
            && in_use.is_none_or(|timeline| unread_for(timeline) >= idle_time)
    }
}

fn unread_for(timeline: &Timeline) -> Duration {
    let mut idle_s = timeline.local_images().iter().map(|image| image.file.idle_s()).min().unwrap_or(u32::MAX);
    for_each_resident(timeline, |layer| idle_s = idle_s.min(layer.file.idle_s()));
    Duration::from_secs(idle_s.into())
}

/// Layer files are flushed when they are written, so all their pages are clean.
fn release(directory: &Path) -> io::Result<()> {
    let ignore_removed = |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) };
    let release_file = |entry: io::Result<fs::DirEntry>| -> io::Result<()> {
        Ok(fadvise(File::open(entry?.path())?, 0, None, Advice::DontNeed)?)
    };
    let entries = fs::read_dir(directory);
    entries
        .and_then(|mut all| all.try_for_each(|entry| release_file(entry).or_else(ignore_removed)))
        .or_else(ignore_removed)
}

impl Pageserver {
    /// Runs until shutdown begins.
    pub async fn run_kernel_cache_release(self: Arc<Self>, idle_time: Duration) {
        let mut observed = Observations::new();
        while timeout(idle_time / ROUNDS_PER_IDLE_TIME, self.shutdown.wait()).await.is_err() {
            let this = self.clone();
            let round = spawn_blocking(move || this.release_kernel_cache(observed, idle_time)).await;
            observed = round.inspect_err(|error| KERNEL_CACHE.fail("", error)).unwrap_or_default();
        }
    }

    /// Blocks.
    fn release_kernel_cache(&self, mut before: Observations, idle_time: Duration) -> Observations {
        let (mut after, mut failures) = (Observations::new(), Vec::new());
        for tenant in named_folders::<TenantId>(&self.folder.path().join(TENANTS)) {
            let timelines = self.timelines_folder(tenant);
            for id in named_folders::<TimelineId>(&timelines) {
                let directory = timelines.join(id.to_string()).join(LAYERS_FOLDER);
                let Ok(changed_at) = directory.metadata().and_then(|found| found.modified()) else { continue };
                // An `InUse` would keep the timeline open.
                let open = self.timelines.read().get(&(tenant, id)).and_then(|slot| slot.active().cloned());
                let lsn = open.as_ref().map(|timeline| timeline.last_record_lsn());
                let known = before.remove(&(tenant, id));
                let mut observed =
                    known.map_or_else(|| Observed::new(lsn, changed_at), |one| one.update(lsn, changed_at));
                let is_due = observed.is_due(open.as_deref(), idle_time);
                drop(open);
                if is_due && !self.shutdown.has_begun() {
                    match release(&directory) {
                        Ok(()) => observed.released_at = Some(Instant::now()),
                        Err(error) => failures.push((directory.display().to_string(), error.to_string())),
                    }
                }
                after.insert((tenant, id), observed);
            }
        }
        KERNEL_CACHE.report_all(failures);
        after
    }
}
