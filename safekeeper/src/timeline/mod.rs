//! One timeline: the shell around its [`Acceptor`].
//!
//! ```text
//! proposer ─┐                        ┌─▶ replies ([`Outbox`] per connection)
//! peers    ─┼─▶ event ─▶ Acceptor ─▶ ┼─▶ disk work ([`disk_queue`], one thread at a time) ─▶ event …
//! readers  ─┘    (under a lock)      └─▶ position ([`Position`], watched by readers)
//! ```
//! What concerns others than its readers and writers, it tells its node ([`Surroundings`]).
//!
//! The lock is held only while the acceptor thinks, never across I/O: readers and new appends do not wait for a flush.
//! A timeline without a proposer has no task, no thread and no open file.
//!
//! The thread that reads the proposer calls [`Timeline::apply`] for all that came, and then does the disk's work itself
//! ([`Timeline::write_here`]). Everybody else calls [`Timeline::apply_and_write_elsewhere`].

mod depose;
mod disk_queue;
mod disk_work;
mod ended;
mod membership;
mod outbox;
mod position;
mod reading;
mod rest;
mod surroundings;
mod turn;
pub mod wal_memory;
mod wal_tail;

use std::{
    collections::HashMap,
    io, mem,
    num::NonZeroU64,
    ops::{Deref, DerefMut},
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use ogel_ids::{Lsn, ObjectStoreId, Term};
use ogel_pgwire::BlockingSocket;
use quorum::{
    Acceptor, AcceptorAction, AcceptorEvent, AcceptorState, ConnectionId, FetchId, Member, PageserverFeedback,
    PeerStatus, Refused,
    acceptor::{RestoreError, TimelineIdentity},
};
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};

pub use membership::AdoptionError;
pub use outbox::Outbox;
use position::position_of;
pub use position::{FlushReader, Position};
pub use surroundings::Surroundings;

use crate::{
    archive::{Archive, LocalWal},
    disk::{
        recovery::{self, Checks, RecoveryError},
        segments::SegmentFolder,
        space::SpaceLimits,
    },
    metrics::Metrics,
    timeline_key::TimelineKey,
};
use disk_queue::DiskQueue;
use disk_work::{Disk, DiskWork, crash_by_bug};
use wal_memory::WalMemory;
use wal_tail::WalTail;

/// Between two replacements of the control file that only note progress: each takes two flushes from commits.
pub const CHECKPOINT_PAUSE: Duration = Duration::from_secs(1);
/// WAL beyond this is written by another thread, so that more can be received meanwhile.
const WRITE_HERE_BYTES: usize = 256 << 10;

/// What the whole node shares with its timelines.
#[derive(Debug, Clone)]
pub struct Shared {
    /// This node.
    pub me: Member,
    /// What its timelines are in.
    pub node: Arc<dyn Surroundings>,
    pub metrics: Arc<Metrics>,
    /// Whether files are flushed; `--no-sync` switches that off.
    pub sync: bool,
    /// Recent WAL in memory per timeline.
    pub wal_tail_bytes: usize,
    /// WAL in memory, of all timelines.
    pub wal_memory: Arc<WalMemory>,
    /// Disk space per timeline, and what stays free.
    pub limits: SpaceLimits,
    /// The object store, if there is one: without it all WAL stays here.
    pub archive: Option<Arc<Archive>>,
    /// Whether proposers are served at all.
    pub writes: Arc<crate::writes::WriteGate>,
}

impl Shared {
    /// Identity of the object store that WAL goes to, if there is one and it is known yet.
    pub fn object_store(&self) -> Option<ObjectStoreId> {
        self.archive.as_ref().and_then(|archive| archive.store_id())
    }

    /// From where on the object store keeps a timeline's WAL; 0 while none has gone.
    pub async fn floor(&self, key: TimelineKey) -> Result<Lsn, ogel_object_store::StoreError> {
        match &self.archive {
            Some(archive) => archive.floor(key).await,
            None => Ok(Lsn::INVALID),
        }
    }
}

/// Why a timeline on disk cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// One timeline on this node.
pub struct Timeline {
    key: TimelineKey,
    identity: TimelineIdentity,
    folder: Arc<SegmentFolder>,
    inner: Mutex<Inner>,
    position: watch::Sender<Position>,
    tail: Mutex<WalTail>,
    cuts: Arc<AtomicU64>,
    /// Readers that are woken by flush_lsn too, and not by commit_lsn alone.
    flush_readers: AtomicU64,
    /// What the pageserver that reads here has been sent; `Lsn::MAX` when none does.
    pageserver_at: AtomicU64,
    /// The queue got shorter, or an outbox did.
    room: Notify,
    next_connection: AtomicU64,
    /// Somebody may have archived a tail, because the timeline was idle, since old ones were last looked for.
    has_old_tails: AtomicBool,
    /// From where on the object store keeps its WAL, and when that was asked.
    floor: Mutex<(Lsn, Option<Instant>)>,
    shared: Shared,
}

struct Inner {
    acceptor: Acceptor,
    queue: DiskQueue,
    connections: HashMap<ConnectionId, Arc<Outbox>>,
    fetches: HashMap<FetchId, AbortHandle>,
    /// Term and last log term as the peers were told last.
    told_term: (Term, Term),
    /// Outboxes with answers to send when the lock is given back.
    answering: Vec<Arc<Outbox>>,
    /// commit_lsn when what is persisted lazily was last persisted, and when that was.
    checkpointed: (Lsn, Instant),
    /// It was deleted: nothing is thought, written or answered any more.
    ended: Option<Refused>,
    /// Since when no proposer is connected; `None` while one is.
    quiet_since: Option<Instant>,
    /// Segments of commit_lsn, backup_lsn and remote_consistent_lsn when the archive was last told, and whether nothing
    /// was open then.
    archive_told: ([u64; 3], bool),
}

impl Timeline {
    /// Opens a timeline's folder. Blocks while it reads the end of the WAL.
    pub fn open(path: &Path, key: TimelineKey, shared: Shared, checks: Checks) -> Result<Arc<Self>, OpenError> {
        let mut recovered = recovery::recover(path, shared.sync, checks)?;
        let identity = recovered.state.identity;
        if (identity.tenant, identity.timeline) != (key.tenant, key.timeline) {
            let found = format!("{}/{}", identity.tenant, identity.timeline);
            return Err(RecoveryError::WrongFolder { found }.into());
        }
        let acceptor = Acceptor::restore(shared.me, recovered.state.clone(), recovered.flush_lsn)?;
        tracing::info!(timeline = %key, flush_lsn = %acceptor.flush_lsn(), commit_lsn = %acceptor.commit_lsn(), "timeline opened");
        let commit_lsn = acceptor.commit_lsn();
        let position = position_of(&acceptor, None);
        let folder = SegmentFolder::new(path.to_owned(), identity.wal_segment_size_bytes.into(), shared.sync);
        let folder = folder.with_limits(shared.limits).with_reserved(mem::take(&mut recovered.reserved));
        let folder = Arc::new(folder);
        let cuts = Arc::new(AtomicU64::new(0));
        let disk = Disk::new(recovered, folder.clone(), cuts.clone(), shared.archive.clone());
        let inner = Inner {
            acceptor,
            queue: DiskQueue::new(disk, &shared.wal_memory),
            connections: HashMap::new(),
            fetches: HashMap::new(),
            told_term: (Term(0), Term(0)),
            answering: Vec::new(),
            checkpointed: (commit_lsn, Instant::now()),
            ended: None,
            quiet_since: Some(Instant::now()),
            archive_told: ([0; 3], false),
        };
        Ok(Arc::new(Self {
            key,
            identity,
            folder,
            inner: Mutex::new(inner),
            position: watch::Sender::new(position),
            tail: Mutex::new(WalTail::new(shared.wal_tail_bytes, &shared.wal_memory)),
            cuts,
            flush_readers: AtomicU64::new(0),
            pageserver_at: AtomicU64::new(Lsn::MAX.0),
            room: Notify::new(),
            next_connection: AtomicU64::new(1),
            has_old_tails: AtomicBool::new(true),
            floor: Mutex::new((Lsn::INVALID, None)),
            shared,
        }))
    }

    pub fn key(&self) -> TimelineKey {
        self.key
    }

    pub fn identity(&self) -> &TimelineIdentity {
        &self.identity
    }

    /// A pageserver that reads here has got everything before `lsn`; `Lsn::MAX`: it has gone.
    pub fn pageserver_reads_from(&self, lsn: Lsn) {
        self.pageserver_at.store(lsn.0, Ordering::Relaxed);
    }

    /// The acceptor's state as it would be persisted now.
    pub fn state(&self) -> AcceptorState {
        self.lock().acceptor.state().clone()
    }

    /// What the peers are told of this timeline.
    pub fn status(&self) -> PeerStatus {
        self.lock().acceptor.status()
    }

    /// What is committed, and what the pageserver has in the object store.
    pub fn progress(&self) -> (Lsn, Lsn) {
        let inner = self.lock();
        let state = inner.acceptor.state();
        (state.commit_lsn, state.remote_consistent_lsn)
    }

    /// Whether an elected proposer is connected, and what the pageserver has said.
    pub fn connected(&self) -> (bool, PageserverFeedback) {
        let inner = self.lock();
        (inner.acceptor.proposer_connected(), inner.acceptor.pageserver_feedback())
    }

    /// Why nothing is acknowledged for lack of space, if that is so.
    pub fn space_lack(&self) -> Option<String> {
        self.lock().queue.lack().map(str::to_owned)
    }

    /// Whether the cause of [`Self::space_lack`] is the object store.
    pub fn waits_for_archive(&self) -> bool {
        self.lock().queue.lacks_archive()
    }

    /// Asks the connected proposers to limit their WAL to this many bytes per second.
    pub fn limit_rate(&self, limit: Option<NonZeroU64>) {
        let mut inner = self.lock();
        let told: Vec<_> = inner.connections.values().filter(|outbox| outbox.limit_rate(limit)).cloned().collect();
        inner.answering.extend(told);
    }

    /// Adds a proposer's connection; its answers come through the outbox.
    pub fn connect(&self, socket: Arc<BlockingSocket>) -> (ConnectionId, Arc<Outbox>) {
        let id = ConnectionId(self.next_connection.fetch_add(1, Ordering::Relaxed));
        let outbox = Arc::new(Outbox::new(socket));
        let mut inner = self.lock();
        inner.connections.insert(id, outbox.clone());
        inner.quiet_since = None;
        (id, outbox)
    }

    /// Removes a proposer's connection. With the last one the timeline goes to rest.
    pub fn disconnect(self: &Arc<Self>, connection: ConnectionId) {
        let mut inner = self.lock();
        inner.connections.remove(&connection);
        self.apply_locked(&mut inner, AcceptorEvent::Disconnected { connection });
        if inner.connections.is_empty() && inner.ended.is_none() {
            inner.quiet_since = Some(Instant::now());
            self.has_old_tails.store(true, Ordering::Relaxed);
            self.plan_rest(&mut inner);
            self.wake_archive();
        }
        self.start_turn(&mut inner);
        self.room.notify_waiters();
    }

    /// Whether the disk keeps up, so that more may be taken in.
    pub fn has_room(&self) -> bool {
        self.lock().queue.has_room()
    }

    /// Waits until the disk has caught up, so that memory stays bounded.
    pub async fn wait_for_room(&self) {
        loop {
            let room = self.room.notified();
            if self.has_room() {
                return;
            }
            room.await;
        }
    }

    /// Gives an event to the acceptor; what the disk must do waits for [`Timeline::write_here`].
    pub fn apply(self: &Arc<Self>, event: AcceptorEvent) {
        let mut inner = self.lock();
        self.apply_locked(&mut inner, event);
    }

    /// Does the disk's work on this thread; much of it, or what another thread has begun, is left to another. Blocks.
    pub fn write_here(self: &Arc<Self>) {
        let mut inner = self.lock();
        if inner.queue.bytes() > WRITE_HERE_BYTES {
            return self.start_turn(&mut inner);
        }
        if let Some(disk) = inner.begin_turn() {
            drop(inner);
            self.clone().turn(disk);
        }
    }

    /// Gives an event to the acceptor, and leaves the disk's work to a blocking thread.
    pub fn apply_and_write_elsewhere(self: &Arc<Self>, event: AcceptorEvent) {
        let mut inner = self.lock();
        self.apply_locked(&mut inner, event);
        self.start_turn(&mut inner);
    }

    fn lock(&self) -> Locked<'_> {
        Locked(Some(self.inner.lock().unwrap_or_else(|_| crash_by_bug())))
    }

    /// Gives memory back that is too much now.
    pub fn shrink_tail(&self) {
        self.lock_tail().shrink(Lsn(self.pageserver_at.load(Ordering::Relaxed)));
    }

    fn lock_tail(&self) -> MutexGuard<'_, WalTail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply_locked(self: &Arc<Self>, inner: &mut Inner, event: AcceptorEvent) {
        if inner.ended.is_some() {
            return;
        }
        for action in inner.acceptor.handle(event) {
            self.carry_out(inner, action);
        }
        self.tell_archive(inner);
        self.position.send_if_modified(|position| {
            let now = position_of(&inner.acceptor, Some(position));
            let changed = (now.flush_lsn, now.commit_lsn, now.last_log_term)
                != (position.flush_lsn, position.commit_lsn, position.last_log_term);
            let awaited = (now.commit_lsn, now.last_log_term) != (position.commit_lsn, position.last_log_term)
                || self.flush_readers.load(Ordering::SeqCst) > 0;
            if changed {
                *position = now;
            }
            changed && awaited
        });
    }

    /// Tells the archive when a segment was finished, or may have become removable; and when all of a timeline that
    /// nobody writes to is known to be committed, which its peers may say last.
    fn tell_archive(self: &Arc<Self>, inner: &mut Inner) {
        let state = inner.acceptor.state();
        let size = self.folder.segment_size_bytes();
        let segments =
            [state.commit_lsn, state.backup_lsn, state.remote_consistent_lsn].map(|lsn| lsn.segment_number(size));
        let is_settled =
            inner.connections.is_empty() && inner.acceptor.is_idle() && state.commit_lsn == inner.acceptor.flush_lsn();
        let now = (segments, is_settled);
        if now != std::mem::replace(&mut inner.archive_told, now) {
            self.wake_archive();
        }
    }

    /// Has the archive look whether there is something to do.
    pub fn wake_archive(self: &Arc<Self>) {
        self.shared.node.wal_changed(self);
    }

    fn carry_out(self: &Arc<Self>, inner: &mut Inner, action: AcceptorAction) {
        let work = match action {
            AcceptorAction::WriteWal { token, at, wal } => DiskWork::Write { token, at, wal },
            AcceptorAction::Flush { token } => DiskWork::Flush { token },
            AcceptorAction::TruncateZero { token, at } => {
                tracing::info!(timeline = %self.key, lsn = %at, "truncating WAL");
                DiskWork::Cut { token, at }
            }
            AcceptorAction::PersistState { version, state } => DiskWork::Persist { version, state },
            AcceptorAction::DropWal(tail) => {
                tracing::info!(timeline = %self.key, lsn = %tail.end, "all WAL is in the object store: dropping the local copy");
                DiskWork::Drop { tail }
            }
            AcceptorAction::Reply { connection, message } => {
                if let Some(outbox) = inner.connections.get(&connection) {
                    outbox.push(message);
                    inner.answering.push(outbox.clone());
                }
                return;
            }
            AcceptorAction::Close { connection, reason } => {
                if let Some(outbox) = inner.connections.remove(&connection) {
                    outbox.close(reason);
                    inner.answering.push(outbox);
                }
                return;
            }
            AcceptorAction::CommitAdvanced { .. } => return, // readers watch the position
            AcceptorAction::StatusChanged => {
                let term = (inner.acceptor.state().term, inner.acceptor.last_log_term());
                let soon =
                    std::mem::replace(&mut inner.told_term, term) != term || !inner.acceptor.proposer_connected();
                return self.shared.node.status_changed(self, soon);
            }
            AcceptorAction::FetchFromPeer { fetch, peer, peer_term, from, to } => {
                let handle = self.shared.node.fetch(self.clone(), fetch, peer, peer_term, from..to);
                inner.fetches.insert(fetch, handle);
                return;
            }
            AcceptorAction::CancelFetch { fetch } => {
                if let Some(task) = inner.fetches.remove(&fetch) {
                    task.abort();
                }
                return;
            }
        };
        inner.queue.push(work);
    }

    /// A fetch from a peer is over.
    pub fn fetch_ended(self: &Arc<Self>, fetch: FetchId) {
        self.lock().fetches.remove(&fetch);
        self.apply_and_write_elsewhere(AcceptorEvent::FetchEnded { fetch });
    }

    /// Counts cuts of the log: up when one begins, and again when the acceptor knows that it is done. Odd: one is under
    /// way.
    pub fn cuts(&self) -> u64 {
        self.cuts.load(Ordering::SeqCst)
    }

    /// Identity of the object store that its WAL goes to.
    pub fn object_store(&self) -> Option<ObjectStoreId> {
        self.shared.object_store()
    }

    /// Whether the object store may have tails that a segment has replaced: asked for once after each time without a
    /// proposer.
    pub fn old_tails_flag(&self) -> &AtomicBool {
        &self.has_old_tails
    }

    pub fn folder(&self) -> &Arc<SegmentFolder> {
        &self.folder
    }

    /// Looks at the acceptor, whether a proposer is connected, and how long there has been none.
    pub fn look<T>(&self, look: impl FnOnce(&Acceptor, bool, Option<Duration>) -> T) -> T {
        let inner = self.lock();
        look(&inner.acceptor, !inner.connections.is_empty(), inner.quiet_since.map(|since| since.elapsed()))
    }

    /// Its WAL on this disk.
    pub fn local_wal(&self) -> LocalWal {
        LocalWal { key: self.key, identity: self.identity, folder: self.folder.clone() }
    }

    /// Waits until what was handed to the disk before has moved [`Acceptor::removal_horizon`].
    pub async fn horizon_moves_from(&self, lsn: Lsn) {
        loop {
            let room = self.room.notified();
            if self.lock().acceptor.removal_horizon() != lsn {
                return;
            }
            room.await;
        }
    }

    /// Removes segments below `number` that nobody needs here; returns how many there were.
    pub async fn remove_segments(&self, number: u64) -> io::Result<u64> {
        let horizon = self.lock().acceptor.removal_horizon().segment_number(self.folder.segment_size_bytes());
        let folder = self.folder.clone();
        let remove = move || folder.remove_below(number.min(horizon));
        ogel_service::task::spawn_blocking(remove).await.map_err(io::Error::other)?
    }

    /// First byte that it ever had; see [`Timeline::floor`] for what has gone since.
    pub fn first_available(&self) -> Lsn {
        self.identity.start_lsn.segment_start(self.identity.wal_segment_size_bytes.into())
    }
}

/// The lock. Answers leave when it is given back: nobody waits for a socket while holding it.
struct Locked<'a>(Option<MutexGuard<'a, Inner>>);

impl Deref for Locked<'_> {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        self.0.as_ref().expect("it is given back only when dropped")
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut Inner {
        self.0.as_mut().expect("it is given back only when dropped")
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let mut outboxes = std::mem::take(&mut self.answering);
        self.0 = None;
        outboxes.dedup_by(|a, b| Arc::ptr_eq(a, b));
        for outbox in outboxes {
            outbox.send(); // what the socket does not take, its thread sends
        }
    }
}
