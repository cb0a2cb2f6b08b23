//! Reads the snapshots that `compute-ext/monitoring/activity.c` serves. It uses no SQL session (G1).

use std::{
    fs,
    io::{self, Read},
    os::{
        fd::AsRawFd,
        unix::{fs::MetadataExt, net::UnixStream},
    },
    path::Path,
    time::{Duration, Instant},
};

use compute::life::board::{Board, State};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt};
use ogel_activity::{recorder::Recorder, snapshot::Snapshot};
use parking_lot::Mutex;

const SOCKET_NAME: &str = ".s.activity";
const INTERVAL: Duration = Duration::from_secs(1);
const MAX_SNAPSHOT_BYTES: u64 = 16 << 20;
/// A single failure is normal while PostgreSQL starts or stops.
const LOGGED_FAILURE: u32 = 10;

pub fn run(board: &Board, recorder: &Mutex<Recorder>) {
    let (mut due, mut failures) = (Instant::now(), 0);
    loop {
        // Missed samples are a gap, and are not made up for.
        due = (due + INTERVAL).max(Instant::now() + INTERVAL / 2);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let shown = board.shown();
        let Some(directory) = shown.socket.as_deref().and_then(Path::parent) else {
            recorder.lock().skip(false);
            continue;
        };
        let Err(error) = sample(directory, recorder) else {
            failures = 0;
            continue;
        };
        recorder.lock().skip(shown.state == State::Running);
        failures += 1;
        if failures == LOGGED_FAILURE && shown.state == State::Running {
            tracing::warn!(%error, "could not sample the sessions; the activity history has a gap");
        }
    }
}

fn sample(directory: &Path, recorder: &Mutex<Recorder>) -> io::Result<()> {
    let mut bytes = Vec::new();
    open(directory)?.take(MAX_SNAPSHOT_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let snapshot = Snapshot::parse(&text).ok_or_else(|| io::Error::other("the snapshot is incomplete"))?;
    recorder.lock().add(&snapshot, super::now_ms());
    Ok(())
}

fn open(directory: &Path) -> io::Result<UnixStream> {
    let stream = UnixStream::from(socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?);
    // The write timeout also limits the wait for a connection to a frozen server.
    stream.set_write_timeout(Some(INTERVAL))?;
    stream.set_read_timeout(Some(INTERVAL))?;
    connect(stream.as_raw_fd(), &UnixAddr::new(&directory.join(SOCKET_NAME))?)?;
    // The tenant owns the directory, and could replace the socket with a link to another tenant's.
    if getsockopt(&stream, sockopt::PeerCredentials)?.uid() != fs::metadata(directory)?.uid() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the socket belongs to another user's server"));
    }
    Ok(stream)
}
