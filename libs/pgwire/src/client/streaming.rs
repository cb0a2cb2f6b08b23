//! Queries whose answers are read message by message, however long they are.

use bytes::{Buf, BufMut, Bytes};
use tokio::io::AsyncReadExt;

use super::{Client, TooLong, open};
use crate::{Frame, WireError, frame::Fields};

/// In place of a protocol version.
const CANCEL: u32 = 80_877_102;

impl Client {
    /// Sends a query. [`Client::receive`] reads the answer, which ends with the message `Z`.
    pub async fn send_query(&mut self, sql: &str) -> Result<(), WireError> {
        self.writer.query(sql);
        self.writer.flush().await
    }

    /// Gives a server that waits for data (message `G`) all of it. [`Client::exchange`] sends it.
    pub fn put_copy(&mut self, data: &[u8]) {
        self.writer.copy_data(|body| body.put_slice(data));
        self.writer.copy_done();
    }

    /// The next message, as [`Client::receive`] gives it, while what was put is sent: a server that has much to say
    /// takes no more before somebody listens. Safe to cancel.
    pub async fn exchange(&mut self) -> Result<Frame, WireError> {
        while self.writer.pending_bytes() > 0 {
            let heard = tokio::select! {
                heard = self.reader.read_frame() => heard?.ok_or(WireError::Closed)?,
                sent = self.writer.flush() => {
                    sent?;
                    break;
                }
            };
            match heard.tag {
                b'S' => self.note_parameter(&heard.body)?,
                _ => return Ok(heard),
            }
        }
        self.receive().await
    }

    /// Sends nothing to a server that waits for data (message `G`), and why. It answers with an error.
    pub async fn refuse_copy(&mut self, reason: &str) -> Result<(), WireError> {
        self.writer.copy_fail(reason);
        self.writer.flush().await
    }

    /// The next message. A row, or a piece of a copy, that is longer than messages may be comes without its body, which
    /// has been thrown away. Safe to cancel.
    pub async fn receive(&mut self) -> Result<Frame, WireError> {
        loop {
            if let Some(frame) = self.pass_over().await? {
                return Ok(frame);
            }
            match self.reader.read_frame().await {
                Err(WireError::TooLong { tag: tag @ ('D' | 'd'), length, .. }) => {
                    self.too_long = Some(TooLong { tag: tag as u8, bytes_left: 1 + length as usize });
                }
                Ok(Some(frame)) if frame.tag == b'S' => self.note_parameter(&frame.body)?,
                other => return other?.ok_or(WireError::Closed),
            }
        }
    }

    /// A message that has arrived whole already, without waiting.
    pub fn receive_buffered(&mut self) -> Result<Option<Frame>, WireError> {
        while self.too_long.is_none() {
            match self.reader.buffered_frame() {
                Ok(Some(frame)) if frame.tag == b'S' => self.note_parameter(&frame.body)?,
                Err(WireError::TooLong { tag: 'D' | 'd', .. }) => break,
                other => return other,
            }
        }
        Ok(None)
    }

    /// Throws away what is left of a message that is too long.
    async fn pass_over(&mut self) -> Result<Option<Frame>, WireError> {
        let Self { too_long, reader, .. } = self;
        let Some(TooLong { tag, bytes_left }) = too_long else { return Ok(None) };
        loop {
            let here = reader.buffer.len().min(*bytes_left);
            reader.buffer.advance(here);
            *bytes_left -= here;
            if *bytes_left == 0 {
                let frame = Frame { tag: *tag, body: Bytes::new() };
                *too_long = None;
                return Ok(Some(frame));
            }
            reader.buffer.reserve(8 << 10);
            if reader.stream.read_buf(&mut reader.buffer).await? == 0 {
                return Err(WireError::Closed);
            }
        }
    }

    /// Asks the server, on a connection of its own, to cancel what this session runs. It has done so when this is done;
    /// whether anything ran then, the session's answer tells.
    pub fn canceller(&self) -> impl Future<Output = Result<(), WireError>> + Send + use<> {
        let (address, key) = (self.address.clone(), self.cancel_key.clone());
        async move {
            let (mut reader, mut writer, _) = open(&address, ogel_tls::Peer::Compute, 1 << 10).await?;
            writer.untagged(|body| {
                body.put_u32(CANCEL);
                body.put_slice(&key);
            });
            writer.flush().await?;
            reader.read_frame().await.map(drop)
        }
    }
}

/// What is in the messages of an answer.
impl Frame {
    /// Of `T`: names of the columns, and the numbers of their types.
    pub fn columns(&self) -> Result<Vec<(&str, u32)>, WireError> {
        let mut fields = Fields(&self.body);
        let count = fields.u16()?;
        let column = |_| {
            let name = fields.text()?;
            fields.take(6)?; // table, attribute
            let kind = fields.u32()?;
            fields.take(8)?; // its size and modifier, format
            Ok((name, kind))
        };
        (0..count).map(column).collect()
    }

    /// Of `D`: the values of a row, `None` for NULL.
    pub fn values(&self) -> Result<Vec<Option<&[u8]>>, WireError> {
        let mut fields = Fields(&self.body);
        let count = fields.u16()?;
        let value = |_| match fields.u32()? {
            u32::MAX => Ok(None),
            length => fields.take(length as usize).map(Some),
        };
        (0..count).map(value).collect()
    }

    /// Of `E` and `N`: all fields by their kind, as PostgreSQL's manual lists them.
    pub fn details(&self) -> Vec<(char, String)> {
        let fields = self.body.split(|byte| *byte == 0).filter_map(|field| field.split_first());
        fields.map(|(kind, text)| (char::from(*kind), String::from_utf8_lossy(text).into_owned())).collect()
    }

    /// Of `C`: what was done. Of `A`: the channel, and what was said there.
    pub fn texts(&self) -> Vec<String> {
        let body = if self.tag == b'A' { self.body.get(4..).unwrap_or_default() } else { &self.body[..] };
        let ended = body.strip_suffix(&[0]).unwrap_or(body);
        ended.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::{
        io::AsyncWriteExt,
        net::{TcpListener, TcpStream},
    };

    use crate::{
        Address, Client, ConnectOptions, Endpoint, WireError, put_message, put_text, read_first_packet, read_message,
        scram::{Exchange, Verifier},
    };

    async fn say(stream: &mut TcpStream, messages: &[(u8, &[u8])]) {
        let mut out = BytesMut::new();
        messages.iter().for_each(|(tag, body)| put_message(&mut out, *tag, |into| into.extend_from_slice(body)));
        stream.write_all(&out).await.unwrap();
    }

    /// Lets a client in that knows the password.
    async fn let_in(stream: &mut TcpStream, verifier: Verifier) {
        read_first_packet(stream).await.unwrap();
        say(stream, &[(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0")]).await;
        let first = read_message(stream, 1000).await.unwrap().unwrap().body;
        let first = str::from_utf8(&first[18..]).unwrap();
        let exchange = Exchange::begin(verifier, "SCRAM-SHA-256", first, "ours", None).unwrap();
        say(stream, &[(b'R', &[b"\0\0\0\x0b", exchange.question().as_bytes()].concat())]).await;
        let last = read_message(stream, 1000).await.unwrap().unwrap().body;
        let (_, proof) = exchange.finish(str::from_utf8(&last).unwrap()).unwrap();
        say(stream, &[(b'R', &[b"\0\0\0\x0c", proof.as_bytes()].concat()), (b'R', &[0; 4])]).await;
        say(stream, &[(b'K', b"processkey"), (b'Z', b"I")]).await;
    }

    fn options(listener: &TcpListener, verifier: &Verifier) -> ConnectOptions {
        let address = Address::Tcp(listener.local_addr().unwrap().to_string());
        let mut options = ConnectOptions::new(Endpoint::with_keys(address, verifier.keys_of("secret").unwrap()));
        options.max_frame_bytes = 1000;
        options
    }

    #[tokio::test]
    async fn a_row_that_is_too_long_is_left_out_and_the_session_goes_on() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let verifier = Verifier::of("secret", b"salt");
        let options = options(&listener, &verifier);
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let_in(&mut stream, verifier).await;
            assert_eq!(read_message(&mut stream, 1000).await.unwrap().unwrap().body, &b"SELECT 1\0"[..]);
            let mut columns = BytesMut::from(&[0, 1][..]);
            put_text(&mut columns, "id");
            columns.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 23, 0, 4, 0, 0, 0, 0, 0, 0]);
            let long = vec![b'x'; 100_000];
            say(&mut stream, &[(b'S', b"TimeZone\0UTC\0"), (b'T', &columns), (b'D', &long)]).await;
            say(&mut stream, &[(b'D', b"\0\x02\0\0\0\x017\xff\xff\xff\xff"), (b'C', b"SELECT 2\0"), (b'Z', b"T")])
                .await;
            let (mut other, _) = listener.accept().await.unwrap();
            read_first_packet(&mut other).await.unwrap().unwrap()
        };
        let client = async {
            let mut client = Client::connect(&options).await.unwrap();
            client.send_query("SELECT 1").await.unwrap();
            assert_eq!(client.receive().await.unwrap().columns().unwrap(), [("id", 23)]);
            assert_eq!(client.parameter("TimeZone"), Some("UTC"));
            assert!(client.receive().await.unwrap().body.is_empty());
            assert_eq!(client.receive().await.unwrap().values().unwrap(), [Some(&b"7"[..]), None]);
            assert_eq!(client.receive().await.unwrap().texts(), ["SELECT 2"]);
            assert_eq!(client.receive().await.unwrap().body, &b"T"[..]);
            client.canceller().await.unwrap();
        };
        let (asked, ()) = tokio::join!(server, client);
        assert_eq!(asked, &b"\x04\xd2\x16\x2eprocesskey"[..]);
    }

    /// One that waits until its notices are read would wait for ever for a client that writes first.
    #[tokio::test]
    async fn data_for_a_copy_are_sent_while_the_server_speaks() {
        const MUCH: usize = 16 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let verifier = Verifier::of("secret", b"salt");
        let options = options(&listener, &verifier);
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let_in(&mut stream, verifier).await;
            read_message(&mut stream, 1000).await.unwrap();
            say(&mut stream, &[(b'G', b"\0\0\0")]).await;
            for _ in 0..MUCH / 900 {
                say(&mut stream, &[(b'N', &[b'x'; 900])]).await;
            }
            let data = read_message(&mut stream, 2 * MUCH).await.unwrap().unwrap().body;
            assert_eq!(read_message(&mut stream, 1000).await.unwrap().unwrap().tag, b'c');
            say(&mut stream, &[(b'C', b"COPY 1\0"), (b'Z', b"I")]).await;
            data.len()
        };
        let client = async {
            let mut client = Client::connect(&options).await.unwrap();
            client.send_query("COPY t FROM STDIN").await.unwrap();
            assert_eq!(client.receive().await.unwrap().tag, b'G');
            client.put_copy(&vec![b'y'; MUCH]);
            while client.exchange().await.unwrap().tag != b'Z' {}
        };
        let both = async { tokio::join!(server, client).0 };
        let sent = tokio::time::timeout(std::time::Duration::from_secs(60), both).await;
        assert_eq!(sent.expect("neither waits for the other"), MUCH);
    }

    #[tokio::test]
    async fn a_server_that_does_not_know_the_password_gets_no_query() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = options(&listener, &Verifier::of("secret", b"salt"));
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            read_first_packet(&mut stream).await.unwrap();
            say(&mut stream, &[(b'Z', b"I")]).await;
            stream
        };
        let (_stream, connected) = tokio::join!(server, Client::connect(&options));
        assert!(matches!(connected, Err(WireError::Malformed(_))));
    }
}
