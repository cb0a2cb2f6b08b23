//! Applies new encryption settings to a running cluster.

use anyhow::ensure;
use ogel_process::node::Phase;
use tokio::sync::mpsc::UnboundedSender;

use super::{Daemon, bring_up::is_storage};
use crate::{layout::CONTROL_PLANE, protocol::answers::Restarted, service_settings::node_variables};

impl Daemon {
    /// Restarts the services that need the keys, one at a time, so that the safekeepers keep their quorum. The
    /// pageserver follows them, because it surveys their objects when it starts.
    pub(super) async fn apply_keys(&self, progress: &UnboundedSender<String>) -> anyhow::Result<Restarted> {
        let _one_at_a_time = self.up.lock().await;
        let variables = node_variables(&self.layout, &self.current().await);
        let mut nodes = self.all_nodes();
        nodes.retain(|(name, _)| is_storage(name) || name == CONTROL_PLANE);
        nodes.reverse();
        for (_, node) in &nodes {
            node.set_environment(variables.clone()).await?;
        }
        for (name, node) in nodes.iter().filter(|(name, _)| is_storage(name)) {
            ensure!(
                node.state().phase == Phase::Running,
                "{name} is not running, so no service was restarted; hint: run `ogel up`, then repeat the command"
            );
        }
        let mut restarted = Vec::new();
        for (name, node) in nodes.into_iter().filter(|(_, node)| node.state().phase != Phase::Stopped) {
            let _nobody_listens = progress.send(format!("restarting {name}"));
            node.stop(true).await?;
            self.start(&name).await?;
            self.wait_until_ready(&name).await?;
            restarted.push(name);
        }
        self.store_file_again().await;
        Ok(Restarted { restarted })
    }
}
