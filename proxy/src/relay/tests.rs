use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
};

use ogel_pgwire::{ServerMessage, scram::Verifier};
use proptest::prelude::*;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex},
    net::{TcpListener, TcpStream},
    runtime,
    task::yield_now,
    time::timeout,
};
use tokio_util::either::Either;

use super::*;
use crate::{
    conversation::model::{self, message, texts},
    key::Key,
};

fn nobody() -> Arc<Key> {
    static NOBODY: LazyLock<Arc<Key>> = LazyLock::new(|| {
        let keys = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        Arc::new(Key { parameters: BTreeMap::new(), keys })
    });
    NOBODY.clone()
}

#[tokio::test]
async fn a_slow_client_gets_its_whole_answer_before_somebody_else_gets_the_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut server =
        ServerStream::from(TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected"));
    let (mut compute, _) = listener.accept().await.expect("connected");
    let (client, mut slow) = duplex(16);
    let mut client: Stream = Either::Right(Either::Right(Box::new(client)));
    let talk = Mutex::new(Conversation::new(true, [0; 4]));
    talk.lock().client_says(b"Q\0\0\0\x05\0");
    let answer = [&b"D\0\0\0\x68"[..], &[7; 100], b"Z\0\0\0\x05I"].concat();
    compute.write_all(&answer).await.expect("written");
    let (pool, mark) = (Pool::new(1, Duration::from_secs(60)), Mark::default());
    let holder = pool.hold(nobody());
    let others = Others {
        closing: &Closing::default(),
        pool: &pool,
        holder: &holder,
        idle_after: None,
        mark: &mark,
        retry_at: None,
        is_brief: false,
    };
    let read = async {
        while !talk.lock().is_free() {
            yield_now().await;
        }
        holder.wanted.notify_one();
        yield_now().await;
        let mut got = vec![0; answer.len()];
        slow.read_exact(&mut got).await.expect("all of it");
        got
    };
    tokio::select! {
        end = pass(&mut client, &mut server, &talk, Vec::new(), others) => panic!("{end:?}, and the answer is cut"),
        got = timeout(Duration::from_secs(30), read) => assert_eq!(got, Ok(answer.clone())),
    }
}

/// A client whose server ends with these words, or breaks, and what it hears. It may have asked something.
async fn outlive(last_words: &[u8], breaks: bool, asked: &[u8]) -> (End, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut server =
        ServerStream::from(TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected"));
    let (mut compute, _) = listener.accept().await.expect("connected");
    let (ours, mut client) = duplex(1 << 16);
    let mut stream: Stream = Either::Right(Either::Right(Box::new(ours)));
    let talk = Mutex::new(Conversation::new(true, [0; 4]));
    let (pool, mark) = (Pool::new(1, Duration::from_secs(60)), Mark::default());
    let holder = pool.hold(nobody());
    let others = Others {
        closing: &Closing::default(),
        pool: &pool,
        holder: &holder,
        idle_after: None,
        mark: &mark,
        retry_at: None,
        is_brief: false,
    };
    compute.write_all(last_words).await.expect("written");
    if breaks {
        compute.set_zero_linger().expect("it is a socket");
    }
    drop(compute);
    let end = pass(&mut stream, &mut server, &talk, asked.to_vec(), others);
    let end = timeout(Duration::from_secs(30), end).await.expect("it ends").expect("the client listens");
    drop(stream);
    let mut heard = Vec::new();
    client.read_to_end(&mut heard).await.expect("it listens");
    (end, heard)
}

/// The client has another server when it speaks again. An error would be taken for the answer to that.
#[tokio::test]
async fn a_client_at_rest_hears_nothing_of_its_servers_end() {
    let said = |tag, severity: &str, code: &str| message(tag, &texts(&[severity, code, "Mwhy", ""]));
    for last_words in [
        Vec::new(),
        said(b'E', "SFATAL", "C57P01"),
        said(b'E', "SFATAL", "C57P05"),
        said(b'E', "SPANIC", "CXX000"),
        said(b'N', "SWARNING", "C57P02"),
    ] {
        for breaks in [false, true] {
            assert_eq!(outlive(&last_words, breaks, b"").await, (End::Idle, Vec::new()), "{last_words:?} {breaks}");
        }
    }
}

/// The client would wait for a quarter of an hour if nobody said so, and not know why its connection ends.
#[tokio::test]
async fn who_has_asked_a_server_that_breaks_is_told_so() {
    let (end, heard) = outlive(b"", true, &message(b'Q', b"INSERT\0")).await;
    let error = ServerMessage::parse(&heard[5..]).expect("an error");
    assert_eq!((end, error.severity.as_str(), error.sqlstate.as_str()), (End::Gone, "FATAL", "08006"));
}

/// The listener's move to the feed has failed, and it takes a number of a sequence before that is tried again.
#[tokio::test]
async fn a_listener_that_has_got_a_number_keeps_its_server_when_its_retry_is_due() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut server =
        ServerStream::from(TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected"));
    let (mut compute, _) = listener.accept().await.expect("connected");
    let (ours, mut client) = duplex(1 << 16);
    let mut stream: Stream = Either::Right(Either::Right(Box::new(ours)));
    let report = |numbers| message(b'S', &texts(&["ogel.session", &format!("LISTEN in database 5{numbers}")]));
    let talk = Mutex::new(Conversation::new(true, [0; 4]));
    talk.lock().server_says(&report(""));
    let (pool, mark) = (Pool::new(1, Duration::from_secs(60)), Mark::default());
    let (holder, retry_at) = (pool.hold(nobody()), Some(Instant::now()));
    let others = Others {
        closing: &Closing::default(),
        pool: &pool,
        holder: &holder,
        idle_after: None,
        mark: &mark,
        retry_at,
        is_brief: false,
    };
    let (query, ready) = (message(b'Q', b"SELECT nextval('s')\0"), message(b'Z', b"I"));
    client.write_all(&query).await.expect("written");
    let talks = async {
        compute.read_exact(&mut vec![0; query.len()]).await.expect("the query");
        compute.write_all(&[report("\u{1}\u{4}"), ready.clone()].concat()).await.expect("written");
        client.read_exact(&mut vec![0; ready.len()]).await.expect("the answer");
        client.write_all(&query).await.expect("written");
        compute.read_exact(&mut vec![0; query.len()]).await.expect("the next query, at the same server");
    };
    tokio::select! {
        biased;
        end = pass(&mut stream, &mut server, &talk, Vec::new(), others) => panic!("{end:?}, and currval() is lost"),
        talked = timeout(Duration::from_secs(30), talks) => assert!(talked.is_ok()),
    }
}

/// How a client goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leave {
    /// The client's connection ends.
    Closed,
    /// The client's connection ends over TLS, which notices that something is missing.
    Cut,
    GoodBye,
}

/// A client's bytes, whose end may be a failure.
struct Bytes(DuplexStream, Leave);

impl AsyncRead for Bytes {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        match Pin::new(&mut self.0).poll_read(context, into) {
            Poll::Ready(Ok(())) if into.filled().len() == before && self.1 == Leave::Cut => {
                Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
            }
            read => read,
        }
    }
}

impl AsyncWrite for Bytes {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Has a client say this, in pieces, and go. Returns the server, if somebody else may have it next, and what the client
/// has heard.
async fn leave_behind(said: &[u8], piece: usize, leave: Leave) -> (Option<model::Server>, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut server =
        ServerStream::from(TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected"));
    let (mut compute, _) = listener.accept().await.expect("connected");
    let (first, rest) = said.split_at(piece.min(said.len()));
    let (ours, mut client) = duplex(1 << 16);
    let mut stream: Stream = Either::Right(Either::Right(Box::new(Bytes(ours, leave))));
    let talk = Mutex::new(Conversation::new(true, [0; 4]));
    let (pool, mark) = (Pool::new(1, Duration::from_secs(60)), Mark::default());
    let holder = pool.hold(nobody());
    let others = Others {
        closing: &Closing::default(),
        pool: &pool,
        holder: &holder,
        idle_after: None,
        mark: &mark,
        retry_at: None,
        is_brief: false,
    };
    let answers = async move {
        let (mut process, mut bytes) = (model::Server::default(), [0; 1 << 10]);
        while let Ok(count @ 1..) = compute.read(&mut bytes).await {
            if compute.write_all(&process.hear(&bytes[..count])).await.is_err() {
                break;
            }
        }
        process
    };
    let talks = async {
        for piece in rest.chunks(piece) {
            client.write_all(piece).await.expect("it listens");
            yield_now().await;
        }
        if leave == Leave::GoodBye {
            client.write_all(b"X\0\0\0\x04").await.expect("it listens");
        }
        client.shutdown().await.expect("it listens");
        let mut heard = Vec::new();
        client.read_to_end(&mut heard).await.expect("all that it is owed");
        heard
    };
    let relays = async {
        let end = pass(&mut stream, &mut server, &talk, first.to_vec(), others).await;
        drop((stream, server)); // it may go on: the model tells in which state it is
        end
    };
    let (end, process, heard) = tokio::join!(relays, answers, talks);
    (matches!(end, Ok(End::Free | End::Idle)).then_some(process), heard)
}

/// Whole messages, each with what it is called: a query, a pipeline, a copy.
fn words() -> impl Strategy<Value = Vec<u8>> {
    let query = |text: &str| message(b'Q', &texts(&[text]));
    let run = |text: &str| {
        let parse = message(b'P', &[texts(&["", text]), vec![0, 0]].concat());
        [parse, message(b'B', &[0; 8]), message(b'E', &[0; 5])].concat()
    };
    let rows = || [message(b'd', b"1\n"), message(b'd', b"2\n")].concat();
    let (sync, flush, end, failure) =
        (message(b'S', b""), message(b'H', b""), message(b'c', b""), message(b'f', b"no\0"));
    prop::sample::select(vec![
        query("SELECT 1"),
        query("bad"),
        query("BEGIN"),
        query("COMMIT"),
        [query("copy"), rows(), end.clone()].concat(),
        [query("copy"), rows(), failure.clone()].concat(),
        [run("x"), sync.clone()].concat(),
        [run("x"), flush, run("y"), sync.clone()].concat(),
        [run("bad"), run("x"), sync.clone()].concat(),
        // A client may send a Sync before it knows that it copies.
        [run("copy"), rows(), end.clone(), sync.clone()].concat(),
        [run("copy"), sync.clone(), rows(), end.clone(), sync.clone()].concat(),
        [run("copy"), sync.clone(), rows(), failure.clone(), sync.clone()].concat(),
        [run("no copy"), sync.clone(), rows(), end, sync.clone()].concat(),
        [run("copy"), rows(), failure, sync].concat(),
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    /// Whatever a client was saying when it went: nobody else completes it, or waits for its locks.
    #[test]
    fn a_server_outlives_its_client_only_between_whole_messages(
        words in prop::collection::vec(words(), 1..5),
        piece in prop::sample::select(vec![1usize, 7, 1000]),
    ) {
        let said = words.concat();
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for end in 0..=said.len() {
            for leave in [Leave::Closed, Leave::Cut, Leave::GoodBye] {
                let left = async { timeout(Duration::from_secs(60), leave_behind(&said[..end], piece, leave)).await };
                let left = runtime.block_on(left);
                let Ok((left, heard)) = left else {
                    return Err(TestCaseError::fail(format!("{leave:?} after {end} bytes: its server waits for more")));
                };
                if let Some(server) = left {
                    prop_assert!(server.is_idle(), "{leave:?} after {end} bytes: {server:?}");
                }
                if end == said.len() && leave == Leave::GoodBye {
                    prop_assert_eq!(heard, model::Server::default().hear(&said), "all that it is owed");
                }
            }
        }
    }
}
