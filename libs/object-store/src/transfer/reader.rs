//! A blocking view of an object that arrives in parts.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
};

use bytes::{Buf, Bytes};

/// The bytes of an object, in order.
pub trait Parts {
    /// The length of the whole object.
    fn size_bytes(&self) -> u64;
    /// The next bytes; none at the end.
    fn next_part(&mut self) -> io::Result<Bytes>;
    /// Reads a range out of order. It is a separate request, so the parts can turn out to have other bytes there.
    fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes>;
}

/// Reads [`Parts`] in pieces of any length.
pub struct Reader<'a> {
    parts: &'a mut dyn Parts,
    rest: Bytes,
    position: u64,
}

impl<'a> Reader<'a> {
    /// No part may have been taken yet.
    pub fn new(parts: &'a mut dyn Parts) -> Self {
        Self { parts, rest: Bytes::new(), position: 0 }
    }

    /// See [`Parts::size_bytes`].
    pub fn size_bytes(&self) -> u64 {
        self.parts.size_bytes()
    }

    /// See [`Parts::peek`].
    pub fn peek(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        self.parts.peek(range)
    }

    /// The offset of the next byte.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Up to `limit` bytes, without copying them; none at the end.
    pub fn read_some(&mut self, limit: u64) -> io::Result<Bytes> {
        let length = limit.min(self.fill_buf()?.len() as u64);
        self.position += length;
        Ok(self.rest.split_to(length as usize))
    }

    /// Exactly this range, which must not begin before [`Reader::position`]. It is copied only if it spans parts.
    pub fn read_range(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        if range.start < self.position || range.start > range.end || range.end > self.size_bytes() {
            return Err(io::Error::other(format!("the object has no unread bytes at {range:?}")));
        }
        while self.position < range.start {
            if self.read_some(range.start - self.position)?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = range.end - range.start;
        if self.fill_buf()?.len() as u64 >= length {
            return self.read_some(length);
        }
        let mut bytes = vec![0; length as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

impl BufRead for Reader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.rest.is_empty() {
            // Frees the previous part before the wait.
            self.rest = Bytes::new();
            self.rest = self.parts.next_part()?;
        }
        Ok(&self.rest)
    }

    fn consume(&mut self, length: usize) {
        self.rest.advance(length);
        self.position += length as u64;
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.read_some(into.len() as u64)?;
        into[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}
