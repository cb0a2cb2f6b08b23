//! Reads and verifies local WAL. Corruption must not reach the archive, because the other safekeepers remove their
//! copies of what is archived.

use std::{io, sync::Arc};

use bytes::Bytes;
use ogel_ids::Lsn;
use quorum::TimelineIdentity;
use wal_decoder::{Version, stream::StreamDecoder};

use super::ArchiveError;
use crate::{disk::segments::SegmentFolder, timeline_key::TimelineKey};

/// How far the previous segment is searched for the start of a record that continues. No segment is smaller.
const LOOK_BACK_BYTES: u64 = 1 << 20;

/// A timeline's WAL on this disk. All methods block.
#[derive(Debug, Clone)]
pub struct LocalWal {
    /// The timeline.
    pub key: TimelineKey,
    /// Its parameters.
    pub identity: TimelineIdentity,
    /// Its segments.
    pub folder: Arc<SegmentFolder>,
}

impl LocalWal {
    /// WAL of one segment.
    pub(super) fn read(&self, start: Lsn, length: u64) -> io::Result<Bytes> {
        let mut wal = vec![0; length as usize];
        self.folder.read(start, &mut wal)?;
        Ok(wal.into())
    }

    /// Verifies the records that end in `wal`, which is the beginning of the segment at `start`. `previous` has
    /// verified the segment before it, and the result continues with the next one.
    pub(super) fn verify(
        &self,
        start: Lsn,
        wal: Bytes,
        previous: Option<StreamDecoder>,
    ) -> Result<StreamDecoder, ArchiveError> {
        let continued = previous.filter(|decoder| decoder.fed_until() == start).or_else(|| self.look_back(start));
        let mut decoder = continued.map_or_else(|| self.decoder_at(start), Ok)?;
        decoder.feed(wal);
        decoder.skip_to_boundary()?;
        Ok(decoder)
    }

    /// `None` if the previous segment was removed, or ends in the padding after a switch.
    fn look_back(&self, end: Lsn) -> Option<StreamDecoder> {
        let start = Lsn(end.0.checked_sub(LOOK_BACK_BYTES)?);
        let mut decoder = self.decoder_at(start).ok()?;
        decoder.feed(self.read(start, LOOK_BACK_BYTES).ok()?);
        decoder.skip_to_boundary().ok()?;
        Some(decoder)
    }

    fn decoder_at(&self, page: Lsn) -> Result<StreamDecoder, ArchiveError> {
        let TimelineIdentity { pg_version_num, wal_segment_size_bytes, system_identifier, .. } = self.identity;
        let version = Version::from_num(pg_version_num).map_err(io::Error::other)?;
        Ok(StreamDecoder::find_first(version, page, wal_segment_size_bytes, Some(system_identifier))?)
    }
}
