//! Holds the socket of a direct port. Resumes the compute for the clients in its queue, or refuses them.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream as StdStream},
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use bytes::BytesMut;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ogel_api::doors::Does;
use ogel_pgwire::{
    FirstPacket, ServerMessage, WireError, prepare_socket, put_server_message, read_first_packet, sqlstate,
};
use ogel_process::node::{Node, Phase, State};
use serde_json::Value;
use tokio::{
    io::{AsyncWriteExt, Interest, copy_bidirectional, unix::AsyncFd},
    net::{TcpSocket, TcpStream},
    time::{Instant, sleep, timeout},
};

use super::DirectPort;
use crate::{computes::Host, entry::Entry};

/// The length of the queue. The kernel may allow less.
const BACKLOG: u32 = 4096;
/// Between two looks at whether clients wait although a compute runs.
const LOOK: Duration = Duration::from_secs(1);
/// So long a start may wait for others, or fail, until its clients are told.
const PATIENCE: Duration = Duration::from_secs(5);
/// So long clients wait for a start that gets on.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// Before something is tried again that has just failed.
const PAUSE: Duration = Duration::from_millis(50);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A client that says nothing is not told why it cannot be served.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

const TAKEN: &str = "it was fenced by another compute";

/// What those can expect who wait for a compute that runs.
enum Outlook {
    /// It serves.
    Served,
    /// It starts.
    Soon,
    /// This keeps it from starting.
    Vain(String),
}

/// Works until it is aborted, or the host ends.
async fn watch(host: Arc<Host>, entry: Arc<Entry>) {
    let Some(port) = &entry.direct else { return };
    let mut changes = entry.node.changes();
    let (mut waiting_since, mut was_woken) = (None, false);
    loop {
        if changes.borrow_and_update().phase.is_awake() {
            // It takes them by itself, or will soon.
            let _changed_or_not = timeout(LOOK, changes.changed()).await;
            if !port.is_waited_at() {
                (waiting_since, was_woken) = (None, false);
                continue;
            }
            let waited = waiting_since.get_or_insert_with(Instant::now).elapsed();
            if waited < LOOK {
                continue;
            }
            match host.outlook(&entry, waited).await {
                Outlook::Served => waiting_since = None,
                Outlook::Soon => {}
                Outlook::Vain(why) => {
                    let taken = port.take_waiting();
                    // It may have begun to serve before they were taken: then they are brought there.
                    let why = match host.outlook(&entry, waited).await {
                        Outlook::Served => None,
                        Outlook::Soon | Outlook::Vain(_) => Some(why),
                    };
                    taken.into_iter().for_each(|client| answer(client, why.clone(), entry.sql_port));
                    waiting_since = None;
                }
            }
            continue;
        }
        if entry.phase() == Phase::Fenced {
            host.note_fenced(&entry, port).await;
        }
        if port.is_paused() {
            sleep(PAUSE).await;
            continue;
        }
        tokio::select! {
            _ = changes.changed() => {}
            watched = port.somebody_waits() => {
                let received = match watched {
                    Ok(()) => host.receive(&entry, port, was_woken).await,
                    Err(_) => {
                        sleep(PAUSE).await;
                        Ok(())
                    }
                };
                was_woken = received.is_ok();
                // Who waits while the branch is changed is served afterwards.
                if let Err(why) = received
                    && !port.is_paused()
                    && !port.is_closed()
                {
                    let why = format!("{why:#}");
                    port.take_waiting().into_iter().for_each(|client| answer(client, Some(why.clone()), entry.sql_port));
                }
            }
        }
    }
}

/// A socket that does not block: whoever has it as well may be quicker to take a client.
fn bind(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
    socket.listen(BACKLOG)?.into_std()
}

impl DirectPort {
    /// Releases the socket permanently. A running compute keeps its own copy.
    pub(super) async fn close(&self, node: &Node) {
        let watcher = {
            let mut state = self.0.lock();
            (state.is_closed, state.socket) = (true, None);
            state.watcher.take()
        };
        node.serve_clients_of(None);
        if let Some(watcher) = watcher {
            watcher.abort();
            let _is_cancelled = watcher.await;
        }
    }

    /// Ends as soon as a client waits in the socket's queue.
    async fn somebody_waits(&self) -> io::Result<()> {
        // One that is made now tells of those who have come before.
        let socket = self.socket().ok_or(io::ErrorKind::NotConnected)?.try_clone()?;
        // SAFETY: what is watched owns its descriptor, and keeps it as long as it is watched.
        let watched = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        watched.readable().await?.retain_ready();
        Ok(())
    }

    fn is_waited_at(&self) -> bool {
        self.socket().is_some_and(|socket| {
            let mut socket = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
            poll(&mut socket, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
        })
    }

    /// Takes all that wait out of the queue.
    fn take_waiting(&self) -> Vec<StdStream> {
        let socket = self.socket();
        std::iter::from_fn(|| socket.as_ref()?.accept().ok()).map(|(client, _)| client).collect()
    }
}

impl Host {
    /// Opens the socket and watches its queue, unless that is already done.
    pub(super) fn listen(self: &Arc<Self>, entry: &Arc<Entry>, port: &DirectPort) -> anyhow::Result<()> {
        let (Entry { id, sql_port, .. }, mut state) = (&**entry, port.0.lock());
        ensure!(!state.is_closed, "could not open the port of {id}: its branch no longer exists");
        if state.socket.is_none() {
            state.socket = Some(Arc::new(bind(*sql_port).with_context(|| {
                format!(
                    "port {sql_port} of 127.0.0.1, which belongs to {id}, is in use by another process, possibly a \
                     copy of this cluster (stop that process, or assign a new port with `ogel down` and `ogel up`)"
                )
            })?));
        }
        entry.node.serve_clients_of(state.socket.clone());
        state.watcher.get_or_insert_with(|| ogel_service::task::spawn(watch(self.clone(), entry.clone())));
        Ok(())
    }

    /// Starts the compute for those who wait, or says why they wait in vain. `again`: they have been waiting since it
    /// was started before.
    async fn receive(self: &Arc<Self>, entry: &Arc<Entry>, port: &DirectPort, again: bool) -> anyhow::Result<()> {
        let _lock = self.lock(&entry.id).await;
        let branch = port.wanted().branch;
        let state = entry.node.state();
        if state.phase == Phase::Fenced {
            bail!(
                "could not connect to branch {branch}: its compute was fenced by another compute; hint: make it the \
                 primary again with \"ogel compute start {branch}\""
            );
        }
        if let Does::Refuse(done) = port.does() {
            bail!("connections to {branch} are refused: {done}; hint: start it with \"ogel compute start {branch}\"");
        }
        match state.phase {
            Phase::Failed if again => bail!(has_ended(&entry.id, &state)),
            Phase::Stopped | Phase::Failed => {}
            // Somebody else was quicker.
            Phase::Running | Phase::Frozen | Phase::Restarting | Phase::Fenced => return Ok(()),
        }
        self.resume(entry, port, "a client connected").await
    }

    /// Another compute has taken the branch. No later host may take it back by itself: whoever serves there would end.
    async fn note_fenced(&self, entry: &Entry, port: &DirectPort) {
        let _lock = self.lock(&entry.id).await;
        if entry.phase() == Phase::Fenced && port.does() == Does::Run {
            port.set_does(Does::Refuse(TAKEN.into()), TAKEN);
            self.save_run_states();
        }
    }

    /// After clients have waited so long.
    async fn outlook(&self, entry: &Entry, waited: Duration) -> Outlook {
        let (name, state) = (&entry.id, entry.node.state());
        match state.phase {
            Phase::Running => {}
            Phase::Restarting if waited >= PATIENCE => return Outlook::Vain(has_ended(name, &state)),
            // Only the supervisor is: Postgres goes on.
            Phase::Frozen => return Outlook::Served,
            _ => return Outlook::Soon,
        }
        let address = entry.address();
        let status: Value = self.http.within(ANSWER_TIMEOUT).get(&address, "/v1/status").await.unwrap_or_default();
        let is_stuck = status["waiting_s"].as_u64().is_some_and(|waits| waits >= PATIENCE.as_secs())
            || status["state"] == "failed" && waited >= PATIENCE;
        match status["error"].as_str().filter(|_| is_stuck) {
            _ if status["state"] == "running" => Outlook::Served,
            Some(reason) => Outlook::Vain(format!("{name} is not ready yet: {reason} (full log: `ogel logs {name}`)")),
            None if waited < START_PATIENCE => Outlook::Soon,
            None => Outlook::Vain(format!(
                "{name} is not ready after {} s (full log: `ogel logs {name}`)",
                START_PATIENCE.as_secs()
            )),
        }
    }
}

fn has_ended(name: &str, State { last_exit, last_words, .. }: &State) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    format!("{name} exited ({}): {} (full log: `ogel logs {name}`)", text(last_exit), text(last_words))
}

/// Tells a client why it is not served, or brings it to the compute after all.
fn answer(client: StdStream, why: Option<String>, port: u16) {
    ogel_service::task::spawn(async move {
        let client = client.set_nonblocking(true).and_then(|()| TcpStream::from_std(client));
        let _it_may_have_gone = match (client, why) {
            (Ok(client), Some(why)) => timeout(REFUSAL_TIMEOUT, refuse(client, &why)).await.map(drop).ok(),
            (Ok(client), None) => pass(client, port).await.ok(),
            (Err(_), _) => None,
        };
    });
}

async fn pass(mut client: TcpStream, port: u16) -> io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    prepare_socket(&client)?;
    prepare_socket(&server)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// As PostgreSQL would.
async fn refuse(mut client: TcpStream, why: &str) -> Result<(), WireError> {
    while let Some(packet) = read_first_packet(&mut client).await? {
        match FirstPacket::parse(&packet)? {
            FirstPacket::Tls | FirstPacket::Gss => client.write_all(b"N").await?,
            FirstPacket::Cancel(_) => break,
            FirstPacket::Session(_) => {
                let mut out = BytesMut::new();
                put_server_message(&mut out, &ServerMessage::fatal(sqlstate::CANNOT_CONNECT_NOW, why));
                client.write_all_buf(&mut out).await?;
                break;
            }
        }
    }
    Ok(client.shutdown().await?)
}
