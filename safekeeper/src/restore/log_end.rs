//! One timeline's archive gets an end from which a log can go on: a tail that ends with a whole record, and nothing behind it.

use anyhow::{Context, ensure};
use bytes::Bytes;
use ogel_ids::{Lsn, Term};
use ogel_object_store::{
    ObjectStore,
    item::{Item, wal},
};
use ogel_storage_api::restore::PlannedTimeline;
use quorum::ArchivedTail;
use wal_decoder::{
    Version,
    checkpoint_state::CheckpointState,
    stream::StreamDecoder,
    writer::{AppendAt, filler},
};

use crate::{
    archive::{
        names::{self, Form},
        packed,
    },
    timeline_key::TimelineKey,
};

/// A timeline's WAL in the new store, which nobody else uses yet.
pub struct Log<'a> {
    store: &'a ObjectStore,
    planned: &'a PlannedTimeline,
    key: TimelineKey,
    size: u64,
}

/// Where the log ends now.
pub struct End {
    pub tail: ArchivedTail,
    /// From here to the end the WAL does nothing.
    pub filled_from: Option<Lsn>,
}

impl<'a> Log<'a> {
    pub fn new(store: &'a ObjectStore, planned: &'a PlannedTimeline) -> Self {
        let key = TimelineKey { tenant: planned.tenant, timeline: planned.timeline };
        Self { store, planned, key, size: planned.wal_segment_size.into() }
    }

    /// Its ancestor's must have been ended before.
    pub async fn end(&self, term: Term) -> anyhow::Result<End> {
        let (mut at, mut wal) = self.last_record().await?;
        // A segment that ends within a record would differ from the one that the next compute fills.
        self.delete_from(at.end.segment_number(self.size)).await?;
        let archived = at.end;
        for landmark in &self.planned.landmarks {
            let shutdown = landmark.shutdown.as_deref().map(CheckpointState::decode).transpose()?;
            let lost = filler::LostRecord { start: landmark.start, end: landmark.end, shutdown };
            while let Some(record) = filler::next_record(&at, &lost)? {
                let mut number = at.end.segment_number(self.size);
                wal.extend(record.bytes);
                while wal.len() as u64 >= self.size {
                    let rest = wal.split_off(self.size as usize);
                    self.put(&names::segment(self.key, number, self.size), &wal).await?;
                    (wal, number) = (rest, number + 1);
                }
                (at.end, at.prev) = (record.end, record.start);
            }
        }
        let pages = self.planned.pages_lsn;
        ensure!(
            at.end >= pages.record_end(self.size),
            "the timeline's WAL ends at {}, before its page data at {pages}",
            at.end
        );
        if !wal.is_empty() {
            self.put(&names::tail(self.key, term, at.end, self.size), &wal).await?;
        }
        let tail = ArchivedTail { term, end: at.end, crc32c: crc32c::crc32c(&wal) };
        Ok(End { tail, filled_from: (archived < at.end).then_some(archived) })
    }

    /// Where the next record goes, and the WAL of that segment up to there.
    async fn last_record(&self) -> anyhow::Result<(AppendAt, Vec<u8>)> {
        let planned = self.planned;
        let mut at = AppendAt {
            version: Version::from_num(planned.pg_version_num)?,
            end: planned.start_lsn,
            prev: planned.prev_record_lsn,
            system_id: planned.system_identifier,
            segment_size: planned.wal_segment_size,
            timeline_id: 1,
        };
        let Some(archive_end) = planned.archive_end else { return Ok((at, self.first_bytes().await?)) };
        // Where the pages end a record does, and WAL before that may be gone.
        let known = if planned.pages_lsn <= archive_end { planned.pages_lsn } else { planned.start_lsn };
        let mut segments = Vec::new();
        // One record may be longer than a segment.
        for number in (known.segment_number(self.size)..archive_end.0.div_ceil(self.size)).rev() {
            let end = Lsn(archive_end.0.min((number + 1) * self.size));
            segments.insert(0, self.read(self.key, number, end).await?);
            if let Some((start, end)) = self.last_whole_record(known, number, &segments)? {
                (at.prev, at.end) = (start, end);
                break;
            }
        }
        at.end = at.end.max(known);
        Ok((at, self.read(self.key, at.end.segment_number(self.size), at.end).await?.into()))
    }

    /// Start and end of the last one in these segments, of which the first has this number.
    fn last_whole_record(&self, known: Lsn, number: u64, segments: &[Bytes]) -> anyhow::Result<Option<(Lsn, Lsn)>> {
        let (size, system) = (self.planned.wal_segment_size, Some(self.planned.system_identifier));
        let (version, start) = (Version::from_num(self.planned.pg_version_num)?, Lsn(number * self.size));
        let mut decoder = match known >= start {
            true => StreamDecoder::new(version, known, size, system)?,
            false => StreamDecoder::find_first(version, start, size, system)?,
        };
        decoder.feed(segments[0].slice(known.bytes_since(start) as usize..));
        segments[1..].iter().for_each(|segment| decoder.feed(segment.clone()));
        let mut last = None;
        while let Some(record) = decoder.skip_record().context("the timeline's archived WAL is corrupt")? {
            last = Some(record);
        }
        Ok(last)
    }

    /// Of a timeline that has no WAL in the store: what its first segment was given.
    async fn first_bytes(&self) -> anyhow::Result<Vec<u8>> {
        let PlannedTimeline { tenant, timeline, ancestor, is_upgrade, start_lsn, .. } = *self.planned;
        let bytes = match ancestor.filter(|_| !is_upgrade) {
            Some(timeline) => {
                self.read(TimelineKey { tenant, timeline }, start_lsn.segment_number(self.size), start_lsn).await?
            }
            None => self.store.get_decrypted(&Item::WalPrefix.of_timeline(tenant, timeline), self.size).await?,
        };
        ensure!(
            bytes.len() as u64 == start_lsn.segment_offset(self.size),
            "the timeline's initial WAL does not end at {start_lsn}"
        );
        Ok(bytes.into())
    }

    /// A segment's WAL up to `end`, from any object that has as much.
    async fn read(&self, key: TimelineKey, number: u64, end: Lsn) -> anyhow::Result<Bytes> {
        let length = end.bytes_since(Lsn(number * self.size));
        if length == 0 {
            return Ok(Bytes::new());
        }
        let segment = names::segment(key, number, self.size);
        let tails = self.tails(key).await?.into_iter();
        let tails = tails.filter(|(_, tail)| *tail >= end && tail.segment_number(self.size) == number);
        let tails = tails.map(|(name, tail)| (name, tail.segment_offset(self.size)));
        for (name, wal_bytes) in tails.chain(Form::ALL.map(|form| (form.of(&segment), self.size))) {
            let stored = match self.store.get_decrypted(&name, packed::max_bytes(wal_bytes).max(wal_bytes)).await {
                Err(error) if error.is_not_found() => continue,
                stored => stored?,
            };
            let wal = match names::form(&name) {
                Form::Packed => packed::unpack(&stored, wal_bytes).with_context(|| format!("{name} is corrupt"))?,
                Form::Raw => stored,
            };
            ensure!(wal.len() as u64 == wal_bytes, "{name} has {} bytes, expected {wal_bytes}", wal.len());
            return Ok(wal.slice(..length as usize));
        }
        anyhow::bail!("{} is missing from the object store", Form::Packed.of(&segment))
    }

    /// Keys, and where each ends.
    async fn tails(&self, key: TimelineKey) -> anyhow::Result<Vec<(String, Lsn)>> {
        let listed = self.store.list_all(&names::tails_folder(key)).await?;
        let end = |name: &str| Some(names::parse_tail(name.rsplit('/').next()?, self.size)?.1);
        Ok(listed.into_iter().filter_map(|object| end(&object.key).map(|end| (object.key, end))).collect())
    }

    /// Deletes the WAL of this segment, and of those behind it.
    async fn delete_from(&self, number: u64) -> anyhow::Result<()> {
        let behind = self.planned.archive_end.map_or(0, |end| end.segment_number(self.size));
        let segments = self.store.list_all(&names::segments_folder(self.key)).await?.into_iter().map(|one| one.key);
        let segments = segments
            .filter(|name| wal::segment_of(name, self.size).is_some_and(|found| (number..behind).contains(&found)));
        let tails = self.tails(self.key).await?.into_iter().filter(|(_, end)| end.segment_number(self.size) >= number);
        Ok(self.store.delete_all(segments.chain(tails.map(|(name, _)| name))).await?)
    }

    async fn put(&self, name: &str, wal: &[u8]) -> anyhow::Result<()> {
        Ok(self.store.put_encrypted(&Form::Packed.of(name), packed::pack(wal)?).await.map(drop)?)
    }
}
