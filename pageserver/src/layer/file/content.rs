//! The content of a layer file, which is its stored bytes unless it is encrypted.
//!
//! All offsets in a layer refer to the content. The local file and the object are the same stored bytes.

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use ogel_object_store::{
    StoreError,
    encryption::envelope::{self, Cipher, EnvelopeError},
};

use super::{
    LayerError,
    source::{Origin, Source},
};
use crate::layer::Io;

pub(super) struct Content {
    pub source: Arc<Source>,
    pub size_bytes: u64,
    /// `None` for an unencrypted file. Set by [`Content::read_ends`], which precedes all other reads.
    cipher: Option<OnceLock<Box<Cipher>>>,
}

type Read = Result<(Bytes, Origin), LayerError>;

impl Content {
    pub fn new(source: Source, is_encrypted: bool) -> Self {
        // An impossible length makes the file too short for a layer.
        let size_bytes =
            if is_encrypted { envelope::content_bytes(source.size_bytes).unwrap_or(0) } else { source.size_bytes };
        Self { source: Arc::new(source), size_bytes, cipher: is_encrypted.then(OnceLock::new) }
    }

    fn damaged(&self, what: impl ToString) -> LayerError {
        LayerError::Damaged { path: self.source.path.clone(), what: what.to_string() }
    }

    /// A range outside the content becomes one outside the file, which the source refuses.
    fn stored_range(&self, range: &Range<u64>) -> Range<u64> {
        match self.cipher {
            None => range.clone(),
            Some(_) => envelope::stored_range(range, self.size_bytes).unwrap_or(u64::MAX - 1..u64::MAX),
        }
    }

    fn open(&self, cipher: &Cipher, stored: Bytes, range: &Range<u64>) -> Result<Bytes, LayerError> {
        let mut bytes = Vec::from(stored);
        let within = cipher.open(&mut bytes, range, self.size_bytes).map_err(|error| self.damaged(error))?;
        Ok(Bytes::from(bytes).slice(within))
    }

    fn decrypt(&self, read: Read, range: &Range<u64>) -> Read {
        let Some(cipher) = &self.cipher else { return read };
        let (stored, origin) = read?;
        let cipher = cipher.get().ok_or_else(|| self.damaged(EnvelopeError::NoHeader))?;
        Ok((self.open(cipher, stored, range)?, origin))
    }

    /// See [`Source::read_all`].
    pub fn read_all<'a>(
        requests: impl Iterator<Item = (&'a Content, &'a Range<u64>)> + Clone,
        io: Io,
    ) -> impl Iterator<Item = Read> {
        let stored: Vec<_> =
            requests.clone().map(|(content, range)| (&content.source, content.stored_range(range))).collect();
        let reads = Source::read_all(&stored, io).into_iter().zip(requests);
        reads.map(|(read, (content, range))| content.decrypt(read, range))
    }

    /// See [`Source::read_once`]. Blocks.
    pub fn read_once(&self, range: &Range<u64>) -> Read {
        self.decrypt(self.source.read_once(self.stored_range(range), Io::MayBlock), range)
    }

    /// See [`Source::read_ends`]. It may have to wait for the file's key.
    pub fn read_ends(&self, head_bytes: u64, start: u64) -> Result<(Bytes, Bytes, Origin), LayerError> {
        let Some(known) = &self.cipher else {
            self.source.allow_unencrypted()?;
            return self.source.read_ends(head_bytes, start..self.size_bytes);
        };
        let (head_range, tail_range) = (0..head_bytes, start..self.size_bytes);
        let first_frame = self.stored_range(&head_range);
        let (head, tail, origin) = self.source.read_ends(first_frame.end, self.stored_range(&tail_range))?;
        let cipher = self.source.cipher(&head).map_err(|error| match error {
            // A corrupt local file is deleted. One whose key is missing must stay.
            LayerError::Remote(StoreError::Undecryptable { cause, .. })
                if origin == Origin::Local && self.source.differs_from_object(&head) =>
            {
                self.damaged(cause)
            }
            other => other,
        })?;
        let head = self.open(&cipher, head.slice(first_frame.start as usize..), &head_range)?;
        // Only now is the header known to be authentic.
        let tail = self.open(known.get_or_init(|| Box::new(cipher)), tail, &tail_range)?;
        Ok((head, tail, origin))
    }
}
