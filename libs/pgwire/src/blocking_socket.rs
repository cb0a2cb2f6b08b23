//! The socket of a session that has left the runtime. Its users send and receive the encrypted bytes themselves, so
//! no thread waits while it holds the TLS state.

use std::{
    io::{self, BufRead, Write},
    net::TcpStream,
    ops::Deref,
};

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use tokio_rustls::rustls::ServerConnection;

/// A blocking socket, with its TLS state if it is encrypted.
#[derive(Debug)]
pub struct BlockingSocket {
    tcp: TcpStream,
    tls: Option<Box<Mutex<ServerConnection>>>,
}

impl Deref for BlockingSocket {
    type Target = TcpStream;

    fn deref(&self) -> &TcpStream {
        &self.tcp
    }
}

impl BlockingSocket {
    pub(crate) fn new(tcp: TcpStream, mut tls: Option<ServerConnection>) -> Self {
        tls.iter_mut().for_each(|tls| tls.set_buffer_limit(None));
        Self { tcp, tls: tls.map(Mutex::new).map(Box::new) }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Replaces messages by the bytes to send, which must be sent before those of the next call.
    pub fn encrypt(&self, bytes: &mut BytesMut) -> io::Result<()> {
        let Some(mut tls) = self.tls.as_ref().map(|tls| tls.lock()) else { return Ok(()) };
        tls.writer().write_all(bytes)?;
        bytes.clear();
        while tls.wants_write() {
            tls.write_tls(&mut bytes.writer())?;
        }
        Ok(())
    }

    /// Passes on all plaintext that is complete with the `received` bytes.
    pub(crate) fn decrypt(&self, mut received: &[u8], mut append: impl FnMut(&[u8])) -> io::Result<()> {
        let Some(mut tls) = self.tls.as_ref().map(|tls| tls.lock()) else {
            append(received);
            return Ok(());
        };
        loop {
            tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = tls.reader();
            while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
                let length = plaintext.len();
                append(plaintext);
                reader.consume(length);
            }
            if received.is_empty() || tls.read_tls(&mut received)? == 0 {
                return Ok(());
            }
        }
    }
}
