//! The task that hears all notifications of a database, from one compute to the next, as long as a client needs it.

use std::{
    collections::HashMap,
    ops::Deref,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ogel_api::proxy::{Awake, EndpointState};
use ogel_pgwire::WireError;
use ogel_util::Backoff;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep},
};

use super::{
    backlog::Backlog,
    comeback::{Comeback, Elsewhere, REPLACED, Step},
    loss::Loss,
    memory::{Accounts, Charge, Limit},
    wire::{Connection, Said},
};
use crate::{
    conversation::{Source, Taken},
    key::Key,
    metrics::Metrics,
    server::Refusal,
    states::{Followed, States},
};

/// The most bytes that are kept for slow listeners of a database. Beyond that the feed pauses until half of them are
/// left, and the compute keeps the rest.
const MOST_BYTES: usize = 8 << 20;
/// A feed pauses for so long at most: all listeners of the database wait meanwhile.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The time between two looks while a feed pauses, and between its first tries to connect.
const RETRY: Backoff = Backoff::from_millis(10, 2_000);

const DROPPED: Loss = "the database was dropped";

/// What the task shares with the listeners.
pub struct Feed {
    /// A major upgrade changes its timeline.
    source: Mutex<Source>,
    /// Notifications that listeners have still to hear, and what wakes each listener.
    pub backlog: Mutex<Backlog<Arc<Notify>>>,
    /// Told whenever the feed has come further, or has given up.
    pub moved: Notify,
    pub metrics: Metrics,
    endpoint: String,
    /// The name of the database, as its first listener has called it.
    name: String,
    /// The highest term in which a client has had a server.
    needed_term: AtomicU64,
    needed: Notify,
    is_connected: AtomicBool,
    feeds: Feeds,
    /// The size of all backlogs of this endpoint.
    compute_bytes: Taken,
}

/// Ends the task when the last client drops it.
pub struct Running {
    feed: Arc<Feed>,
    task: AbortHandle,
}

impl Deref for Running {
    type Target = Feed;

    fn deref(&self) -> &Feed {
        &self.feed
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// All feeds of the proxy, by endpoint and database.
#[derive(Default, Clone)]
pub struct Feeds {
    all: Arc<Mutex<ByDatabase>>,
    /// The size of all backlogs.
    bytes: Taken,
}

type ByDatabase = HashMap<(String, Source), Weak<Running>>;

impl Feeds {
    /// The feed of a client's database. One is begun where there is none, or one that has given up.
    pub fn of(
        &self,
        endpoint: &str,
        login: &Key,
        source: Source,
        share: Taken,
        states: &States,
        metrics: &Metrics,
    ) -> Arc<Running> {
        let (mut all, key) = (self.all.lock(), (endpoint.to_owned(), source));
        if let Some(running) = all.get(&key).and_then(Weak::upgrade).filter(|one| !one.backlog.lock().is_lost()) {
            return running;
        }
        let sibling = all.iter().filter(|((other, _), _)| other == endpoint).find_map(|(_, one)| one.upgrade());
        let compute_bytes = sibling.map(|one| one.compute_bytes.clone()).unwrap_or_default();
        let accounts = Accounts { share, compute: compute_bytes.clone(), proxy: self.bytes.clone() };
        let feed = Arc::new(Feed {
            source: Mutex::new(key.1.clone()),
            backlog: Mutex::new(Backlog::new(Charge::new(accounts))),
            moved: Notify::new(),
            metrics: metrics.clone(),
            endpoint: key.0.clone(),
            name: login.names().0,
            needed_term: AtomicU64::new(0),
            needed: Notify::new(),
            is_connected: AtomicBool::new(false),
            feeds: self.clone(),
            compute_bytes,
        });
        let task = ogel_service::task::spawn(feed.clone().run(states.follow(&key.0))).abort_handle();
        let running = Arc::new(Running { feed, task });
        all.retain(|_, one| one.strong_count() > 0);
        all.insert(key, Arc::downgrade(&running));
        running
    }

    /// Endpoint and database of each feed that has a connection.
    pub fn connected(&self) -> Vec<(String, String)> {
        let all = self.all.lock();
        let connected = all.values().filter_map(Weak::upgrade).filter(|one| one.is_connected.load(Ordering::Relaxed));
        connected.map(|one| (one.endpoint.clone(), one.name.clone())).collect()
    }
}

/// Counts a feed as connected.
struct Connected<'a>(&'a Feed);

impl<'a> Connected<'a> {
    fn new(feed: &'a Feed) -> Self {
        feed.metrics.feeds.inc();
        feed.is_connected.store(true, Ordering::Relaxed);
        Self(feed)
    }
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.metrics.feeds.dec();
        self.0.is_connected.store(false, Ordering::Relaxed);
    }
}

/// How a connection has ended.
enum End {
    /// The connection never began.
    Refused(String),
    /// The flag is set if the compute had reported progress on this connection.
    Broken(WireError, bool),
    Stopped,
    Lost(Loss),
}

impl Feed {
    /// Whose notifications it hears now.
    pub fn source(&self) -> Source {
        self.source.lock().clone()
    }

    /// Goes on with the timeline that an upgrade has made of this one. Its terms continue the old ones, so the backlog
    /// still notices a compute that was not heard (H74).
    fn follow_upgrade(&self, state: Option<&EndpointState>) {
        let Some(EndpointState { upgraded_from: Some(old), place: Some(place), .. }) = state else { return };
        let mut source = self.source.lock();
        if let Some(new) = place.timeline.filter(|_| old.to_string() == source.timeline) {
            source.timeline = new.to_string();
        }
    }

    /// A client has a server of this term: that compute runs, whatever the control plane has said so far.
    pub fn note_needed(&self, term: u64) {
        if self.needed_term.fetch_max(term, Ordering::Relaxed) < term {
            self.needed.notify_one();
        }
    }

    async fn run(self: Arc<Self>, states: Followed) {
        let loss = self.follow(states).await;
        tracing::info!(endpoint = self.endpoint, database = self.name, reason = loss, "disconnecting LISTEN clients");
        self.backlog.lock().lose(loss, |waker| waker.notify_one());
        self.moved.notify_waiters();
    }

    /// Connects whenever the compute runs, until something may have been missed.
    async fn follow(&self, mut states: Followed) -> Loss {
        let (mut comeback, mut since, mut step) = (Comeback::First, Instant::now(), RETRY.min);
        loop {
            let state = states.borrow_and_update().clone();
            self.follow_upgrade(state.as_ref());
            let is_needed = self.needed_term.load(Ordering::Relaxed) > self.backlog.lock().heard().term;
            let place = match comeback.next(state.as_ref(), &self.source().timeline, is_needed, since.elapsed()) {
                Step::GiveUp(loss) => return loss,
                Step::Connect(place) => Some(place.clone()),
                Step::Wait => None,
            };
            if let Some(place) = place {
                match self.hear(&place, &states).await {
                    End::Lost(loss) => return loss,
                    End::Refused(reason) => tracing::debug!(
                        endpoint = self.endpoint,
                        reason,
                        "the compute rejected the notification connection"
                    ),
                    End::Stopped => {
                        comeback = Comeback::stopped(states.borrow().as_ref());
                        (since, step) = (Instant::now(), RETRY.min);
                    }
                    // A feed that fails after each start must reach the time limit of its first failure.
                    End::Broken(_, false) if matches!(comeback, Comeback::Broken(_)) => {}
                    End::Broken(error, _) => {
                        tracing::info!(endpoint = self.endpoint, %error, "lost the notification connection; reconnecting");
                        (comeback, since, step) = (Comeback::Broken(place), Instant::now(), RETRY.min);
                    }
                }
            }
            step = tokio::select! {
                Ok(()) = states.changed() => RETRY.min,
                () = self.needed.notified() => RETRY.min,
                () = sleep(step) => RETRY.after(step),
            };
        }
    }

    /// Hears notifications on one connection, until that ends.
    async fn hear(&self, place: &Awake, states: &Followed) -> End {
        let (heard, source) = (self.backlog.lock().heard(), self.source());
        let mut connection = match Connection::open(place, source.database, heard).await {
            Ok(connection) => connection,
            Err(Refusal::NotNow(reason)) => return End::Refused(reason),
            Err(Refusal::Refused(message)) => return End::Refused(message.message),
        };
        let begun = match connection.next().await {
            Ok(Said::Begin(_, timeline)) if timeline != source.timeline => Err(REPLACED),
            Ok(Said::Begin(start, _)) => self.backlog.lock().begin(start),
            _ => return End::Refused("the compute did not start the notification stream".into()),
        };
        if let Err(loss) = begun {
            return End::Lost(loss);
        }
        let (_connected, mut elsewhere, began) = (Connected::new(self), Elsewhere::default(), Instant::now());
        let mut has_progressed = false;
        loop {
            if let Err(loss) = elsewhere.check(place, states.borrow().as_ref(), began.elapsed()) {
                return End::Lost(loss);
            }
            self.moved.notify_waiters();
            self.make_room().await;
            let said = connection.next().await;
            let mut backlog = self.backlog.lock();
            match said {
                Ok(Said::Notification(offset, body)) => backlog.hear(offset, body, |waker| waker.notify_one()),
                Ok(Said::Progress(offset)) => {
                    backlog.advance(offset);
                    has_progressed = true;
                }
                Ok(Said::Roles(roles)) => backlog.note_roles(roles, |waker| waker.notify_one()),
                Ok(Said::End) => {
                    backlog.complete();
                    return End::Stopped;
                }
                Ok(Said::Gone) => return End::Lost(DROPPED),
                Ok(Said::Begin(..)) => {
                    return End::Broken(WireError::Malformed("duplicate start of the notification stream"), false);
                }
                Err(error) => return End::Broken(error, has_progressed),
            }
        }
    }

    /// One transaction may notify more than is kept: listeners that read get the time for that.
    async fn make_room(&self) {
        if self.bytes() > MOST_BYTES {
            pause_while(|| self.bytes() > MOST_BYTES / 2).await;
            self.shed(MOST_BYTES / 2);
        }
        if self.exceeded().is_some() {
            pause_while(|| self.exceeded().is_some()).await;
            self.shed_largest();
        }
    }

    /// Disconnects the slowest listeners of the largest backlogs under an exceeded limit, until this feed can continue.
    fn shed_largest(&self) {
        let all: Vec<_> = self.feeds.all.lock().values().filter_map(Weak::upgrade).collect();
        while let Some(limit) = self.exceeded() {
            let sharing = all.iter().filter(|one| limit == Limit::Proxy || one.endpoint == self.endpoint);
            let largest = sharing.map(|one| &*one.feed).chain([self]).max_by_key(|one| one.bytes()).unwrap_or(self);
            largest.shed(largest.bytes() / 2);
        }
    }

    fn bytes(&self) -> usize {
        self.backlog.lock().bytes()
    }

    fn exceeded(&self) -> Option<Limit> {
        self.backlog.lock().exceeded()
    }

    fn shed(&self, most_bytes: usize) {
        self.backlog.lock().shed(most_bytes, |waker| waker.notify_one());
    }
}

async fn pause_while(is_full: impl Fn() -> bool) {
    let began = Instant::now();
    while is_full() && began.elapsed() < LONGEST_PAUSE {
        sleep(RETRY.min).await;
    }
}

#[cfg(test)]
mod tests;
