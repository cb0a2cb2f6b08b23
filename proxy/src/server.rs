//! The compute's end of a session: logging in there as the client.

use std::{collections::BTreeMap, io, net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use ogel_api::{
    doors::ASKED_FROM,
    proxy::{Awake, TicketSecret},
};
use ogel_pgwire::{
    Frame, ServerMessage, WireError, prepare_upstream, put_frame, put_message, put_text, put_untagged, read_message,
    scram::{Keys, Login},
    sqlstate,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::{Instant, timeout},
};

use crate::{
    conversation::{DEFAULTS, Defaults, REPORT, Remains, Report, read_defaults},
    key::Key,
    login::random,
    own_writes::Progress,
    server_stream::ServerStream,
    slot::Slot,
};

/// Settings that a server reports, one by one, are short.
const LONGEST_MESSAGE: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// As long as PostgreSQL itself waits, once it has taken the connection.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
pub const VERSION_3: u32 = 3 << 16;
/// One that serves another timeline refuses, as one that is just starting does.
const EXPECTED_TIMELINE: &str = "ogel.expected_timeline";
/// Readmits a session whose role has a new name or connection limit: see `compute-ext/session/session_ticket.c`.
pub const TICKET: &str = "ogel.ticket";
const TICKET_SETTING: &[u8] = b"ogel.ticket\0";
const VERSION_SETTING: &[u8] = b"server_version\0";
const MAX_CONNECTIONS_SETTING: &[u8] = b"max_connections\0";
/// Has the server tell what a session has.
const REPORTS: (&str, &str) = ("ogel.reports_session", "on");
/// See `compute-ext/session/session_login.c`.
const LOGIN_IS_CURRENT: &str = "ogel.login_is_current";
/// The OID of `current_setting(text, boolean)`.
const CURRENT_SETTING: u32 = 3294;

/// A server that waits for a client's next query.
pub struct Server {
    /// The connection, behind the login.
    pub stream: ServerStream,
    pub address: String,
    /// The timeline that the server serves, if that is known.
    pub timeline: Option<ogel_ids::TimelineId>,
    /// As in [`Awake`].
    pub last_loss: Option<jiff::Timestamp>,
    /// How far a replica has replayed.
    pub replayed: Progress,
    pub welcome: Arc<Welcome>,
    /// Clients with this key can use the server.
    pub key: Arc<Key>,
    pub began: Instant,
    /// The server was opened with a ticket, and has asked for no password.
    pub by_ticket: bool,
    /// What its last client has left there.
    pub remains: Remains,
    slot: Slot,
}

impl Server {
    /// Says good-bye. Its place is free when what is returned is dropped.
    pub fn end(self) -> Slot {
        let mut out = BytesMut::new();
        put_message(&mut out, b'X', |_| {});
        self.stream.close_with(&out);
        self.slot
    }

    /// Says good-bye, and returns when its process has ended.
    pub async fn gone(mut self) {
        let mut out = BytesMut::new();
        put_message(&mut out, b'X', |_| {});
        let ends = async {
            self.stream.write_all_buf(&mut out).await?;
            while self.stream.read(&mut [0; 64]).await? > 0 {}
            io::Result::Ok(())
        };
        let _it_is_over_either_way = timeout(CONNECT_TIMEOUT, ends).await;
    }

    /// Whether a new login would succeed, and produce the session that this server has. A function call needs no
    /// planning, and does not appear in `pg_stat_statements`. After an error, the server is unusable.
    pub async fn login_is_current(&mut self) -> Result<bool, Refusal> {
        let mut out = BytesMut::new();
        put_message(&mut out, b'F', |body| {
            body.put_u32(CURRENT_SETTING);
            body.put_slice(&[0, 0, 0, 2]); // two arguments in the text format
            for argument in [LOGIN_IS_CURRENT, "true"] {
                body.put_u32(argument.len() as u32);
                body.put_slice(argument.as_bytes());
            }
            body.put_u16(0);
        });
        let call = async {
            self.stream.write_all_buf(&mut out).await?;
            let result = next(&mut self.stream).await?;
            // Any other message, such as a changed setting, would be missing from the new client's greeting.
            if result.tag != b'V' || next(&mut self.stream).await?.tag != b'Z' {
                return Err(Refusal::from(WireError::Malformed("unexpected response to a function call")));
            }
            Ok(!result.body.ends_with(b"off"))
        };
        timeout(CONNECT_TIMEOUT, call).await.map_err(|_| WireError::TimedOut("checking a pooled connection"))?
    }

    /// Whether it has not gone, as far as that is known, and says nothing unasked.
    pub fn is_alive(&self) -> bool {
        self.stream.is_quiet()
    }
}

/// What a server gives to a session, for the next one of its database.
#[derive(PartialEq, Eq)]
pub struct Ticket(String);

impl Ticket {
    fn parse(value: &[u8]) -> Option<Self> {
        Some(Self(String::from_utf8(value.strip_suffix(b"\0")?.to_vec()).ok()?))
    }

    /// What is proven with it, and what the server proves then: that both know the compute's secret.
    fn keys(&self, TicketSecret(secret): &TicketSecret) -> Keys {
        Keys::of_secret(&format!("{secret}{}", self.0), TICKET.as_bytes())
    }
}

/// What a server says after the login, for the client: but for its key, which is here.
pub struct Welcome {
    /// The messages before BackendKeyData.
    pub head: BytesMut,
    /// The body of the ParameterStatus among them that has `server_version`.
    pub version: Bytes,
    /// The server's own key for cancelling.
    pub key: Bytes,
    /// What the login itself has caused, by a trigger perhaps.
    pub notices: BytesMut,
    /// The messages behind BackendKeyData.
    pub tail: BytesMut,
    /// The server tells what a session has.
    pub reports: bool,
    /// The settings with which the server has begun.
    pub defaults: Defaults,
    /// The session state that a login trigger has created, as in [`Report::session`].
    pub session: Vec<u8>,
    /// Lets the same client in at its next server.
    pub ticket: Option<Arc<Ticket>>,
    /// The compute's `max_connections`; 0 if its release does not report that.
    pub max_connections: usize,
}

impl Welcome {
    /// The number of its process, by which clients find themselves among the sessions.
    pub fn process(&self) -> [u8; 4] {
        self.key.first_chunk().copied().unwrap_or_default()
    }
}

/// Why there is no session.
pub enum Refusal {
    /// The compute starts, stops, or is not there: it can be tried again.
    NotNow(String),
    /// PostgreSQL has refused the login.
    Refused(ServerMessage),
}

impl From<WireError> for Refusal {
    fn from(error: WireError) -> Self {
        Self::NotNow(error.to_string())
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::NotNow(error.to_string())
    }
}

/// Connects and logs in, if there is no reason against it: then the place is free again. A `ticket` counts instead of
/// the password, where the compute takes any.
pub async fn open(
    place: &Awake,
    key: &Arc<Key>,
    ticket: Option<&Ticket>,
    slot: &mut Option<Slot>,
) -> Result<Server, Refusal> {
    let began = Instant::now(); // what changes meanwhile may not count for this one
    let proof = ticket.zip(place.ticket_secret.as_ref()).map(|(ticket, secret)| ticket.keys(secret));
    let ticket = ticket.filter(|_| proof.is_some());
    let (stream, welcome) = log_in_at(place, &key.parameters, proof.as_ref().unwrap_or(&key.keys), ticket).await?;
    let slot = slot.take().ok_or(WireError::Malformed("a connection pool slot was used twice"))?;
    let remains = Remains { session: welcome.session.clone(), ..Remains::begun_with(welcome.defaults.clone()) };
    let (welcome, key, by_ticket) = (Arc::new(welcome), key.clone(), ticket.is_some());
    Ok(Server {
        stream,
        address: place.address.clone(),
        timeline: place.timeline,
        last_loss: place.last_loss,
        replayed: Progress::default(),
        welcome,
        key,
        began,
        by_ticket,
        remains,
        slot,
    })
}

/// Connects to a compute; to a door, `from` that address of this machine.
pub async fn connect(place: &Awake, from: Ipv4Addr) -> Result<ServerStream, Refusal> {
    let connected = async {
        if !place.is_door {
            return ServerStream::secure(TcpStream::connect(&place.address).await?, &place.address).await;
        }
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let tcp = socket.connect(place.address.parse().map_err(io::Error::other)?).await?;
        prepare_upstream(&tcp).map(|()| tcp.into())
    };
    let connected = timeout(CONNECT_TIMEOUT, connected).await;
    Ok(connected.map_err(|_| WireError::TimedOut("connecting to the database"))??)
}

async fn log_in_at(
    place: &Awake,
    parameters: &BTreeMap<String, String>,
    keys: &Keys,
    ticket: Option<&Ticket>,
) -> Result<(ServerStream, Welcome), Refusal> {
    let mut stream = connect(place, ASKED_FROM).await?;
    let mut out = BytesMut::new();
    put_untagged(&mut out, |body| {
        body.put_u32(VERSION_3);
        let parameters = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        parameters.chain([REPORTS]).flat_map(|(name, value)| [name, value]).for_each(|text| put_text(body, text));
        // A branch takes the passwords of its parent: nobody else would notice.
        if let Some(timeline) = place.timeline {
            put_text(body, EXPECTED_TIMELINE);
            put_text(body, &timeline.to_string());
        }
        if let Some(ticket) = ticket {
            put_text(body, TICKET);
            put_text(body, &ticket.0);
        }
        body.put_u8(0);
    });
    stream.write_all_buf(&mut out).await?;
    let logged_in = async {
        log_in(&mut stream, keys).await?;
        welcome(&mut stream).await
    };
    let late = |_| WireError::TimedOut("logging in to the database");
    let welcome = timeout(LOGIN_TIMEOUT, logged_in).await.map_err(late)??;
    Ok((stream, welcome))
}

/// The server's next message, unless that is an error.
pub async fn next(stream: &mut ServerStream) -> Result<Frame, Refusal> {
    let frame = read_message(stream, LONGEST_MESSAGE).await?.ok_or(WireError::Closed)?;
    if frame.tag != b'E' {
        return Ok(frame);
    }
    let message = ServerMessage::parse(&frame.body)?;
    match message.sqlstate.as_str() {
        sqlstate::CANNOT_CONNECT_NOW | sqlstate::ADMIN_SHUTDOWN => Err(Refusal::NotNow(message.message)),
        _ => Err(Refusal::Refused(message)),
    }
}

/// Proves to have these keys, and has the server prove the same.
pub async fn log_in(stream: &mut ServerStream, keys: &Keys) -> Result<(), Refusal> {
    let login = Login::new(keys, hex::encode(random::<16>())).bound_to(stream.channel_binding()?);
    let (mut expected, mut is_proven) = (None, false);
    let strange = |during| Refusal::from(WireError::Malformed(during));
    loop {
        let frame = next(stream).await?;
        let Some((kind, data)) = frame.body.split_first_chunk::<4>().filter(|_| frame.tag == b'R') else {
            return Err(strange("expected an authentication request from the database"));
        };
        let data =
            str::from_utf8(data).map_err(|_| strange("the database's authentication request is not valid UTF-8"))?;
        let mut out = BytesMut::new();
        match u32::from_be_bytes(*kind) {
            0 if is_proven => return Ok(()),
            10 => put_message(&mut out, b'p', |body| {
                let (mechanism, first) = login.first();
                put_text(body, mechanism);
                body.put_u32(u32::try_from(first.len()).expect("it is short"));
                body.put_slice(first.as_bytes());
            }),
            11 => {
                let (answer, proof) =
                    login.answer(data).map_err(|_| strange("invalid SCRAM challenge from the database"))?;
                expected = Some(proof);
                put_message(&mut out, b'p', |body| body.put_slice(answer.as_bytes()));
            }
            12 if expected.as_deref() == Some(data) => is_proven = true,
            _ => return Err(strange("the database does not prove that it knows the password")),
        }
        stream.write_all_buf(&mut out).await?;
    }
}

async fn welcome(stream: &mut ServerStream) -> Result<Welcome, Refusal> {
    let [head, notices, tail] = [(); 3].map(|()| BytesMut::new());
    let (key, defaults) = (Bytes::new(), Defaults::default());
    let mut welcome = Welcome {
        head,
        version: Bytes::new(),
        key,
        notices,
        tail,
        reports: false,
        defaults,
        session: Vec::new(),
        ticket: None,
        max_connections: 0,
    };
    loop {
        let frame = next(stream).await?;
        if let Some(value) = frame.body.strip_prefix(REPORT).filter(|_| frame.tag == b'S') {
            (welcome.reports, welcome.session) = (true, Report::parse(value).session);
            continue;
        }
        if let Some(ticket) = frame.body.strip_prefix(TICKET_SETTING).filter(|_| frame.tag == b'S') {
            welcome.ticket = Ticket::parse(ticket).map(Arc::new);
            continue;
        }
        if let Some(value) = frame.body.strip_prefix(DEFAULTS).filter(|_| frame.tag == b'S') {
            welcome.defaults = read_defaults(value);
            continue;
        }
        if let Some(value) = frame.body.strip_prefix(MAX_CONNECTIONS_SETTING).filter(|_| frame.tag == b'S') {
            welcome.max_connections = String::from_utf8_lossy(value).trim_end_matches('\0').parse().unwrap_or(0);
            continue;
        }
        if frame.tag == b'S' && frame.body.starts_with(VERSION_SETTING) {
            welcome.version = Bytes::copy_from_slice(&frame.body);
        }
        if frame.tag == b'K' {
            welcome.key = frame.body;
            continue;
        }
        let part = match frame.tag {
            b'N' => &mut welcome.notices,
            _ if welcome.key.is_empty() => &mut welcome.head,
            _ => &mut welcome.tail,
        };
        put_frame(part, &frame);
        if frame.tag == b'Z' {
            return Ok(welcome);
        }
    }
}

#[cfg(test)]
impl Server {
    /// One that is said to be there, and its other end.
    pub async fn at(address: &str, key: Arc<Key>, slot: Slot) -> (Self, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected").into();
        let (compute, _) = listener.accept().await.expect("connected");
        let [head, notices, tail] = [(); 3].map(|()| BytesMut::new());
        let (bytes, defaults) = (Bytes::new(), Defaults::default());
        let welcome = Welcome {
            head,
            version: Bytes::new(),
            key: bytes,
            notices,
            tail,
            reports: true,
            defaults,
            session: Vec::new(),
            ticket: None,
            max_connections: 0,
        };
        let (began, remains) = (Instant::now(), Remains::default());
        let (address, welcome) = (address.to_owned(), Arc::new(welcome));
        (
            Self {
                stream,
                address,
                timeline: None,
                last_loss: None,
                replayed: Progress::default(),
                welcome,
                key,
                began,
                by_ticket: false,
                remains,
                slot,
            },
            compute,
        )
    }
}

#[cfg(test)]
mod tests {
    use ogel_pgwire::{read_first_packet, scram::Verifier};
    use tokio::net::TcpListener;

    use super::*;

    /// Somebody else may have the address of a database that has gone.
    #[tokio::test]
    async fn a_server_that_proves_nothing_gets_no_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let server = async || {
            let (mut stream, _) = listener.accept().await.expect("a client");
            read_first_packet(&mut stream).await.expect("a packet");
            let mut out = BytesMut::new();
            put_message(&mut out, b'R', |body| body.put_u32(0));
            put_message(&mut out, b'K', |body| body.put_slice(b"12345678"));
            put_message(&mut out, b'Z', |body| body.put_u8(b'I'));
            stream.write_all_buf(&mut out).await.expect("written");
        };
        let (parameters, place) =
            (BTreeMap::new(), Awake { address, timeline: None, last_loss: None, ticket_secret: None, is_door: false });
        let password = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        let ticket = Ticket::parse(b"7.0.signature\0").expect("a ticket");
        let secret = ticket.keys(&TicketSecret("secret".into()));
        for (keys, ticket) in [(password, None), (secret, Some(&ticket))] {
            let (opened, ()) = tokio::join!(log_in_at(&place, &parameters, &keys, ticket), server());
            assert!(matches!(opened, Err(Refusal::NotNow(_))));
        }
    }

    /// A trigger may greet whoever logs in. It does not run again for those who have the server later.
    #[tokio::test]
    async fn what_a_login_causes_is_kept_apart() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let (stream, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (stream, (mut server, _)) = (stream.expect("connected"), accepted.expect("a client"));
        let mut out = BytesMut::new();
        for (tag, body) in [(b'S', &b"TimeZone\0UTC\0"[..]), (b'K', b"12345678"), (b'N', b"Mwelcome\0\0"), (b'Z', b"I")]
        {
            put_message(&mut out, tag, |message| message.put_slice(body));
        }
        server.write_all_buf(&mut out).await.expect("written");
        let Ok(Welcome { head, notices, tail, .. }) = welcome(&mut stream.into()).await else { panic!("it is whole") };
        assert_eq!([head[0], notices[0], tail[0]], *b"SNZ");
        assert_eq!(tail.len(), 6);
    }
}
