//! What serves projects beside the host of their computes: the control plane, and the proxy that leads clients there.

use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use ogel_process::node::Phase;
use tokio::sync::mpsc::UnboundedSender;

use super::{Daemon, bring_up::local, specs};
use crate::{
    cluster::Cluster,
    layout::{CONTROL_PLANE, HOST, PROXY},
    protocol::answers::ServedApi,
    restore,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// What somebody cannot do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// The control plane.
    Api,
    /// The proxy, too.
    Proxy,
}

impl Daemon {
    /// Starts them when they do not run, and tells where the API is, and the file with a key for it.
    pub(super) async fn serve_projects(
        &self,
        needs: Needs,
        progress: &UnboundedSender<String>,
    ) -> anyhow::Result<ServedApi> {
        let hung: Vec<_> = join_all([HOST, PROXY].map(|name| self.if_hung(name))).await.into_iter().flatten().collect();
        let _one_at_a_time = self.up.lock().await;
        let Cluster { platform, created, .. } = self.cluster.lock().await.clone();
        ensure!(
            created && !restore::is_unfinished(&self.layout),
            "the cluster is not completely started; hint: run `ogel up`"
        );
        let say = |text: &str| {
            let _ = progress.send(text.to_owned());
        };
        for name in &hung {
            say(&format!("warning: the {name} is not responding; hint: see `ogel status`"));
        }
        self.start_platform_except(&hung, needs, &say).await?;
        Ok(ServedApi {
            api: format!("http://127.0.0.1:{}/api/v2", platform.control_plane_port),
            key_file: self.layout.data(CONTROL_PLANE).join("api.key"),
        })
    }

    /// The name of a node whose process has been ready, and no longer responds. Most commands work without it.
    async fn if_hung(&self, name: &'static str) -> Option<&'static str> {
        let node = self.node(name).ok()?;
        let pid = node.state().pid?;
        let was_ready = self.ready_pids.lock().get(name) == Some(&pid);
        // A port that refuses the connection belongs to a process that is about to be restarted.
        let hangs = async {
            tokio::time::timeout(PROBE_TIMEOUT, self.http.responds(&local(node.spec.http_port))).await.is_err()
        };
        (was_ready && hangs.await).then_some(name)
    }

    /// Starts those that do not run, and waits until they serve.
    pub(super) async fn start_platform(&self, needs: Needs, say: &impl Fn(&str)) -> anyhow::Result<()> {
        self.start_platform_except(&[], needs, say).await
    }

    async fn start_platform_except(&self, hung: &[&str], needs: Needs, say: &impl Fn(&str)) -> anyhow::Result<()> {
        // Computes take free ports, so the proxy listens before the control plane starts them, and has clients wait for
        // that. But its key is made by the control plane, at the first start.
        let order = match specs::proxy_key(&self.layout).exists() {
            true => [PROXY, CONTROL_PLANE],
            false => [CONTROL_PLANE, PROXY],
        };
        if !hung.contains(&HOST) {
            self.have_ready(HOST, say).await?;
        }
        let mut reached = Ok(());
        for name in order {
            let served = if hung.contains(&name) { Ok(()) } else { self.have_ready(name, say).await };
            match name {
                // Without it, projects can still be managed.
                PROXY => reached = served,
                _ => served?,
            }
        }
        match reached {
            Err(error) if needs == Needs::Api => {
                say(&format!("could not start the proxy, so clients cannot connect through it: {error:#}"))
            }
            reached => reached?,
        }
        Ok(())
    }

    pub(super) async fn have_ready(&self, name: &str, say: &impl Fn(&str)) -> anyhow::Result<()> {
        if self.node(name)?.state().phase != Phase::Running {
            say(&format!("starting the {}", name.replace('-', " ")));
            self.start(name).await?;
        }
        self.wait_until_ready(name).await
    }
}
