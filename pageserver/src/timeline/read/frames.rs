//! Memory of the page cache. A frame holds a page behind its length, as an answer has it, so the system takes both in
//! one piece. The allocator would round that size up by a quarter. Frames lie in huge pages where the system has them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use memmap2::{Advice, MmapMut, MmapRaw, UncheckedAdvice};
use parking_lot::{Mutex, MutexGuard};
use wal_decoder::key::PAGE_SIZE;

pub const LENGTH_BYTES: usize = size_of::<u16>();
/// Pages begin with a line of the processor's cache.
const PAGE_OFFSET: usize = 64;
const FRAME_BYTES: usize = PAGE_OFFSET + PAGE_SIZE;
const SLAB_BYTES: usize = 8 << 20;
const FRAMES_PER_SLAB: usize = SLAB_BYTES / FRAME_BYTES;

/// Grows to the most frames that are in use at a time, and shrinks with [`Frames::trim`].
#[derive(Clone, Default)]
pub struct Frames(Arc<Mutex<Slabs>>);

#[derive(Default)]
struct Slabs {
    by_address: BTreeMap<usize, Slab>,
    with_room: BTreeSet<usize>,
}

struct Slab {
    memory: Arc<MmapRaw>,
    /// Numbers of the frames that nobody has.
    free: Vec<usize>,
    is_huge: bool,
    /// No frame has become free since.
    is_trimmed: bool,
}

/// Its content does not change, and nobody else has its place.
pub struct Frame {
    frames: Frames,
    memory: Arc<MmapRaw>,
    number: usize,
    page_bytes: u16,
}

impl Frames {
    /// `None` when the system gives no memory.
    pub fn copy(&self, page: &[u8]) -> Option<Frame> {
        assert!(page.len() <= PAGE_SIZE, "a frame holds one page");
        let (memory, number) = self.0.lock().take()?;
        let frame = Frame { frames: self.clone(), memory, number, page_bytes: page.len() as u16 };
        // SAFETY: the range lies in the frame, which was free, and which nobody has seen yet.
        let content = unsafe { std::slice::from_raw_parts_mut(frame.start(), LENGTH_BYTES + page.len()) };
        content[..LENGTH_BYTES].copy_from_slice(&frame.page_bytes.to_be_bytes());
        content[LENGTH_BYTES..].copy_from_slice(page);
        Some(frame)
    }

    /// Gives free frames back to the system, where an eighth of a slab or more is free.
    pub fn trim(&self) {
        let addresses = self.0.lock().with_room.clone();
        for address in addresses {
            let mut slabs = self.0.lock();
            slabs.trim(address);
            MutexGuard::unlock_fair(slabs); // readers do not wait for all slabs
        }
    }
}

impl Slabs {
    fn take(&mut self) -> Option<(Arc<MmapRaw>, usize)> {
        let address = self.with_room.first().copied().or_else(|| self.add())?;
        let slab = self.by_address.get_mut(&address)?;
        let number = slab.free.pop()?;
        if slab.free.is_empty() {
            slab.use_huge_pages();
            self.with_room.remove(&address);
        }
        Some((slab.memory.clone(), number))
    }

    fn add(&mut self) -> Option<usize> {
        let memory = Arc::new(MmapRaw::from(MmapMut::map_anon(SLAB_BYTES).ok()?));
        let address = memory.as_ptr().addr();
        let mut slab = Slab { memory, free: (0..FRAMES_PER_SLAB).rev().collect(), is_huge: false, is_trimmed: true };
        slab.use_huge_pages();
        self.by_address.insert(address, slab);
        self.with_room.insert(address);
        Some(address)
    }

    fn trim(&mut self, address: usize) {
        let Some(slab) = self.by_address.get_mut(&address) else { return };
        if slab.free.len() == FRAMES_PER_SLAB {
            self.by_address.remove(&address);
            self.with_room.remove(&address);
        } else if !slab.is_trimmed && slab.free.len() >= FRAMES_PER_SLAB / 8 {
            slab.release_free();
        }
    }
}

impl Slab {
    fn use_huge_pages(&mut self) {
        if !std::mem::replace(&mut self.is_huge, true) {
            let _small_pages_do_as_well = self.memory.advise(Advice::HugePage);
        }
    }

    fn release_free(&mut self) {
        // Else the system fills the holes again, to make a huge page.
        let _it_may_have_none = self.memory.advise(Advice::NoHugePage);
        (self.is_huge, self.is_trimmed) = (false, true);
        let unit = rustix::param::page_size();
        self.free.sort_unstable();
        for run in self.free.chunk_by(|a, b| a + 1 == *b) {
            let start = (run[0] * FRAME_BYTES).next_multiple_of(unit);
            let end = (run[0] + run.len()) * FRAME_BYTES / unit * unit;
            if start < end {
                // SAFETY: these are whole pages of the system within free frames, which nobody can take meanwhile.
                let _else_it_stays =
                    unsafe { self.memory.unchecked_advise_range(UncheckedAdvice::DontNeed, start, end - start) };
            }
        }
    }
}

impl Frame {
    fn start(&self) -> *mut u8 {
        self.memory.as_mut_ptr().wrapping_add(self.number * FRAME_BYTES + PAGE_OFFSET - LENGTH_BYTES)
    }

    /// The length, big-endian, and the page.
    pub fn content(&self) -> &[u8] {
        // SAFETY: the range lies in this frame, which keeps its slab mapped.
        unsafe { std::slice::from_raw_parts(self.start(), LENGTH_BYTES + usize::from(self.page_bytes)) }
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let (mut slabs, address) = (self.frames.0.lock(), self.memory.as_ptr().addr());
        let slab = slabs.by_address.get_mut(&address).expect("a slab stays until all its frames are free");
        slab.free.push(self.number);
        slab.is_trimmed = false;
        slabs.with_room.insert(address);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// As the system says: it has eight bytes for each page of a process, whose highest bit is "present".
    fn resident_bytes(frames: &Frames) -> usize {
        let (map, unit) = (std::fs::File::open("/proc/self/pagemap").unwrap(), rustix::param::page_size());
        let present = |address: &usize| {
            let mut entries = vec![[0; 8]; SLAB_BYTES / unit];
            map.read_exact_at(entries.as_flattened_mut(), (address / unit * 8) as u64).unwrap();
            entries.into_iter().filter(|entry| u64::from_ne_bytes(*entry) >> 63 == 1).count()
        };
        frames.0.lock().by_address.keys().map(present).sum::<usize>() * unit
    }

    #[test]
    fn a_few_pages_that_stay_do_not_keep_the_memory_of_all() {
        let frames = Frames::default();
        let all: Vec<_> = (0..4 * FRAMES_PER_SLAB).map(|_| frames.copy(&[1; PAGE_SIZE]).unwrap()).collect();
        assert!(resident_bytes(&frames) > 3 * SLAB_BYTES);
        let few: Vec<_> = all.into_iter().step_by(200).collect();
        frames.trim();
        assert!(resident_bytes(&frames) < SLAB_BYTES / 2);
        drop(few);
        frames.trim();
        assert_eq!(resident_bytes(&frames), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn pages_stay_as_they_are_while_neighbours_come_and_go(rounds in vec((0..2 * FRAMES_PER_SLAB, any::<u64>()), 1..6)) {
            let (frames, mut held, mut most) = (Frames::default(), Vec::new(), 0);
            let mut bytes = (1..=u8::MAX).cycle();
            for (added, stays) in rounds {
                held.extend(bytes.by_ref().take(added).map(|byte| (byte, frames.copy(&[byte; PAGE_SIZE]).unwrap())));
                most = held.len().max(most);
                prop_assert!(frames.0.lock().by_address.len() <= most.div_ceil(FRAMES_PER_SLAB));
                held.retain(|(byte, _)| stays >> (byte % 64) & 1 == 1);
                frames.trim();
                for (byte, frame) in &held {
                    prop_assert!(frame.content() == [&[0x20, 0][..], &[*byte; PAGE_SIZE]].concat());
                }
            }
        }
    }
}
