//! Polls the hosts for their computes, once for all jobs that need the list. While no host responds, those jobs wait.

use std::{collections::HashSet, sync::Arc, time::Instant};

use control_plane_catalog::{Endpoint, Record, Store, Unfinished, problem::Problem};
use futures::{Stream, stream};
use ogel_api::host::{Compute, ComputeState};
use tokio::sync::watch;

use super::Hosts;
use crate::{Core, jobs::runner::BackgroundJob};

const AWAKE: &str = "SELECT * FROM endpoint WHERE is_awake";

/// What runs, and what shall.
pub struct HostPoll {
    began: Instant,
    pub running: Vec<Compute>,
    pub awake: Vec<Endpoint>,
    /// The computes of unfinished timelines, which run although the catalog may have no endpoint for them.
    pub pending: HashSet<String>,
}

impl HostPoll {
    /// The computes that shall run and take clients.
    pub fn serving(&self) -> impl Iterator<Item = (&Endpoint, &Compute)> {
        let running = self.running.iter().filter(|compute| compute.state == ComputeState::Running);
        running.filter_map(|compute| Some((self.awake.iter().find(|endpoint| endpoint.id == compute.id)?, compute)))
    }
}

pub struct HostPoller {
    store: Store,
    hosts: Arc<Hosts>,
    last: watch::Sender<Option<Arc<HostPoll>>>,
}

impl HostPoller {
    pub fn new(core: &Core) -> Self {
        Self { store: core.store.clone(), hosts: core.hosts.clone(), last: watch::Sender::new(None) }
    }

    /// Triggers for another job. Each host poll has begun after that job's last round, so it shows what the round has
    /// done, and none is handed over that has been lying about.
    pub fn polls(&self) -> impl Stream<Item = Arc<HostPoll>> + Send + use<> {
        stream::unfold((self.last.subscribe(), true), |(mut last, is_first)| async move {
            let ready = Instant::now();
            let is_fresh = |poll: &Arc<HostPoll>| is_first || poll.began >= ready;
            let poll = last.wait_for(|poll| poll.as_ref().is_some_and(is_fresh)).await.ok()?.clone()?;
            Some((poll, (last, false)))
        })
    }

    pub async fn poll(&self) -> Result<Arc<HostPoll>, Problem> {
        let began = Instant::now();
        // The hosts are asked first: whatever runs was written down before it was started.
        let running = self.hosts.look().await?;
        let found = self
            .store
            .with(|tx| Ok((Endpoint::all(tx, AWAKE, [])?, Unfinished::all(tx, "SELECT * FROM unfinished", [])?)));
        let (awake, unfinished) = found.await?;
        let pending = unfinished.into_iter().filter_map(|one| one.endpoint).collect();
        Ok(Arc::new(HostPoll { began, running, awake, pending }))
    }
}

impl BackgroundJob for HostPoller {
    const NAME: &'static str = "roll_call";
    const FAILURE: &'static str = "could not get the list of running computes from the hosts";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let poll = self.poll().await?;
        self.last.send_replace(Some(poll));
        Ok(())
    }
}
