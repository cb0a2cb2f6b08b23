//! Whether the archived WAL continues from the end of each timeline's layers. A restore replays it from there.

use ogel_ids::Lsn;
use ogel_object_store::{ObjectStore, item::Item};
use wal_decoder::{Version, stream::StreamDecoder};

use super::{Problem, Report};
use crate::{manifest::Manifest, remote::archived_wal::ArchivedWal};

impl Report {
    /// Reads the first WAL record after the layers of each timeline that was checked.
    pub async fn check_wal(&mut self, store: &ObjectStore) -> anyhow::Result<()> {
        for manifest in std::mem::take(&mut self.manifests) {
            self.problems.extend(discontinuity(store, &manifest).await?);
        }
        Ok(())
    }
}

async fn discontinuity(store: &ObjectStore, manifest: &Manifest) -> anyhow::Result<Option<Problem>> {
    let (size, start) = (manifest.wal_segment_size, manifest.disk_consistent_lsn);
    let archive = ArchivedWal::list(store, (manifest.tenant, manifest.timeline), size.into()).await?;
    let version = Version::from_num(manifest.pg_version_num)?;
    let mut decoder = StreamDecoder::new(version, start, size, Some(manifest.system_identifier))?;
    let mut position = start;
    while position < archive.end() {
        let Some(key) = archive.key_at(position) else {
            if archive.may_be_pending(position) {
                break;
            }
            let what =
                format!("the layers end at {start}, but the WAL from {position} is missing, and later WAL exists");
            return Ok(Some(Problem::new(
                Item::Segment.of_timeline(manifest.tenant, manifest.timeline),
                "missing",
                what,
            )));
        };
        // The object may have been replaced meanwhile. `safekeeper archive check` reports one that is unreadable.
        let Ok(wal) = archive.read(store, position).await else { break };
        position = Lsn(position.0 + wal.len() as u64);
        decoder.feed(wal);
        match decoder.skip_record() {
            Ok(None) => {}
            Ok(Some(_)) => break,
            Err(error) => {
                let what = format!("the WAL does not continue from {start}, where the layers end: {error}");
                return Ok(Some(Problem::new(key, "damaged", what)));
            }
        }
    }
    Ok(None)
}
