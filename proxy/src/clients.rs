//! Who is logged in, for those who look (`SHOW CLIENTS`).

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::key::Key;

/// A client, as it is shown.
pub struct Seen {
    pub endpoint: String,
    pub key: Arc<Key>,
    pub peer: SocketAddr,
    pub began: Instant,
    /// Set while it has a server.
    pub is_active: AtomicBool,
    /// Set when it has left its last server as a listener.
    pub listens: AtomicBool,
}

/// The clients that are logged in, by number.
#[derive(Default)]
pub struct Clients(Mutex<(u64, BTreeMap<u64, Arc<Seen>>)>);

/// Keeps a client among the [`Clients`] until it is dropped.
pub struct Entry<'a> {
    number: u64,
    all: &'a Clients,
    pub seen: Arc<Seen>,
}

impl Clients {
    pub fn enter(&self, endpoint: &str, key: &Arc<Key>, peer: SocketAddr) -> Entry<'_> {
        let (began, is_active, listens) = (Instant::now(), AtomicBool::new(false), AtomicBool::new(false));
        let seen = Arc::new(Seen { endpoint: endpoint.to_owned(), key: key.clone(), peer, began, is_active, listens });
        let (last, all) = &mut *self.0.lock();
        *last += 1;
        all.insert(*last, seen.clone());
        Entry { number: *last, all: self, seen }
    }

    pub fn all(&self) -> Vec<Arc<Seen>> {
        self.0.lock().1.values().cloned().collect()
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.all.0.lock().1.remove(&self.number);
    }
}
