//! The gate between clients and Postgres.
//!
//! Whoever starts this process may hold the listening socket of its clients, and hand it over. Clients that come while Postgres starts, stops or is
//! away then wait in the socket's queue instead of being refused. The gate says when Postgres takes them from there: from the end of the
//! start on, until somebody wants to stop it (hazard H34).

use std::{
    net::TcpListener,
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, ensure};
use nix::{
    fcntl::{FcntlArg, FdFlag, fcntl},
    sys::socket::{getsockopt, sockopt::AcceptConn},
};
use ogel_api::suspension::Obstacle;
use ogel_process::connections::Connections;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::{
    config::SqlListen,
    life::{
        board::Board,
        suspension::{Prepared, Suspension},
    },
    postgres::{
        conf_file::ConfFile,
        processes,
        session::{self, TIME_LIMIT},
    },
};

/// Between two looks at whether Postgres has heard of a change.
const POLL: Duration = Duration::from_millis(1);
/// Before it is opened again that could not be opened, for lack of disk space mostly.
const RETRY: Duration = Duration::from_secs(1);
/// For those who are logging in when the gate closes: a stop would cut them off in the middle of it.
const LOGINS_WITHIN: Duration = Duration::from_millis(500);
/// What processes of Postgres say while their client is not in yet.
const LOGGING_IN: [&str; 3] = ["initializing", "authentication", "startup"];

/// The socket in which clients wait.
#[derive(Debug, Clone)]
pub struct ClientSocket(Arc<TcpListener>);

impl ClientSocket {
    /// Takes the descriptor that whoever started this process has given it. For the beginning of `main`, before anything else is opened.
    pub fn take(number: RawFd, listen: &SqlListen) -> anyhow::Result<Self> {
        let named = format!("OGEL_LISTEN_FD (--listen-fd) {number}");
        // SAFETY: it only asks, and harms nobody whatever the number is.
        let is_open = unsafe { libc::fcntl(number, libc::F_GETFD) } >= 0;
        ensure!(number > 2 && is_open, "{named} is not an inherited file descriptor");
        // SAFETY: it is open, and this process has opened nothing yet: it is the one that was given.
        let socket = unsafe { OwnedFd::from_raw_fd(number) };
        ensure!(getsockopt(&socket, AcceptConn).unwrap_or(false), "{named} is not a listening socket");
        fcntl(&socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).with_context(|| named.clone())?;
        let socket = TcpListener::from(socket);
        let address = socket.local_addr().with_context(|| named.clone())?;
        ensure!(
            listen.addresses == [address],
            "{named} listens on {address}: set OGEL_SQL_LISTEN (--sql-listen) to exactly that address"
        );
        Ok(Self(Arc::new(socket)))
    }

    /// Its number in this process.
    pub fn number(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Shared by the lives of Postgres, which open and close it, and by HTTP, where somebody asks whether anybody is there.
#[derive(Clone)]
pub struct Gate {
    /// Postgres' settings, of which it is one.
    conf_file: ConfFile,
    board: Board,
    port: u16,
    opened: Arc<Mutex<Option<Opened>>>,
    /// Two who close it would open it for each other.
    closing: Arc<tokio::sync::Mutex<()>>,
    /// It shall be open, and could not be opened.
    is_owed: Arc<AtomicBool>,
}

/// Since when clients are let in, and what is known of the last one.
struct Opened {
    /// By the clock that Postgres goes by, too.
    at: SystemTime,
    /// When it was first said that the last one came so many seconds after the start.
    heard: Option<(i64, Instant)>,
}

impl Opened {
    /// How long nobody has come. One clock can be put back, the other stands still while a laptop sleeps: whichever counts more is right.
    fn unused_for(&mut self, last_client: i64, now: (SystemTime, Instant)) -> Duration {
        let before = self.heard.filter(|(same, _)| *same == last_client);
        let (_, since) = *self.heard.insert(before.unwrap_or((last_client, now.1)));
        unused_for(self.at, last_client, now.0).max(now.1.duration_since(since))
    }
}

/// Whether clients need Postgres.
#[derive(Debug)]
pub enum Use {
    /// No, and none gets in any more.
    None(Prepared),
    /// No, but a shutdown would lose data.
    Obstructed(Obstacle),
    /// One is there, or the last one came so long ago.
    Recent(Duration),
}

/// Opens the gate again when whoever has closed it gives up.
struct Closed<'a> {
    gate: &'a Gate,
    postmaster: i32,
    stays: bool,
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        if !self.stays
            && let Err(error) = self.gate.conf_file.accept_clients(true, self.postmaster)
        {
            tracing::error!(
                error = format!("{error:#}"),
                "could not update postgresql.conf to accept connections; clients wait until it can be written"
            );
            self.gate.is_owed.store(true, Ordering::Relaxed);
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(self.gate.clone().open_at_last(self.postmaster));
            }
        }
    }
}

impl Gate {
    /// It is closed. Clients come by this port.
    pub fn new(conf_file: ConfFile, board: Board, port: u16) -> Self {
        Self { conf_file, board, port, opened: Arc::default(), closing: Arc::default(), is_owed: Arc::default() }
    }

    /// Tries until it is open, or somebody wants it closed.
    async fn open_at_last(self, postmaster: i32) {
        loop {
            tokio::time::sleep(RETRY).await;
            let _one_at_a_time = self.closing.lock().await;
            let is_over = self.board.shown().pid != Some(postmaster) || !self.is_owed.load(Ordering::Relaxed);
            if is_over || self.conf_file.accept_clients(true, postmaster).is_ok() {
                return;
            }
        }
    }

    /// Has Postgres serve those who wait, and who come.
    pub fn open(&self, postmaster: i32) -> anyhow::Result<()> {
        *self.opened.lock() = Some(Opened { at: SystemTime::now(), heard: None });
        self.conf_file.accept_clients(true, postmaster).context("could not enable client connections")
    }

    /// Closes it for good if no client is connected and none has come for so long; else it is open afterwards. While Postgres starts or stops,
    /// somebody may be waiting. It also reopens if the `suspension` would lose data.
    pub async fn close_if_unused(&self, since: Duration, suspension: &Suspension) -> anyhow::Result<Use> {
        let _one_at_a_time = self.closing.lock().await;
        let shown = self.board.shown();
        let (Some(socket), Some(postmaster)) = (shown.socket, shown.pid) else {
            return Ok(Use::Recent(Duration::ZERO));
        };
        if self.is_used()? {
            return Ok(Use::Recent(Duration::ZERO));
        }
        let mut closed = Closed { gate: self, postmaster, stays: false };
        let unused_for = self.close(&socket, postmaster).await?;
        // Those who were accepted before are seen now.
        if self.is_used()? {
            return Ok(Use::Recent(Duration::ZERO));
        }
        if unused_for < since {
            return Ok(Use::Recent(unused_for));
        }
        let prepared = suspension.prepare().await?;
        closed.stays = prepared.is_ok();
        if closed.stays {
            self.is_owed.store(false, Ordering::Relaxed);
        }
        Ok(prepared.map_or_else(Use::Obstructed, Use::None))
    }

    /// Closes it before a stop, and lets those in who are logging in. They lose their sessions like all others, and are not refused.
    pub async fn close_for_stop(&self) {
        let _one_at_a_time = self.closing.lock().await;
        self.is_owed.store(false, Ordering::Relaxed);
        let shown = self.board.shown();
        let (Some(socket), Some(postmaster)) = (shown.socket, shown.pid) else { return };
        let closed = async {
            self.close(&socket, postmaster).await?;
            while processes::children(postmaster).into_iter().map(processes::title).any(|title| is_logging_in(&title)) {
                tokio::time::sleep(POLL).await;
            }
            anyhow::Ok(())
        };
        if let Ok(Err(error)) = tokio::time::timeout(LOGINS_WITHIN, closed).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not stop accepting connections; clients that connect now may be disconnected"
            );
        }
    }

    /// Returns how long ago the last client came, when no further one is accepted.
    async fn close(&self, socket: &Path, postmaster: i32) -> anyhow::Result<Duration> {
        self.conf_file.accept_clients(false, postmaster).context("could not disable client connections")?;
        let confirmed = async {
            loop {
                // A session is as the postmaster was when it began.
                let mut session = session::connect_to_server(socket).await?;
                let mut show = async |name: &str| {
                    let shown = session.simple_query(&format!("SHOW {name}")).await?;
                    anyhow::Ok(shown.value(0, name).unwrap_or_default().to_owned())
                };
                if show("accept_clients").await? == "off" {
                    return show("last_client")
                        .await?
                        .parse::<i64>()
                        .context("could not parse the time of the last client connection");
                }
                tokio::time::sleep(POLL).await;
            }
        };
        let confirmed = tokio::time::timeout(TIME_LIMIT, confirmed).await;
        let last_client = confirmed.context("PostgreSQL did not confirm that it stopped accepting connections")??;
        let now = (SystemTime::now(), Instant::now());
        Ok(self.opened.lock().as_mut().map_or(Duration::ZERO, |opened| opened.unused_for(last_client, now)))
    }

    fn is_used(&self) -> anyhow::Result<bool> {
        let connections = Connections::now().context("could not list the open TCP connections")?;
        if !self.conf_file.clients_wait() {
            // A proxy's notification feed can come from any address here. It is half-closed, and so is not counted.
            return Ok(connections.established_by_port().contains_key(&self.port));
        }
        Ok(connections.clients_of(self.port).accepted > 0)
    }
}

/// How long ago the last client came, if it came so many seconds after the start. That was before the gate was opened, and the clock may have been put
/// back since.
fn unused_for(opened: SystemTime, last_client: i64, now: SystemTime) -> Duration {
    let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let since_then = now.duration_since(opened).map_or_else(|back| -ms(back.duration()), ms);
    // It is told in whole seconds.
    let end_of_second = last_client.saturating_add(1).saturating_mul(1000);
    Duration::from_millis(u64::try_from(since_then.saturating_sub(end_of_second)).unwrap_or(0))
}

fn is_logging_in(title: &str) -> bool {
    // Before it knows its client, a process is called as the postmaster is.
    !title.starts_with("postgres: ") || LOGGING_IN.iter().any(|end| title.ends_with(end))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, os::fd::IntoRawFd};

    use super::*;
    use crate::postgres::run_user::RunUser;

    #[test]
    fn only_a_socket_that_listens_there_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let listen = |addresses: &[&str]| SqlListen {
            addresses: addresses.iter().map(|text| text.parse().expect("an address")).collect(),
            port: address.port(),
        };
        let here = address.to_string();
        let file = std::fs::File::open("/dev/null").expect("there").into_raw_fd();
        for (number, addresses, why) in [
            (1, vec![here.as_str()], "not an inherited file descriptor"),
            (99_999, vec![here.as_str()], "not an inherited file descriptor"),
            (file, vec![here.as_str()], "not a listening socket"),
            (listener.try_clone().expect("a copy").into_raw_fd(), vec!["127.0.0.1:1"], "listens on"),
            (listener.try_clone().expect("a copy").into_raw_fd(), vec![here.as_str(), "[::1]:1"], "listens on"),
        ] {
            let error = ClientSocket::take(number, &listen(&addresses)).expect_err(why);
            assert!(error.to_string().contains(why), "{error}");
        }
        let number = listener.into_raw_fd();
        assert_eq!(ClientSocket::take(number, &listen(&[&here])).expect("it listens there").number(), number);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gate_that_cannot_be_opened_is_opened_later() {
        let folder = tempfile::tempdir().expect("a folder");
        let conf = folder.path().join("postgresql.conf");
        let pageserver = crate::pageserver::Pageserver::new("127.0.0.1:1", None);
        let conf_file =
            ConfFile::new(Default::default(), BTreeMap::new(), pageserver, RunUser::Same, Default::default(), 0);
        conf_file.have_clients_wait();
        conf_file.begin(folder.path().to_owned(), 0, None).expect("written");
        let board = Board::default();
        board.update(|shown| shown.pid = Some(i32::MAX));
        let gate = Gate::new(conf_file, board, 1);
        std::fs::remove_file(&conf).expect("there");
        std::fs::create_dir_all(conf.join("in the way")).expect("a folder");
        drop(Closed { gate: &gate, postmaster: i32::MAX, stays: false });
        tokio::time::sleep(RETRY * 3).await;
        std::fs::remove_dir_all(&conf).expect("there");
        while !conf.is_file() {
            tokio::time::sleep(RETRY).await;
        }
        assert!(!std::fs::read_to_string(&conf).expect("there").contains("accept_clients"));
    }

    #[test]
    fn clocks_that_jump_keep_nobody_awake_for_long() {
        let opened = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let at = |second: i64| match u64::try_from(second) {
            Ok(later) => opened + Duration::from_secs(later),
            Err(_) => opened - Duration::from_secs(second.unsigned_abs()),
        };
        let unused = |last_client, now| unused_for(opened, last_client, at(now)).as_secs();
        assert_eq!([unused(0, 100), unused(90, 100), unused(100, 100)], [99, 9, 0]);
        // The clock was put back by an hour before the last client came, and after it.
        assert_eq!([unused(-3500, -3400), unused(100, -3400), unused(100, 300)], [99, 0, 199]);
        let (mut gate, began) = (Opened { at: opened, heard: None }, Instant::now());
        let mut unused = |last_client, clock, later| {
            gate.unused_for(last_client, (at(clock), began + Duration::from_secs(later))).as_secs()
        };
        assert_eq!([unused(100, -3400, 0), unused(100, -3340, 60), unused(-3300, -3299, 101)], [0, 60, 0]);
    }

    #[test]
    fn who_is_not_in_yet_is_known_by_the_title() {
        for title in [
            "postgres: ogel postgres 127.0.0.1(40962) authentication",
            "postgres: ogel postgres 127.0.0.1(40962) startup",
            "/usr/lib/postgresql/bin/postgres -D data -c fsync=off",
        ] {
            assert!(is_logging_in(title), "{title}");
        }
        for title in ["postgres: ogel postgres 127.0.0.1(40962) idle", "postgres: checkpointer", "postgres: walwriter"]
        {
            assert!(!is_logging_in(title), "{title}");
        }
    }
}
