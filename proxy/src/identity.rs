//! How somebody who is logged in gets a server: one that another client has left, or a new one.

use std::{sync::Arc, time::Duration};

use ogel_api::{
    proxy::{Awake, Target},
    roles::SESSION_ROLE,
};
use ogel_pgwire::{ServerMessage, sqlstate};
use tokio::time::{Instant, sleep};

use crate::{
    greeting::Stream,
    key::Key,
    login::Failure,
    notices::not_now,
    own_writes::{OwnWrites, is_standby},
    pool::{Given, Limited, Pool},
    server::{self, Refusal, Server, Ticket},
    shared::Proxy,
    slot::Slot,
    vanished::until_moved,
    wake::wake,
};

/// The pause between two tries at a server that is about to start, or to stop.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The pause between two requests to have a database woken, when that cannot be done.
const ASK_AGAIN_PAUSE: Duration = Duration::from_millis(250);
/// A host is lost after six seconds of silence, and its databases start elsewhere then.
const PATIENCE: Duration = Duration::from_secs(20);
/// A superuser session can use a reserved connection, so it does not queue until it has tried after each of these
/// pauses. Another client's refused login can briefly occupy that connection.
const RESERVED_PAUSES_MS: &[u64] = &[0, 100, 300, 1000];
/// Both use reserved connections.
const FULL_HINT: &str =
    "Terminate leaked sessions on the console's Queries screen or, on a primary, with `ogel psql --superuser`.";

/// Returns a used server if a new client may have it, and closes it otherwise. Its role may have changed through a
/// direct port, another proxy or replication, or its password may have expired.
async fn verify_login(mut server: Server, pool: &Pool) -> Option<Server> {
    let is_current = server.login_is_current().await.ok();
    match is_current {
        Some(true) => return Some(server),
        Some(false) => {
            pool.note_new_settings();
            server.gone().await; // it must not count toward a connection limit
        }
        None => drop(server.end()),
    }
    None
}

/// Who is logged in, and where.
pub struct Identity {
    pub target: Target,
    /// What PostgreSQL is to know, and what the client has proven to have.
    pub key: Arc<Key>,
}

impl Identity {
    /// A server of the database, which is woken if it sleeps: one that somebody has left, or a new one. `known`: where
    /// the database runs, if it does.
    pub async fn server(
        &self,
        proxy: &Proxy,
        pool: &Arc<Pool>,
        mut known: Option<Awake>,
        is_new: bool,
        mut stream: Option<&mut Stream>,
    ) -> Result<Server, Failure> {
        let full = |text: &str| ServerMessage::fatal(sqlstate::TOO_MANY_CONNECTIONS, text).with_hint(FULL_HINT);
        let (mut began, mut ticket) = (Instant::now(), None);
        let is_superuser_session = self.key.parameters.get("user").is_some_and(|role| role.starts_with(SESSION_ROLE));
        let mut reserved_pauses = if is_superuser_session { RESERVED_PAUSES_MS.iter() } else { [].iter() };
        loop {
            if pool.is_paused() {
                pool.until_paused_is(false).await;
                (known, began) = (None, Instant::now());
            }
            let given = if let Some(pause_ms) = reserved_pauses.next() {
                sleep(Duration::from_millis(*pause_ms)).await;
                Some(pool.take_at_once(&self.key, is_new))
            } else {
                self.wait(proxy, pool.take(&self.key, is_new, began)).await
            };
            let mut slot = match given {
                Some(Given::Server(server)) if !is_new => return Ok(server),
                Some(Given::Server(server)) => match Box::pin(verify_login(server, pool)).await {
                    Some(server) => return Ok(server),
                    None => continue,
                },
                Some(Given::Slot(slot)) => Some(slot),
                None => return Err(full("all connections of the database are in use").into()),
            };
            proxy.pauses.note_new_server();
            let _is_waiting = pool.note_login(began);
            let connected = tokio::select! {
                biased; // a server that is opened as a pause begins would be cut in its first transaction
                () = pool.until_paused_is(true) => continue,
                connected = self.connect(proxy, known.take(), ticket.as_deref(), &mut stream, &mut slot) => connected,
            };
            let refusal = match connected {
                Ok(server) => {
                    pool.note_greeting(&server);
                    return Ok(server);
                }
                Err(Failure::Refused(message)) => message,
                Err(failure) => return Err(failure),
            };
            let is_full = refusal.sqlstate == sqlstate::TOO_MANY_CONNECTIONS;
            let limit = Limited::of(&refusal.message).filter(|_| is_full);
            // In all other cases, the slot is dropped here and goes to a waiting client.
            if let Some(slot) = slot.filter(|_| is_full && limit.is_none()) {
                slot.withdraw();
            }
            // A client that was let in before tries its ticket: its role may have another name or connection limit by
            // now. The compute refuses the ticket if the role's access has ended.
            let others_have_them = is_full && limit.is_none_or(|of| pool.has_any(&self.key, of));
            let is_away = refusal.sqlstate == sqlstate::CANNOT_CONNECT_NOW;
            if !is_new && ticket.is_none() && !others_have_them && !is_away {
                ticket = pool.ticket(&self.key);
                if ticket.is_some() {
                    continue;
                }
            }
            match limit {
                _ if !is_full => return Err(refusal.into()),
                // Clients of other roles or databases notice nothing of such a limit. A client that is let in already
                // waits until another one under the same limit lets go.
                Some(of) if pool.make_room(&self.key, of, !is_new).await => {}
                // Each try costs the compute a process.
                Some(_) if !is_new && began.elapsed() < pool.patience => {
                    self.wait(proxy, sleep((began.elapsed() / 10).clamp(RETRY_PAUSE, ASK_AGAIN_PAUSE))).await;
                }
                // Clients that have a server let others have it; those of other proxies do so, too.
                None if pool.note_full() || !is_new => {}
                None => return Err(refusal.with_hint(FULL_HINT).into()),
                Some(_) => return Err(refusal.into()),
            }
        }
    }

    fn wait<T>(&self, proxy: &Proxy, wait: impl Future<Output = T>) -> impl Future<Output = T> {
        proxy.waits.for_connection(&self.target.endpoint, &self.key, wait)
    }

    /// Another server for a client that was let in before, at a compute that runs at this `place`. Nothing is woken,
    /// and the control plane hears of no use. The `ticket` of its last server counts where the password does no more.
    /// The server belongs to no pool that others use.
    pub async fn server_again(&self, proxy: &Proxy, place: &Awake, ticket: Option<&Ticket>) -> Result<Server, Refusal> {
        let Some(Given::Slot(slot)) = proxy.pools.of_one().take(&self.key, false, Instant::now()).await else {
            unreachable!("a new pool has a place")
        };
        let mut slot = Some(slot);
        match server::open(place, &self.key, None, &mut slot).await {
            Err(Refusal::Refused(_)) if ticket.is_some() => server::open(place, &self.key, ticket, &mut slot).await,
            opened => opened,
        }
    }

    /// Has `own` be that of this client at its next `server`; none if nobody knows which timeline that serves.
    pub fn follow_own_writes(&self, proxy: &Proxy, server: &Server, own: &mut Option<Box<OwnWrites>>) {
        if own.as_ref().map(|own| own.timeline()) != server.timeline {
            let (project, is_replica) = (&self.target.project, is_standby(&server.welcome.head));
            let new = |timeline| OwnWrites::new(&proxy.branches, project, timeline, self.key.names().1, is_replica);
            *own = server.timeline.map(new).map(Box::new);
        }
        own.iter_mut().for_each(|own| own.meet(&server.replayed));
    }

    /// Logs in at the database, which is woken for that unless it is `known` to run somewhere. A client that has to
    /// wait is told so on its `stream`.
    async fn connect(
        &self,
        proxy: &Proxy,
        mut known: Option<Awake>,
        ticket: Option<&Ticket>,
        stream: &mut Option<&mut Stream>,
        slot: &mut Option<Slot>,
    ) -> Result<Server, Failure> {
        let begun = Instant::now();
        // The catalog may be the one that is out of date, so it interrupts at most one login.
        let mut follows_catalog = proxy.directory.has_standby();
        loop {
            let place = match known.take() {
                Some(place) => Ok(place),
                None => wake(proxy, &self.target, &self.key, stream).await?,
            };
            let (reason, pause) = match place {
                Ok(place) => {
                    let opened = tokio::select! {
                        biased;
                        opened = server::open(&place, &self.key, ticket, &mut *slot) => opened,
                        () = until_moved(proxy, &self.target.endpoint, &place.address), if follows_catalog => {
                            follows_catalog = false;
                            continue;
                        }
                    };
                    match opened {
                        Ok(server) => return Ok(server),
                        Err(Refusal::Refused(message)) => return Err(message.into()),
                        // The compute was suspended or has moved. A wake returns its address.
                        Err(Refusal::NotNow(why)) => (why, RETRY_PAUSE),
                    }
                }
                // The compute's host is lost, or the control plane starts again: both are over soon.
                Err(why) => (why, ASK_AGAIN_PAUSE),
            };
            if begun.elapsed() > PATIENCE + proxy.directory.takeover() {
                return Err(not_now(format!("could not start the database: {reason}")).into());
            }
            sleep(pause).await;
        }
    }
}
