//! Reads a timeline's archived WAL without a safekeeper. All of it was committed.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use bytes::Bytes;
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::split_key_number,
    item::{Item, wal},
};
use wal_decoder::packed;

const PACKED_SUFFIX: &str = ".zst";
const PARALLEL_READS: usize = 4;

/// The archive of a timeline at the time of a listing.
#[derive(Debug, Clone)]
pub struct ArchivedWal {
    segment_size_bytes: u64,
    /// For each segment, the end and the key of the object that has most of it.
    objects: BTreeMap<u64, (Lsn, String)>,
    /// The other objects, such as tails that are not deleted yet, with their segment numbers. Ordered by their ends.
    spares: Vec<(u64, (Lsn, String))>,
}

impl ArchivedWal {
    pub async fn list(
        store: &ObjectStore,
        (tenant, timeline): (TenantId, TimelineId),
        segment_size_bytes: u64,
    ) -> Result<Self, StoreError> {
        // In this order, because a tail is deleted after its segment has been uploaded.
        let mut listed = store.list_all(&Item::Tail.of_timeline(tenant, timeline)).await?;
        listed.extend(store.list_all(&Item::Segment.of_timeline(tenant, timeline)).await?);
        let mut found = Vec::from_iter(listed.into_iter().filter_map(|object| {
            extent(&object.key, segment_size_bytes).map(|(number, end)| (number, (end, object.key)))
        }));
        found.sort_unstable();
        let mut objects = BTreeMap::new();
        let spares = found.into_iter().filter_map(|(number, object)| Some((number, objects.insert(number, object)?)));
        Ok(Self { segment_size_bytes, spares: spares.collect(), objects })
    }

    /// Replaces the object that contains `lsn` with the longest other one that does. Returns false if there is none.
    pub fn use_spare(&mut self, lsn: Lsn) -> bool {
        let wanted = lsn.segment_number(self.segment_size_bytes);
        let index = self.spares.iter().rposition(|(number, (end, _))| *number == wanted && *end > lsn);
        self.objects.extend(index.map(|index| self.spares.remove(index)));
        index.is_some()
    }

    /// The end of the last object, regardless of gaps; 0 if there is none. It can lie within a record.
    pub fn end(&self) -> Lsn {
        self.objects.last_key_value().map_or(Lsn::INVALID, |(_, (end, _))| *end)
    }

    /// The first position from `lsn` on that the archive lacks.
    pub fn end_from(&self, mut lsn: Lsn) -> Lsn {
        while let Some((end, _)) = self.object_at(lsn) {
            lsn = *end;
        }
        lsn
    }

    /// Whether the segment that contains `lsn` may be missing only because its upload has not ended (H145).
    pub fn may_be_pending(&self, lsn: Lsn) -> bool {
        let size = self.segment_size_bytes;
        lsn.segment_number(size) >= wal::first_unconfirmed(self.objects.values().map(|(_, key)| key), size)
    }

    /// The results of [`Self::read`] for consecutive objects from `from` on, which are downloaded in parallel.
    pub async fn read_several(&self, store: &ObjectStore, from: Lsn) -> Vec<anyhow::Result<Bytes>> {
        let (mut reads, mut position) = (Vec::new(), Some(from));
        while let Some(start) = position.filter(|start| *start < self.end() && reads.len() < PARALLEL_READS) {
            reads.push(self.read(store, start));
            position = self.object_at(start).map(|(end, _)| *end);
        }
        futures::future::join_all(reads).await
    }

    /// The key of the object that contains the byte at `lsn`.
    pub fn key_at(&self, lsn: Lsn) -> Option<&str> {
        self.object_at(lsn).map(|(_, key)| key.as_str())
    }

    fn object_at(&self, lsn: Lsn) -> Option<&(Lsn, String)> {
        self.objects.get(&lsn.segment_number(self.segment_size_bytes)).filter(|(end, _)| *end > lsn)
    }

    /// The WAL from `from` to the end of the object that contains it.
    pub async fn read(&self, store: &ObjectStore, from: Lsn) -> anyhow::Result<Bytes> {
        let (end, key) = self.object_at(from).with_context(|| format!("the archived WAL has a gap at {from}"))?;
        let start = from.segment_start(self.segment_size_bytes);
        let length = end.bytes_since(start);
        let stored = store.get_decrypted(key, packed::max_bytes(length).max(length)).await?;
        let wal = match split_key_number(key).0.ends_with(PACKED_SUFFIX) {
            true => ogel_service::task::spawn_blocking(move || packed::unpack(&stored, length))
                .await?
                .with_context(|| format!("{key} is corrupt"))?,
            false => stored,
        };
        ensure!(wal.len() as u64 == length, "{key} has {} bytes, expected {length}", wal.len());
        Ok(wal.slice(from.bytes_since(start) as usize..))
    }
}

/// Whether [`ArchivedWal::read`] failed without showing that the WAL is missing or corrupt. An object that is gone
/// after it was listed has been replaced by a longer one, which another listing finds.
pub fn is_outage(error: &anyhow::Error) -> bool {
    error.downcast_ref::<StoreError>().is_some_and(|error| error.is_not_found() || !error.is_object_lost())
}

/// The segment number of the WAL object with this key, and the end of its WAL.
fn extent(key: &str, segment_size_bytes: u64) -> Option<(u64, Lsn)> {
    let number = wal::segment_of(key, segment_size_bytes)?;
    if Item::of(key)? == Item::Segment {
        return Some((number, Lsn((number + 1).checked_mul(segment_size_bytes)?)));
    }
    let end = split_key_number(key).0.trim_end_matches(PACKED_SUFFIX).rsplit('-').next().and_then(wal::hex_number);
    end.map(|end| (number, Lsn(end))).filter(|(_, end)| end.segment_number(segment_size_bytes) == number)
}
