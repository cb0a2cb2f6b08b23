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
    encryption::split_key_number,
    item::Item,
    transfer::{Parts, SINGLE_PUT_BYTES, Source, Upload},
};
use wal_decoder::packed;

use crate::formats::{self, Sums};

pub const REPLACEMENTS: &str = "replacements";

/// What an inventory, a manifest or a listing says about an object.
#[derive(Clone, Copy)]
pub struct Expected<'a> {
    pub key: &'a str,
    pub size_bytes: u64,
    /// See [`needs_recorded_checksum`].
    pub crc32c: Option<u32>,
}

/// What a read does in addition to the verification.
#[derive(Clone, Copy)]
pub struct Extras<'a> {
    /// Computes [`Sums::digest`].
    pub digest: bool,
    /// Keeps even a large object in memory.
    pub in_memory: bool,
    /// Uploads a large object to this store and name meanwhile. Only [`Expected::write`] completes that upload (H147).
    pub stage: Option<(&'a ObjectStore, &'a str)>,
}

impl Extras<'_> {
    pub const NONE: Self = Self { digest: false, in_memory: false, stage: None };
    pub const DIGEST: Self = Self { digest: true, ..Self::NONE };
}

/// An object of the expected size that has been read to its end.
pub struct Body {
    pub source: Source,
    pub sums: Sums,
    corruption: Option<String>,
    staged: Option<Box<Upload>>,
}

pub enum Content {
    Intact(Body),
    /// The object has the expected size, but fails verification.
    Corrupt(Body),
    WrongSize(u64),
    Missing,
}

/// What a write does if the name is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IfTaken {
    /// It succeeds only if the object is the same.
    Keep,
    Overwrite,
}

impl Content {
    /// The predicate of a sentence about the object; `None` if the object is intact.
    pub fn defect(&self) -> Option<String> {
        match self {
            Self::Intact(_) => None,
            Self::Corrupt(body) => body.corruption.as_ref().map(|reason| format!("is corrupt ({reason})")),
            Self::WrongSize(found) => Some(format!("has the wrong size ({found} bytes)")),
            Self::Missing => Some("is missing".to_owned()),
        }
    }

    pub fn digest(&self) -> Option<String> {
        match self {
            Self::Intact(body) | Self::Corrupt(body) => body.sums.digest.clone(),
            Self::WrongSize(_) | Self::Missing => None,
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
    /// Reads the object or its first intact replacement. If none is intact, returns the original, and the key under
    /// which intact content can be stored.
    pub async fn read(&self, store: &ObjectStore, extras: Extras<'_>) -> Result<(Content, String), StoreError> {
        self.read_named(store, self.key, extras).await
    }

    /// The same for an object that is stored under this name, which may be that of a variant.
    pub async fn read_named(
        &self,
        store: &ObjectStore,
        name: &str,
        extras: Extras<'_>,
    ) -> Result<(Content, String), StoreError> {
        let original = self.read_at(store, name, extras).await?;
        if matches!(original, Content::Intact(_)) {
            return Ok((original, name.to_owned()));
        }
        let mut number = 1;
        loop {
            let place = format!("{REPLACEMENTS}/{name}.{number}");
            match (self.read_at(store, &place, extras).await?, &original) {
                (intact @ Content::Intact(_), _) => return Ok((intact, place)),
                (Content::Missing, Content::Missing) => return Ok((original, name.to_owned())),
                (Content::Missing, _) => return Ok((original, place)),
                _ => number += 1,
            }
        }
    }

    /// Reads the object that has the name `place`.
    pub async fn read_at(&self, store: &ObjectStore, place: &str, extras: Extras<'_>) -> Result<Content, StoreError> {
        let load_bytes = if extras.in_memory { u64::MAX } else { SINGLE_PUT_BYTES };
        let read = async { self.check(store.open_source(place, self.size_bytes, load_bytes).await?, extras).await };
        match Box::pin(read).await {
            Err(StoreError::NotFound { .. }) => Ok(Content::Missing),
            read => read,
        }
    }

    /// Verifies these bytes as the object's content.
    pub async fn check(&self, source: Source, extras: Extras<'_>) -> Result<Content, StoreError> {
        if source.size_bytes() != self.size_bytes {
            return Ok(Content::WrongSize(source.size_bytes()));
        }
        let mut staged = match extras.stage.filter(|_| source.in_memory().is_none()) {
            Some((store, place)) => Some(Box::new(store.begin_upload(place, self.size_bytes).await?)),
            None => None,
        };
        let (key, wants_digest) = (self.key.to_owned(), extras.digest);
        let wants_crc32c = self.crc32c.is_some() || needs_recorded_checksum(self.key);
        let inspect = move |parts: &mut dyn Parts| formats::inspect(&key, parts, wants_crc32c, wants_digest);
        let (mut corruption, sums) = source.scan(staged.as_deref_mut(), inspect).await?;
        if self.crc32c.is_some() && self.crc32c != sums.crc32c {
            corruption = Some("checksum mismatch".to_owned());
        }
        let body = Body { source, sums, corruption, staged };
        Ok(if body.corruption.is_some() { Content::Corrupt(body) } else { Content::Intact(body) })
    }

    /// Stores the bytes that were verified. If they are neither in memory nor staged there, they are read again, and
    /// stored only if their verification has the same result.
    pub async fn write(
        &self,
        body: &mut Body,
        (store, place): (&ObjectStore, &str),
        if_taken: IfTaken,
    ) -> Result<(), StoreError> {
        let upload = match (body.staged.take().filter(|upload| upload.key() == place), body.source.in_memory()) {
            (Some(upload), _) => upload,
            (None, Some(bytes)) if if_taken == IfTaken::Overwrite => {
                return store.overwrite(place, bytes.clone()).await;
            }
            (None, Some(bytes)) => return create(store, place, bytes).await,
            (None, None) => {
                let extras = Extras { digest: body.sums.digest.is_some(), stage: Some((store, place)), ..Extras::NONE };
                match Box::pin(self.check(body.source.clone(), extras)).await? {
                    Content::Intact(Body { staged: Some(upload), sums, corruption, .. })
                    | Content::Corrupt(Body { staged: Some(upload), sums, corruption, .. })
                        if sums == body.sums && corruption == body.corruption =>
                    {
                        upload
                    }
                    _ => {
                        let (key, cause) = (self.key.to_owned(), "two reads returned different bytes".to_owned());
                        return Err(StoreError::Unavailable { operation: "copy", key, cause, retryable: true });
                    }
                }
            }
        };
        if if_taken == IfTaken::Overwrite { upload.overwrite().await } else { upload.complete().await }
    }
}

async fn create(store: &ObjectStore, place: &str, bytes: &Bytes) -> Result<(), StoreError> {
    match store.upload_bytes(place, bytes.clone()).await {
        // A lock may answer so when the object is there already, made by an attempt whose reply was lost.
        Err(StoreError::Refused { .. })
            if store.get(place, bytes.len() as u64).await.is_ok_and(|found| found == bytes) =>
        {
            Ok(())
        }
        written => written,
    }
}

/// The WAL in a compressed object.
pub fn decompress_wal(object: &[u8]) -> Result<Bytes, packed::PackedError> {
    packed::unpack(object, packed::wal_bytes(object)?)
}
