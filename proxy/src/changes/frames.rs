//! Cuts bytes into messages. A row of a gigabyte is passed on piece by piece, and never held.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Longer messages come in pieces, the first of which has so much of the body.
pub const LONGEST_WHOLE: usize = 64 << 10;
/// The tag, and the length, which counts itself.
const HEADER_BYTES: usize = 5;

/// A message, or the beginning of a long one.
#[derive(Debug)]
pub struct Head {
    pub tag: u8,
    pub body: Bytes,
    /// Of the body, what follows as [`Piece::Rest`].
    pub left: usize,
}

impl Head {
    /// Appends it as it came.
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.tag);
        out.put_u32(u32::try_from(4 + self.body.len() + self.left).expect("it was read as 32 bits"));
        out.put_slice(&self.body);
    }
}

#[derive(Debug)]
pub enum Piece {
    Head(Head),
    Rest(Bytes),
}

/// A length below its own four bytes.
#[derive(Debug)]
pub struct BadLength;

/// One direction of a connection.
#[derive(Default)]
pub struct Frames {
    buffer: BytesMut,
    left: usize,
}

impl Frames {
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Bytes that were pushed and not taken.
    pub fn waiting_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Whether a long message has begun and not ended.
    pub fn is_within(&self) -> bool {
        self.left > 0
    }

    /// The tag of the message that comes next, unless one has begun.
    pub fn next_tag(&self) -> Option<u8> {
        self.buffer.first().copied().filter(|_| !self.is_within())
    }

    /// The next piece, if enough has come for it.
    pub fn take(&mut self) -> Result<Option<Piece>, BadLength> {
        if self.is_within() {
            let count = self.left.min(self.buffer.len());
            self.left -= count;
            return Ok((count > 0).then(|| Piece::Rest(self.buffer.split_to(count).freeze())));
        }
        let Some(&[tag, ref length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let body_bytes = (u32::from_be_bytes(*length) as usize).checked_sub(4).ok_or(BadLength)?;
        let first_bytes = body_bytes.min(LONGEST_WHOLE);
        if self.buffer.len() < HEADER_BYTES + first_bytes {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        self.left = body_bytes - first_bytes;
        Ok(Some(Piece::Head(Head { tag, body: self.buffer.split_to(first_bytes).freeze(), left: self.left })))
    }
}
