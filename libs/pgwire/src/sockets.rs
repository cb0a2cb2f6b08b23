//! When a connection over TCP is given up. The kernel by itself notices a machine that has vanished after two hours of silence, and after a quarter of an
//! hour when something was sent to it.

use std::{io, os::fd::AsFd, time::Duration};

use rustix::net::sockopt;

/// What a connection bears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Patience {
    /// After so much silence the other machine is asked whether it is there,
    silence: Duration,
    /// again after this,
    interval: Duration,
    /// and is given up after so many questions without an answer.
    questions: u32,
    /// What was sent must be acknowledged by then. That holds for a machine that is there and does not read, too. Zero: no limit.
    unread: Duration,
}

/// Between services, which read all the time: whoever takes the place of one that has vanished must not wait for it.
const OF_SERVICES: Patience = Patience {
    silence: Duration::from_secs(10),
    interval: Duration::from_secs(5),
    questions: 3,
    unread: Duration::from_secs(30),
};
/// A client may show the first page of a long answer for an hour, and a database may wait for a lock before it reads on. One that has vanished
/// keeps its locks and its place until it is given up.
const OF_SESSIONS: Patience = Patience {
    silence: Duration::from_secs(60),
    interval: Duration::from_secs(10),
    questions: 6,
    unread: Duration::ZERO,
};

/// A client goes on with another database server when it needs nothing of one that has vanished, so that is looked for. See [`must_acknowledge`].
const OF_SERVERS: Patience = Patience { unread: Duration::ZERO, ..OF_SERVICES };

/// A machine that is there has room for so much that its server has not read yet.
pub const ALWAYS_TAKEN_BYTES: usize = 16 << 10;

/// For either end of a connection between services, and for requests of a known length.
pub fn prepare_link(socket: &impl AsFd) -> io::Result<()> {
    prepare(socket, OF_SERVICES)
}

/// For all connections on the way from a client of PostgreSQL to its database.
pub fn prepare_socket(socket: &impl AsFd) -> io::Result<()> {
    prepare(socket, OF_SESSIONS)
}

/// For connections on which clients have something that they can have elsewhere.
pub fn prepare_upstream(socket: &impl AsFd) -> io::Result<()> {
    prepare(socket, OF_SERVERS)
}

/// Whether a machine counts as vanished that does not acknowledge in time what it was sent: by itself the kernel tries for a quarter of an hour. One that was
/// sent more than [`ALWAYS_TAKEN_BYTES`] may be there, and its server read them later.
pub fn must_acknowledge(socket: &impl AsFd, must: bool) -> io::Result<()> {
    #[cfg(not(target_os = "linux"))]
    let _no_such_option = (socket, must);
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, if must { OF_SERVICES.unread.as_millis() as u32 } else { 0 })?;
    Ok(())
}

/// Begins further attempts to connect while the first one hangs, and returns the first result. Kubernetes keeps
/// routing an attempt to the pod that it chose first, even when that has been replaced.
pub async fn first_of_staggered<F: Future>(attempt: impl Fn() -> F) -> F::Output {
    let later = |delay_ms| {
        let attempt = &attempt;
        async move {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            Box::pin(attempt()).await
        }
    };
    tokio::select! {
        biased;
        result = attempt() => result,
        result = later(500) => result,
        result = later(1250) => result,
        result = later(2250) => result,
    }
}

/// Small messages leave at once, too.
fn prepare(socket: &impl AsFd, patience: Patience) -> io::Result<()> {
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, patience.silence)?;
    sockopt::set_tcp_keepintvl(socket, patience.interval)?;
    sockopt::set_tcp_keepcnt(socket, patience.questions)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(socket, patience.unread.as_millis() as u32)?;
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::{Accepted, Connection, Limits};

    fn patience(socket: &impl AsFd) -> io::Result<Patience> {
        assert!(sockopt::tcp_nodelay(socket)? && sockopt::socket_keepalive(socket)?);
        Ok(Patience {
            silence: sockopt::tcp_keepidle(socket)?,
            interval: sockopt::tcp_keepintvl(socket)?,
            questions: sockopt::tcp_keepcnt(socket)?,
            unread: Duration::from_millis(sockopt::tcp_user_timeout(socket)?.into()),
        })
    }

    #[tokio::test]
    async fn services_give_up_a_machine_that_vanished_and_sessions_wait_for_who_does_not_read() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (client, accepted) = tokio::join!(TcpStream::connect(listener.local_addr()?), listener.accept());
        let (client, (server, _)) = (client?, accepted?);
        prepare_socket(&client)?;
        assert_eq!(patience(&client)?, OF_SESSIONS);
        assert_eq!(OF_SESSIONS.unread, Duration::ZERO);
        prepare_link(&client)?;
        assert_eq!(patience(&client)?, OF_SERVICES);
        prepare_upstream(&client)?;
        assert_eq!(patience(&client)?, OF_SERVERS);
        must_acknowledge(&client, true)?;
        assert_eq!(patience(&client)?, OF_SERVICES);
        must_acknowledge(&client, false)?;
        assert_eq!(patience(&client)?.unread, Duration::ZERO);

        let socket = server.as_fd().try_clone_to_owned()?;
        drop(client);
        let gone = Connection::accept(server, Limits::default()).await;
        assert!(matches!(gone, Ok(Accepted::Nothing)));
        assert_eq!(patience(&socket)?, OF_SERVICES);
        Ok(())
    }
}
