//! The commands' side of the daemon's socket.

use std::{fs, io, path::PathBuf, time::Duration};

use anyhow::{Context, bail};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

use crate::{
    errors::{Code, Coded},
    layout::Layout,
    progress::say,
    protocol::{Reply, Request, answers::Stopped},
};

/// A connection to the daemon.
pub struct Client {
    stream: BufReader<UnixStream>,
    root: PathBuf,
}

/// The daemon ended before it answered.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// It was ending when the connection was made, and has not read the request.
    #[error("the cluster in {} is not running; hint: start it with `ogel up`", .0.display())]
    Before(PathBuf),
    /// It may have done a part of what was asked.
    #[error("the cluster daemon exited before it responded; hint: see `ogel logs ogel`")]
    Meanwhile,
}

/// The error for a directory that contains no cluster. The user may only be in the wrong directory.
pub fn no_cluster(layout: &Layout) -> Coded {
    if let Err(unfinished) = crate::restore::refuse_unfinished(layout) {
        return Code::NoCluster.error(unfinished.to_string());
    }
    if crate::cluster::recovery::is_lost(layout) {
        let path = layout.config();
        return Code::NoCluster.error(format!("{} is missing; hint: restore it with `ogel restart`", path.display()));
    }
    Code::NoCluster.error(format!(
        "there is no cluster in {}; hint: change to the directory of your cluster, specify it with --dir, or create \
         a new cluster with `ogel up`",
        layout.root().display()
    ))
}

/// The error for a directory in which no daemon runs.
pub fn not_running(layout: &Layout) -> anyhow::Error {
    if layout.config().exists() { Ended::Before(layout.root().to_owned()).into() } else { no_cluster(layout).into() }
}

impl Client {
    /// Connects; `None` when no daemon runs.
    pub async fn connect(layout: &Layout) -> anyhow::Result<Option<Client>> {
        if !layout.root().exists() {
            return Ok(None);
        }
        let (_folder, path) = layout.socket()?;
        match UnixStream::connect(&path).await {
            Ok(stream) => Ok(Some(Client { stream: BufReader::new(stream), root: layout.root().to_owned() })),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Ok(None),
                // It has ended since the kernel took the connection.
                io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Ok(None),
                io::ErrorKind::PermissionDenied => bail!(layout.belongs_to()),
                _ => Err(error).with_context(|| {
                    format!("could not connect to the daemon of the cluster in {}", layout.root().display())
                }),
            },
        }
    }

    /// Connects, and says what to do when no daemon runs.
    pub async fn connect_running(layout: &Layout) -> anyhow::Result<Client> {
        Client::connect(layout).await?.ok_or_else(|| not_running(layout))
    }

    /// Asks the daemon if one runs. One that is killed still accepts connections for a moment: that is none.
    pub async fn ask_if_running<T: DeserializeOwned>(
        layout: &Layout,
        request: &Request,
        progress: impl FnMut(&str),
    ) -> anyhow::Result<Option<T>> {
        let Some(mut client) = Client::connect(layout).await? else { return Ok(None) };
        match client.ask(request, progress).await {
            Err(error) if matches!(error.downcast_ref(), Some(Ended::Before(_))) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Asks, reports progress, returns what was done.
    pub async fn ask<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        mut progress: impl FnMut(&str),
    ) -> anyhow::Result<T> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        self.stream.get_mut().write_all(&line).await.map_err(|error| self.ended(&error))?;
        let mut line = String::new();
        loop {
            line.clear();
            match self.stream.read_line(&mut line).await {
                Ok(0) => bail!(Ended::Meanwhile),
                Ok(_) => {}
                Err(error) => bail!(self.ended(&error)),
            }
            match serde_json::from_str(&line).context("could not parse the response of the cluster daemon")? {
                Reply::Progress { text } => progress(&text),
                Reply::Done { value } => return Ok(value),
                Reply::Failed { error } => bail!(error),
            }
        }
    }

    /// The kernel tells whoever writes to a socket that is closed unread.
    fn ended(&self, error: &io::Error) -> Ended {
        match error.kind() {
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Ended::Before(self.root.clone()),
            _ => Ended::Meanwhile,
        }
    }
}

/// Stops the daemon and waits for its end. Tells whether there was one.
pub async fn stop_daemon(layout: &Layout, immediate: bool) -> anyhow::Result<bool> {
    let stopped: Option<Stopped> = Client::ask_if_running(layout, &Request::Down { immediate }, say).await?;
    for node in stopped.iter().flat_map(|stopped| &stopped.cut_short) {
        say(&cut_short(node));
    }
    wait_for_end(layout).await?;
    Ok(stopped.is_some())
}

/// What a stop that took too long means for a node.
pub fn cut_short(node: &str) -> String {
    let lost =
        if node.starts_with("compute-") { ", but recent statistics and free space map updates may be" } else { "" };
    format!("{node} took too long to stop and was killed; no committed data is lost{lost}")
}

/// Waits until no daemon listens any more.
pub async fn wait_for_end(layout: &Layout) -> anyhow::Result<()> {
    while layout.root().exists() && !is_lock_free(layout) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Whether no daemon holds the folder.
pub fn is_lock_free(layout: &Layout) -> bool {
    fs::File::open(layout.lock()).map_or(true, |file| file.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    /// It is killed at any moment: before, while or after somebody connects.
    #[tokio::test]
    async fn a_daemon_that_ends_is_no_error() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let layout = Layout::new(folder.path()).expect("layout");
        let (_folder, path) = layout.socket().expect("path");
        for round in 0..5_000 {
            let daemon = UnixListener::bind(&path).expect("listens");
            let killed = std::thread::spawn(move || {
                (0..round % 200).for_each(|_| std::hint::spin_loop());
                drop(daemon);
            });
            let connected = Client::connect(&layout).await;
            assert!(connected.is_ok(), "round {round}: {:#}", connected.err().expect("failed"));
            killed.join().expect("ended");
            std::fs::remove_file(&path).expect("removed");
        }
    }
}
