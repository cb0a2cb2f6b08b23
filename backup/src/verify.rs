//! Reads an object and verifies its checksums.
//!
//! A backup repository may be locked against overwriting, so a corrupt object is replaced under another name:
//!
//! ```text
//! replacements/KEY.N    the content of KEY; N counts from 1, and the first intact object is used
//! ```
//!
//! Inventories name only KEY, so one replacement repairs every backup that contains the object.

use bytes::Bytes;
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{envelope, split_key_number, verify_key_object},
    item::Item,
};
use pageserver::{
    layer::file::examine,
    manifest::{Edit, codec::Base},
    remote::{claim::Claim, layout, wal_floor::Floor},
};
use tokio::sync::{Semaphore, SemaphorePermit};
use wal_decoder::{control_file::ControlFile, packed};

pub const REPLACEMENTS: &str = "replacements";
/// Larger objects are read in ranges of this size, so that a failed request repeats little.
const RANGE_BYTES: u64 = 16 << 20;
/// Larger objects are verified on another thread.
const INLINE_BYTES: usize = 64 << 10;
/// The zstd frames of a catalog object follow the id of its writer.
const CATALOG_WRITER_BYTES: usize = 16;
/// An object is verified in memory. One that exceeds this budget is processed alone.
const MEMORY_MIB: u32 = 128;
static MEMORY: Semaphore = Semaphore::const_new(MEMORY_MIB as usize);

/// What an inventory, a manifest or a listing says about an object.
#[derive(Clone, Copy)]
pub struct Expected<'a> {
    pub key: &'a str,
    pub size_bytes: u64,
    /// See [`needs_recorded_checksum`].
    pub crc32c: Option<u32>,
}

pub enum Content {
    Intact(Bytes),
    /// The object has the expected size, but fails verification for this reason.
    Corrupt(Bytes, String),
    WrongSize(u64),
    Missing,
}

impl Content {
    /// The predicate of a sentence about the object; `None` if the object is intact.
    pub fn defect(&self) -> Option<String> {
        match self {
            Self::Intact(_) => None,
            Self::Corrupt(_, reason) => Some(format!("is corrupt ({reason})")),
            Self::WrongSize(found) => Some(format!("has the wrong size ({found} bytes)")),
            Self::Missing => Some("is missing".to_owned()),
        }
    }
}

/// The key of the object that this one replaces; `None` if it is not a replacement.
pub fn replaced_key(key: &str) -> Option<&str> {
    Some(key.strip_prefix(REPLACEMENTS)?.strip_prefix('/')?.rsplit_once('.')?.0)
}

/// Whether the object's format lacks checksums for some of its bytes, so that the inventory must record one.
pub fn needs_recorded_checksum(key: &str) -> bool {
    !matches!(Item::of(key), Some(Item::Layer | Item::Manifest)) && !split_key_number(key).0.ends_with(".zst")
}

impl Expected<'_> {
    /// Waits until the object fits into the memory budget.
    pub async fn reserve_memory(&self) -> SemaphorePermit<'static> {
        let mib = (self.size_bytes >> 20).min(MEMORY_MIB.into()) as u32;
        MEMORY.acquire_many(mib).await.expect("the semaphore is never closed")
    }

    /// Reads the object or its first intact replacement. If none is intact, returns the original, and the key under
    /// which intact content can be stored.
    pub async fn read(&self, store: &ObjectStore) -> Result<(Content, String), StoreError> {
        self.read_named(store, self.key).await
    }

    /// The same for an object that is stored under this name, which may be that of a variant.
    pub async fn read_named(&self, store: &ObjectStore, name: &str) -> Result<(Content, String), StoreError> {
        let original = self.read_at(store, name).await?;
        if matches!(original, Content::Intact(_)) {
            return Ok((original, name.to_owned()));
        }
        let mut number = 1;
        loop {
            let place = format!("{REPLACEMENTS}/{name}.{number}");
            match (self.read_at(store, &place).await?, &original) {
                (intact @ Content::Intact(_), _) => return Ok((intact, place)),
                (Content::Missing, Content::Missing) => return Ok((original, name.to_owned())),
                (Content::Missing, _) => return Ok((original, place)),
                _ => number += 1,
            }
        }
    }

    /// Reads the object that has the name `place`.
    pub async fn read_at(&self, store: &ObjectStore, place: &str) -> Result<Content, StoreError> {
        match self.download(store, place).await {
            Ok(Ok(bytes)) => Ok(self.check(bytes).await),
            Ok(Err(size_bytes)) => Ok(Content::WrongSize(size_bytes)),
            Err(StoreError::NotFound { .. }) => Ok(Content::Missing),
            Err(error) => Err(error),
        }
    }

    /// Verifies these bytes as the object's content.
    pub async fn check(&self, bytes: Bytes) -> Content {
        if bytes.len() as u64 != self.size_bytes {
            return Content::WrongSize(bytes.len() as u64);
        }
        let (key, recorded, content) = (self.key.to_owned(), self.crc32c, bytes.clone());
        let check = move || match recorded {
            Some(recorded) if recorded != crc32c::crc32c(&content) => Err("checksum mismatch".to_owned()),
            _ => verify(&key, &content),
        };
        let checked = match bytes.len() {
            ..=INLINE_BYTES => check(),
            _ => ogel_service::task::spawn_blocking(check).await.unwrap_or_else(|panic| Err(panic.to_string())),
        };
        match checked {
            Ok(()) => Content::Intact(bytes),
            Err(reason) => Content::Corrupt(bytes, reason),
        }
    }

    /// The inner error is the object's size, if that is not the expected one.
    async fn download(&self, store: &ObjectStore, place: &str) -> Result<Result<Bytes, u64>, StoreError> {
        if self.size_bytes <= RANGE_BYTES {
            match store.get(place, self.size_bytes).await {
                Ok(bytes) if bytes.len() as u64 == self.size_bytes => return Ok(Ok(bytes)),
                // The object may be shorter or longer than expected.
                Ok(_) | Err(StoreError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let size_bytes = store.head(place).await?.size_bytes;
        if size_bytes != self.size_bytes {
            return Ok(Err(size_bytes));
        }
        let mut bytes = Vec::with_capacity(size_bytes as usize);
        for start in (0..size_bytes).step_by(RANGE_BYTES as usize) {
            bytes.extend_from_slice(&store.get_range(place, start..size_bytes.min(start + RANGE_BYTES)).await?);
        }
        Ok(Ok(bytes.into()))
    }
}

/// The WAL in a compressed object.
pub fn decompress_wal(object: &[u8]) -> Result<Bytes, packed::PackedError> {
    packed::unpack(object, packed::wal_bytes(object)?)
}

/// Checks everything that the format of the object allows to check.
fn verify(key: &str, bytes: &[u8]) -> Result<(), String> {
    fn outcome<T>(decoded: Result<T, impl ToString>) -> Result<(), String> {
        decoded.map(drop).map_err(|error| error.to_string())
    }
    match Item::of(key) {
        _ if envelope::is_encrypted(bytes) || split_key_number(key).1 > 0 => outcome(envelope::verify(bytes)),
        Some(Item::Key) => verify_key_object(key, bytes),
        Some(Item::Layer) => examine(bytes, |_| {})?.problems.into_iter().next().map_or(Ok(()), Err),
        Some(Item::Manifest) => match key.rsplit('/').next().and_then(layout::LogPlace::parse) {
            Some(place) if place.is_base() => outcome(Base::decode(bytes)),
            _ => outcome(Edit::decode(bytes)),
        },
        Some(Item::Segment | Item::Tail) if key.ends_with(".zst") => outcome(decompress_wal(bytes)),
        Some(Item::ControlFile) => outcome(ControlFile::parse(bytes)),
        Some(Item::Claim) => outcome(Claim::decode(bytes)),
        Some(Item::WalFloor) => outcome(Floor::decode(bytes)),
        Some(Item::Catalog) if key.ends_with(".json") => outcome(serde_json::from_slice::<serde_json::Value>(bytes)),
        Some(Item::Catalog) => {
            outcome(zstd::stream::copy_decode(bytes.get(CATALOG_WRITER_BYTES..).unwrap_or_default(), std::io::sink()))
        }
        Some(Item::Extension) => outcome(zstd::stream::copy_decode(bytes, std::io::sink())),
        // The records in uncompressed WAL are verified when they are decoded.
        Some(Item::Segment | Item::Tail | Item::WalPrefix | Item::Identity | Item::Probe | Item::DamageReport)
        | None => Ok(()),
    }
}
