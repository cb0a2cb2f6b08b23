//! Room for what the proxy keeps of a session, so that another server can have it: texts of statements, settings, and channels. A client that has more keeps its
//! server instead.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// Of one client, in bytes.
pub const MOST_OF_ONE: usize = 1 << 20;
/// Of all clients of a compute: no project takes the proxy's memory from others.
pub const MOST_OF_ALL: usize = 64 << 20;

/// The proxy stops reading from a client whose unanswered messages use more memory than this.
pub const MAX_BACKLOG: usize = 2 * MOST_OF_ONE;

/// What all clients of a compute have taken, in bytes.
pub type Taken = Arc<AtomicUsize>;

/// What one of them has taken. It is free again when this is dropped.
#[derive(Debug, Default)]
pub struct Room {
    all: Taken,
    own: usize,
}

impl Room {
    /// Beside those of the same compute.
    pub fn beside(all: Taken) -> Self {
        Self { all, own: 0 }
    }

    /// Takes so much more, if it is there.
    pub fn take(&mut self, bytes: usize) -> bool {
        let fits = self.own + bytes <= MOST_OF_ONE && self.all.load(Ordering::Relaxed) + bytes <= MOST_OF_ALL;
        if fits {
            self.own += bytes;
            self.all.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    /// Needs so much no longer.
    pub fn free(&mut self, bytes: usize) {
        self.own -= bytes;
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.free(self.own);
    }
}
