//! Both ends of a handshake. Each port serves TLS and plaintext, and distinguishes them by the first bytes.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::{Mode, POSTGRESQL, cluster, cluster::service_name, is_used_for, verify::client_config, x509};

/// PostgreSQL's `SSLRequest`.
pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

const HANDSHAKE_RECORD: u8 = 0x16;
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
/// A batch of pages fits, and so takes one system call, as it does without TLS. Only unsent records use memory.
const SEND_BUFFER_BYTES: usize = 320 << 10;

/// A connection between services.
pub enum Stream {
    /// Not encrypted.
    Plain(TcpStream),
    /// Writes must be flushed.
    Tls(Box<TlsStream<TcpStream>>),
}

/// The kind of a server.
#[derive(Debug, Clone, Copy)]
pub enum Peer {
    /// It has a certificate from the cluster's CA.
    Service,
    /// The handshake does not authenticate it. The caller must log in with SCRAM and [`channel_binding`].
    Compute,
}

/// For socket options.
pub fn socket(stream: &Stream) -> &TcpStream {
    match stream {
        Stream::Plain(tcp) => tcp,
        Stream::Tls(tls) => tls.get_ref().0,
    }
}

/// `tls-server-end-point` of the server. Fails if the connection is encrypted but cannot be bound.
pub fn channel_binding(stream: &Stream) -> io::Result<Option<Vec<u8>>> {
    let Stream::Tls(tls) = stream else { return Ok(None) };
    let binding = tls.get_ref().1.peer_certificates().and_then(|chain| x509::binding(chain.first()?));
    binding.map(Some).ok_or_else(|| io::Error::other("the server's certificate does not support channel binding"))
}

/// Encrypts a new connection for PostgreSQL's protocol, if TLS is used for its address.
pub async fn connect(tcp: TcpStream, address: &str, peer: Peer) -> io::Result<Stream> {
    if !is_used_for(address) {
        return Ok(Stream::Plain(tcp));
    }
    let mut config = client_config(peer);
    config.alpn_protocols = vec![POSTGRESQL.to_vec()];
    match Box::pin(TlsConnector::from(std::sync::Arc::new(config)).connect(service_name(), tcp)).await {
        Ok(tls) => Ok(Stream::Tls(Box::new(tls.into()))),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("TLS handshake with {address} failed: {error}; hint: check OGEL_CLUSTER_TLS_DIR on both services"),
        )),
    }
}

/// Performs the handshake if the client asks for one. The caller must check [`is_forbidden`].
pub async fn accept(mut tcp: TcpStream) -> io::Result<Stream> {
    let Some(tls) = cluster()? else { return Ok(Stream::Plain(tcp)) };
    let negotiation = async {
        let mut first = [0; SSL_REQUEST.len()];
        tcp.peek(&mut first).await?;
        if first == SSL_REQUEST {
            tcp.read_exact(&mut first).await?;
            tcp.write_all(b"S").await?;
        } else if first[0] != HANDSHAKE_RECORD {
            return Ok(Stream::Plain(tcp));
        }
        tcp.set_nodelay(true)?;
        let mut accepted = TlsAcceptor::from(tls.credentials().server.clone()).accept(tcp).await?;
        accepted.get_mut().1.set_buffer_limit(Some(SEND_BUFFER_BYTES));
        Ok(Stream::Tls(Box::new(accepted.into())))
    };
    timeout(ACCEPT_TIMEOUT, Box::pin(negotiation)).await?
}

/// Whether an accepted connection lacks the encryption that this process requires.
pub fn is_forbidden(stream: &Stream) -> bool {
    let Stream::Plain(tcp) = stream else { return false };
    let local: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    cluster().map_or(true, |tls| tls.is_some_and(|tls| tls.mode == Mode::Require))
        && !tcp.local_addr().is_ok_and(|own| local.contains(&own.ip().to_canonical()))
}
