//! Keeps two histories of a timeline out of one archive (H140).
//!
//! The name of a tail depends on its term and its end, so "create if absent" does not compare it with the other objects
//! of its segment. An upload would then make them obsolete, and they would be deleted. Nor does anything compare
//! a segment that fills a gap with the segments after it.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use ogel_ids::Lsn;

use super::{
    Archive, ArchiveError, LocalWal,
    names::{self, Form},
    object::WalObject,
    packed,
};

impl Archive {
    /// Fails if an archived object of segment `number` contradicts `wal`, the committed beginning of that segment.
    pub(super) async fn check_same_history(
        &self,
        local: &LocalWal,
        number: u64,
        wal: &Bytes,
    ) -> Result<(), ArchiveError> {
        let size = local.folder.segment_size_bytes();
        let listed = self.store.list_all(&names::tails_folder(local.key)).await?;
        let tails = listed.iter().filter_map(|object| names::parse_tail(object.key.rsplit('/').next()?, size));
        let tails = tails.filter(|(_, end, _)| end.segment_number(size) == number);
        let mut objects: Vec<_> = tails.map(|(term, end, _)| WalObject::tail(local.key, (term, end), size)).collect();
        objects.extend(((wal.len() as u64) < size).then(|| WalObject::segment(local.key, number, size)));
        for object in objects {
            self.check_agrees(&object, wal).await?;
        }
        Ok(())
    }

    /// Fails if an archived segment contradicts the local one, which must be complete and committed.
    pub(super) async fn check_same_segment(&self, local: &LocalWal, number: u64) -> Result<(), ArchiveError> {
        let (size, reader) = (local.folder.segment_size_bytes(), local.clone());
        let wal = self.background.run_blocking(move || reader.read(Lsn(number * size), size));
        let wal = wal.await.map_err(io::Error::other)??;
        self.check_agrees(&WalObject::segment(local.key, number, size), &wal).await
    }

    /// The archived segments from number `first` on.
    pub async fn segments_from(&self, local: &LocalWal, first: u64) -> Result<BTreeSet<u64>, ArchiveError> {
        let size = local.folder.segment_size_bytes();
        let before = names::segment(local.key, first.saturating_sub(1), size);
        let listed = self.store.list_after(&names::segments_folder(local.key), &before).await?;
        let numbers = listed.iter().filter_map(|object| ogel_object_store::item::wal::segment_of(&object.key, size));
        Ok(numbers.filter(|number| *number >= first).collect())
    }

    async fn check_agrees(&self, object: &WalObject, wal: &Bytes) -> Result<(), ArchiveError> {
        // Only an intact object proves anything, and only the packed form has checksums.
        let stored = match object.stored(&self.store, Form::Packed).await {
            Ok(Some(stored)) => stored,
            Err(error) if error.is_retryable() => return Err(error.into()),
            Ok(None) | Err(_) => return Ok(()),
        };
        let (ours, length) = (wal.clone(), object.length());
        let differs = self.background.run_blocking(move || {
            let theirs = packed::unpack(&stored, length);
            theirs.is_ok_and(|theirs| !theirs.starts_with(&ours) && !ours.starts_with(&theirs))
        });
        if differs.await.map_err(io::Error::other)? {
            return Err(ArchiveError::OtherHistory { key: object.key(Form::Packed) });
        }
        Ok(())
    }
}
