//! A process-wide limit on the file descriptors that layers keep open.

use std::{
    fs::File,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// Beyond this number, a layer opens its file for each read.
static MAX_KEPT: AtomicUsize = AtomicUsize::new(3072);
/// Each descriptor takes kernel memory. This is ten times the live layers of a terabyte.
const LARGEST_MAX_KEPT: u64 = 200_000;

static KEPT: AtomicUsize = AtomicUsize::new(0);

/// Takes the process's limit on open files. Layers get half of it; connections and new files need the rest.
pub fn set_descriptor_limit(open_files: u64) {
    MAX_KEPT.store((open_files / 2).min(LARGEST_MAX_KEPT) as usize, Ordering::Relaxed);
}

fn max_kept() -> usize {
    MAX_KEPT.load(Ordering::Relaxed)
}

/// An open file that counts against the limit.
pub(super) struct Descriptor(pub Arc<File>);

impl Descriptor {
    /// Returns `None` if the limit has been reached.
    pub fn keep(file: &Arc<File>) -> Option<Self> {
        let counted =
            KEPT.try_update(Ordering::Relaxed, Ordering::Relaxed, |kept| (kept < max_kept()).then_some(kept + 1));
        counted.is_ok().then(|| Self(file.clone()))
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        KEPT.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether idle files should be closed to make room for those in use.
pub fn descriptors_are_scarce() -> bool {
    KEPT.load(Ordering::Relaxed) > max_kept() / 4 * 3
}
