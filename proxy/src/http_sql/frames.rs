//! The payload of WebSocket frames (RFC 6455) as a stream of bytes.
//!
//! PostgreSQL's protocol has its own framing, so the payload is passed on as it arrives. A message of any size
//! therefore needs only a fixed buffer.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::{poll_read_buf, poll_write_buf};

const READ_BYTES: usize = 16 << 10;
/// The largest payload that has a 16-bit length.
const MAX_SENT_PAYLOAD: usize = u16::MAX as usize;
const MAX_CONTROL_PAYLOAD: usize = 125;

const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The server's end of a WebSocket. One task must do both the reads and the writes.
pub struct Frames<S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
    /// The payload of the current data frame that has not been returned yet.
    remaining: u64,
    /// Rotated so that its first byte applies to the next byte of the payload.
    mask: [u8; 4],
    /// The reply to the latest ping or close frame, if the client has not read earlier output yet.
    reply: Option<(u8, BytesMut)>,
    /// A read has produced output, which no caller would flush.
    must_flush: bool,
    is_closed: bool,
}

fn unmask(payload: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = payload.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(*mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(*mask).for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(rest.len());
}

impl<S: AsyncRead + AsyncWrite + Unpin> Frames<S> {
    /// `input` is what was read from the stream after the HTTP request.
    pub fn new(stream: S, input: &[u8]) -> Self {
        let (input, output) = (BytesMut::from(input), BytesMut::new());
        Self { stream, input, output, remaining: 0, mask: [0; 4], reply: None, must_flush: false, is_closed: false }
    }

    /// Consumes the header of a data frame, or a complete control frame. Returns false if more input is needed.
    fn begin_frame(&mut self) -> io::Result<bool> {
        let Some((&[first, second], rest)) = self.input.split_first_chunk::<2>() else { return Ok(false) };
        let (opcode, short_length) = (first & !FINAL, usize::from(second & !MASKED));
        let is_control = matches!(opcode, CLOSE | PING | PONG);
        let is_valid = match opcode {
            CONTINUATION | TEXT | BINARY => true,
            _ => is_control && first & FINAL != 0 && short_length <= MAX_CONTROL_PAYLOAD,
        };
        if !is_valid || second & MASKED == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid WebSocket frame"));
        }
        let length = match short_length {
            126 => rest.split_first_chunk::<2>().map(|(length, rest)| (u64::from(u16::from_be_bytes(*length)), rest)),
            127 => rest.split_first_chunk::<8>().map(|(length, rest)| (u64::from_be_bytes(*length), rest)),
            length => Some((length as u64, rest)),
        };
        let Some((length, rest)) = length else { return Ok(false) };
        let Some((&mask, payload)) = rest.split_first_chunk::<4>() else { return Ok(false) };
        if is_control && payload.len() < short_length {
            return Ok(false);
        }
        let header = self.input.len() - payload.len();
        self.input.advance(header);
        self.mask = mask;
        if !is_control {
            self.remaining = length;
            return Ok(true);
        }
        let mut payload = BytesMut::from(&self.input[..short_length]);
        self.input.advance(short_length);
        unmask(&mut payload, &mut self.mask);
        if opcode != PONG {
            self.is_closed = opcode == CLOSE;
            self.reply = Some((if self.is_closed { CLOSE } else { PONG }, payload));
            self.must_flush = true;
        }
        Ok(true)
    }

    fn put_frame(&mut self, opcode: u8, payload: &[u8]) {
        self.output.put_u8(FINAL | opcode);
        if payload.len() <= MAX_CONTROL_PAYLOAD {
            self.output.put_u8(payload.len() as u8);
        } else {
            self.output.put_u8(126);
            self.output.put_u16(payload.len() as u16);
        }
        self.output.put_slice(payload);
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.output.is_empty() {
                if ready!(poll_write_buf(Pin::new(&mut self.stream), context, &mut self.output))? == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
            }
            let Some((opcode, payload)) = self.reply.take() else { return Poll::Ready(Ok(())) };
            self.put_frame(opcode, &payload);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Frames<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = into.filled().len();
        loop {
            if self.must_flush {
                let _a_read_does_not_wait_for_it = self.as_mut().poll_flush(context)?;
            }
            let this = &mut *self;
            if this.is_closed || into.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            if this.remaining == 0 && this.begin_frame()? {
                continue;
            }
            let count = this.remaining.min(this.input.len().min(into.remaining()) as u64) as usize;
            if count > 0 {
                unmask(&mut this.input[..count], &mut this.mask);
                into.put_slice(&this.input[..count]);
                this.input.advance(count);
                this.remaining -= count as u64;
                continue;
            }
            if into.filled().len() > filled {
                return Poll::Ready(Ok(()));
            }
            this.input.reserve(READ_BYTES);
            if ready!(poll_read_buf(Pin::new(&mut this.stream), context, &mut this.input))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Frames<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(self.poll_send(context))?;
        let count = bytes.len().min(MAX_SENT_PAYLOAD);
        self.put_frame(BINARY, &bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.must_flush = false;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.reply = Some((CLOSE, BytesMut::new()));
        }
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt, StreamExt};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_tungstenite::{
        WebSocketStream,
        tungstenite::{Message, protocol::Role},
    };

    use super::*;

    /// The narrow pipe splits headers and masks at every offset.
    #[tokio::test]
    async fn another_implementation_exchanges_frames_of_every_kind() {
        let (far, near) = duplex(7);
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        let mut server = Frames::new(near, b"");
        let payloads = [0, 1, 125, 126, 65_535, 65_536].map(|length| Vec::from_iter((0..length).map(|at| at as u8)));
        let all = payloads.concat();
        let requests = async {
            client.send(Message::Ping("there?".into())).await.expect("sent");
            for payload in &payloads {
                client.send(Message::Binary(payload.clone().into())).await.expect("sent");
            }
            assert_eq!(client.next().await.expect("a reply").expect("valid"), Message::Pong("there?".into()));
            let mut echoed: Vec<u8> = Vec::new();
            while let Some(Ok(Message::Binary(part))) = client.next().await {
                echoed.extend_from_slice(&part);
            }
            echoed
        };
        let echo = async {
            let mut received = vec![0; all.len()];
            server.read_exact(&mut received).await.expect("received");
            server.write_all(&received).await.expect("sent");
            server.shutdown().await.expect("closed");
        };
        let (echoed, ()) = tokio::join!(requests, echo);
        assert!(echoed == all);
    }

    #[tokio::test]
    async fn invalid_frames_are_refused() {
        for header in [[0x82, 0x01], [0xc2, 0x81], [0x83, 0x81], [0x09, 0x81], [0x89, 0xfe]] {
            let error = Frames::new(duplex(1).0, &header).read_u8().await.expect_err("it is invalid");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{header:?}");
        }
    }
}
