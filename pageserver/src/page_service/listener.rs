//! Accepts connections over TCP and, from computes on the same host, over a cheaper Unix socket.
//!
//! The socket is in Linux's abstract namespace, so it reaches as far as the loopback interface does. Any process could
//! bind a predictable name there, so the name is random and clients ask for it over TCP.

use std::{io, sync::Arc};

use ogel_pgwire::{Accepted, Column, Connection, Limits, WireError};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

pub const SHOW_LOCAL_SOCKET: &str = "SHOW ogel.local_socket";

pub struct Listener {
    tcp: TcpListener,
    /// With its name, as libpq's `host` parameter takes it.
    unix: Option<(UnixListener, Arc<str>)>,
}

pub enum Client {
    /// With the name of the Unix socket, if the client is on this host.
    Tcp(TcpStream, Option<Arc<str>>),
    Unix(UnixStream),
}

impl Listener {
    pub fn new(tcp: TcpListener) -> Self {
        let bind = || {
            let (name, port) = (format!("ogel-{:016x}", getrandom::u64().ok()?), tcp.local_addr().ok()?.port());
            // libpq appends the port, so a client that was given the port of a relay does not bypass it.
            Some((UnixListener::bind(format!("\0{name}/.s.PGSQL.{port}")).ok()?, format!("@{name}").into()))
        };
        Self { unix: bind(), tcp }
    }

    /// Also returns the peer's address, for the log.
    pub async fn accept(&self) -> io::Result<(Client, String)> {
        tokio::select! {
            accepted = self.tcp.accept() => accepted.map(|(stream, peer)| {
                let unix = self.unix.as_ref().filter(|_| peer.ip().to_canonical().is_loopback());
                (Client::Tcp(stream, unix.map(|(_, name)| name.clone())), peer.to_string())
            }),
            Some(accepted) = async { Some(self.unix.as_ref()?.0.accept().await) } => {
                Ok((Client::Unix(accepted?.0), "[local]".to_owned()))
            }
        }
    }
}

impl Client {
    /// Reads the startup packet. Also returns the answer to [`SHOW_LOCAL_SOCKET`].
    pub async fn start(self) -> Result<(Accepted, Option<Arc<str>>), WireError> {
        match self {
            Self::Tcp(stream, name) => Ok((Connection::accept(stream, Limits::default()).await?, name)),
            Self::Unix(stream) => {
                let (read, write) = super::unix_stream::split(stream)?;
                Ok((Connection::accept_halves(read, write, Limits::default()).await?, None))
            }
        }
    }
}

pub async fn show_local_socket(connection: &mut Connection, name: Option<&str>) -> Result<(), WireError> {
    let writer = connection.writer();
    writer.row_description(&[Column::text("ogel.local_socket")]);
    writer.data_row(&[name.map(str::as_bytes)]);
    writer.command_complete("SHOW");
    writer.ready_for_query();
    writer.flush().await
}
