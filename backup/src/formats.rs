//! Checks the bytes of an object against its format, while they are downloaded. Blocks.

use std::{
    io::{self, BufRead},
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
};

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use ogel_object_store::{
    encryption::{envelope, split_key_number, verify_key_object},
    item::Item,
    transfer::{Parts, Reader},
};
use pageserver::{
    layer::file::examine_stream,
    manifest::{Edit, codec::Base},
    remote::{claim::Claim, layout, wal_floor::Floor},
};
use ring::digest;
use wal_decoder::{
    control_file::ControlFile,
    packed::{self, Index, PackedError},
};

/// The zstd frames of a catalog object follow the id of its writer.
const CATALOG_WRITER_BYTES: u64 = 16;

/// Sums over all bytes of an object, for the callers that need them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sums {
    pub crc32c: Option<u32>,
    /// Half of the SHA-256. A CRC cannot tell objects apart: it is the same for all objects of one size whose parts end
    /// with their own CRC.
    pub digest: Option<String>,
}

/// Returns why the object is corrupt, if it is, and the requested sums.
pub fn inspect(key: &str, parts: &mut dyn Parts, wants_crc32c: bool, wants_digest: bool) -> (Option<String>, Sums) {
    let sha256 = wants_digest.then(|| digest::Context::new(&digest::SHA256));
    let mut summing = Summing { parts, crc32c: wants_crc32c.then_some(0), sha256 };
    let checked = catch_unwind(AssertUnwindSafe(|| verify(key, &mut Reader::new(&mut summing))));
    let checked = checked.unwrap_or_else(|_| Err(anyhow!("its check has panicked")));
    // A check can end early. If the download fails, the caller discards this result.
    while (wants_crc32c || wants_digest) && summing.next_part().is_ok_and(|part| !part.is_empty()) {}
    let digest = summing.sha256.map(|sha256| hex::encode(&sha256.finish().as_ref()[..16]));
    (checked.err().map(|error| error.to_string()), Sums { crc32c: summing.crc32c, digest })
}

struct Summing<'a> {
    parts: &'a mut dyn Parts,
    crc32c: Option<u32>,
    sha256: Option<digest::Context>,
}

impl Parts for Summing<'_> {
    fn size_bytes(&self) -> u64 {
        self.parts.size_bytes()
    }

    fn next_part(&mut self) -> io::Result<Bytes> {
        let part = self.parts.next_part()?;
        self.crc32c = self.crc32c.map(|crc32c| crc32c::crc32c_append(crc32c, &part));
        self.sha256.iter_mut().for_each(|sha256| sha256.update(&part));
        Ok(part)
    }

    fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        self.parts.peek(range)
    }
}

/// Checks everything that the format of the object allows to check.
fn verify(key: &str, reader: &mut Reader<'_>) -> anyhow::Result<()> {
    fn outcome<T>(decoded: Result<T, impl ToString>) -> anyhow::Result<()> {
        decoded.map(drop).map_err(|error| anyhow!(error.to_string()))
    }
    if envelope::is_encrypted(reader.fill_buf()?) || split_key_number(key).1 > 0 {
        return verify_envelope(reader);
    }
    let size_bytes = reader.size_bytes();
    // For metadata, whose readers hold it in memory too.
    let mut whole = || reader.read_range(0..size_bytes);
    match Item::of(key) {
        Some(Item::Key) => outcome(verify_key_object(key, &whole()?)),
        Some(Item::Layer) => {
            let examined = examine_stream(reader, None, &mut |_| {});
            outcome(examined.and_then(|examined| examined.problems.into_iter().next().map_or(Ok(()), Err)))
        }
        Some(Item::Manifest) => match key.rsplit('/').next().and_then(layout::LogPlace::parse) {
            Some(place) if place.is_base() => outcome(Base::decode(&whole()?)),
            _ => outcome(Edit::decode(&whole()?)),
        },
        Some(Item::Segment | Item::Tail) if key.ends_with(".zst") => verify_wal(reader),
        Some(Item::ControlFile) => outcome(ControlFile::parse(&whole()?)),
        Some(Item::Claim) => outcome(Claim::decode(&whole()?)),
        Some(Item::WalFloor) => outcome(Floor::decode(&whole()?)),
        Some(Item::Catalog) if key.ends_with(".json") => {
            outcome(serde_json::from_slice::<serde_json::Value>(&whole()?))
        }
        Some(Item::Catalog) => {
            reader.read_range(0..CATALOG_WRITER_BYTES.min(size_bytes))?;
            outcome(zstd::stream::copy_decode(reader, io::sink()))
        }
        Some(Item::Extension) => outcome(zstd::stream::copy_decode(reader, io::sink())),
        // The records in uncompressed WAL are verified when they are decoded.
        Some(Item::Segment | Item::Tail | Item::WalPrefix | Item::Identity | Item::Probe | Item::DamageReport)
        | None => Ok(()),
    }
}

fn verify_envelope(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let size_bytes = reader.size_bytes();
    let mut verifier = envelope::Verifier::new(reader.fill_buf()?, size_bytes)?;
    while let part = reader.read_some(u64::MAX)?
        && !part.is_empty()
    {
        verifier.update(&part);
    }
    Ok(verifier.finish().map(drop)?)
}

/// Decompresses one piece at a time, because even a tiny object can contain a whole segment.
fn verify_wal(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let (found, wal_bytes) = (reader.size_bytes(), packed::wal_bytes(reader.fill_buf()?)?);
    ensure!(packed::index_bytes(wal_bytes) <= found, PackedError::Index("the index is truncated"));
    let index = Index::parse(&reader.read_range(0..packed::index_bytes(wal_bytes))?, wal_bytes)?;
    ensure!(found == index.object_bytes(), PackedError::Length { found, expected: index.object_bytes() });
    for start in (0..wal_bytes).step_by(packed::PIECE_BYTES as usize) {
        let piece = start..wal_bytes.min(start + packed::PIECE_BYTES);
        let stored = reader.read_range(index.stored_range(&piece))?;
        index.unpack(piece, &stored)?;
    }
    Ok(())
}
