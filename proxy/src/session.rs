//! A client that is logged in, until it or its database has gone.

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use ogel_pgwire::{ServerMessage, put_message, put_text, sqlstate};
use ogel_util::Backoff;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use crate::{
    activity::Mark,
    cancel::Key as CancelKey,
    clients::Seen,
    closing,
    conversation::{Conversation, Refusing},
    greeting::Stream,
    identity::Identity,
    listeners::{Line, Listener},
    login::Failure,
    notices::not_now,
    pool::Pool,
    relay::{self, End, Others},
    server::{Server, Welcome},
    shared::Proxy,
    vanished,
};

/// SQLSTATE of a statement that its client has cancelled.
const QUERY_CANCELED: &str = "57014";
/// The message by which a client says good-bye.
const TERMINATE: u8 = b'X';
/// The bytes that are read of what a client says first after a pause; the relay reads the rest.
const FIRST_BYTES: usize = 1 << 10;
/// The first read of a listener is smaller than `FIRST_BYTES`: thousands wait, and seldom speak.
const FIRST_BYTES_OF_LISTENERS: usize = 128;
/// The buffer for what a server says while it takes over a session, and for what a client says that gets none.
const ANSWER_BYTES: usize = 8 << 10;
/// The pause between two tries to let a client listen without its server: at first, and at most.
const LISTEN_AGAIN_PAUSES: Backoff = Backoff::from_millis(20, 2_000);

/// A client that is logged in.
pub struct Session<'a> {
    pub proxy: &'a Proxy,
    /// What `SHOW CLIENTS` tells of this client.
    pub seen: &'a Seen,
    pub stream: Stream,
    /// The client speaks version 3.2 of the protocol, whose keys for cancelling are longer.
    pub takes_long_key: bool,
    pub identity: Identity,
}

/// What a session keeps from one server to the next.
struct Kept<'a> {
    talk: Mutex<Conversation>,
    mark: Arc<Mark>,
    cancel_key: CancelKey<'a>,
    /// Set for a client that has listened without a server, or has tried to.
    listener: Option<Box<Listener>>,
    /// What the client has said, and no server has heard yet.
    said: Vec<u8>,
    /// The client was greeted without a server, and has had none since.
    is_new: bool,
    has_had_server: bool,
    /// The `server_version` that the client was told last, as in [`Welcome`].
    version: Bytes,
}

#[derive(PartialEq, Eq)]
enum Client {
    There,
    Gone,
}

impl<'a> Session<'a> {
    /// Serves the client to its end. A client that does nothing lets go of its server when somebody else needs it, or
    /// the database shall sleep, and has another one when it speaks again.
    pub async fn run(&mut self) -> Result<(), Failure> {
        let pool = self.proxy.pools.of(&self.identity.target.endpoint);
        let _member = pool.join();
        let (mut server, mut kept) = Box::pin(self.begin(&pool)).await?;
        while server.is_some() || self.park(&mut kept).await? == Client::There {
            if Box::pin(self.use_server(server.take(), &pool, &mut kept)).await? == Client::Gone {
                break;
            }
        }
        Ok(())
    }

    /// Greets the client. That needs a server only when the pool does not know what one would say.
    async fn begin(&mut self, pool: &Arc<Pool>) -> Result<(Option<Server>, Kept<'a>), Failure> {
        let (nameless, name) = self.identity.key.without_name();
        let login = mem::replace(&mut self.identity.key, pool.share(Arc::new(nameless)));
        let (server, welcome) = match pool.greeting(&self.identity.key) {
            Some(welcome) => (None, welcome),
            None => {
                let known = self.identity.target.take_place();
                let server = self.identity.server(self.proxy, pool, known, true, Some(&mut self.stream)).await?;
                let welcome = server.welcome.clone();
                (Some(server), welcome)
            }
        };
        let cancel_key = self.proxy.cancels.add(welcome.process(), self.takes_long_key);
        let is_first = server.as_ref().is_some_and(|server| server.remains.are_none());
        self.greet(&welcome, is_first, &name, &cancel_key.bytes).await?;
        let mark = self.proxy.activity.join(&self.identity.target.endpoint, &login.parameters);
        let talk = Conversation::new(welcome.reports, welcome.process()).greeted(&welcome.head);
        let talk = Mutex::new(talk.begun_with(welcome.defaults.clone()).named(name).beside(pool.taken()));
        let (is_new, version) = (server.is_none(), welcome.version.clone());
        Ok((
            server,
            Kept { talk, mark, cancel_key, listener: None, said: Vec::new(), is_new, has_had_server: false, version },
        ))
    }

    /// Waits without a server until the client has said something that needs one, unless it has already.
    async fn park(&mut self, kept: &mut Kept<'_>) -> Result<Client, Failure> {
        loop {
            if kept.said.is_empty() {
                self.proxy.metrics.parked.inc();
                let proxy = self.proxy;
                let spoken = tokio::select! {
                    biased;
                    spoken = self.until_spoken(kept) => spoken,
                    () = proxy.closing.until_begun() => Err(closing::farewell().into()),
                };
                self.proxy.metrics.parked.dec();
                spoken?;
            }
            let mut answer = {
                let mut talk = kept.talk.lock();
                if talk.has_left() || matches!(kept.said.first(), None | Some(&TERMINATE)) {
                    return Ok(Client::Gone);
                }
                let is_plain = !kept.is_new && kept.listener.is_none();
                let Some(answer) = is_plain.then(|| talk.answer_probe(&kept.said)).flatten() else { break };
                answer
            };
            kept.said.clear();
            kept.mark.hears(answer.len() as u64);
            self.proxy.metrics.probes.inc();
            self.stream.write_all_buf(&mut answer).await?;
            self.stream.flush().await?;
        }
        kept.mark.speaks();
        Ok(Client::There)
    }

    /// Reads the client's first bytes after a pause. A listener gets its notifications meanwhile.
    async fn until_spoken(&mut self, Kept { listener, said, mark, .. }: &mut Kept<'_>) -> Result<(), Failure> {
        let Some(listener) = listener else { return Ok(self.read(said, FIRST_BYTES).await?) };
        said.resize(FIRST_BYTES_OF_LISTENERS, 0);
        let count = Box::pin(listener.until_spoken(&mut self.stream, said, mark)).await?;
        said.truncate(count);
        Ok(())
    }

    /// Lets the client talk to a server until it can do without. Where none can be had, its query fails.
    async fn use_server(
        &mut self,
        server: Option<Server>,
        pool: &Arc<Pool>,
        kept: &mut Kept<'_>,
    ) -> Result<Client, Failure> {
        match self.move_to_server(server, pool, kept).await? {
            Ok(server) => {
                let known_loss = &mut self.identity.target.last_loss;
                if kept.has_had_server && server.last_loss > *known_loss {
                    return Err(restarted_with_loss().into());
                }
                *known_loss = server.last_loss.max(*known_loss);
                (kept.is_new, kept.has_had_server) = (false, true);
                self.tell_version(&server.welcome, &mut kept.version).await?;
                self.relay(server, pool, kept).await
            }
            // Without a server, no transaction can be left in the failed state that the client would expect.
            Err(reason) if kept.talk.lock().is_in_probe_transaction() => {
                Err(ServerMessage { severity: "FATAL".into(), ..reason }.into())
            }
            Err(reason) => {
                kept.said = Box::pin(self.refuse(mem::take(&mut kept.said), reason, &kept.talk)).await?;
                Ok(Client::There)
            }
        }
    }

    /// Tells the client that its server has another version than it knows. Drivers choose their SQL by that.
    async fn tell_version(&mut self, welcome: &Welcome, known: &mut Bytes) -> std::io::Result<()> {
        if *known == welcome.version || welcome.version.is_empty() {
            return Ok(());
        }
        known.clone_from(&welcome.version);
        let mut out = BytesMut::new();
        put_message(&mut out, b'S', |body| body.put_slice(known));
        self.stream.write_all_buf(&mut out).await?;
        self.stream.flush().await
    }

    /// Lets the client talk to a server that has its session, and gives the server back afterwards.
    async fn relay(&mut self, mut server: Server, pool: &Arc<Pool>, kept: &mut Kept<'_>) -> Result<Client, Failure> {
        let Kept { talk, mark, cancel_key, listener, said, .. } = kept;
        let idle_after = self.identity.target.idle_after_s.map(Duration::from_secs);
        talk.get_mut().set_process(server.welcome.process());
        self.identity.follow_own_writes(self.proxy, &server, talk.get_mut().own_writes());
        // Probes are answered only while their client has no server.
        let is_brief = talk.get_mut().is_prober();
        if let Some(listener) = listener {
            let line = Line { client: &mut self.stream, server: &mut server.stream, talk, mark };
            Box::pin(listener.move_to_server(line)).await?;
        }
        cancel_key.leads_to(&server.address, server.welcome.key.clone());
        let holder = pool.hold(self.identity.key.clone());
        self.seen.is_active.store(true, Ordering::Relaxed);
        let (mut retry_at, mut pause) = (None, LISTEN_AGAIN_PAUSES.min);
        let end = loop {
            let others =
                Others { closing: &self.proxy.closing, pool, holder: &holder, idle_after, mark, retry_at, is_brief };
            let endpoint = &self.identity.target.endpoint;
            let end = tokio::select! {
                biased;
                end = relay::pass(&mut self.stream, &mut server.stream, talk, mem::take(said), others) => end?,
                lost = vanished::until_replaced(self.proxy, pool, endpoint, &server.address) => return Err(lost.into()),
            };
            if end == End::Closing {
                return Err(closing::farewell().into());
            }
            if end != End::Listens {
                if listener.take().is_some() {
                    talk.lock().keep_channels(0);
                }
                break end;
            }
            holder.note_busy();
            let (Proxy { feeds, states, metrics, .. }, Identity { target, key }) = (self.proxy, &self.identity);
            let feed_of = |source| feeds.of(&target.endpoint, key, source, pool.taken(), states, metrics);
            let line = Line { client: &mut self.stream, server: &mut server.stream, talk, mark };
            if Box::pin(Listener::move_to_feed(listener, feed_of, line)).await? {
                break end;
            }
            (retry_at, pause) = (Some(Instant::now() + pause), LISTEN_AGAIN_PAUSES.after(pause));
        };
        self.seen.is_active.store(false, Ordering::Relaxed);
        self.seen.listens.store(listener.is_some(), Ordering::Relaxed);
        drop(holder);
        if end == End::Gone {
            return Ok(Client::Gone);
        }
        cancel_key.leads_nowhere().await;
        server.remains = talk.lock().leave();
        match end {
            End::Idle => drop(server.end()),
            _ => pool.give(server, idle_after),
        }
        Ok(if talk.lock().has_left() { Client::Gone } else { Client::There })
    }

    /// Has a server take the session over: the one that is given, if it can. Or tells why there is none.
    async fn move_to_server(
        &mut self,
        mut given: Option<Server>,
        pool: &Arc<Pool>,
        Kept { talk, cancel_key, is_new, has_had_server, .. }: &Kept<'_>,
    ) -> Result<Result<Server, ServerMessage>, Failure> {
        let (mut is_new, mut is_first) = (*is_new, !has_had_server);
        loop {
            let mut server = match given.take() {
                Some(server) => server,
                None => match self.server_or_reason(pool, cancel_key, is_new).await? {
                    Ok(server) => server,
                    Err(reason) => return Ok(Err(reason)),
                },
            };
            if mem::take(&mut is_first) {
                self.adopt_login(&server.welcome, talk).await?;
            }
            let (taking_over, in_transaction) = {
                let mut talk = talk.lock();
                (talk.meet(&server.remains), talk.is_in_probe_transaction())
            };
            match exchange(&mut server, talk, taking_over).await {
                Ok(()) if in_transaction => {
                    let beginning = talk.lock().begin_probe_transaction();
                    exchange(&mut server, talk, beginning).await.map_err(|why| lost(&why))?;
                    return Ok(Ok(server));
                }
                Ok(()) => return Ok(Ok(server)),
                Err(why) if server.remains.are_none() => return Err(lost(&why).into()),
                // What others have left there cannot be taken away, by a time limit of theirs perhaps.
                Err(_) => talk.lock().retreat(),
            }
            is_new = false;
        }
    }

    /// Begins the session as its first server's login did. The client's greeting may have come from an older login.
    async fn adopt_login(&mut self, welcome: &Welcome, talk: &Mutex<Conversation>) -> std::io::Result<()> {
        if !talk.lock().adopt_login(&welcome.head, &welcome.defaults, &welcome.session) {
            return Ok(());
        }
        let mut out = parameter_statuses(welcome, talk.lock().application_name());
        self.stream.write_all_buf(&mut out).await?;
        self.stream.flush().await
    }

    /// A server for a client that has said something, or why that fails: its session goes on. Who has just logged in is
    /// sent away.
    async fn server_or_reason(
        &mut self,
        pool: &Arc<Pool>,
        key: &CancelKey<'_>,
        is_new: bool,
    ) -> Result<Result<Server, ServerMessage>, Failure> {
        let found = tokio::select! {
            biased; // who finds a server at once need not listen
            found = self.identity.server(self.proxy, pool, None, is_new, Some(&mut self.stream)) => found,
            () = key.cancelled() => {
                return Ok(Err(ServerMessage::error(QUERY_CANCELED, "canceling statement due to user request")));
            }
        };
        match found {
            Ok(server) => Ok(Ok(server)),
            // Other clients have all connections.
            Err(Failure::Refused(reason)) if !is_new && reason.sqlstate == sqlstate::TOO_MANY_CONNECTIONS => {
                Ok(Err(reason))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Lets a query fail of which a client has `said` something. Returns what it has said after it. When all
    /// connections are in use, that has waited as long, and fails too.
    async fn refuse(
        &mut self,
        mut said: Vec<u8>,
        reason: ServerMessage,
        talk: &Mutex<Conversation>,
    ) -> std::io::Result<Vec<u8>> {
        let is_for_all = reason.sqlstate == sqlstate::TOO_MANY_CONNECTIONS;
        let mut refusing = Refusing::new(reason);
        loop {
            let (mut answer, heard) = refusing.hear(&mut talk.lock(), &said);
            self.stream.write_all_buf(&mut answer).await?;
            self.stream.flush().await?;
            said.drain(..heard);
            if talk.lock().has_left() || (refusing.is_over() && (said.is_empty() || !is_for_all)) {
                return Ok(said);
            }
            if said.is_empty() {
                self.read(&mut said, ANSWER_BYTES).await?;
                if said.is_empty() {
                    talk.lock().client_leaves();
                }
            }
        }
    }

    /// Ends the login as the server has. `is_first`: nobody else has heard what the server says at its login.
    pub async fn greet(&mut self, welcome: &Welcome, is_first: bool, name: &str, key: &[u8]) -> std::io::Result<()> {
        let mut out = parameter_statuses(welcome, name);
        put_message(&mut out, b'K', |body| body.put_slice(key));
        if is_first {
            out.extend_from_slice(&welcome.notices);
        }
        out.extend_from_slice(&welcome.tail);
        self.stream.write_all_buf(&mut out).await?;
        self.stream.flush().await
    }

    /// The next thing that a client says which has no server, in `most` bytes; nothing when it has gone.
    async fn read(&mut self, said: &mut Vec<u8>, most: usize) -> std::io::Result<()> {
        said.resize(most, 0);
        let count = self.stream.read(said).await?;
        said.truncate(count);
        Ok(())
    }
}

fn parameter_statuses(welcome: &Welcome, name: &str) -> BytesMut {
    let mut out = welcome.head.clone();
    if !name.is_empty() {
        put_message(&mut out, b'S', |body| ["application_name", name].iter().for_each(|text| put_text(body, text)));
    }
    out
}

fn restarted_with_loss() -> ServerMessage {
    ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, "terminating connection because the compute was restarted")
        .with_detail("Its shutdown was not clean, or its unlogged tables were emptied.")
}

fn lost(why: &str) -> ServerMessage {
    not_now(format!("could not restore the session state: {why}"))
}

/// Sends the proxy's own messages to a server, and reads their answers. Fails if one that is needed does.
async fn exchange(server: &mut Server, talk: &Mutex<Conversation>, mut out: BytesMut) -> Result<(), String> {
    if out.is_empty() {
        return Ok(());
    }
    let broken = |error: std::io::Error| error.to_string();
    server.stream.write_all_buf(&mut out).await.map_err(broken)?;
    let mut bytes = vec![0; ANSWER_BYTES];
    while !talk.lock().is_answered() {
        let count = server.stream.read(&mut bytes).await.map_err(broken)?;
        if count == 0 {
            return Err("lost the connection to the database".into());
        }
        talk.lock().server_says(&bytes[..count]);
    }
    talk.lock().take_failure().map_or(Ok(()), Err)
}
