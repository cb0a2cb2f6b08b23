//! Memory for the values of a large open layer, in huge pages where the system has them.
//!
//! Ingest writes each byte once, and flush and redo read values that lie far apart. With small pages each of those
//! costs a fault or a walk of the page tables.

use std::sync::Arc;

use bytes::Bytes;
use memmap2::{Advice, MmapMut, MmapRaw};

const SLAB_BYTES: usize = 8 << 20;
/// Longer content would leave much of a slab unused.
const MAX_PIECE_BYTES: usize = SLAB_BYTES / 8;

/// Fills slabs from their start. A slab goes back to the system with the last piece of it.
#[derive(Default)]
pub struct Arena {
    slab: Option<Arc<MmapRaw>>,
    /// Nothing below is written again, and nothing above has been handed out.
    used_bytes: usize,
}

struct Piece {
    slab: Arc<MmapRaw>,
    start: usize,
    len: usize,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range lies in the slab, which this piece keeps mapped, and below the arena's `used_bytes`.
        unsafe { std::slice::from_raw_parts(self.slab.as_ptr().add(self.start), self.len) }
    }
}

impl Arena {
    /// A copy of `content`. `None` when it is too long, or the system gives no slab.
    pub fn copy(&mut self, content: &[u8]) -> Option<Bytes> {
        let len = content.len();
        if len > MAX_PIECE_BYTES {
            return None;
        }
        if self.slab.is_none() || self.used_bytes + len > SLAB_BYTES {
            let slab = MmapMut::map_anon(SLAB_BYTES).ok()?;
            let _small_pages_do_as_well = slab.advise(Advice::HugePage);
            *self = Self { slab: Some(Arc::new(slab.into())), used_bytes: 0 };
        }
        let (slab, start) = (self.slab.clone()?, self.used_bytes);
        // SAFETY: the range lies in the slab, and above `used_bytes`, where no piece reads.
        unsafe { slab.as_mut_ptr().add(start).copy_from_nonoverlapping(content.as_ptr(), len) };
        self.used_bytes += len;
        Some(Bytes::from_owner(Piece { slab, start, len }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_keep_their_content_across_slabs_and_outlive_the_arena() {
        let exactly_a_slab = [MAX_PIECE_BYTES; SLAB_BYTES / MAX_PIECE_BYTES];
        let lengths = [&exactly_a_slab[..], &[0, 1], &exactly_a_slab, &[8193]].concat();
        let contents: Vec<Vec<u8>> = lengths.into_iter().zip(1..).map(|(len, byte)| vec![byte; len]).collect();
        let mut arena = Arena::default();
        let pieces: Vec<Bytes> = contents.iter().map(|content| arena.copy(content).expect("it fits")).collect();
        assert!(arena.copy(&vec![0; MAX_PIECE_BYTES + 1]).is_none());
        drop(arena);
        assert!(pieces == contents);
    }
}
