//! The bytes that `examine.rs` checks: a whole file, or a file that is read once while it is downloaded.

use std::io;

use bytes::Bytes;
use ogel_object_store::transfer::Reader;

use super::format::{BlockRef, FOOTER_SIZE, HEADER_SIZE};

/// Provides the blocks between the header and the footer.
pub(super) trait Blocks {
    /// `None` if the block is outside that range, or cannot be read.
    fn stored(&mut self, place: BlockRef) -> Option<Bytes>;
}

impl Blocks for &[u8] {
    fn stored(&mut self, place: BlockRef) -> Option<Bytes> {
        let inside = place.offset >= HEADER_SIZE as u64 && place.end() <= (self.len() - FOOTER_SIZE) as u64;
        inside.then(|| Bytes::copy_from_slice(&self[place.offset as usize..place.end() as usize]))
    }
}

/// Keeps only the index in memory. The blocks before it must be requested in file order.
pub(super) struct Streamed<'a, 'b> {
    reader: &'a mut Reader<'b>,
    index_offset: u64,
    index: Bytes,
    footer: Bytes,
    failure: Option<io::Error>,
}

impl<'a, 'b> Streamed<'a, 'b> {
    /// `footer` was read out of order.
    pub fn new(reader: &'a mut Reader<'b>, footer: Bytes, index_offset: u64) -> io::Result<Self> {
        let end = reader.size_bytes() - FOOTER_SIZE as u64;
        let index_offset = index_offset.clamp(HEADER_SIZE as u64, end);
        let index = reader.peek(index_offset..end)?;
        Ok(Self { reader, index_offset, index, footer, failure: None })
    }

    /// Reads the rest. A copy gets these bytes, so they must equal the index and the footer that were checked.
    pub fn finish(self) -> io::Result<()> {
        self.failure.map_or(Ok(()), Err)?;
        let rest = self.reader.read_range(self.index_offset..self.reader.size_bytes())?;
        if rest.split_at(self.index.len()) != (&self.index[..], &self.footer[..]) {
            return Err(io::Error::other("two reads of the layer's index returned different bytes"));
        }
        Ok(())
    }
}

impl Blocks for Streamed<'_, '_> {
    fn stored(&mut self, place: BlockRef) -> Option<Bytes> {
        if let Some(start) = place.offset.checked_sub(self.index_offset) {
            let end = place.end() - self.index_offset;
            return (end <= self.index.len() as u64).then(|| self.index.slice(start as usize..end as usize));
        }
        if self.failure.is_some() || place.offset < self.reader.position() || place.end() > self.index_offset {
            return None;
        }
        self.reader.read_range(place.offset..place.end()).map_err(|error| self.failure = Some(error)).ok()
    }
}
