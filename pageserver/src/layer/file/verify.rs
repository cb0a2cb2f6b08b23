//! Verifies a downloaded layer file in bounded memory, without its manifest or its encryption key.

use std::{fs::File, os::unix::fs::FileExt, path::Path, sync::Arc};

use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::encryption::envelope::{self, EnvelopeError};

use super::{BlockCache, LayerError, LayerFile, LayerHeader, format::HEADER_SIZE, has_checksum};
use crate::keyspace::KeyRange;

/// A sequential read bypasses the cache.
const CACHE_BYTES: u64 = 1 << 20;

/// Checks the checksum of an encrypted file, or every block of an unencrypted one. Blocks.
pub fn verify_download(path: &Path, tenant: TenantId, timeline: TimelineId) -> Result<(), LayerError> {
    let failed = |source| LayerError::Io { path: path.to_owned(), source };
    let damaged = |what: String| LayerError::Damaged { path: path.to_owned(), what };
    let (file, mut head) = (File::open(path).map_err(failed)?, [0; HEADER_SIZE]);
    file.read_exact_at(&mut head, 0).map_err(failed)?;
    if envelope::is_encrypted(&head) {
        let mut trailer = [0; 4];
        let offset = file.metadata().map_err(failed)?.len() - trailer.len() as u64;
        file.read_exact_at(&mut trailer, offset).map_err(failed)?;
        // The file ends with the checksum of the preceding bytes.
        let is_intact = has_checksum(path, crc32c::crc32c_append(u32::from_be_bytes(trailer), &trailer))?;
        return if is_intact { Ok(()) } else { Err(damaged(EnvelopeError::Checksum.to_string())) };
    }
    let header = LayerHeader::decode(&head).map_err(|_| damaged("the header is corrupt or too new".into()))?;
    let expected = LayerHeader { tenant, timeline, ..header };
    let layer = Arc::new(LayerFile::open(path, &expected, Arc::new(BlockCache::new(CACHE_BYTES)))?);
    layer.versions(KeyRange::ALL)?.try_for_each(|version| version.map(drop))
}
