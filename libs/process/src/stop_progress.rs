//! Lets a compute take longer than the usual limit to start or stop, as long as it makes progress.

use std::{path::Path, time::Duration};

/// In a compute's data directory. Its supervisor rewrites it while a start or a stop makes progress.
pub const STOP_PROGRESS_FILE: &str = "stop-progress";

/// Whether the compute in `data` has reported progress within this time. For a host, any of its computes counts.
pub(crate) fn is_recent(data: &Path, within: Duration) -> bool {
    let computes = data.join("computes").read_dir().into_iter().flatten().flatten().map(|compute| compute.path());
    computes.chain([data.to_owned()]).any(|directory| {
        let written = directory.join(STOP_PROGRESS_FILE).metadata().and_then(|file| file.modified());
        written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < within))
    })
}
