//! The connection to one safekeeper.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use ogel_ids::{Lsn, NodeId, TenantId, TimelineId};
use ogel_pgwire::{Client, ConnectOptions, CopyBothReader, CopyBothWriter, Endpoint, WireError};
use ogel_util::Backoff;
use quorum::{AcceptorMessage, ProposerMessage};
use tokio::{sync::mpsc, task::JoinHandle};

use crate::config::SafekeeperAddress;

/// Between attempts to connect.
const RETRY: Backoff = Backoff::from_millis(50, 500);
/// A batch of messages goes out when it is this long.
const BATCH_BYTES: usize = 256 << 10;
/// WAL of this size is not copied into the batch.
const LARGE_BYTES: usize = 16 << 10;

/// WAL that is held back at most.
const MAX_HELD_BYTES: usize = 1 << 20;

/// See [`ProposerMessage::encode_in_two`].
type Message = (Bytes, Bytes);

/// What a link tells the driver.
pub(super) enum LinkEvent {
    /// Messages can be sent.
    Connected,
    /// The safekeeper said something.
    Message(AcceptorMessage),
    /// The connection is gone, or could not be made; why.
    Lost(String),
}

/// A [`LinkEvent`] and whose. `connection` tells news of an earlier connection from news of the current one.
pub(super) struct FromLink {
    pub node: NodeId,
    pub connection: u64,
    pub event: LinkEvent,
}

/// Which messages may wait, and for how long, for company.
#[derive(Debug, Clone, Copy)]
pub(super) enum Patience {
    /// None.
    None,
    /// Commit advances: an append that follows says the same and makes them needless.
    Advances(Duration),
    /// Appends too.
    All(Duration),
}

/// What waits.
#[derive(Default)]
struct Held {
    messages: Vec<Message>,
    /// WAL in them.
    bytes: usize,
    /// The last of them is a mere commit advance.
    ends_with_advance: bool,
    until: Option<Instant>,
}

impl Held {
    fn push(&mut self, message: Message, wal_bytes: usize, until: Instant) {
        self.messages.push(message);
        self.bytes += wal_bytes;
        self.ends_with_advance = wal_bytes == 0;
        self.until = Some(self.until.map_or(until, |earlier| earlier.min(until)));
    }

    fn drop_advance(&mut self) {
        if std::mem::take(&mut self.ends_with_advance) {
            self.messages.pop();
        }
        if self.messages.is_empty() {
            self.until = None;
        }
    }
}

/// One safekeeper, connected or about to be.
pub(super) struct Link {
    safekeeper: SafekeeperAddress,
    endpoint: Endpoint,
    tenant: TenantId,
    timeline: TimelineId,
    events: mpsc::UnboundedSender<FromLink>,
    connection: u64,
    /// Whether the driver's proposer has been told that this connection stands.
    pub announced: bool,
    retry_after: Duration,
    outgoing: mpsc::UnboundedSender<Message>,
    held: Held,
    task: JoinHandle<()>,
    /// Why the last connection ended.
    pub last_error: Option<String>,
    /// It has no disk space, and its flush_lsn since, once it has said that.
    without_space: Option<Option<Lsn>>,
    /// What the safekeeper, or our own side, has against this connection: says more than how it ends.
    blame: Option<String>,
}

impl Link {
    /// Starts connecting.
    pub fn start(
        safekeeper: SafekeeperAddress,
        endpoint: Endpoint,
        tenant: TenantId,
        timeline: TimelineId,
        events: mpsc::UnboundedSender<FromLink>,
    ) -> Self {
        let (outgoing, _unused) = mpsc::unbounded_channel();
        let mut link = Self {
            safekeeper,
            endpoint,
            tenant,
            timeline,
            events,
            connection: 0,
            announced: false,
            retry_after: RETRY.min,
            outgoing,
            held: Held::default(),
            task: ogel_service::task::spawn(async {}),
            last_error: None,
            without_space: None,
            blame: None,
        };
        link.connect(Duration::ZERO);
        link
    }

    /// Whether news with this number is of the current connection.
    pub fn is_current(&self, connection: u64) -> bool {
        self.connection == connection
    }

    /// It does its work: the next loss is answered quickly.
    pub fn works(&mut self) {
        self.retry_after = RETRY.min;
        self.last_error = None;
    }

    /// It has answered. One without disk space answers too, but flushes nothing: its reason stays until it does.
    pub fn progresses(&mut self, flush_lsn: Lsn) {
        match &mut self.without_space {
            Some(since) if since.is_none_or(|since| since == flush_lsn) => *since = Some(flush_lsn),
            _ => {
                self.without_space = None;
                self.works();
            }
        }
    }

    /// It has no disk space now.
    pub fn waits_for_space(&mut self) {
        self.without_space.get_or_insert(None);
    }

    /// It cannot be used as it is.
    pub fn blame(&mut self, reason: String) {
        self.say_once(&reason);
        self.last_error = Some(reason.clone());
        self.blame = Some(reason);
    }

    /// The same sentence ten times a second would bury all others.
    fn say_once(&self, reason: &str) {
        if self.last_error.as_deref() != Some(reason) {
            let SafekeeperAddress { node_id, address } = &self.safekeeper;
            tracing::warn!(safekeeper = %node_id, %address, reason, "the safekeeper is unavailable");
        }
    }

    /// Drops the connection and makes a new one after a back-off.
    pub fn reconnect(&mut self, reason: String) {
        let reason = self.blame.take().unwrap_or(reason);
        self.say_once(&reason);
        self.last_error = Some(reason);
        self.announced = false;
        let after = self.retry_after;
        self.retry_after = RETRY.after(after);
        self.connect(after);
    }

    fn connect(&mut self, after: Duration) {
        self.task.abort();
        self.connection += 1;
        let (outgoing, queue) = mpsc::unbounded_channel();
        self.outgoing = outgoing;
        self.held = Held::default();
        let options = ConnectOptions::new(self.endpoint.clone())
            .setting("ogel.tenant", self.tenant)
            .setting("ogel.timeline", self.timeline)
            .setting("ogel.feedback", "on")
            .setting(ogel_api::storage::restore::WRITES_DISABLED_OPTION, "on")
            .setting("ogel.rate_limits", "on")
            .setting("ogel.generations", "on");
        let (events, node, connection) = (self.events.clone(), self.safekeeper.node_id, self.connection);
        let tell = move |event| {
            let _driver_is_gone = events.send(FromLink { node, connection, event });
        };
        self.task = ogel_service::task::spawn(async move {
            pause(after).await;
            if let Err(reason) = serve(options, queue, &tell).await {
                tell(LinkEvent::Lost(reason));
            }
        });
    }

    /// Queues a message; never waits. The proposer bounds what is on its way, so the queue is bounded too.
    ///
    /// What `patience` allows to wait stays here until [`Link::release_due`], or until something follows that may not.
    pub fn send(&mut self, message: &ProposerMessage, patience: Patience) {
        if let ProposerMessage::Append(append) = message
            && append.begin != Lsn::INVALID
        {
            self.held.drop_advance(); // this append says the same, and more
            let patience = match patience {
                Patience::None => None,
                Patience::Advances(time) => append.wal.is_empty().then_some(time),
                Patience::All(time) => Some(time),
            };
            if let Some(time) = patience
                && self.held.bytes + append.wal.len() <= MAX_HELD_BYTES
            {
                return self.held.push(message.encode_in_two(), append.wal.len(), Instant::now() + time);
            }
        }
        self.release();
        let _lost_and_reported = self.outgoing.send(message.encode_in_two());
    }

    /// When what is held back must go out.
    pub fn held_until(&self) -> Option<Instant> {
        self.held.until
    }

    /// Sends what was held back long enough.
    pub fn release_due(&mut self, now: Instant) {
        if self.held.until.is_some_and(|until| until <= now) {
            self.release();
        }
    }

    /// Sends what was held back.
    pub fn release(&mut self) {
        for message in std::mem::take(&mut self.held).messages {
            let _lost_and_reported = self.outgoing.send(message);
        }
    }

    /// Lets what is queued go out, for at most `limit`.
    pub async fn close(mut self, limit: Duration) {
        self.release();
        drop(self.outgoing);
        let mut task = self.task;
        if !self.announced || tokio::time::timeout(limit, &mut task).await.is_err() {
            task.abort();
        }
    }
}

/// A timer of no time takes a millisecond.
pub(super) async fn pause(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

async fn serve(
    options: ConnectOptions,
    queue: mpsc::UnboundedReceiver<Message>,
    tell: &impl Fn(LinkEvent),
) -> Result<(), String> {
    let text = |error: WireError| error.to_string();
    let client = Client::connect(&options).await.map_err(text)?;
    let (reader, writer) = client.copy_both("START_WAL_PUSH").await.map_err(text)?;
    tell(LinkEvent::Connected);
    // Two loops that do not wait for each other: a full socket must not keep answers from being read.
    tokio::select! {
        result = receive(reader, tell) => result,
        result = transmit(writer, queue) => result.map_err(text),
    }
}

async fn receive(mut reader: CopyBothReader, tell: &impl Fn(LinkEvent)) -> Result<(), String> {
    while let Some(payload) = reader.receive().await.map_err(|error| error.to_string())? {
        tell(LinkEvent::Message(AcceptorMessage::decode(payload).map_err(|error| error.to_string())?));
    }
    Err("the safekeeper ended the stream".into())
}

/// Ends well when the driver has closed the queue.
async fn transmit(mut writer: CopyBothWriter, mut queue: mpsc::UnboundedReceiver<Message>) -> Result<(), WireError> {
    while let Some(message) = queue.recv().await {
        put(&mut writer, message).await?;
        while writer.pending_bytes() < BATCH_BYTES {
            let Ok(message) = queue.try_recv() else { break };
            put(&mut writer, message).await?;
        }
        writer.flush().await?;
    }
    writer.finish().await
}

/// Small messages are collected; a large one goes out behind them as it is.
async fn put(writer: &mut CopyBothWriter, (head, wal): Message) -> Result<(), WireError> {
    if wal.len() >= LARGE_BYTES {
        return writer.send(&head, &wal).await;
    }
    writer.write(|body| {
        body.put(head);
        body.put(wal);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_keeps_its_order_and_its_deadline() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let message = |name: &'static str| (Bytes::from_static(name.as_bytes()), Bytes::new());
        let mut held = Held::default();
        held.push(message("wal 1"), 10, at(5));
        held.push(message("advance"), 0, at(7));
        held.drop_advance();
        held.push(message("wal 2"), 20, at(9));
        held.drop_advance();
        assert_eq!(held.messages, [message("wal 1"), message("wal 2")], "only an advance is made needless");
        assert_eq!((held.bytes, held.until), (30, Some(at(5))), "the first has waited longest");

        let mut held = Held::default();
        held.push(message("advance"), 0, at(1));
        held.drop_advance();
        assert_eq!((held.messages.len(), held.until), (0, None), "no timer for nothing");
    }
}
