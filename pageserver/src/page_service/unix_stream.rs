//! The halves of a Unix socket, which cause one wakeup per page request.
//!
//! Linux reports a Unix socket as writable whenever its peer reads. Tokio's own stream subscribes to that event, so
//! each answer would wake a network thread for nothing. Here each half is registered only for the event that it awaits.

use std::{
    io::{self, IoSlice, Read, Write},
    net::Shutdown,
    os::{fd::AsFd, unix::net::UnixStream},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use nix::poll::{PollFd, PollFlags, poll};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, unix::AsyncFd};

use super::own_thread;

/// How long a stream's own thread waits for a request before it leaves that to the network threads.
const OWN_WAIT_MS: u8 = 10;

type Registration = AsyncFd<Arc<UnixStream>>;

pub fn split(stream: tokio::net::UnixStream) -> io::Result<(ReadHalf, WriteHalf)> {
    let socket = Arc::new(stream.into_std()?);
    Ok((ReadHalf { registration: None, socket: socket.clone() }, WriteHalf { registration: None, socket }))
}

pub struct ReadHalf {
    /// `None` while the stream's own thread waits for requests.
    registration: Option<Registration>,
    socket: Arc<UnixStream>,
}

pub struct WriteHalf {
    /// Exists while the socket is full. It has a second descriptor, because each can be registered only once.
    registration: Option<Registration>,
    socket: Arc<UnixStream>,
}

fn register(socket: Arc<UnixStream>, interest: Interest) -> io::Result<Registration> {
    // SAFETY: the registration shares the ownership of the socket, so its descriptor stays open and unchanged.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

/// Returns the number of bytes, or `None` if none have arrived.
fn receive(mut socket: &UnixStream, buffer: &mut ReadBuf<'_>) -> io::Result<Option<usize>> {
    match socket.read(buffer.initialize_unfilled()) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        read => read.inspect(|count| buffer.advance(*count)).map(Some),
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { registration, socket } = self.get_mut();
        if own_thread::may_block() {
            *registration = None;
            let is_readable = poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], OWN_WAIT_MS) == Ok(1);
            if is_readable && receive(socket, buffer)?.is_some() {
                return Poll::Ready(Ok(()));
            }
        }
        let registration = match registration {
            Some(registration) => registration,
            None => registration.insert(register(socket.clone(), Interest::READABLE)?),
        };
        loop {
            let mut readiness = ready!(registration.poll_read_ready(context))?;
            let count = receive(socket, buffer)?;
            // A short read has emptied the socket, so another one would only fail.
            if count.is_none_or(|count| count > 0 && buffer.remaining() > 0) {
                readiness.clear_ready();
            }
            if count.is_some() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { registration, socket } = self.get_mut();
        loop {
            match (&**socket).write_vectored(pieces) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => {
                    *registration = None;
                    return Poll::Ready(written);
                }
            }
            let registration = match registration {
                Some(registration) => registration,
                None => registration.insert(register(Arc::new(socket.try_clone()?), Interest::WRITABLE)?),
            };
            ready!(registration.poll_write_ready(context))?.clear_ready();
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ogel_service::task::spawn;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        task::yield_now,
        time::timeout,
    };

    use super::*;
    use crate::page_service::{ReadPool, own_thread::OwnThread};

    /// Echoes messages that are shorter and longer than the socket's buffer, until the client disconnects.
    async fn assert_echoes(has_own_thread: bool) {
        let (mut client, server) = tokio::net::UnixStream::pair().unwrap();
        let (mut reader, mut writer) = split(server).unwrap();
        let server = spawn(async move {
            let thread = OwnThread::default();
            let echo = async {
                while let Ok(length) = reader.read_u32().await {
                    let mut message = vec![0; length as usize];
                    reader.read_exact(&mut message).await.unwrap();
                    while has_own_thread && !thread.is_active() {
                        thread.note_read(true);
                        yield_now().await;
                    }
                    writer.write_all(&message).await.unwrap();
                    assert!(writer.registration.is_none(), "the client's read would wake a thread");
                }
            };
            thread.run(&ReadPool::new(), echo).await;
        });
        let exchange = async {
            for length in [1, 8192, 3 << 20].repeat(20) {
                let message: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
                client.write_all(&[&u32::to_be_bytes(length)[..], &message].concat()).await.unwrap();
                let mut answer = vec![0; message.len()];
                client.read_exact(&mut answer).await.unwrap();
                assert!(answer == message);
            }
            drop(client);
            server.await.unwrap();
        };
        timeout(Duration::from_secs(60), exchange).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn messages_arrive_intact_on_a_network_thread_and_on_an_own_thread() {
        assert_echoes(false).await;
        assert_echoes(true).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_session_can_end_a_stream_that_always_has_a_request() {
        let (client, server) = tokio::net::UnixStream::pair().unwrap();
        let ((mut reader, writer), (revoke, revoked)) = (split(server).unwrap(), tokio::sync::oneshot::channel());
        let mut client = client.into_std().unwrap();
        client.set_nonblocking(false).unwrap();
        let client = std::thread::spawn(move || while client.write_all(&[0; 4096]).is_ok() {});
        let session = spawn(async move {
            let (thread, pool, began) = (OwnThread::default(), ReadPool::new(), std::time::Instant::now());
            let stream = async {
                while !thread.is_active() {
                    thread.note_read(true);
                    yield_now().await;
                }
                revoke.send(()).unwrap();
                while began.elapsed() < Duration::from_secs(60) {
                    reader.read_u8().await.unwrap();
                }
            };
            tokio::select! {
                () = thread.run(&pool, stream) => "the stream ended",
                _ = revoked => "revoked",
            }
        });
        assert_eq!(session.await.unwrap(), "revoked");
        drop(writer);
        client.join().unwrap();
    }
}
