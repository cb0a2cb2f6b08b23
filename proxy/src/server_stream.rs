//! A connection to a compute, which behaves like a TCP socket also with TLS: writes need no flush, provided that the
//! same task reads the response.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, Waker},
};

use ogel_tls::{Peer, Stream};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A reference can read or write too, so both directions can wait at once.
pub struct ServerStream(Mutex<Stream>);

impl From<TcpStream> for ServerStream {
    fn from(tcp: TcpStream) -> Self {
        Self(Mutex::new(Stream::Plain(tcp)))
    }
}

impl ServerStream {
    /// Encrypts a new connection if the cluster uses TLS.
    pub async fn secure(tcp: TcpStream, address: &str) -> io::Result<Self> {
        ogel_pgwire::prepare_upstream(&tcp)?;
        Ok(Self(Mutex::new(ogel_tls::connect(tcp, address, Peer::Compute).await?)))
    }

    pub fn channel_binding(&self) -> io::Result<Option<Vec<u8>>> {
        ogel_tls::channel_binding(&self.0.lock())
    }

    pub fn must_acknowledge(&self, must: bool) -> io::Result<()> {
        ogel_pgwire::must_acknowledge(ogel_tls::socket(&self.0.lock()), must)
    }

    /// Sends a last message if the socket takes it at once.
    pub fn close_with(self, message: &[u8]) {
        match self.0.into_inner() {
            Stream::Plain(tcp) => drop(tcp.try_write(message)),
            Stream::Tls(mut tls) => {
                drop(Pin::new(&mut tls).poll_write(&mut Context::from_waker(Waker::noop()), message))
            }
        }
    }

    /// Whether the connection is open, and has nothing to read. Otherwise it is unusable afterwards.
    pub fn is_quiet(&self) -> bool {
        let read = ogel_tls::socket(&self.0.lock()).try_read(&mut [0]);
        matches!(read, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    fn with_writer<T>(&self, write: impl FnOnce(Pin<&mut (dyn AsyncWrite + Unpin)>) -> T) -> T {
        match &mut *self.0.lock() {
            Stream::Plain(tcp) => write(Pin::new(tcp)),
            Stream::Tls(tls) => write(Pin::new(tls)),
        }
    }

    fn read_into(&self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self.0.lock() {
            Stream::Plain(tcp) => Pin::new(tcp).poll_read(context, into),
            Stream::Tls(tls) => {
                if tls.get_ref().1.wants_write() {
                    let _the_read_fails_too = Pin::new(&mut *tls).poll_flush(context);
                }
                Pin::new(tls).poll_read(context, into).map(ogel_pgwire::allow_abrupt_end)
            }
        }
    }
}

macro_rules! implement_io {
    ($type:ty) => {
        impl AsyncRead for $type {
            fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
                self.read_into(cx, into)
            }
        }

        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                self.with_writer(|writer| writer.poll_write(cx, bytes))
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.with_writer(|writer| writer.poll_flush(cx))
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.with_writer(|writer| writer.poll_shutdown(cx))
            }
        }
    };
}

implement_io!(ServerStream);
implement_io!(&ServerStream);
