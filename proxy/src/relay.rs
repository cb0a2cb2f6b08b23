//! Bytes both ways, until the client has gone or can do without its server.

use std::{
    io,
    pin::pin,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use bytes::BytesMut;
use ogel_pgwire::ALWAYS_TAKEN_BYTES;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    activity::Mark,
    closing::{Closing, Stage},
    conversation::{Conversation, Passed},
    greeting::Stream,
    pool::{Holder, Pool},
    server_stream::ServerStream,
};

/// The buffer of each direction: at first, and once a read has filled it.
const BUFFER_BYTES: usize = 8 << 10;
const LARGEST_BUFFER_BYTES: usize = 64 << 10;

/// A client that listens keeps its server for so long after its last word.
const LISTENS_AFTER: Duration = Duration::from_secs(1);

/// Why a relay has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum End {
    /// The client has gone, or the server: the other one has everything.
    Gone,
    /// The client has left, or can go on with another server when it speaks again: somebody else needs this one.
    Free,
    /// The client does nothing, and the database shall sleep, or has stopped.
    Idle,
    /// Nothing but `LISTEN` binds the client to the server, and it does nothing, or somebody else needs the server.
    Listens,
    /// The proxy is shutting down.
    Closing,
}

/// Who may need the server.
pub struct Others<'a> {
    pub pool: &'a Pool,
    pub closing: &'a Closing,
    /// What the pool sees of this client.
    pub holder: &'a Holder,
    /// A client that does nothing for so long needs none.
    pub idle_after: Option<Duration>,
    /// Told whenever the client says something, or is told something.
    pub mark: &'a Mark,
    /// The client listens, and could not do so without its server: that is tried again then, unless it speaks first.
    pub retry_at: Option<Instant>,
    /// The client gives its server back after each transaction, whether or not somebody waits.
    pub is_brief: bool,
}

fn grow(buffer: &mut Vec<u8>, filled: usize) {
    if filled == buffer.len() && filled < LARGEST_BUFFER_BYTES {
        buffer.resize(LARGEST_BUFFER_BYTES, 0);
    }
}

/// What both directions share. They run in one task, so nothing here is ever contended.
struct Relay<'a> {
    talk: &'a Mutex<Conversation>,
    others: Others<'a>,
    /// When the client has said something last.
    heard: Mutex<Instant>,
    /// Counts writes that are begun, but may not have arrived: until then the server cannot be given away.
    under_way: AtomicUsize,
    /// The server has answered something that the client's next words wait for.
    answered: Notify,
    /// Why the server does not hear. What it has said before can still be read.
    deafness: Mutex<Option<io::Error>>,
    /// At the last look only `LISTEN` bound the client.
    listens: AtomicBool,
    has_spoken: AtomicBool,
}

/// The direction to the server.
struct Upstream<'a> {
    stream: &'a ServerStream,
    /// Bytes that the server may not have read yet.
    unread: usize,
    /// Whether the server's machine has to acknowledge the unread bytes in time; not decided at first.
    is_pressed: Option<bool>,
}

impl Upstream<'_> {
    /// Notices a machine that has vanished before it hears so many bytes more.
    fn press(&mut self, bytes: usize) -> io::Result<()> {
        self.unread += bytes;
        let is_pressed = Some(self.unread <= ALWAYS_TAKEN_BYTES);
        if self.is_pressed != is_pressed {
            self.stream.must_acknowledge(is_pressed == Some(true))?;
            self.is_pressed = is_pressed;
        }
        Ok(())
    }
}

/// Passes everything on, beginning with what the client has said `first`. Unless it ends with [`End::Gone`], nothing is
/// lost.
pub async fn pass(
    client: &mut Stream,
    server: &mut ServerStream,
    talk: &Mutex<Conversation>,
    first: Vec<u8>,
    others: Others<'_>,
) -> io::Result<End> {
    let relay = Relay {
        talk,
        others,
        heard: Mutex::new(Instant::now()),
        under_way: AtomicUsize::new(0),
        answered: Notify::new(),
        deafness: Mutex::new(None),
        listens: AtomicBool::new(false),
        has_spoken: AtomicBool::new(false),
    };
    // A client that has said nothing must not keep what others have left there until it does.
    let closings = talk.lock().closings(first.is_empty());
    let opening = (!first.is_empty() || !closings.is_empty()).then_some((closings, first));
    if opening.is_none()
        && let Some(end) = relay.next()
    {
        return Ok(end);
    }
    let (client_reads, client_writes) = split(client);
    let (server_reads, server_writes) = (&*server, &*server);
    let mut upstream = Upstream { stream: server_writes, unread: 0, is_pressed: None };
    let mut down = pin!(relay.down(server_reads, client_writes));
    tokio::select! {
        biased;
        // A client that has said good-bye is still owed the answers to what it asked before.
        left = relay.up(client_reads, &mut upstream, opening) => {
            left?;
            match relay.next() {
                Some(end) => Ok(end),
                None => down.await,
            }
        }
        end = &mut down => end,
        end = relay.idle() => Ok(end),
        end = relay.wanted() => Ok(end),
    }
}

impl Relay<'_> {
    /// Passes bytes from the client to the server, until the client has left or the server hears no more. `opening` is
    /// what the proxy and the client have to say first.
    async fn up(
        &self,
        mut client: impl AsyncRead + Unpin,
        server: &mut Upstream<'_>,
        opening: Option<(BytesMut, Vec<u8>)>,
    ) -> io::Result<()> {
        if let Some((own, first)) = opening
            && let Err(error) = self.send(server, own, &first).await
        {
            *self.deafness.lock() = Some(error);
            return Ok(());
        }
        let mut bytes = vec![0; BUFFER_BYTES];
        while !self.talk.lock().has_left() {
            let count = client.read(&mut bytes).await?;
            if count == 0 {
                self.talk.lock().client_leaves();
                break;
            }
            *self.heard.lock() = Instant::now();
            self.has_spoken.store(true, Ordering::Relaxed);
            self.others.holder.note_busy();
            self.others.mark.speaks();
            if let Err(error) = self.send(server, BytesMut::new(), &bytes[..count]).await {
                *self.deafness.lock() = Some(error);
                return Ok(());
            }
            grow(&mut bytes, count);
        }
        // The server would wait for the rest, and keep its locks. This way it answers what it can, and rolls back.
        if !self.talk.lock().is_complete() {
            let _it_may_have_ended = server.stream.shutdown().await;
        }
        Ok(())
    }

    /// Has the server hear what the client has said, after what the proxy must say itself.
    async fn send(&self, server: &mut Upstream<'_>, mut own: BytesMut, mut said: &[u8]) -> io::Result<()> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        loop {
            let ((passed, taken), checks) = {
                let mut talk = self.talk.lock();
                if talk.is_answered() {
                    server.unread = 0;
                }
                (talk.client_says(said), talk.is_holding_client())
            };
            server.press(own.len() + passed.of(said).len())?;
            if own.is_empty() {
                server.stream.write_all(passed.of(said)).await?;
            } else {
                own.extend_from_slice(passed.of(said));
                server.stream.write_all_buf(&mut own).await?;
            }
            if !checks {
                break;
            }
            said = &said[taken..];
            while self.talk.lock().is_holding_client() {
                self.answered.notified().await;
            }
        }
        self.under_way.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }

    /// Passes bytes from the server to the client, until the server has gone or is not needed any more.
    async fn down(&self, mut server: &ServerStream, mut client: impl AsyncWrite + Unpin) -> io::Result<End> {
        let mut bytes = vec![0; BUFFER_BYTES];
        loop {
            // A server whose machine has vanished ends with an error, after a while.
            let read = match self.listens.load(Ordering::Relaxed) {
                false => server.read(&mut bytes).await,
                true => match self.read_while_listening(&mut server, &mut bytes).await {
                    Some(read) => read,
                    None => return Ok(End::Listens),
                },
            };
            let count = *read.as_ref().unwrap_or(&0);
            if count == 0 && self.talk.lock().is_free() {
                return Ok(End::Idle);
            }
            if count == 0 {
                let mut last_words = self.talk.lock().last_words(read.err().or_else(|| self.deafness.lock().take()));
                client.write_all_buf(&mut last_words).await?;
                client.shutdown().await?;
                return Ok(End::Gone);
            }
            let passed = self.take_answer(&bytes[..count]);
            let passed = passed.of(&bytes[..count]);
            if !passed.is_empty() {
                self.under_way.fetch_add(1, Ordering::Relaxed);
                client.write_all(passed).await?;
                client.flush().await?;
                self.others.mark.hears(passed.len() as u64);
                self.under_way.fetch_sub(1, Ordering::Relaxed);
            }
            if let Some(end) = self.next() {
                return Ok(end);
            }
            grow(&mut bytes, count);
        }
    }

    /// What the server says next; none when a client that only listens has had it for long enough.
    async fn read_while_listening(&self, server: &mut &ServerStream, bytes: &mut [u8]) -> Option<io::Result<usize>> {
        loop {
            let Some(until) = self.listens_until() else {
                self.listens.store(false, Ordering::Relaxed);
                return Some(server.read(bytes).await);
            };
            // Notifications may never pause.
            if until <= Instant::now() {
                return None;
            }
            if let Ok(read) = timeout_at(until, server.read(bytes)).await {
                return Some(read);
            }
        }
    }

    /// Until when a client keeps its server that only listens, if nobody else needs it. One that may miss something
    /// elsewhere keeps it as long as it would without `LISTEN`.
    fn listens_until(&self) -> Option<Instant> {
        let talk = self.talk.lock();
        if self.under_way.load(Ordering::Relaxed) > 0 || !talk.only_listens() {
            return None;
        }
        let after = if talk.may_miss() { self.others.idle_after } else { Some(LISTENS_AFTER) };
        self.retry_at().or_else(|| Some(*self.heard.lock() + after?))
    }

    /// When a move to the feed is tried again. What the client has said since may need the server, for `currval()` say.
    fn retry_at(&self) -> Option<Instant> {
        self.others.retry_at.filter(|_| !self.has_spoken.load(Ordering::Relaxed))
    }

    /// Returns what the client is to hear of an `answer`.
    fn take_answer(&self, answer: &[u8]) -> Passed {
        let mut talk = self.talk.lock();
        if talk.is_holding_client() {
            self.answered.notify_one();
        }
        let passed = talk.server_says(answer);
        // The pool learns of new settings before the client hears the answer, after which somebody may log in.
        if talk.take_new_settings() {
            self.others.pool.note_new_settings();
        }
        if let Some(name) = talk.take_database_to_empty() {
            self.others.pool.empty_database(&name);
        }
        passed
    }

    /// Decides whether the relay ends after an answer. Where it does not, the pool learns that the server could be had.
    fn next(&self) -> Option<End> {
        let talk = self.talk.lock();
        match (talk.is_free(), talk.has_left()) {
            _ if self.under_way.load(Ordering::Relaxed) > 0 => None,
            (_, false) if self.must_close(&talk) => Some(End::Closing),
            (true, _) if !talk.farewell().is_empty() => Some(End::Idle),
            (true, has_left) if has_left || self.others.pool.is_wanted(talk.may_miss()) => Some(End::Free),
            (true, _) if self.others.is_brief && !talk.may_miss() => Some(End::Free),
            (true, _) => {
                self.others.holder.note_resting(talk.may_miss());
                None
            }
            // The server wants something that nobody will send, or has answered all that it can.
            (false, true) if talk.waits_for_client() || talk.is_answered() => Some(End::Gone),
            (false, false) if talk.only_listens() => {
                self.listens.store(true, Ordering::Relaxed);
                if self.retry_at().is_some() {
                    return None;
                }
                if self.others.pool.is_wanted(talk.may_miss()) {
                    return Some(End::Listens);
                }
                self.others.holder.note_resting(talk.may_miss());
                None
            }
            _ => None,
        }
    }

    fn must_close(&self, talk: &Conversation) -> bool {
        match self.others.closing.stage() {
            Stage::Open => false,
            Stage::BetweenTransactions => talk.is_idle(),
            Stage::Now => talk.is_between_messages(),
        }
    }

    /// How the relay can end now, if at all: as `when_free` for a client that nothing binds.
    fn possible_end(&self, when_free: End) -> Option<End> {
        let talk = self.talk.lock();
        match self.under_way.load(Ordering::Relaxed) {
            0 if self.must_close(&talk) => Some(End::Closing),
            0 if talk.is_free() => Some(when_free),
            0 if talk.only_listens() => Some(End::Listens),
            _ => None,
        }
    }

    /// Ends when the client has done nothing for long, and can do without its server.
    async fn idle(&self) -> End {
        let Some(after) = self.others.idle_after else { return std::future::pending().await };
        loop {
            let due = *self.heard.lock() + after;
            sleep_until(due).await;
            if *self.heard.lock() + after > due {
                continue;
            }
            if let Some(end) = self.possible_end(End::Idle) {
                return end;
            }
            // The client waits for a long statement, or has something that only this server has.
            *self.heard.lock() = Instant::now();
        }
    }

    /// Ends when somebody else needs the server, and the client can do without it.
    async fn wanted(&self) -> End {
        loop {
            self.others.holder.wanted.notified().await;
            if let Some(end) = self.possible_end(End::Free) {
                return end;
            }
        }
    }
}

#[cfg(test)]
mod tests;
