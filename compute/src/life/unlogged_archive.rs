//! Lets a start take as long as it needs to download and extract the archive of unlogged tables.

use std::{convert::Infallible, path::Path, time::Duration};

use crate::{
    basebackup::UNLOGGED_ARCHIVE,
    life::data_dir::{DataDir, Life},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A part has 2 MB of pages.
const TIME_PER_PART: Duration = Duration::from_secs(1);

/// The number of files, and their total size. PostgreSQL empties each file that it has extracted.
fn measure(directory: &Path) -> (u32, u64) {
    let files = directory.read_dir().into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).fold((0, 0), |(count, bytes), file| (count + 1, bytes + file.len()))
}

/// The time that PostgreSQL may take to extract the archive.
pub fn extraction_limit(pgdata: &Path) -> Duration {
    TIME_PER_PART * measure(&pgdata.join(UNLOGGED_ARCHIVE)).0
}

/// Tells the host to wait for as long as the archive grows or shrinks, or the WAL that a slot retains with it grows.
pub async fn report_progress(life: &Life, data_dir: &DataDir) -> Infallible {
    let mut last = [(0, 0); 2];
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let current = [measure(&life.pgdata.join(UNLOGGED_ARCHIVE)), measure(&life.wal_dir)];
        if std::mem::replace(&mut last, current) != current {
            data_dir.mark_progress();
        }
    }
}
