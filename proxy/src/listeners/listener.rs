//! A listening client's way from its server to the feed and back (hazard H73).

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use ogel_pgwire::{ServerMessage, WireError, sqlstate};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    backlog::{Id, Who},
    comeback::UNREACHABLE,
    feed::Running,
    loss::Loss,
};
use crate::{
    activity::Mark,
    conversation::{Conversation, Listening, Position, Source},
    greeting::Stream,
    login::Failure,
    server_stream::ServerStream,
};

/// The most bytes at once: of notifications that a client is sent, and of what its server says while it moves.
const BATCH_BYTES: usize = 8 << 10;
/// A client that has a server again waits so long for a feed that says nothing.
const FEED_PATIENCE: Duration = Duration::from_secs(30);
/// A client that will be disconnected has so long to take what it is being sent.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(5);

const OTHER_DATABASE: Loss =
    "the client's new server connection belongs to another database, or the branch's data was replaced";
const SERVER_FAILED: Loss = "the client's server connection failed";

/// A client and its server.
pub struct Line<'a> {
    pub client: &'a mut Stream,
    pub server: &'a mut ServerStream,
    pub talk: &'a Mutex<Conversation>,
    pub mark: &'a Mark,
}

impl Line<'_> {
    /// What the client is to hear of the server's next bytes; none when the server has gone.
    async fn read(&mut self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; BATCH_BYTES];
        let count = self.server.read(&mut bytes).await.ok().filter(|count| *count > 0)?;
        Some(self.talk.lock().server_says(&bytes[..count]).of(&bytes[..count]).to_vec())
    }
}

async fn send(client: &mut Stream, bytes: &[u8], mark: &Mark) -> Result<(), Failure> {
    if !bytes.is_empty() {
        client.write_all(bytes).await?;
        client.flush().await?;
        mark.hears(bytes.len() as u64);
    }
    Ok(())
}

/// A client that listens. It keeps the feed running also while it has a server.
pub struct Listener {
    feed: Arc<Running>,
    /// The client's number in the backlog, while it hears by the feed.
    id: Option<Id>,
    woken: Arc<Notify>,
    /// The client's channels, in the order in which its server had them.
    channels: Vec<Vec<u8>>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.leave_feed();
    }
}

impl Listener {
    /// Has a client that only listens do so by the feed, and its server listen no more. Returns whether that has
    /// worked; otherwise nothing has changed.
    pub async fn move_to_feed(
        kept: &mut Option<Box<Self>>,
        feed_of: impl FnOnce(Source) -> Arc<Running>,
        mut line: Line<'_>,
    ) -> Result<bool, Failure> {
        let Some(Listening { source, term, role, channels }) = line.talk.lock().listening() else { return Ok(false) };
        if !line.talk.lock().keep_channels(channels) {
            return Ok(false);
        }
        let feed = feed_of(source);
        feed.note_needed(term);
        let (woken, process) = (Arc::new(Notify::new()), line.talk.lock().told_process());
        // The client enters the backlog first: from here on the feed keeps what the server may not send any more.
        let id = feed.backlog.lock().enter(term, Who { role, process }, woken.clone());
        let listener = kept.insert(Box::new(Self { feed, id, woken, channels: Vec::new() }));
        let Some(id) = id else { return Ok(false) };
        listener.feed.metrics.listeners.inc();
        let mut asked = line.talk.lock().unlisten();
        line.server.write_all_buf(&mut asked).await.map_err(|_| listener.cut(SERVER_FAILED))?;
        while !line.talk.lock().is_answered() {
            let passed = line.read().await.ok_or_else(|| listener.cut(SERVER_FAILED))?;
            send(line.client, &passed, line.mark).await?;
        }
        let mut talk = line.talk.lock();
        let _the_tie_tells_what_came_of_it = talk.take_failure();
        match talk.take_told() {
            // The server still listens: the query that was to end that has been cancelled, say.
            _ if talk.only_listens() => {
                listener.leave_feed();
                Ok(false)
            }
            Some(told) if talk.is_free() => {
                listener.channels.clone_from(&told.channels);
                listener.feed.backlog.lock().settle(id, told);
                Ok(true)
            }
            _ => Err(listener.cut(SERVER_FAILED)),
        }
    }

    /// Sends a client its notifications until it says something. Returns how much of `said` that fills; nothing when it
    /// has gone.
    pub async fn until_spoken(&self, client: &mut Stream, said: &mut [u8], mark: &Mark) -> Result<usize, Failure> {
        loop {
            let messages = self.take(None)?.unwrap_or_default();
            if !messages.is_empty() {
                Box::pin(self.deliver(client, messages, mark)).await?;
                self.woken.notify_one(); // there may be more
            }
            tokio::select! {
                biased;
                count = client.read(said) => return Ok(count?),
                () = self.woken.notified() => {}
            }
        }
    }

    /// Has the client's new server listen, and sends the client what was committed before that, ahead of all that the
    /// server sends.
    pub async fn move_to_server(&mut self, mut line: Line<'_>) -> Result<(), Failure> {
        let mut asked = line.talk.lock().listen(&self.channels);
        line.server.write_all_buf(&mut asked).await.map_err(|_| self.cut(SERVER_FAILED))?;
        while !line.talk.lock().is_answered() {
            let passed = line.read().await.ok_or_else(|| self.cut(SERVER_FAILED))?;
            // The server tells its position before its first notification.
            let told = line.talk.lock().take_told();
            if let Some(told) = told {
                self.catch_up(told.position, &mut line).await?;
                self.leave_feed();
            }
            send(line.client, &passed, line.mark).await?;
        }
        let mut talk = line.talk.lock();
        match talk.listening() {
            _ if talk.take_failure().is_some() || self.id.is_some() => Err(self.cut(SERVER_FAILED)),
            Some(Listening { source, .. }) if source != self.feed.source() => Err(self.cut(OTHER_DATABASE)),
            _ => Ok(()),
        }
    }

    async fn catch_up(&self, until: Position, line: &mut Line<'_>) -> Result<(), Failure> {
        self.feed.note_needed(until.term);
        loop {
            let moved = pin!(self.feed.moved.notified());
            match self.take(Some(until))? {
                None => return Ok(()),
                Some(messages) if messages.is_empty() => {
                    timeout(FEED_PATIENCE, moved).await.map_err(|_| self.cut(UNREACHABLE))?;
                }
                Some(messages) => self.deliver(line.client, messages, line.mark).await?,
            }
        }
    }

    fn take(&self, until: Option<Position>) -> Result<Option<BytesMut>, Failure> {
        let Some(id) = self.id else { return Ok(None) };
        let taken = self.feed.backlog.lock().take(id, until, BATCH_BYTES);
        taken.map_err(|loss| self.cut(loss))
    }

    /// A client that does not read cannot be told why it is disconnected.
    async fn deliver(&self, client: &mut Stream, messages: BytesMut, mark: &Mark) -> Result<(), Failure> {
        let given_up = async {
            while self.id.and_then(|id| self.feed.backlog.lock().loss_of(id)).is_none() {
                self.woken.notified().await;
            }
            sleep(LAST_WORDS_WITHIN).await;
        };
        tokio::select! {
            biased;
            sent = send(client, &messages, mark) => sent,
            () = given_up => {
                self.feed.metrics.listeners_cut.inc();
                Err(WireError::TimedOut("sending notifications").into())
            }
        }
    }

    fn leave_feed(&mut self) {
        if let Some(id) = self.id.take() {
            self.feed.backlog.lock().leave(id);
            self.feed.metrics.listeners.dec();
        }
    }

    /// The end of a client that must not go on as if it had heard everything (H74).
    fn cut(&self, loss: Loss) -> Failure {
        self.feed.metrics.listeners_cut.inc();
        let text = format!("terminating connection: notifications may have been lost, because {loss}");
        let hint = "Reconnect, run LISTEN again, and check for changes that you may have missed.";
        ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, text).with_hint(hint).into()
    }
}
