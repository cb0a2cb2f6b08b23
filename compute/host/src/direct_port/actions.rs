//! Changes the desired state of a compute that has a direct port, and has the host apply it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{anyhow, ensure};
use ogel_api::{
    doors::{Does, Door, DoorAction, DoorOrder, RunStates},
    endpoint_cache::MAIN,
    host::Suspend,
    recover::CATALOG_ROLLED_BACK,
};
use ogel_process::node::Phase;

use super::DirectPort;
use crate::{computes::Host, entry::Entry};

/// How often an order is retried while its branch is being reset.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl Host {
    /// Returns `None` if no such compute has a direct port. An order that arrives during a reset applies to its result.
    pub(super) async fn order(self: &Arc<Self>, id: &str, order: &DoorOrder) -> anyhow::Result<Option<Door>> {
        loop {
            let Some(entry) = self.find(id) else { return Ok(None) };
            let Some(port) = &entry.direct else { return Ok(None) };
            let is_being_reset = || port.is_closed() || order.action == DoorAction::Start && port.is_paused();
            match self.apply(&entry, port, order).await {
                Err(_) if is_being_reset() && !self.ports.are_closed() => tokio::time::sleep(RETRY_INTERVAL).await,
                done => return done.map(|()| Some(port.describe(entry.node.state(), entry.http_port()))),
            }
        }
    }

    async fn apply(self: &Arc<Self>, entry: &Arc<Entry>, port: &DirectPort, order: &DoorOrder) -> anyhow::Result<()> {
        let DoorOrder { action, because } = order;
        let refusal = match action {
            DoorAction::Start => return self.resume_and_wait(entry, port, because).await,
            DoorAction::SleepIfIdle => {
                let Some(idle_s) = port.wanted().sleeps_after_s else { return Ok(()) };
                return self.suspend(&entry.id, &Suspend { idle_s, because: because.clone() }).await.map(drop);
            }
            DoorAction::Stop => Some("its compute is stopped"),
            DoorAction::Kill | DoorAction::Forget => Some("its compute was killed"),
            DoorAction::SleepIfReconfigured if !port.is_reconfigured() => return Ok(()),
            DoorAction::Sleep | DoorAction::SleepIfReconfigured | DoorAction::Freeze | DoorAction::Hold => None,
        };
        // Also before the lock, so that a client that is already waiting does not resume the compute.
        let refuse = || refusal.into_iter().for_each(|text| port.set_does(Does::Refuse(text.into()), because));
        refuse();
        port.0.lock().wanted.is_paused |= *action == DoorAction::Hold;
        let _lock = self.lock(&entry.id).await;
        refuse();
        // A reset ends the stopped state of a branch, but not that of main, which is never merely suspended.
        let is_idle = entry.phase() == Phase::Failed || port.does() != Does::Run && port.wanted().branch != MAIN;
        match action {
            DoorAction::Hold if is_idle => port.set_does(Does::Sleep, because),
            DoorAction::Sleep | DoorAction::SleepIfReconfigured if port.does() == Does::Run => {
                port.set_does(Does::Sleep, because);
            }
            DoorAction::Freeze => port.set_does(port.does(), because),
            _ => {}
        }
        self.save_run_states();
        let was_running = entry.phase() == Phase::Running;
        match action {
            DoorAction::Kill | DoorAction::Forget => entry.node.kill(*action == DoorAction::Forget).await?,
            DoorAction::Freeze => return entry.node.freeze().await,
            DoorAction::Sleep | DoorAction::SleepIfReconfigured if entry.is_dormant() => {
                return entry.shut_down().await;
            }
            DoorAction::Sleep | DoorAction::SleepIfReconfigured if was_running => {
                self.request_kept_cache(entry).await;
                self.shut_down_running(entry).await?;
                return Ok(self.kept_caches.keep(entry)?);
            }
            _ if was_running => self.shut_down_running(entry).await?,
            _ => entry.shut_down().await?,
        }
        Ok(self.kept_caches.clear(entry)?)
    }

    async fn shut_down_running(&self, entry: &Entry) -> anyhow::Result<()> {
        entry.shut_down().await?;
        if entry.was_stop_lossy() {
            self.suspensions.record_loss(&entry.id, None);
        }
        Ok(())
    }

    /// Starts the compute unless it is running. The caller holds its lock.
    pub(super) async fn resume(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        port: &DirectPort,
        because: &str,
    ) -> anyhow::Result<()> {
        ensure!(
            !port.is_closed() && !port.is_paused(),
            "another operation on branch {} is in progress",
            port.wanted().branch
        );
        ensure!(!port.wanted().is_rolled_back, "cannot start branch {}: {CATALOG_ROLLED_BACK}", port.wanted().branch);
        if entry.phase() == Phase::Running {
            return Ok(());
        }
        self.listen(entry, port)?;
        // A frozen or restarting compute keeps its arguments.
        if !entry.phase().is_awake() {
            let mut state = port.0.lock();
            state.started_with = state.wanted.settings.clone();
        }
        self.kept_caches.hand_over(&entry.id);
        self.launch(entry).await?;
        entry.pid().inspect(|pid| entry.counter.begin(*pid, Instant::now()));
        port.set_does(Does::Run, because);
        port.note_client(Duration::ZERO);
        self.save_run_states();
        Ok(())
    }

    async fn resume_and_wait(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        port: &DirectPort,
        because: &str,
    ) -> anyhow::Result<()> {
        let was_frozen = entry.phase() == Phase::Frozen;
        loop {
            let lock = self.lock(&entry.id).await;
            self.resume(entry, port, because).await?;
            drop(lock);
            if was_frozen {
                return Ok(());
            }
            let Err(error) = self.wait_until_ready(entry).await else { return Ok(()) };
            // Otherwise a suspension has intervened.
            if port.does() != Does::Sleep || port.is_closed() {
                return Err(anyhow!(error.told(&entry.id, self.http.complaint(&entry.address()).await)));
            }
        }
    }

    /// Records that an idle compute has begun to shut down.
    pub fn note_suspended(&self, port: &DirectPort, Suspend { idle_s, because }: &Suspend) {
        if port.does() == Does::Run {
            port.set_does(Does::Sleep, because);
        }
        let branch = port.wanted().branch;
        self.ports.report(format!("suspending branch {branch}: no client has been connected for {idle_s} s"));
        self.save_run_states();
    }

    /// Writes `doors.json`, and notifies the requests that wait for a change.
    pub(super) fn save_run_states(&self) {
        let _lock = self.ports.file_lock.lock();
        if self.ports.are_closed() {
            return;
        }
        let state = |entry: &Arc<Entry>| Some((entry.id.clone(), entry.direct.as_ref()?.0.lock().run.clone()));
        if let Err(error) = RunStates(self.all().iter().filter_map(state).collect()).write(&self.ports.directory) {
            tracing::warn!(%error, "could not record which computes are running");
        }
        self.ports.change.send_modify(|change| *change += 1);
    }
}
