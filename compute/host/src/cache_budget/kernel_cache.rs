//! Releases the kernel's page cache of kept file caches. The kernel keeps it until memory is short, and container
//! platforms bill it as memory.

use std::{fs::File, io, path::Path, sync::Arc};

use ogel_service::{durable_file, health::Job, task::spawn_blocking};

use crate::computes::Host;

pub const JOB: Job = Job::routine("kernel_cache", "could not release the page cache of suspended computes");

const ROUNDS_PER_IDLE_TIME: u32 = 4;

/// Never returns.
pub async fn run(host: Arc<Host>) {
    let idle_time = host.config.kernel_cache_for;
    loop {
        tokio::time::sleep(idle_time / ROUNDS_PER_IDLE_TIME).await;
        let (store, mut failures) = (&host.kept_caches, Vec::new());
        while let Some((id, directory)) = store.next_to_release(idle_time) {
            let released = spawn_blocking(move || release(&directory)).await.map_err(io::Error::other).flatten();
            // A missing file was adopted or deleted meanwhile.
            if let Some(error) = released.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                // After a failed flush, the disk can return outdated pages.
                let error = store.delete(&id).err().unwrap_or(error);
                failures.push((id, error.to_string()));
            }
        }
        JOB.report_all(failures);
    }
}

/// The kernel releases only pages that it has written.
fn release(directory: &Path) -> io::Result<()> {
    directory.read_dir()?.try_for_each(|entry| durable_file::sync_and_read_anew(&File::open(entry?.path())?))
}
