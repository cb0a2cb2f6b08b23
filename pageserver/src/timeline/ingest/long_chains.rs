//! Adds images of frequently changed pages to the open layer, so that a read applies a bounded number of deltas.
//!
//! An image follows the page's last delta at the same LSN, and equals what a read at that LSN would build (H151).

use ogel_ids::Lsn;

use crate::{
    layer::{Io, VersionKind, memory::WriteBatch, merge::Older},
    timeline::{Timeline, upkeep::stored_value},
};

impl Timeline {
    /// Call it between records, when the open layer has all of `batch`. `end` is the end of the last complete record.
    pub(in crate::timeline) fn end_long_chains(&self, batch: &mut WriteBatch, end: Lsn) {
        let keys = batch.take_long_chains();
        if keys.is_empty() {
            return;
        }
        let layers = self.pin_layers();
        for key in keys {
            // A record that is only partly ingested may still add versions at its LSN.
            let Some(lsn) = layers.open.newest_version(&key).filter(|lsn| *lsn <= end) else { continue };
            // Ingest must neither wait for the object store nor stop at a corrupt page, which its readers report.
            if let Ok(Older::Value(image)) = stored_value(&layers, &key, lsn, Io::LocalOnly) {
                batch.put(key, lsn, VersionKind::Image, &image);
            }
        }
        self.append(batch);
    }
}
