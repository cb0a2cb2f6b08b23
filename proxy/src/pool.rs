//! The servers of a compute, shared by its clients.
//!
//! A client keeps its server until somebody else needs one: so few clients never notice that there is a pool. When
//! there are more clients than servers, each has one for a transaction at a time.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, oneshot},
    time::{Instant, timeout},
};

use crate::{
    conversation::Taken,
    key::Key,
    server::{Server, Ticket, Welcome},
    slot::{Slot, Slots},
};

/// The bounds of the default size, which is half of the compute's `max_connections`. The other half is left for another
/// proxy and for direct connections.
const MIN_DEFAULT_SIZE: usize = 50;
const MAX_DEFAULT_SIZE: usize = 500;
/// A client that waits looks this often whether anything moves.
const STEP: Duration = Duration::from_millis(50);
/// A compute that has refused another server is not asked for one for so long.
const FULL_FOR: Duration = Duration::from_secs(5);
/// The most long answers over HTTP that are held for a compute's clients: no project takes the proxy's memory from
/// others.
const LONG_ANSWERS: usize = 4;
/// A server that nobody uses ends after this. `DROP DATABASE` waits five seconds for the last session to end, which
/// other proxies may have.
const FREE_FOR: Duration = Duration::from_secs(3);
/// A server or a greeting that is older is not given to a new client. A younger server is verified first.
const YOUNG: Duration = Duration::from_secs(60);

/// What PostgreSQL allows only so many connections, beside the server itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limited {
    /// `ALTER ROLE … CONNECTION LIMIT`
    Role,
    /// `ALTER DATABASE … CONNECTION LIMIT`
    Database,
}

impl Limited {
    /// Which limit PostgreSQL's refusal of a connection names.
    pub fn of(refusal: &str) -> Option<Self> {
        match refusal.strip_prefix("too many connections for ")? {
            of if of.starts_with("role") => Some(Self::Role),
            _ => Some(Self::Database),
        }
    }

    fn is_same(self, one: &Key, other: &Key) -> bool {
        let ((database, role), (other_database, other_role)) = (one.names(), other.names());
        if self == Self::Role { role == other_role } else { database == other_database }
    }
}

/// A server, or a client that waits for one, as it is shown.
pub struct Shown {
    pub key: Arc<Key>,
    /// `active`, `idle`, `free` (no client has it) or `waiting`.
    pub state: &'static str,
    /// Seconds in this state, unless that is `active`.
    pub for_s: u64,
}

/// What a client is given.
#[allow(clippy::large_enum_variant, reason = "a box would cost an allocation for each transaction")]
pub enum Given {
    /// A server that another client has left.
    Server(Server),
    /// A place for a new server.
    Slot(Slot),
}

struct Waiter {
    /// When the client began to wait. It joins the queue again after each refusal of the compute.
    began: Instant,
    key: Arc<Key>,
    /// The client has just logged in.
    is_new: bool,
    since: Instant,
    given: oneshot::Sender<Given>,
}

/// A client that has a server, seen by those that need one.
pub struct Holder {
    key: Arc<Key>,
    /// On the clock of [`now`]; zero while the server is needed.
    idle_since: AtomicU64,
    /// The client may miss something elsewhere: it lets go only when there are no other servers to be had.
    may_miss: AtomicBool,
    /// Somebody wants the server.
    pub wanted: Notify,
}

/// Milliseconds since the first call, from 1 on.
fn now() -> u64 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGAN.elapsed().as_millis() as u64 + 1
}

impl Holder {
    /// The client needs its server.
    pub fn note_busy(&self) {
        self.idle_since.store(0, Ordering::Relaxed);
    }

    /// The client could do without its server; `may_miss`: but not without a loss.
    pub fn note_resting(&self, may_miss: bool) {
        self.may_miss.store(may_miss, Ordering::Relaxed);
        self.idle_since.store(now(), Ordering::Relaxed);
    }
}

#[derive(Default)]
struct State {
    open: usize,
    /// The clients' keys, each once: equal keys are then compared by their address.
    keys: Vec<Weak<Key>>,
    /// Servers that no client has, each with the time when it ends.
    free: Vec<(Instant, Server)>,
    waiters: VecDeque<Waiter>,
    /// When the clients began to wait that are now logging in to a compute that was full.
    retrying: Vec<Weak<Instant>>,
    holders: Vec<Weak<Holder>>,
    welcomes: Vec<(Instant, Arc<Key>, Arc<Welcome>)>,
    /// The last ticket of each key that has clients.
    tickets: Vec<(Weak<Key>, Arc<Ticket>)>,
    /// Until then the compute takes no more servers.
    full_until: Option<Instant>,
    /// The number of slots that are about to become free, and that no waiting client gets.
    withheld: usize,
    /// When roles or databases got other settings.
    new_settings_at: Option<Instant>,
    given_at: Option<Instant>,
    /// As the newest server has reported it.
    max_connections: usize,
    /// Where the compute runs, as far as is known.
    address: String,
}

/// The servers of one compute.
pub struct Pool {
    /// `None` selects the default.
    configured_size: Option<usize>,
    /// How long a client waits for a server while others have all.
    pub patience: Duration,
    /// Counts the clients: each has a copy.
    clients: Arc<()>,
    /// Bytes that are kept of the clients' sessions.
    taken: Taken,
    /// Places for long answers over HTTP.
    pub long_answers: Arc<Semaphore>,
    state: Mutex<State>,
    waiting: AtomicUsize,
    /// No client shall have a server beyond its transaction: see [`crate::pauses`].
    is_paused: AtomicBool,
    pause_changed: Notify,
}

impl State {
    fn is_full(&self) -> bool {
        self.full_until.is_some_and(|until| until > Instant::now())
    }

    /// Whether what began then is as good as new for somebody who logs in.
    fn is_young(&self, began: Instant) -> bool {
        began.elapsed() <= YOUNG && self.new_settings_at.is_none_or(|at| began > at)
    }

    /// Whether somebody who logs in may have this server as if it were new. One that asked for no password proves
    /// nothing.
    fn lets_in(&self, server: &Server) -> bool {
        !server.by_ticket && self.is_young(server.began)
    }

    /// A server that nobody has. Servers that turn out to have ended are added to the `dead`, which must be dropped
    /// later: they give their places back.
    fn take_free(&mut self, key: &Arc<Key>, is_new: bool, dead: &mut Vec<Server>) -> Option<Server> {
        loop {
            let is_good = |(_, server): &(Instant, Server)| server.key == *key && (!is_new || self.lets_in(server));
            let at = self.free.iter().rposition(is_good)?;
            let (_, server) = self.free.remove(at);
            if server.is_alive() {
                return Some(server);
            }
            dead.push(server);
        }
    }

    /// Has the client that has rested longest let go of its server; first of those whose server can be used as it is.
    /// `of`: only those that count with it.
    fn ask_for_one(&mut self, key: &Arc<Key>, of: Option<Limited>) {
        self.holders.retain(|holder| holder.strong_count() > 0);
        let is_full = self.is_full() || of.is_some();
        let resting = self.holders.iter().filter_map(Weak::upgrade);
        let resting = resting.filter(|holder| is_full || !holder.may_miss.load(Ordering::Relaxed));
        let resting = resting.filter(|holder| of.is_none_or(|of| of.is_same(&holder.key, key)));
        let resting = resting.map(|holder| (holder.key != *key, holder.idle_since.load(Ordering::Relaxed), holder));
        let longest = resting.filter(|(_, since, _)| *since > 0).min_by_key(|(is_other, since, _)| (*is_other, *since));
        if let Some((_, _, holder)) = longest {
            holder.note_busy(); // the next one asks another
            holder.wanted.notify_one();
        }
    }

    fn let_go(&self) {
        let holders = self.holders.iter().filter_map(Weak::upgrade);
        let resting = holders.filter(|holder| holder.idle_since.load(Ordering::Relaxed) > 0);
        resting.for_each(|holder| holder.wanted.notify_one());
    }

    /// Whether a client can go on with a server.
    fn fits(&self, waiter: &Waiter, server: &Server) -> bool {
        waiter.key == server.key && (!waiter.is_new || self.lets_in(server))
    }

    /// Who gets a server, or its place. Those whom it fits come first, but keep nobody waiting for long.
    fn next_waiter(&mut self, server: Option<&Server>) -> Option<Waiter> {
        while self.waiters.front()?.given.is_closed() {
            self.waiters.pop_front();
        }
        let first = self.waiters.front()?;
        let fits = |server| self.waiters.iter().position(|one| !one.given.is_closed() && self.fits(one, server));
        let same = server.and_then(fits);
        let at = if first.since.elapsed() > STEP { 0 } else { same.unwrap_or_default() };
        self.given_at = Some(Instant::now());
        self.waiters.remove(at)
    }
}

impl Pool {
    /// Clients share when there are `crowd` servers, and wait for one no longer than `patience`.
    pub fn new(crowd: usize, patience: Duration) -> Self {
        Self::with_size(Some(crowd), patience)
    }

    fn with_size(configured_size: Option<usize>, patience: Duration) -> Self {
        Self {
            configured_size,
            patience,
            clients: Arc::default(),
            taken: Taken::default(),
            long_answers: Arc::new(Semaphore::new(LONG_ANSWERS)),
            state: Mutex::default(),
            waiting: AtomicUsize::new(0),
            is_paused: AtomicBool::new(false),
            pause_changed: Notify::new(),
        }
    }

    /// Clients begin to share when there are so many servers.
    fn size(&self, state: &State) -> usize {
        self.configured_size.unwrap_or((state.max_connections / 2).clamp(MIN_DEFAULT_SIZE, MAX_DEFAULT_SIZE))
    }

    /// Counts another client, as long as it has what is returned.
    pub fn join(&self) -> Arc<()> {
        self.clients.clone()
    }

    /// What is kept of its clients' sessions, in bytes.
    pub fn taken(&self) -> Taken {
        self.taken.clone()
    }

    /// Whether somebody waits for the server of a client that is done. One that `may_miss` something keeps it if there
    /// are others.
    pub fn is_wanted(&self, may_miss: bool) -> bool {
        self.is_paused() || self.waiting.load(Ordering::Relaxed) > 0 && (!may_miss || self.state.lock().is_full())
    }

    /// Ends the servers that nobody needs, and from now on each one that its client lets go of. Returns how many are
    /// left.
    pub fn pause(&self) -> u32 {
        let free = {
            let mut state = self.state.lock();
            self.is_paused.store(true, Ordering::SeqCst);
            state.welcomes.clear(); // they name the old version
            state.let_go();
            std::mem::take(&mut state.free)
        };
        self.pause_changed.notify_waiters();
        free.into_iter().for_each(|(_, server)| drop(server.end()));
        u32::try_from(self.state.lock().open).unwrap_or(u32::MAX)
    }

    pub fn resume(&self) {
        self.is_paused.store(false, Ordering::SeqCst);
        self.pause_changed.notify_waiters();
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    /// Returns when [`Pool::is_paused`] is as `wanted`.
    pub async fn until_paused_is(&self, wanted: bool) {
        loop {
            let changed = self.pause_changed.notified();
            if self.is_paused() == wanted {
                return;
            }
            changed.await;
        }
    }

    /// Roles or databases have got other settings, which new clients shall have.
    pub fn note_new_settings(&self) {
        self.state.lock().new_settings_at = Some(Instant::now());
    }

    /// The copy of a key that other clients have, so that equal keys are compared by their address.
    pub fn share(&self, key: Arc<Key>) -> Arc<Key> {
        let mut state = self.state.lock();
        state.keys.retain(|known| known.strong_count() > 0);
        if let Some(known) = state.keys.iter().filter_map(Weak::upgrade).find(|known| *known == key) {
            return known;
        }
        state.keys.push(Arc::downgrade(&key));
        key
    }

    /// A client that has a server now.
    pub fn hold(&self, key: Arc<Key>) -> Arc<Holder> {
        let holder = Arc::new(Holder {
            key,
            idle_since: AtomicU64::new(0),
            may_miss: AtomicBool::new(false),
            wanted: Notify::new(),
        });
        let holders = &mut self.state.lock().holders;
        // A dead entry keeps its holder's memory allocated. The spare capacity makes this scan rare.
        if holders.len() == holders.capacity() {
            holders.retain(|holder| holder.strong_count() > 0);
            holders.reserve(holders.len());
        }
        holders.push(Arc::downgrade(&holder));
        holder
    }

    /// What a server has told such a client, if there are so many that a new one must do without a server of its own at
    /// first.
    pub fn greeting(&self, key: &Key) -> Option<Arc<Welcome>> {
        let state = self.state.lock();
        let is_crowded = Arc::strong_count(&self.clients) > self.size(&state);
        let is_good = |(at, of, _): &&(Instant, Arc<Key>, _)| **of == *key && state.is_young(*at);
        let (_, _, welcome) = state.welcomes.iter().find(is_good).filter(|_| is_crowded)?;
        Some(welcome.clone())
    }

    /// Remembers where the compute is. Servers that are elsewhere have gone, though a machine that has vanished says
    /// nothing.
    pub fn note_address(&self, address: &str) {
        let mut state = self.state.lock();
        if state.address != address {
            address.clone_into(&mut state.address);
            let gone = std::mem::take(&mut state.free);
            state.let_go();
            drop(state);
            drop(gone); // they give their places back
        }
    }

    /// Remembers what the compute says to such a client, and where it is.
    pub fn note_greeting(&self, server: &Server) {
        self.note_address(&server.address);
        let mut state = self.state.lock();
        state.max_connections = server.welcome.max_connections;
        if !server.by_ticket {
            state.welcomes.retain(|(at, key, _)| at.elapsed() <= YOUNG && **key != *server.key);
            state.welcomes.push((server.began, server.key.clone(), server.welcome.clone()));
        }
        state.tickets.retain(|(key, _)| key.strong_count() > 0 && key.as_ptr() != Arc::as_ptr(&server.key));
        if let Some(ticket) = &server.welcome.ticket {
            state.tickets.push((Arc::downgrade(&server.key), ticket.clone()));
        }
    }

    /// What lets a client in that was let in before.
    pub fn ticket(&self, key: &Arc<Key>) -> Option<Arc<Ticket>> {
        let state = self.state.lock();
        state.tickets.iter().find(|(known, _)| known.as_ptr() == Arc::as_ptr(key)).map(|(_, ticket)| ticket.clone())
    }

    /// The compute takes no more servers. Tells whether there are others to wait for.
    pub fn note_full(&self) -> bool {
        let mut state = self.state.lock();
        state.full_until = Some(Instant::now() + FULL_FOR);
        state.open > 0
    }

    /// A compute that was full will probably refuse this login too. The client then counts as waiting until the result
    /// is dropped.
    pub fn note_login(&self, began: Instant) -> Option<Arc<Instant>> {
        let mut state = self.state.lock();
        state.retrying.retain(|one| one.strong_count() > 0);
        let was_full = state.full_until.is_some_and(|until| until.elapsed() < FULL_FOR);
        was_full.then(|| Arc::new(began)).inspect(|began| state.retrying.push(Arc::downgrade(began)))
    }

    /// Whether anybody has a server that counts where a role or database may have no more.
    pub fn has_any(&self, key: &Key, of: Limited) -> bool {
        let state = self.state.lock();
        let mut held = state.holders.iter().filter_map(Weak::upgrade);
        held.any(|holder| of.is_same(&holder.key, key)) || state.free.iter().any(|(_, one)| of.is_same(&one.key, key))
    }

    /// Ends servers that no client has, and that count where a role or database may have no more; or has a client let
    /// go of one. Returns whether it could end any, once they count no more.
    pub async fn make_room(&self, key: &Arc<Key>, of: Limited, may_ask: bool) -> bool {
        let free: Vec<_> = {
            let mut state = self.state.lock();
            let free: Vec<_> = state.free.extract_if(.., |(_, server)| of.is_same(&server.key, key)).collect();
            if free.is_empty() && may_ask {
                state.ask_for_one(key, Some(of));
            }
            free
        };
        let has_any = !free.is_empty();
        for (_, server) in free {
            server.gone().await;
        }
        has_any
    }

    /// A server for a client, or a place for one; none when all are in use for too long, since it `began` to wait.
    /// `is_new`: it has just logged in.
    pub async fn take(self: &Arc<Self>, key: &Arc<Key>, is_new: bool, began: Instant) -> Option<Given> {
        let mut receiver = {
            let mut dead = Vec::new();
            let mut state = self.state.lock();
            if let Some(server) = state.take_free(key, is_new, &mut dead) {
                return Some(Given::Server(server));
            }
            if state.open < self.size(&state) && !state.is_full() {
                state.open += 1;
                return Some(Given::Slot(Slot(self.clone())));
            }
            if !state.free.is_empty() {
                let (_, other) = state.free.remove(0);
                return Some(Given::Slot(other.end()));
            }
            let (given, receiver) = oneshot::channel();
            state.waiters.push_back(Waiter { key: key.clone(), is_new, began, since: Instant::now(), given });
            self.waiting.store(state.waiters.len(), Ordering::Relaxed);
            state.ask_for_one(key, None);
            receiver
        };
        loop {
            if let Ok(given) = timeout(STEP, &mut receiver).await {
                return given.ok();
            }
            let mut state = self.state.lock();
            if let Ok(given) = receiver.try_recv() {
                return Some(given);
            }
            let moves = state.given_at.is_some_and(|at| at.elapsed() < STEP);
            let is_full = state.is_full();
            // All are in long transactions: another server may be had.
            if (!moves && !is_full) || began.elapsed() > self.patience {
                receiver.close();
                state.waiters.retain(|waiter| !waiter.given.is_closed());
                self.waiting.store(state.waiters.len(), Ordering::Relaxed);
                if is_full {
                    return None;
                }
                state.given_at = Some(Instant::now()); // one at a time
                state.open += 1;
                return Some(Given::Slot(Slot(self.clone())));
            }
            state.ask_for_one(key, None);
        }
    }

    /// Like [`Pool::take`], but ignores the queue, the size of the pool and earlier refusals.
    pub fn take_at_once(self: &Arc<Self>, key: &Arc<Key>, is_new: bool) -> Given {
        let mut dead = Vec::new();
        let mut state = self.state.lock();
        if let Some(server) = state.take_free(key, is_new, &mut dead) {
            return Given::Server(server);
        }
        state.open += 1;
        Given::Slot(Slot(self.clone()))
    }

    /// A client lets go of its server. A database that sleeps `idle_after` some time need not wait longer for that.
    pub fn give(&self, mut server: Server, idle_after: Option<Duration>) {
        loop {
            let (waiter, fits) = {
                let mut state = self.state.lock();
                if state.address != server.address || self.is_paused() {
                    drop(state);
                    return drop(server.end());
                }
                let waiter = state.next_waiter(Some(&server));
                self.waiting.store(state.waiters.len(), Ordering::Relaxed);
                let Some(waiter) = waiter else {
                    let until = Instant::now() + idle_after.map_or(FREE_FOR, |after| after.min(FREE_FOR));
                    return state.free.push((until, server));
                };
                let fits = state.fits(&waiter, &server);
                (waiter, fits)
            };
            if !fits {
                // Whoever does not take the place any more gives it on.
                let _taken = waiter.given.send(Given::Slot(server.end()));
                return;
            }
            match waiter.given.send(Given::Server(server)) {
                Err(Given::Server(back)) => server = back,
                _ => return,
            }
        }
    }

    /// Has all clients that do nothing let go of their servers: the compute wants to sleep.
    pub fn let_go(&self) {
        self.state.lock().let_go();
    }

    /// Ends servers of a database that no client has. Those of clients hinder whoever wants to drop it, as they would
    /// without us.
    pub fn empty_database(&self, name: &[u8]) {
        let mut state = self.state.lock();
        let is_of_it = |(_, server): &mut (Instant, Server)| server.key.names().0.as_bytes() == name;
        let free: Vec<_> = state.free.extract_if(.., is_of_it).collect();
        drop(state); // they give their places back
        free.into_iter().for_each(|(_, server)| drop(server.end()));
    }

    fn shown(&self) -> Vec<Shown> {
        let state = self.state.lock();
        let held = state.holders.iter().filter_map(Weak::upgrade).map(|holder| {
            let (key, since) = (holder.key.clone(), holder.idle_since.load(Ordering::Relaxed));
            let for_s = if since == 0 { 0 } else { (now() - since) / 1000 };
            Shown { key, state: if since == 0 { "active" } else { "idle" }, for_s }
        });
        let free = state.free.iter().map(|(_, server)| Shown { key: server.key.clone(), state: "free", for_s: 0 });
        let waiting = state.waiters.iter();
        let waiting =
            waiting.map(|one| Shown { key: one.key.clone(), state: "waiting", for_s: one.since.elapsed().as_secs() });
        held.chain(free).chain(waiting).collect()
    }

    /// Servers that nobody has used for long enough.
    fn take_idle(&self) -> Vec<Server> {
        let mut state = self.state.lock();
        let (now, free) = (Instant::now(), std::mem::take(&mut state.free));
        let (old, free): (Vec<_>, Vec<_>) = free.into_iter().partition(|(until, _)| *until < now);
        state.free = free;
        old.into_iter().map(|(_, server)| server).collect()
    }
}

impl Slots for Pool {
    fn vacate(self: Arc<Self>) {
        let waiter = {
            let mut state = self.state.lock();
            let waiter = if state.withheld > 0 { None } else { state.next_waiter(None) };
            state.withheld = state.withheld.saturating_sub(1);
            self.waiting.store(state.waiters.len(), Ordering::Relaxed);
            state.open -= usize::from(waiter.is_none());
            waiter
        };
        if let Some(waiter) = waiter {
            let _taken = waiter.given.send(Given::Slot(Slot(self)));
        }
    }

    fn withhold_next(&self) {
        self.state.lock().withheld += 1;
    }
}

/// The pools of all computes that have clients.
pub struct Pools {
    configured_size: Option<usize>,
    patience: Duration,
    all: Mutex<HashMap<String, Arc<Pool>>>,
}

impl Pools {
    /// Clients of a compute share when they have so many servers, and wait for one no longer than `patience`.
    pub fn new(configured_size: Option<usize>, patience: Duration) -> Self {
        Self { configured_size, patience, all: Mutex::default() }
    }

    /// A pool for a client that shares nothing.
    pub fn of_one(&self) -> Arc<Pool> {
        Arc::new(Pool::new(1, self.patience))
    }

    /// The pool of a compute.
    pub fn of(&self, endpoint: &str) -> Arc<Pool> {
        let mut pools = self.all.lock();
        if let Some(pool) = pools.get(endpoint) {
            return pool.clone();
        }
        let pool = Arc::new(Pool::with_size(self.configured_size, self.patience));
        pools.insert(endpoint.to_owned(), pool.clone());
        pool
    }

    /// All servers, and who waits for one, each with its compute.
    pub fn servers(&self) -> Vec<(String, Shown)> {
        let pools: Vec<(String, Arc<Pool>)> =
            self.all.lock().iter().map(|(name, pool)| (name.clone(), pool.clone())).collect();
        pools.iter().flat_map(|(name, pool)| pool.shown().into_iter().map(|one| (name.clone(), one))).collect()
    }

    /// Notifies every client that has a server.
    pub fn wake_holders(&self) {
        for pool in self.all.lock().values() {
            pool.state.lock().holders.iter().filter_map(Weak::upgrade).for_each(|holder| holder.wanted.notify_one());
        }
    }

    /// How many servers there are, and how many clients wait for one.
    pub fn count(&self) -> (usize, usize) {
        let all = self.all.lock();
        let counts = all.values().map(|pool| (pool.state.lock().open, pool.waiting.load(Ordering::Relaxed)));
        counts.fold((0, 0), |(open, waiting), (more, wait)| (open + more, waiting + wait))
    }

    /// The number of clients that have waited for a server for at least `minimum`, for each compute that has any.
    pub fn waiting_for(&self, minimum: Duration) -> std::collections::BTreeMap<String, u32> {
        let count = |pool: &Pool| {
            let state = pool.state.lock();
            let queued = state.waiters.iter().filter(|one| !one.given.is_closed()).map(|one| one.began);
            let retrying = state.retrying.iter().filter_map(Weak::upgrade).map(|began| *began);
            let waiting = queued.chain(retrying).filter(|began| began.elapsed() >= minimum);
            u32::try_from(waiting.count()).unwrap_or(u32::MAX)
        };
        let all = self.all.lock();
        let counts = all.iter().map(|(endpoint, pool)| (endpoint, count(pool))).filter(|(_, count)| *count > 0);
        counts.map(|(endpoint, count)| (endpoint.clone(), count)).collect()
    }

    /// Ends servers that nobody uses, and forgets computes that nobody uses.
    pub fn tidy(&self) {
        let pools: Vec<Arc<Pool>> = self.all.lock().values().cloned().collect();
        pools.iter().flat_map(|pool| pool.take_idle()).for_each(|server| drop(server.end()));
        drop(pools);
        // Answers that are read slowly outlast who has asked.
        self.all.lock().retain(|_, pool| Arc::strong_count(pool) > 1 || Arc::strong_count(&pool.long_answers) > 1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ogel_pgwire::scram::Verifier;

    use super::*;

    /// The compute's clients have long transactions, and it refuses another server each time that it is asked.
    #[tokio::test(start_paused = true)]
    async fn who_finds_no_server_is_told_so_after_one_patience() {
        const PATIENCE: Duration = Duration::from_secs(60);
        let pool = Arc::new(Pool::new(1, PATIENCE));
        let keys = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        let key = Arc::new(Key { parameters: BTreeMap::new(), keys });
        let began = Instant::now();
        let Some(Given::Slot(_in_use)) = pool.take(&key, false, began).await else { panic!("the first one") };
        while let Some(Given::Slot(refused)) = pool.take(&key, true, began).await {
            drop(refused);
            assert!(pool.note_full(), "there is another one to wait for");
        }
        let waited = began.elapsed();
        assert!(waited >= PATIENCE && waited < PATIENCE + FULL_FOR, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_counts_as_waiting_while_it_retries_a_full_compute() {
        let pools = Pools::new(None, Duration::from_secs(60));
        let (pool, began) = (pools.of("ep"), Instant::now());
        let waiting = || pools.waiting_for(Duration::from_secs(1)).remove("ep");
        let _first_login = pool.note_login(began);
        pool.note_full();
        tokio::time::advance(FULL_FOR).await;
        let retry = pool.note_login(began);
        assert_eq!(waiting(), Some(1));
        drop(retry);
        assert_eq!(waiting(), None);
    }

    #[tokio::test]
    async fn a_pool_in_which_nobody_waits_forgets_its_former_clients() {
        let pool = Pool::new(9, Duration::from_secs(60));
        let keys = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        let key = Arc::new(Key { parameters: BTreeMap::new(), keys });
        let _lasting: Vec<_> = (0..5).map(|_| pool.hold(key.clone())).collect();
        (0..10_000).for_each(|_| drop(pool.hold(key.clone())));
        assert!(pool.state.lock().holders.len() <= 20);
        assert_eq!(pool.shown().len(), 5);
    }

    /// A server that stayed would be given to the next transaction, which the compute's stop would then cut.
    #[tokio::test]
    async fn a_pause_leaves_servers_only_to_transactions_that_are_under_way() {
        let pool = Arc::new(Pool::new(9, Duration::from_secs(60)));
        let keys = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        let key = Arc::new(Key { parameters: BTreeMap::new(), keys });
        let open = async || {
            pool.state.lock().open += 1;
            let (server, compute) = Server::at("db:1", key.clone(), Slot(pool.clone())).await;
            pool.note_greeting(&server);
            (server, compute)
        };
        let [(free, _free), (resting, _resting), (busy, _busy)] = [open().await, open().await, open().await];
        pool.give(free, None);
        let holder = pool.hold(key.clone());
        holder.note_resting(true);
        assert_eq!(pool.pause(), 2);
        assert!(timeout(Duration::from_secs(30), holder.wanted.notified()).await.is_ok(), "who rests lets go");
        assert!(pool.is_wanted(true), "so does who ends a transaction");
        [resting, busy].into_iter().for_each(|server| pool.give(server, None));
        assert_eq!(pool.state.lock().open, 0);
        tokio::join!(pool.until_paused_is(false), async { pool.resume() });
        assert!(!pool.is_wanted(false));
    }

    /// A machine that has vanished closes no connection.
    #[tokio::test]
    async fn servers_are_left_whose_compute_runs_elsewhere_by_now() {
        let pool = Arc::new(Pool::new(9, Duration::from_secs(60)));
        let keys = Verifier::of("x", b"salt").keys_of("x").expect("the same password");
        let key = Arc::new(Key { parameters: BTreeMap::new(), keys });
        let open = async |address: &str| {
            let slot = Slot(pool.clone());
            pool.state.lock().open += 1;
            let (server, compute) = Server::at(address, key.clone(), slot).await;
            pool.note_greeting(&server);
            (server, compute)
        };
        let [(free, _free), (held, _held)] = [open("old:1").await, open("old:1").await];
        pool.give(free, None);
        assert_eq!(pool.state.lock().free.len(), 1);
        let holder = pool.hold(key.clone());
        holder.note_resting(false);
        let (new, _new) = open("new:1").await;
        assert!(pool.state.lock().free.is_empty(), "nobody else gets it");
        let asked = timeout(Duration::from_secs(30), holder.wanted.notified()).await;
        assert!(asked.is_ok(), "who rests lets go of it");
        pool.give(held, None);
        pool.give(new, None);
        let state = pool.state.lock();
        assert_eq!(state.free.iter().map(|(_, server)| server.address.as_str()).collect::<Vec<_>>(), ["new:1"]);
        assert_eq!(state.open, 1);
    }
}
