//! Cancelling queries. A client gets a key of ours, which leads to the one that the server has given: so it works whichever connection it comes by.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use ogel_pgwire::put_untagged;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Notify, RwLock},
    time::timeout,
};

use crate::{login::random, server_stream::ServerStream};

const CANCEL: u32 = 80_877_102;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Keys that are in clients' hands.
#[derive(Default)]
pub struct Cancels(Mutex<HashMap<Vec<u8>, Way>>);

/// Where a key leads.
#[derive(Clone, Default)]
enum Way {
    /// The client does nothing.
    #[default]
    Nowhere,
    /// To a client that waits for a server.
    Client(Arc<Notify>),
    Server(Server),
}

#[derive(Clone)]
struct Server {
    address: String,
    key: Bytes,
    /// Held while it is told: a query of the server's next client must not be meant.
    under_way: Arc<RwLock<()>>,
}

/// A client's key. It is worthless when this is dropped.
pub struct Key<'a> {
    /// A process's number and a secret, as the client sends it back.
    pub bytes: Vec<u8>,
    all: &'a Cancels,
}

impl Key<'_> {
    /// The session goes on at another server.
    pub fn leads_to(&self, address: &str, key: Bytes) {
        let server = Server { address: address.to_owned(), key, under_way: Arc::default() };
        self.all.0.lock().insert(self.bytes.clone(), Way::Server(server));
    }

    /// Returns when somebody cancels what the client has just asked for. It has no server.
    pub async fn cancelled(&self) {
        let asked = Arc::new(Notify::new());
        let cancelled = asked.notified();
        self.all.0.lock().insert(self.bytes.clone(), Way::Client(asked.clone()));
        cancelled.await;
    }

    /// The session has no server for now. Waits until that was told of all that is cancelled.
    pub async fn leads_nowhere(&self) {
        let before = self.all.0.lock().insert(self.bytes.clone(), Way::default());
        if let Some(Way::Server(server)) = before {
            drop(server.under_way.write().await);
        }
    }
}

impl Drop for Key<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.bytes);
    }
}

impl Cancels {
    /// A new key, which leads nowhere yet. It names the server's `process`, by which clients find themselves among the sessions. A `long` one is for those
    /// that speak version 3.2; others take 4 secret bytes and no more.
    pub fn add(&self, process: [u8; 4], long: bool) -> Key<'_> {
        let mut all = self.0.lock();
        loop {
            let secret: [u8; 32] = random();
            let bytes = [&process, &secret[..if long { 32 } else { 4 }]].concat();
            if !all.contains_key(&bytes) {
                all.insert(bytes.clone(), Way::default());
                return Key { bytes, all: self };
            }
        }
    }

    /// Passes a request on. Whoever asks is told nothing, as PostgreSQL does.
    pub async fn carry_out(&self, key: &[u8]) {
        let find = || self.0.lock().get(key).cloned();
        let server = match find() {
            Some(Way::Server(server)) => server,
            Some(Way::Client(asked)) => return asked.notify_waiters(),
            Some(Way::Nowhere) | None => return,
        };
        let _under_way = server.under_way.read().await;
        // Unless the session has let go of it meanwhile.
        if matches!(find(), Some(Way::Server(now)) if Arc::ptr_eq(&now.under_way, &server.under_way)) {
            cancel(&server.address, &server.key).await;
        }
    }
}

/// Has a server cancel the query of the session with this key.
pub async fn cancel(address: &str, key: &[u8]) {
    let told = timeout(TIMEOUT, async {
        let mut stream = ServerStream::secure(TcpStream::connect(address).await?, address).await?;
        let mut packet = BytesMut::new();
        put_untagged(&mut packet, |body| {
            body.put_u32(CANCEL);
            body.put_slice(key);
        });
        stream.write_all_buf(&mut packet).await?;
        // It closes the connection when the query has been told.
        stream.read(&mut [0]).await
    });
    if let Ok(Err(error)) = told.await {
        tracing::debug!(%error, address, "a query could not be cancelled");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_length_that_clients_take_and_end_with_their_session() {
        let cancels = Cancels::default();
        let keys = [false, true].map(|long| cancels.add(*b"1234", long));
        assert_eq!(keys.each_ref().map(|key| key.bytes.len()), [8, 36]);
        assert_eq!(cancels.0.lock().len(), 2);
        drop(keys);
        assert!(cancels.0.lock().is_empty());
    }
}
