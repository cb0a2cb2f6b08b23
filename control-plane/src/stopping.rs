//! The order in which the active control plane stops.
//!
//! Nobody can wake a compute between the closing of its port and the end of its term. So if it has a successor, it
//! waits for its work while it still serves, and then abandons the rest, which the successor treats as after a crash.

use std::{sync::Arc, time::Duration};

use control_plane_core::computes::pauses::Pauses;
use control_plane_operations::upgrades::UnderWay;
use futures::future::try_join_all;
use ogel_service::Shutdown;
use tokio::{task::JoinHandle, time::timeout};

use crate::{requests_in_progress::RequestsInProgress, standby::Standby};

/// Together with the wait for restarts, the limits fit a stop timeout of 30 seconds.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(10);
/// The polls have ended by then, and a host abandons its own handover six seconds after the last one.
const JOBS_TIMEOUT: Duration = Duration::from_secs(2);
/// For the requests that arrive just before the port closes.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Stopping {
    pub requests: RequestsInProgress,
    /// Closes the port.
    pub port: Shutdown,
    pauses: Arc<Pauses>,
    standby: Option<Standby>,
}

impl Stopping {
    pub fn new(pauses: Arc<Pauses>, standby: Option<Standby>) -> Self {
        Self { requests: RequestsInProgress::default(), port: Shutdown::new(), pauses, standby }
    }

    fn has_successor(&self) -> bool {
        self.standby.as_ref().is_some_and(Standby::does_other_respond)
    }

    /// Runs after SIGTERM, while the background jobs continue.
    pub async fn prepare(self, upgrades: Arc<UnderWay>) {
        if self.has_successor() {
            let idle = async {
                upgrades.until_none().await;
                self.requests.until_none().await;
            };
            let _the_rest_is_canceled_later = timeout(REQUESTS_TIMEOUT, idle).await;
        }
        self.pauses.finish_restarts(self.has_successor()).await;
    }

    /// Runs when the jobs have been told to stop. Returns when the server has sent its last response.
    pub async fn finish(self, server: JoinHandle<()>, jobs: Vec<JoinHandle<()>>) -> anyhow::Result<()> {
        let jobs = try_join_all(jobs);
        if !self.has_successor() {
            self.close_port();
            server.await?;
            jobs.await?;
            return Ok(());
        }
        let idle = async {
            let ended = jobs.await;
            self.requests.until_none().await;
            ended
        };
        match timeout(JOBS_TIMEOUT, idle).await {
            Ok(ended) => drop(ended?),
            Err(_) => tracing::warn!("handing over with unfinished requests or background jobs"),
        }
        self.close_port();
        let _the_rest_is_canceled = timeout(LAST_REQUESTS_TIMEOUT, self.requests.until_none()).await;
        self.requests.cancel();
        Ok(server.await?)
    }

    fn close_port(&self) {
        self.port.begin();
        self.pauses.close();
    }
}
