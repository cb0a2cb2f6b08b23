//! Whether this host reaches a pageserver. A control plane that is cut off itself must not move everything (H96).

use std::io;

use futures::future::join_all;
use ogel_api::host::REACH_WITHIN;
use ogel_tls::SSL_REQUEST;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Those of `addresses` that answer in time, in the same order.
pub async fn reached(addresses: Vec<String>) -> Vec<String> {
    let tries = addresses.into_iter().map(|address| async move {
        matches!(timeout(REACH_WITHIN, answers(&address)).await, Ok(Ok(true))).then_some(address)
    });
    join_all(tries).await.into_iter().flatten().collect()
}

/// A connection alone says nothing: the kernel accepts it for a frozen process too.
async fn answers(address: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&SSL_REQUEST).await?;
    Ok(matches!(stream.read_u8().await?, b'N' | b'S'))
}
