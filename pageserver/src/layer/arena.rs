//! Memory for the values of a large open layer, in huge pages where the system has them.
//!
//! Ingest writes each byte once, and flush and redo read values that lie far apart. With small pages each of those
//! costs a fault or a walk of the page tables.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use memmap2::{Advice, MmapMut, MmapRaw};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const SLAB_BYTES: usize = 8 << 20;
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Longer content would leave much of a slab unused.
const MAX_PIECE_BYTES: usize = SLAB_BYTES / 8;
/// Those of a layer of the default size.
const MAX_SPARE_SLABS: usize = 8;

/// Bounds the spare slabs of all who share it. They count towards no other limit.
#[derive(Debug, Clone)]
pub struct SpareRoom(Arc<Semaphore>);

impl Default for SpareRoom {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_SPARE_SLABS)))
    }
}

#[derive(Debug, Default)]
struct Spares {
    slabs: Mutex<Vec<(Arc<MmapRaw>, OwnedSemaphorePermit)>>,
    room: SpareRoom,
}

/// Slabs of written layers, for the next ones of the same burst: the system clears a new slab, which takes several
/// times as long as filling it. When this is dropped, they go back to the system, and those in use will.
#[derive(Debug, Default)]
pub struct SpareSlabs(Arc<Spares>);

impl SpareSlabs {
    pub fn within(room: &SpareRoom) -> Self {
        Self(Arc::new(Spares { slabs: Mutex::default(), room: room.clone() }))
    }

    pub fn is_empty(&self) -> bool {
        self.0.slabs.lock().is_empty()
    }

    /// Adds a slab if none is spare. Another thread has the system clear it, for which ingest would wait otherwise.
    pub fn prepare(&self) {
        if self.is_empty()
            && let Ok(room) = self.0.room.0.clone().try_acquire_owned()
            && let Some(memory) = map()
        {
            self.0.slabs.lock().push((memory.clone(), room));
            let _else_it_is_cleared_when_filled = std::thread::Builder::new().spawn(move || populate(&memory));
        }
    }

    fn take_or_map(&self) -> Option<Slab> {
        let spare = self.0.slabs.lock().pop().map(|(memory, _room)| memory);
        Some(Slab { memory: spare.or_else(map)?, spares: Arc::downgrade(&self.0) })
    }
}

fn map() -> Option<Arc<MmapRaw>> {
    let memory = MmapMut::map_anon(SLAB_BYTES).ok()?;
    let _small_pages_do_as_well = memory.advise(Advice::HugePage);
    Some(Arc::new(memory.into()))
}

/// Changes no byte, so the slab may be filled meanwhile. In steps, because no thread can map memory during one.
fn populate(memory: &MmapRaw) -> std::io::Result<()> {
    let mut steps = (0..SLAB_BYTES).step_by(HUGE_PAGE_BYTES);
    steps.try_for_each(|start| memory.advise_range(Advice::PopulateWrite, start, HUGE_PAGE_BYTES))
}

struct Slab {
    memory: Arc<MmapRaw>,
    spares: Weak<Spares>,
}

impl Slab {
    fn start(&self) -> *mut u8 {
        self.memory.as_mut_ptr()
    }
}

impl Drop for Slab {
    fn drop(&mut self) {
        if let Some(spares) = self.spares.upgrade()
            && let Ok(room) = spares.room.0.clone().try_acquire_owned()
        {
            spares.slabs.lock().push((self.memory.clone(), room));
        }
    }
}

/// Fills slabs from their start. A slab is free again with the last piece of it.
#[derive(Default)]
pub struct Arena {
    slab: Option<Arc<Slab>>,
    /// Nothing below is written again, and nothing above has been handed out.
    used_bytes: usize,
}

struct Piece {
    slab: Arc<Slab>,
    start: usize,
    len: usize,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range lies in the slab, which this piece keeps mapped, and below the arena's `used_bytes`.
        unsafe { std::slice::from_raw_parts(self.slab.start().add(self.start), self.len) }
    }
}

impl Arena {
    pub fn has_slab(&self) -> bool {
        self.slab.is_some()
    }

    /// A copy of `content`. `None` when it is too long, or the system gives no slab.
    pub fn copy(&mut self, content: &[u8], spares: &SpareSlabs) -> Option<Bytes> {
        let len = content.len();
        if len > MAX_PIECE_BYTES {
            return None;
        }
        if self.slab.is_none() || self.used_bytes + len > SLAB_BYTES {
            *self = Self { slab: Some(Arc::new(spares.take_or_map()?)), used_bytes: 0 };
        }
        let (slab, start) = (self.slab.clone()?, self.used_bytes);
        // SAFETY: the range lies in the slab, and above `used_bytes`, where no piece reads.
        unsafe { slab.start().add(start).copy_from_nonoverlapping(content.as_ptr(), len) };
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
        let (mut arena, spares) = (Arena::default(), SpareSlabs::default());
        let pieces: Vec<Bytes> =
            contents.iter().map(|content| arena.copy(content, &spares).expect("it fits")).collect();
        assert!(arena.copy(&vec![0; MAX_PIECE_BYTES + 1], &spares).is_none());
        drop(arena);
        assert!(pieces == contents);
    }

    #[test]
    fn a_slab_is_filled_again_only_when_nobody_reads_it() {
        let spares = SpareSlabs::default();
        let of_new_layer = |content: &str| Arena::default().copy(content.as_bytes(), &spares).expect("it fits");
        let (first, second) = (of_new_layer("first"), of_new_layer("second"));
        let (still_read, free) = (first.slice(1..), second.as_ptr());
        drop((second, first));
        assert!(!spares.is_empty());
        let (third, fourth) = (of_new_layer("third"), of_new_layer("fourth"));
        assert_eq!(third.as_ptr(), free);
        assert_eq!([still_read, third, fourth], ["irst", "third", "fourth"]);
    }

    #[test]
    fn one_slab_is_prepared_where_there_is_room_and_keeps_what_is_written_meanwhile() {
        let room = SpareRoom::default();
        let timelines = [(); MAX_SPARE_SLABS + 1].map(|()| SpareSlabs::within(&room));
        timelines.iter().flat_map(|spares| [spares; 2]).for_each(SpareSlabs::prepare);
        assert_eq!(timelines.iter().position(SpareSlabs::is_empty), Some(MAX_SPARE_SLABS));
        let mut arena = Arena::default();
        let piece = arena.copy(b"early", &timelines[0]).expect("it fits");
        let _unknown_to_old_systems = populate(&arena.slab.expect("it has one").memory);
        assert!(piece == "early" && timelines[0].is_empty());
    }

    #[test]
    fn all_timelines_share_one_bound_of_spare_slabs() {
        let room = SpareRoom::default();
        let burst = || {
            let spares = SpareSlabs::within(&room);
            drop([b"a"; MAX_SPARE_SLABS - 1].map(|content| Arena::default().copy(content, &spares)));
            spares
        };
        for _after_the_last_ones_are_over in 0..2 {
            let kept = [burst(), burst(), burst()].map(|spares| spares.0.slabs.lock().len());
            assert_eq!(kept, [MAX_SPARE_SLABS - 1, 1, 0]);
        }
    }
}
