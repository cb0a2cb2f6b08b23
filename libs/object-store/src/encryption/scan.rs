//! Decrypts an object of any size while it is downloaded.

use std::{io, ops::Range};

use bytes::Bytes;

use super::{
    envelope::{self, Cipher, EnvelopeError, Verifier},
    names::split_key_number,
    objects::undecryptable,
};
use crate::{
    ObjectStore, StoreError,
    transfer::{Parts, Reader, SINGLE_PUT_BYTES, reserve_memory},
};

/// A multiple of the frame size that stays in the CPU's cache.
const PIECE_BYTES: u64 = 256 << 10;

impl ObjectStore {
    /// Runs `check` on the content of the object that has exactly this name and this stored size. For bytes that cannot
    /// be decrypted, the reader returns an error.
    pub async fn scan_decrypted<T: Send + 'static>(
        &self,
        name: &str,
        size_bytes: u64,
        check: impl FnOnce(&mut Reader<'_>) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let _memory = reserve_memory(size_bytes).await;
        let source = self.open_source(name, size_bytes, SINGLE_PUT_BYTES).await?;
        let header = source.read(0..source.size_bytes().min(envelope::HEADER_BYTES)).await?;
        if !envelope::is_encrypted(&header) && split_key_number(name).1 == 0 {
            self.allow_unencrypted(name)?;
            return source.scan(None, move |parts| check(&mut Reader::new(parts))).await;
        }
        let failed = |error: EnvelopeError| undecryptable(name, error);
        let verifier = Verifier::new(&header, source.size_bytes()).map_err(failed)?;
        let content_bytes = envelope::content_bytes(source.size_bytes()).map_err(failed)?;
        let cipher = self.cipher(name, &header).await?;
        let decrypt = move |parts: &mut dyn Parts| {
            let stored = Reader::new(parts);
            check(&mut Reader::new(&mut Decrypting { stored, cipher, verifier, content_bytes, position: 0 }))
        };
        source.scan(None, decrypt).await
    }
}

struct Decrypting<'a> {
    stored: Reader<'a>,
    cipher: Cipher,
    verifier: Verifier,
    content_bytes: u64,
    position: u64,
}

impl Decrypting<'_> {
    fn open(&self, frames: &[u8], range: &Range<u64>) -> io::Result<Bytes> {
        let mut frames = frames.to_vec();
        let within = self.cipher.open(&mut frames, range, self.content_bytes).map_err(io::Error::other)?;
        Ok(Bytes::from(frames).slice(within))
    }
}

impl Parts for Decrypting<'_> {
    fn size_bytes(&self) -> u64 {
        self.content_bytes
    }

    fn next_part(&mut self) -> io::Result<Bytes> {
        let (from, size_bytes) = (self.stored.position(), self.stored.size_bytes());
        if from == size_bytes {
            return Ok(Bytes::new());
        }
        let range = self.position..self.content_bytes.min(self.position + PIECE_BYTES);
        let place = envelope::stored_range(&range, self.content_bytes).map_err(io::Error::other)?;
        // The first piece includes the header, and the last one the checksum.
        let is_last = range.end == self.content_bytes;
        let stored = self.stored.read_range(from..if is_last { size_bytes } else { place.end })?;
        self.verifier.update(&stored);
        if is_last {
            self.verifier.finish().map_err(io::Error::other)?;
        }
        self.position = range.end;
        self.open(&stored[(place.start - from) as usize..(place.end - from) as usize], &range)
    }

    fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        let place = envelope::stored_range(&range, self.content_bytes).map_err(io::Error::other)?;
        let frames = self.stored.peek(place)?;
        self.open(&frames, &range)
    }
}
