//! One token that every task of a process can wait for, and that the end of a task sets off which the process cannot do without.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::bail;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinHandle,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::health::Job;

/// How long a process may take to stop after a task of it has ended: what that task held may never be given back.
const FAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Says when the process (or, as a child token, a part of it) shall stop. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    token: CancellationToken,
    /// The task whose end set it off.
    fault: Arc<OnceLock<&'static str>>,
    terminating: CancellationToken,
    handovers: TaskTracker,
}

impl Shutdown {
    /// A token that only [`Shutdown::begin`] sets off.
    pub fn new() -> Self {
        Self::default()
    }

    /// A token set off by SIGTERM or SIGINT; the second signal ends the process at once with code 130.
    pub fn on_signals() -> std::io::Result<Self> {
        let shutdown = Self::new();
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let token = shutdown.clone();
        crate::task::spawn(async move {
            for first in [true, false] {
                let name = tokio::select! {
                    _ = terminate.recv() => "SIGTERM",
                    _ = interrupt.recv() => "SIGINT",
                };
                if !first {
                    tracing::warn!(signal = name, "received a second signal; exiting immediately");
                    std::process::exit(130);
                }
                tracing::info!(signal = name, "shutting down");
                let token = token.clone();
                crate::task::spawn(async move {
                    if name == "SIGTERM" {
                        token.terminating.cancel();
                        token.handovers.close();
                        token.handovers.wait().await;
                    }
                    token.begin();
                });
            }
        });
        Ok(shutdown)
    }

    /// Runs `handover` between SIGTERM and the shutdown. It must limit its own duration.
    pub fn hand_over_first(&self, handover: impl Future<Output = ()> + Send + 'static) {
        let terminating = self.terminating.clone();
        self.handovers.spawn(async move {
            terminating.cancelled().await;
            handover.await;
        });
    }

    /// Sets it off.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Whether it has been set off.
    pub fn has_begun(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits until it is set off.
    pub async fn wait(&self) {
        self.token.cancelled().await;
    }

    /// A token that is set off with this one, or alone.
    pub fn child(&self) -> Self {
        Self { token: self.token.child_token(), ..Self::default() }
    }

    /// Runs a task that lasts until the shutdown. When it ends before, by a panic mostly, the process would look healthy and not do its work: so
    /// it stops, and [`Shutdown::result`] is a failure. Whoever supervises the process starts it again.
    pub fn spawn_lasting(&self, job: Job, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        job.register();
        let (name, shutdown, task) = (job.name(), self.clone(), crate::task::spawn(task));
        crate::task::spawn(async move {
            let ended = task.await;
            if shutdown.has_begun() {
                return;
            }
            let error = ended.err().map(|error| error.to_string());
            tracing::error!(
                task = name,
                error,
                "a critical task exited unexpectedly; shutting down (report this as a bug)"
            );
            let _the_first_one_counts = shutdown.fault.set(name);
            shutdown.begin();
            crate::task::spawn(async {
                tokio::time::sleep(FAULT_TIMEOUT).await;
                std::process::exit(1);
            });
        })
    }

    /// Why the process stops, if that is a fault. To be asked when all else is done.
    pub fn result(&self) -> anyhow::Result<()> {
        match self.fault.get() {
            Some(task) => bail!("shut down because the critical task {task:?} exited"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lasting_task_that_ends_stops_the_process() {
        let failures: [fn(); 2] = [|| panic!("as a fault of ours would"), || {}];
        for end in failures {
            let shutdown = Shutdown::new();
            let others = shutdown.clone();
            shutdown.spawn_lasting(Job::continuous("test"), async move { end() });
            others.wait().await;
            assert!(others.result().unwrap_err().to_string().contains("\"test\""));
        }
    }

    #[tokio::test]
    async fn tasks_end_with_the_process() {
        let shutdown = Shutdown::new();
        let end = shutdown.clone();
        let task = shutdown.spawn_lasting(Job::continuous("test"), async move { end.wait().await });
        shutdown.begin();
        task.await.unwrap();
        assert!(shutdown.result().is_ok());
    }
}
