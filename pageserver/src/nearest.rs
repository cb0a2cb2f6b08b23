//! Connects to one of the safekeepers without waiting long for a machine that is lost.

use std::time::Duration;

use ogel_pgwire::{Client, ConnectOptions, Endpoint, WireError};
use tokio::time::sleep;

/// The next safekeeper is tried as well after this. A lost machine refuses nothing, and takes the whole time limit.
const HEAD_START: Duration = Duration::from_millis(300);

/// Connects to the safekeeper at `position`, or to the one behind it if that is faster by far. Returns the position of
/// the one that has answered. An error is always that of the first.
pub async fn connect(
    safekeepers: &[Endpoint],
    position: usize,
    options: impl Fn(&Endpoint) -> ConnectOptions,
) -> Result<(usize, Client), WireError> {
    let next = (position + 1) % safekeepers.len();
    let (of_first, of_next) = (options(&safekeepers[position]), options(&safekeepers[next]));
    let second = async {
        sleep(HEAD_START).await;
        Client::connect(&of_next).await
    };
    tokio::select! {
        biased;
        first = Client::connect(&of_first) => Ok((position, first?)),
        Ok(client) = second, if next != position => Ok((next, client)),
    }
}

#[cfg(test)]
mod tests {
    use ogel_pgwire::Address;
    use tokio::{io::AsyncWriteExt, net::TcpListener};

    use super::*;

    /// AuthenticationOk and ReadyForQuery.
    const WELCOME: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";

    #[tokio::test]
    async fn a_silent_safekeeper_is_passed_over() {
        // The system takes connections for the first one, and nobody answers them.
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let well = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let safekeepers =
            [&well, &silent].map(|one| Endpoint::from(Address::Tcp(one.local_addr().expect("bound").to_string())));
        let _welcomed = ogel_service::task::spawn(async move {
            let (mut stream, _) = well.accept().await.expect("somebody comes");
            stream.write_all(WELCOME).await.expect("written");
            stream
        });
        let connected = connect(&safekeepers, 1, |address| ConnectOptions::new(address.clone())).await;
        assert_eq!(connected.expect("the other one answers").0, 0);
    }
}
