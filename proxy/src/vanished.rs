//! Ends the wait for a server whose machine has vanished, as soon as its database runs on another one.
//!
//! The kernel gives such a connection up after half a minute. Only a proxy of two control planes looks sooner: it is
//! part of a cluster that is meant to lose machines, and a lone control plane is asked nothing more for it.

use std::{io, time::Duration};

use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{pool::Pool, shared::Proxy};

/// Most clients have a server for less than this, and cost nothing here.
const QUIET_START: Duration = Duration::from_secs(1);
/// A machine that is there accepts or refuses a connection within this time, also when the first packet is lost.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(800);
/// Clients that are between two transactions let go of their servers within this time, and keep their sessions.
const LET_GO_TIME: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_secs(5);
/// Most logins at a compute take less time than this, and cause no request to the control plane.
const QUICK_LOGIN: Duration = Duration::from_millis(250);

/// Returns when the catalog has another address for the compute, so that a login at this one is unlikely to finish.
pub async fn until_moved(proxy: &Proxy, endpoint: &str, address: &str) {
    sleep(QUICK_LOGIN).await;
    let mut followed = proxy.states.follow(endpoint);
    let moved = followed.wait_for(|state| {
        state.as_ref().and_then(|state| state.place.as_ref()).is_some_and(|place| place.address != address)
    });
    let _the_proxy_keeps_the_sender = moved.await.is_ok();
}

/// Returns when the server at this address is of no use any more.
pub async fn until_replaced(proxy: &Proxy, pool: &Pool, endpoint: &str, address: &str) -> io::Error {
    if !proxy.directory.has_standby() {
        return std::future::pending().await;
    }
    sleep(QUIET_START).await;
    // The future stays small for the clients that never come here.
    Box::pin(watch(proxy, pool, endpoint, address)).await;
    io::Error::new(io::ErrorKind::TimedOut, "the compute's host was lost, and the compute now runs on another host")
}

async fn watch(proxy: &Proxy, pool: &Pool, endpoint: &str, address: &str) {
    let mut followed = proxy.states.follow(endpoint);
    loop {
        let place = followed.borrow_and_update().as_ref().and_then(|state| state.place.clone());
        match place.filter(|place| place.address != address) {
            // The catalog may be the one that is behind, so the server's silence decides.
            Some(place)
                if timeout(CONNECT_TIMEOUT, ogel_pgwire::first_of_staggered(|| TcpStream::connect(address)))
                    .await
                    .is_ok_and(is_answer) =>
            {
                tracing::debug!(
                    endpoint,
                    address,
                    place.address,
                    "the compute's address has changed since this server connection was opened"
                );
                sleep(PAUSE).await;
            }
            Some(place) => {
                pool.note_address(&place.address);
                return sleep(LET_GO_TIME).await;
            }
            None => _ = followed.changed().await,
        }
    }
}

fn is_answer(connected: io::Result<TcpStream>) -> bool {
    connected.map_or_else(|error| error.kind() == io::ErrorKind::ConnectionRefused, |_| true)
}
