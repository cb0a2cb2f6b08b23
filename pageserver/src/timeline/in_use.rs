//! Who uses a timeline is counted, so that it is closed only when nobody does.

use std::{
    ops::Deref,
    sync::{Arc, atomic::Ordering},
};

use super::Timeline;

/// A timeline that stays open as long as this is held: by a reader, a request, a merge, or a branch that reads
/// through it. A plain `Arc`, as the table of timelines and the ingest have, keeps nothing open.
pub struct InUse(Arc<Timeline>);

impl Timeline {
    pub fn in_use(self: &Arc<Self>) -> InUse {
        self.users.fetch_add(1, Ordering::SeqCst);
        InUse(self.clone())
    }

    /// How many hold an [`InUse`] of it.
    pub fn users(&self) -> usize {
        self.users.load(Ordering::SeqCst)
    }
}

impl InUse {
    /// Whether the holder of this is the timeline's only user.
    pub fn is_alone(&self) -> bool {
        self.0.users.load(Ordering::SeqCst) == 1
    }
}

impl Clone for InUse {
    fn clone(&self) -> Self {
        self.0.in_use()
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.users.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Deref for InUse {
    type Target = Arc<Timeline>;

    fn deref(&self) -> &Arc<Timeline> {
        &self.0
    }
}
