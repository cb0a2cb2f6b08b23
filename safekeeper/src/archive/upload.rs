//! Segments and idle tails into the object store.

use std::{io, sync::Arc};

use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_object_store::{StoreError, item::Item};
use ogel_service::Background;
use quorum::{ArchivedTail, TimelineIdentity};
use wal_decoder::{Version, stream::StreamDecoder};

use super::{
    Archive, ArchiveError,
    names::{self, Form},
    object::WalObject,
    packed,
};
use crate::{disk::segments::SegmentFolder, timeline_key::TimelineKey};

/// A timeline's WAL on this disk.
#[derive(Debug, Clone)]
pub struct LocalWal {
    /// The timeline.
    pub key: TimelineKey,
    /// Its parameters.
    pub identity: TimelineIdentity,
    /// Its segments.
    pub folder: Arc<SegmentFolder>,
}

impl Archive {
    /// Where an upload is worked on; one that is `urgent` gets more of the processors.
    fn threads(&self, urgent: bool) -> &Background {
        if urgent { &self.behind } else { &self.background }
    }

    /// Puts a finished, committed segment into the object store. If it is there already, in either form, it must be the same WAL.
    /// `decoder` goes on from segment to segment. With `has_tails`, it must also continue the tails that are there.
    pub async fn upload_segment(
        &self,
        local: &LocalWal,
        number: u64,
        decoder: &mut Option<StreamDecoder>,
        urgent: bool,
        has_tails: bool,
    ) -> Result<(), ArchiveError> {
        self.home.confirm_once(&self.store).await?;
        let (size, threads) = (local.folder.segment_size_bytes(), self.threads(urgent));
        let _room = self.room(2 * size).await;
        let (wal, continued) = read_local(threads, local, number, size, decoder.take()).await?;
        *decoder = Some(continued);
        if has_tails {
            self.check_same_history(local, number, &wal).await?;
        }
        let object = WalObject::segment(local.key, number, size);
        let raw = if self.store.is_encrypting() { None } else { object.stored(&self.store, Form::Raw).await? };
        match raw {
            Some(there) => self.compare(&object, (Form::Raw, there), wal).await?,
            None => {
                if !self.put(threads, &object, wal.clone()).await? {
                    let there = object.packed(&self.store).await?;
                    self.compare(&object, (Form::Packed, there), wal).await?;
                }
            }
        }
        Ok(self.home.confirm(&self.store).await?)
    }

    /// Puts the end of an idle log, up to `end`, into the object store unless it is there, and reads it back: an error if what comes back is not what is
    /// here (H5). Returns the packed object, too, if it has that form.
    pub async fn upload_tail(
        &self,
        local: &LocalWal,
        term: ogel_ids::Term,
        end: Lsn,
    ) -> Result<(ArchivedTail, Option<Bytes>), ArchiveError> {
        let size = local.folder.segment_size_bytes();
        let length = end.segment_offset(size);
        if length == 0 {
            return Ok((ArchivedTail { term, end, crc32c: crc32c::crc32c(&[]) }, None));
        }
        self.home.confirm_once(&self.store).await?;
        let _room = self.room(2 * length).await;
        let (wal, decoder) = read_local(&self.background, local, end.segment_number(size), length, None).await?;
        if decoder.last_good_end() != end {
            let text = format!("the last complete record ends at {}, not at {end}", decoder.last_good_end());
            return Err(std::io::Error::other(text).into());
        }
        let object = WalObject::tail(local.key, (term, end), size);
        let there = match object.find(&self.store).await? {
            Some(there) => there,
            None => {
                self.check_same_history(local, end.segment_number(size), &wal).await?;
                self.put(&self.background, &object, wal.clone()).await?;
                (Form::Packed, object.packed(&self.store).await?)
            }
        };
        let packed = (there.0 == Form::Packed).then(|| there.1.clone());
        self.compare(&object, there, wal.clone()).await?;
        self.home.confirm(&self.store).await?;
        Ok((ArchivedTail { term, end, crc32c: crc32c::crc32c(&wal) }, packed))
    }

    /// Deletes all WAL of a timeline that was deleted here; nobody uploads any more. The archive is that of all safekeepers: it stays
    /// as long as a pageserver has the timeline, which deletes it with the rest (H46).
    pub async fn delete(&self, key: TimelineKey) -> Result<(), StoreError> {
        let manifest = self.store.list_all(&Item::Manifest.of_timeline(key.tenant, key.timeline)).await?;
        // A deletion takes the bases first.
        if manifest.iter().any(|object| object.key.ends_with(".base")) {
            tracing::warn!(timeline = %key, "timeline deleted on this safekeeper only: its WAL remains in the object store until its pageserver \
                 deletes it");
            return Ok(());
        }
        for folder in [names::segments_folder(key), names::tails_folder(key)] {
            let objects = self.store.list_all(&folder).await?;
            self.store.delete_all(objects.into_iter().map(|object| object.key)).await?;
        }
        Ok(())
    }

    /// Packs WAL and puts it there; false when there is something else already, be it the same WAL packed by another version of zstd.
    async fn put(&self, threads: &Background, object: &WalObject, wal: Bytes) -> Result<bool, ArchiveError> {
        let wal_bytes = wal.len() as u64;
        let pack = threads.run_blocking(move || packed::pack(&wal));
        let packed = Bytes::from(pack.await.map_err(io::Error::other)??);
        let stored_bytes = packed.len() as u64;
        let (store, key) = (self.store.clone(), object.key(Form::Packed));
        let put = threads.run(async move { store.put_encrypted(&key, packed).await.map(drop) });
        match put.await.map_err(io::Error::other)? {
            Err(StoreError::AlreadyExists { .. }) => return Ok(false),
            put => put?,
        }
        self.metrics.uploaded_bytes.inc_by(wal_bytes);
        self.metrics.stored_bytes.inc_by(stored_bytes);
        Ok(true)
    }

    /// What is there must be exactly this WAL.
    async fn compare(&self, object: &WalObject, there: (Form, Bytes), wal: Bytes) -> Result<(), ArchiveError> {
        let (form, there) = there;
        let same = self.background.run_blocking(move || match form {
            Form::Raw => there == wal,
            Form::Packed => packed::holds(&there, &wal).unwrap_or(false),
        });
        if same.await.map_err(io::Error::other)? {
            return Ok(());
        }
        Err(ArchiveError::Differs { key: object.key(form) })
    }

    /// Deletes tails that end at or before `end` once more than they have is there. Returns whether no tail is left.
    /// A failure costs nothing but space.
    pub async fn delete_tails(&self, local: &LocalWal, end: Lsn) -> bool {
        let size = local.folder.segment_size_bytes();
        let deleted = async {
            let tails = self.store.list_all(&names::tails_folder(local.key)).await?;
            let old = |key: &str| names::parse_tail(key.rsplit('/').next()?, size).filter(|(_, tail, _)| *tail <= end);
            let (obsolete, later): (Vec<_>, Vec<_>) =
                tails.into_iter().map(|object| object.key).partition(|key| old(key).is_some());
            self.store.delete_all(obsolete).await.map(|()| later.is_empty())
        };
        let deleted = deleted.await;
        if let Err(error) = &deleted {
            tracing::warn!(timeline = %local.key, %error, "could not delete obsolete partial WAL segments from the object store");
        }
        deleted.unwrap_or(false)
    }
}

/// The first `length` bytes of a local segment, decoded: rot on this disk must not get into the object store, because others
/// remove their copies once it is there. A record that began before the first segment that is read is not checked.
async fn read_local(
    threads: &Background,
    local: &LocalWal,
    number: u64,
    length: u64,
    decoder: Option<StreamDecoder>,
) -> Result<(Bytes, StreamDecoder), ArchiveError> {
    let (folder, identity) = (local.folder.clone(), local.identity);
    let read = move || {
        let start = Lsn(number * folder.segment_size_bytes());
        let mut wal = vec![0; length as usize];
        folder.read(start, &mut wal)?;
        let wal = Bytes::from(wal);
        let mut decoder = match decoder.filter(|decoder| decoder.fed_until() == start) {
            Some(decoder) => decoder,
            None => {
                let version = Version::from_num(identity.pg_version_num).map_err(io::Error::other)?;
                StreamDecoder::find_first(
                    version,
                    start,
                    identity.wal_segment_size_bytes,
                    Some(identity.system_identifier),
                )?
            }
        };
        decoder.feed(wal.clone());
        decoder.skip_to_boundary()?;
        Ok((wal, decoder))
    };
    threads.run_blocking(read).await.map_err(io::Error::other)?
}
