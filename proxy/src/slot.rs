//! A server's place in its pool.

use std::sync::Arc;

/// Whoever counts slots.
pub trait Slots: Send + Sync {
    /// A slot is free again.
    fn vacate(self: Arc<Self>);

    /// The next slot that becomes free must not go to a waiting client.
    fn withhold_next(&self);
}

/// The right to have one connection to a compute. A client that waits gets it when this is dropped.
pub struct Slot(pub Arc<dyn Slots>);

impl Slot {
    /// Frees the slot of a connection that a full compute has refused. If a waiting client got it, that client would be
    /// refused too and pass it on, so the waiting clients would log in without a pause.
    pub fn withdraw(self) {
        self.0.withhold_next();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.clone().vacate();
    }
}
