//! The computes of branches: started for whoever wants to connect, with the settings that are kept for them.

use std::time::Duration;

use anyhow::bail;
use ogel_api::doors::{Door, DoorAction};
use ogel_process::{node::Phase, ports};
use serde_json::Value;
use tokio::sync::mpsc::UnboundedSender;

use super::{Daemon, bring_up::local};
use crate::protocol::answers::{Address, Configured};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl Daemon {
    /// Answers with the address of the branch's compute when that serves; starts a stopped one if `start`.
    pub(super) async fn connect(
        &self,
        branch: &str,
        start: bool,
        progress: &UnboundedSender<String>,
    ) -> anyhow::Result<Address> {
        let branch = self.cluster.lock().await.branch(branch)?.clone();
        let address = Address { branch: branch.name.clone(), connection_string: branch.url() };
        let Door { process, http_port, wakes, .. } = self.door(&branch).await;
        match process.phase {
            Phase::Running | Phase::Restarting => {}
            // Only the supervisor is: Postgres goes on.
            Phase::Frozen => return Ok(address),
            Phase::Stopped | Phase::Failed if start => {
                let _ = progress.send(format!("starting the compute of {}", branch.name));
                self.order(&branch, DoorAction::Start, "somebody has connected").await?;
                self.remember_running().await;
                return Ok(address);
            }
            // Whoever connects wakes it.
            Phase::Stopped if wakes => return Ok(address),
            Phase::Fenced => bail!(
                "another compute has taken the branch {0}: take it back with `ogel compute start {0}`",
                branch.name
            ),
            _ => bail!("the compute of {0} is stopped: start it with `ogel compute start {0}`", branch.name),
        }
        // One that serves does so even while it waits for a quorum; that it is not ready then must keep nobody from
        // looking.
        let status: Value =
            self.http.within(ANSWER_TIMEOUT).get(&local(http_port), "/v1/status").await.unwrap_or_default();
        if status["state"] != "running" {
            if !start {
                bail!("the compute of {} is not ready yet", branch.name);
            }
            self.order(&branch, DoorAction::Start, "somebody has connected").await?;
        }
        Ok(address)
    }

    /// Starts a node, unless another program has its port: that would answer in its place.
    pub(super) async fn start(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let port = node.spec.http_port;
        if node.state().phase == Phase::Stopped && ports::is_served(port) {
            bail!(
                "port {port} of 127.0.0.1, which belongs to {name}, is in use by another program, perhaps by a copy of this cluster: end that, \
                 or give {name} another port with `ogel down` and `ogel up`"
            );
        }
        node.start().await
    }

    /// Changes the PostgreSQL settings of a branch. Its compute takes them at its next start.
    pub(super) async fn configure(&self, name: &str, changes: &[String]) -> anyhow::Result<Configured> {
        let branch = self.cluster.lock().await.branch(name)?.clone();
        let settings = branch.settings.with(changes)?;
        if settings != branch.settings {
            if self.cluster.lock().await.follows.is_some() {
                bail!("a follower has the settings of its original, anew with each copy: change them there");
            }
            if self.door(&branch).await.process.phase.is_awake() {
                bail!(
                    "the compute of {name} runs, and takes other settings at its start only: stop it with `ogel compute stop {name}`, then \
                     repeat the command"
                );
            }
            let (wanted, before, install) = (settings.clone(), branch.settings.clone(), self.install.clone());
            tokio::task::spawn_blocking(move || wanted.check(&before, &install, branch.pg_version)).await??;
            self.set_settings(Some(branch.timeline), settings.clone()).await?;
        }
        Ok(Configured { branch: name.to_owned(), settings })
    }
}
