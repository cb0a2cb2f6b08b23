//! The other safekeepers: news of progress, and WAL for whoever is behind.
//!
//! Each node keeps one connection to each peer and sends on it what has changed, for all timelines together ([`status`]); a
//! timeline at rest costs nothing. What the news means is decided by the acceptors alone.

pub mod ask;
mod changes;
mod fetch;
pub mod report;
pub mod status;
pub mod wal_stream;

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::BufMut;
use ogel_ids::{Lsn, NodeId, Term};
use ogel_pgwire::{Address, Client, ConnectOptions, CopyBothReader, CopyBothWriter, Endpoint, WireError, sqlstate};
use ogel_service::{Shutdown, auth::TokenSource};
use quorum::FetchId;
use tokio::{sync::Notify, task::AbortHandle, time::timeout};

use changes::{Changes, Listeners};

use crate::{
    health::PEERS,
    timeline::{Shared, Timeline},
    timeline_key::TimelineKey,
};

/// News are sent at most this often; what changed in between goes out together.
const NEWS_INTERVAL: Duration = Duration::from_millis(20);
/// Progress that a connected proposer brings about is told after this: it needs no help from the peers.
const LATER: Duration = Duration::from_millis(250);
/// What changed lately is told again this often: news may cross the opening of a timeline, or a failed fetch.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a change is told again.
const REPEAT_FOR: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// A frame of news is sent when it has grown to this.
const FRAME_BYTES: usize = 512 << 10;

/// What a peer is told of when it is connected: all timelines that are open, and what the node shares with them.
pub struct Told {
    /// Lists them.
    pub open_timelines: Box<dyn Fn() -> Vec<Arc<Timeline>> + Send + Sync>,
    /// Names the object store.
    pub shared: Shared,
}

/// The other safekeepers, from configuration.
pub struct Peers {
    links: BTreeMap<NodeId, Arc<Link>>,
    /// Pageservers that want to know which timelines are written to.
    listeners: Listeners,
}

/// One of them.
struct Link {
    node_id: NodeId,
    address: Endpoint,
    news: Changes,
    wake: Notify,
    /// There are news that need not go out at once.
    wake_later: Notify,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.links.values()).finish()
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.node_id, self.address)
    }
}

impl Peers {
    /// From node numbers and PostgreSQL-wire addresses; `token` is shown to them.
    pub fn new(addresses: BTreeMap<NodeId, String>, token: &TokenSource) -> Self {
        let endpoint = |address| {
            let token = token.clone();
            Endpoint::new(Address::Tcp(address), move || token.current())
        };
        let link = |(node_id, address)| {
            let link = Link {
                node_id,
                address: endpoint(address),
                news: Changes::default(),
                wake: Notify::new(),
                wake_later: Notify::new(),
            };
            (node_id, Arc::new(link))
        };
        Self { links: addresses.into_iter().map(link).collect(), listeners: Listeners::default() }
    }

    /// Where a peer's PostgreSQL-wire port is.
    pub fn address(&self, node_id: NodeId) -> Option<Endpoint> {
        self.links.get(&node_id).map(|link| link.address.clone())
    }

    /// All that are configured.
    pub fn addresses(&self) -> Vec<(NodeId, Endpoint)> {
        self.links.iter().map(|(&node_id, link)| (node_id, link.address.clone())).collect()
    }

    /// All timelines that change from now on.
    pub fn listen(&self) -> Arc<Changes> {
        self.listeners.add()
    }

    /// Has the timeline's status told to all peers, `soon` or with other news. Does not block.
    pub fn status_changed(&self, timeline: &Arc<Timeline>, soon: bool) {
        self.listeners.note(timeline);
        for link in self.links.values() {
            let first = link.news.note(timeline);
            if soon {
                link.wake.notify_one();
            } else if first {
                link.wake_later.notify_one();
            }
        }
    }

    /// Starts to read WAL from a peer for this timeline; it ends with `FetchEnded`.
    pub fn fetch(
        &self,
        timeline: Arc<Timeline>,
        fetch: FetchId,
        peer: NodeId,
        peer_term: Term,
        range: Range<Lsn>,
    ) -> AbortHandle {
        let address = self.links.get(&peer).map(|link| link.address.clone());
        let task = ogel_service::task::spawn(async move {
            let result = match address {
                Some(address) => fetch::fetch(&timeline, fetch, address, peer_term, range.clone()).await,
                None => Err(wal_stream::FetchError::UnknownPeer(peer)),
            };
            match result {
                Ok(()) => {
                    tracing::info!(timeline = %timeline.key(), %peer, from = %range.start, to = %range.end, "caught up from a peer")
                }
                Err(error) => {
                    tracing::warn!(timeline = %timeline.key(), %peer, %error, "could not catch up from a peer; will retry")
                }
            }
            timeline.fetch_ended(fetch);
        });
        task.abort_handle()
    }

    /// Keeps a connection to each peer until shutdown.
    pub fn start(&self, told: &Arc<Told>, shutdown: &Shutdown) {
        for link in self.links.values() {
            let (link, told, end) = (link.clone(), told.clone(), shutdown.clone());
            shutdown.spawn_lasting(PEERS, async move {
                tokio::select! {
                    () = link.keep_connected(&told) => {}
                    () = end.wait() => {}
                }
            });
        }
    }
}

impl Link {
    async fn keep_connected(&self, told: &Told) {
        let mut said = false;
        loop {
            // What changes until it is there need not be kept open for it: news from there open what is needed.
            self.news.listens(false);
            match self.tell_news(told).await.inspect_err(|error| PEERS.fail(&self.address, error)) {
                // Said once per outage: a peer may be down for long.
                Err(error) if !said => {
                    tracing::warn!(peer = %self.node_id, address = %self.address, %error, "no connection to a peer; retrying");
                    said = true;
                }
                Err(_) => {}
                Ok(()) => said = false,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns when the connection has ended after it had worked; an error when it never did.
    async fn tell_news(&self, told: &Told) -> Result<(), WireError> {
        let (version, mut reader, mut writer) = self.open_news().await?;
        tracing::info!(peer = %self.node_id, address = %self.address, version, "connected to a peer");
        PEERS.succeed(&self.address);
        self.news.listens(true);
        for timeline in (told.open_timelines)() {
            self.news.note(&timeline);
        }
        self.wake.notify_one();
        let begin = || status::begin(version, told.shared.object_store());
        let ended = tokio::select! {
            result = self.send_news(&mut writer, &begin) => result,
            // The peer never sends anything but the end.
            result = reader.receive() => result.map(|_| ()),
        };
        if let Err(error) = ended {
            tracing::info!(peer = %self.node_id, %error, "connection to a peer ended");
        }
        Ok(())
    }

    /// In the newest version that the peer understands, too.
    async fn open_news(&self) -> Result<(u32, CopyBothReader, CopyBothWriter), WireError> {
        let options = ConnectOptions::new(self.address.clone()).parameter("replication", "true");
        let mut versions = status::VERSIONS.rev().peekable();
        loop {
            let version = versions.next().expect("there is one, and the last one ends the loop");
            match Client::connect(&options).await?.copy_both(&format!("PEER_STATUS {version}")).await {
                Err(WireError::Server(refusal))
                    if refusal.sqlstate == sqlstate::FEATURE_NOT_SUPPORTED && versions.peek().is_some() => {}
                opened => return opened.map(|(reader, writer)| (version, reader, writer)),
            }
        }
    }

    /// Waits until news are to go out.
    async fn news(&self) {
        tokio::select! {
            () = self.wake.notified() => {}
            () = async {
                self.wake_later.notified().await;
                tokio::time::sleep(LATER).await;
            } => {}
        }
    }

    async fn send_news(
        &self,
        writer: &mut CopyBothWriter,
        begin: &(impl Fn() -> Vec<u8> + Sync),
    ) -> Result<(), WireError> {
        let mut recent: HashMap<TimelineKey, (Arc<Timeline>, Instant)> = HashMap::new();
        let mut repeated = Instant::now();
        loop {
            let _when_it_is_time_to_repeat = timeout(REPEAT_INTERVAL, self.news()).await;
            let now = Instant::now();
            let news = self.news.take();
            let mut told: Vec<Arc<Timeline>> = news.values().cloned().collect();
            recent.retain(|_, (_, changed)| now.duration_since(*changed) < REPEAT_FOR);
            if now.duration_since(repeated) >= REPEAT_INTERVAL {
                repeated = now;
                told.extend(
                    recent.iter().filter(|(key, _)| !news.contains_key(key)).map(|(_, (timeline, _))| timeline.clone()),
                );
            }
            recent.extend(news.into_iter().map(|(key, timeline)| (key, (timeline, now))));
            if let Err(_elapsed) = timeout(SEND_TIMEOUT, send_statuses(writer, begin, &told)).await {
                return Err(WireError::TimedOut("sending status to a peer"));
            }
            tokio::time::sleep(NEWS_INTERVAL).await;
        }
    }
}

/// An empty frame too, so that a dead connection shows.
async fn send_statuses(
    writer: &mut CopyBothWriter,
    begin: &impl Fn() -> Vec<u8>,
    timelines: &[Arc<Timeline>],
) -> Result<(), WireError> {
    let mut timelines = timelines.iter().peekable();
    loop {
        let mut frame = begin();
        while let Some(timeline) = timelines.next_if(|_| frame.len() < FRAME_BYTES) {
            status::encode(&mut frame, timeline.key(), &timeline.status());
        }
        writer.write(|body| body.put_slice(&frame));
        writer.flush().await?;
        if timelines.peek().is_none() {
            return Ok(());
        }
    }
}
