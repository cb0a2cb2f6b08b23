//! Segments and idle tails into the object store.

use std::io;

use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_object_store::{StoreError, item::Item};
use ogel_service::Background;
use quorum::ArchivedTail;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use wal_decoder::stream::StreamDecoder;

use super::{
    Archive, ArchiveError, LocalWal,
    names::{self, Form},
    object::WalObject,
    packed,
};
use crate::timeline_key::TimelineKey;

/// The upload of a finished, committed segment.
#[derive(Debug)]
pub struct SegmentUpload {
    /// The segment.
    pub number: u64,
    /// Whether it gets a larger share of the CPUs.
    pub is_urgent: bool,
    /// Whether the archive may have tails, which the segment must continue.
    pub has_tails: bool,
    /// If the segment fills a gap: the archived segment after the gap, which must equal the local one.
    pub after_gap: Option<u64>,
    /// Yields the decoder that has verified the previous segment.
    pub previous: Option<oneshot::Receiver<StreamDecoder>>,
    /// Passes the decoder to the upload of the next segment.
    pub next: oneshot::Sender<StreamDecoder>,
    /// From [`Archive::reserve_memory`]. Reserving it in the order of the segments prevents a deadlock.
    pub memory: OwnedSemaphorePermit,
}

impl Archive {
    /// Where an upload is worked on; one that is `urgent` gets more of the processors.
    fn threads(&self, urgent: bool) -> &Background {
        if urgent { &self.behind } else { &self.background }
    }

    /// Puts a segment into the object store. If it is there already, in either form, it must be the same WAL.
    pub async fn upload_segment(&self, local: &LocalWal, upload: SegmentUpload) -> Result<(), ArchiveError> {
        let SegmentUpload { number, is_urgent, has_tails, after_gap, previous, next, memory } = upload;
        self.home.confirm_once(&self.store).await?;
        let (size, threads) = (local.folder.segment_size_bytes(), self.threads(is_urgent));
        let object = WalObject::segment(local.key, number, size);
        if let Some(later) = after_gap {
            self.check_same_segment(local, later).await?;
        }
        let prepare = async {
            let (wal, decoder) = self.read_verified(threads, local, (number, size), previous).await?;
            let _no_upload_follows = next.send(decoder);
            if has_tails {
                self.check_same_history(local, number, &wal).await?;
            }
            pack(threads, wal).await
        };
        let find_raw = async {
            let raw = if self.store.is_encrypting() { None } else { object.stored(&self.store, Form::Raw).await? };
            Ok::<_, ArchiveError>(raw)
        };
        let (ours, raw) = tokio::try_join!(prepare, find_raw)?;
        let there = match raw {
            Some(raw) => Some((Form::Raw, raw)),
            None if self.put(threads, &object, ours.clone()).await? => None,
            None => Some((Form::Packed, object.packed(&self.store).await?)),
        };
        let ours = there.is_some().then_some(ours);
        if let Some((there, ours)) = there.zip(ours) {
            let wal = threads.run_blocking(move || packed::unpack(&ours, size)).await.map_err(io::Error::other)?;
            self.compare(&object, there, wal.map_err(io::Error::other)?).await?;
        }
        drop(memory);
        Ok(self.home.confirm(&self.store).await?)
    }

    /// The first `length` bytes of a local segment. Only their verification waits for the previous segment.
    async fn read_verified(
        &self,
        threads: &Background,
        local: &LocalWal,
        (number, length): (u64, u64),
        previous: Option<oneshot::Receiver<StreamDecoder>>,
    ) -> Result<(Bytes, StreamDecoder), ArchiveError> {
        let (start, reader) = (Lsn(number * local.folder.segment_size_bytes()), local.clone());
        let wal = threads.run_blocking(move || reader.read(start, length)).await.map_err(io::Error::other)??;
        let previous = match previous {
            Some(receiver) => {
                Some(receiver.await.map_err(|_| io::Error::other("the previous segment was not verified"))?)
            }
            None => None,
        };
        let (stage, local, fed) = (self.metrics.stage.clone(), local.clone(), wal.clone());
        let verify = threads.run_blocking(move || stage.measure(|| local.verify(start, fed, previous)));
        let decoder = verify.await.map_err(io::Error::other)??;
        self.metrics.stage.add_wal(length);
        Ok((wal, decoder))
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
        let _memory = self.reserve_memory(length).await;
        let (wal, decoder) =
            self.read_verified(&self.background, local, (end.segment_number(size), length), None).await?;
        if decoder.last_good_end() != end {
            let text = format!("the last complete record ends at {}, not at {end}", decoder.last_good_end());
            return Err(std::io::Error::other(text).into());
        }
        let object = WalObject::tail(local.key, (term, end), size);
        let there = match object.find(&self.store).await? {
            Some(there) => there,
            None => {
                self.check_same_history(local, end.segment_number(size), &wal).await?;
                self.put(&self.background, &object, pack(&self.background, wal.clone()).await?).await?;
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

    /// Puts packed WAL there; false when there is something else already, be it the same WAL packed by another
    /// version of zstd.
    async fn put(&self, threads: &Background, object: &WalObject, packed: Bytes) -> Result<bool, ArchiveError> {
        let stored_bytes = packed.len() as u64;
        let (store, key) = (self.store.clone(), object.key(Form::Packed));
        let put = threads.run(async move { store.put_encrypted(&key, packed).await.map(drop) });
        match put.await.map_err(io::Error::other)? {
            Err(StoreError::AlreadyExists { .. }) => return Ok(false),
            put => put?,
        }
        self.metrics.uploaded_bytes.inc_by(object.length());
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

async fn pack(threads: &Background, wal: Bytes) -> Result<Bytes, ArchiveError> {
    Ok(threads.run_blocking(move || packed::pack(&wal)).await.map_err(io::Error::other)??.into())
}
