//! Publishes the catalog's direct ports: first to the endpoint cache, then to the host.
//!
//! A host listens before it reads the cache. So one that refuses a connection needs no message, because it will read
//! the file that was just written.

pub mod ports;
pub(crate) mod publish;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use control_plane_catalog::{Branch, Endpoint, PortPolicy, Store, find, new::texts, problem::Problem};
use jiff::Timestamp;
use ogel_api::{
    copies::Disposable,
    doors::{Door, DoorAction, WantedDoor},
    endpoint_cache::{CachedBranch, EndpointCache},
    postgres::PgMajor,
    process::Phase,
    proxy::TicketSecret,
    reasons::ComputeReason,
    ticket_key,
};
use ogel_ids::TimelineId;
use parking_lot::Mutex;

use crate::{
    computes::runs::ComputeRuns,
    hosts::Hosts,
    storage::{later_timelines::LaterTimelines, pending::PendingTimelines},
};

/// Does nothing unless a project has direct ports.
pub struct DirectPorts {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub runs: Arc<ComputeRuns>,
    pub pending: Arc<PendingTimelines>,
    pub later_timelines: Arc<LaterTimelines>,
    pub state: Arc<State>,
}

#[derive(Default)]
pub struct State {
    /// The ID of the project that has direct ports, and the directory of the cache. Set before the first request.
    source: OnceLock<(String, PathBuf)>,
    /// What the host was sent. Held during a publication, so that the newest list is written and sent last.
    sent: tokio::sync::Mutex<Option<BTreeMap<String, WantedDoor>>>,
    /// The list of the last complete publication.
    published: Mutex<EndpointCache>,
    /// Ids of the branches that have a [`Hold`].
    held: Mutex<HashSet<String>>,
    /// Point-in-time queries. Each lasts as long as its timeline is in use.
    temporary: Mutex<Vec<CachedBranch>>,
    began: OnceLock<Timestamp>,
}

/// The compute of a branch that has a direct port.
pub struct LocalCompute {
    pub project: String,
    pub branch: String,
    /// As the local commands take it, such as `compute-main`.
    pub name: String,
    pub phase: Phase,
}

/// While this exists, the primary of a branch is stopped and its clients wait, even if the host restarts (H37).
pub struct Hold {
    ports: Arc<DirectPorts>,
    branch: String,
    endpoint: String,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.ports.state.held.lock().remove(&self.branch);
    }
}

impl Hold {
    /// Serves the timeline that the catalog names now, and waits for the compute if it was running before.
    pub async fn release(self) -> Result<(), Problem> {
        let (ports, endpoint) = (self.ports.clone(), self.endpoint.clone());
        drop(self);
        if ports.publish().await?.get(&endpoint).is_some_and(|door| door.is_awake) {
            ports
                .hosts
                .order_door(&endpoint, DoorAction::Start, "it was running before the branch was changed")
                .await?;
        }
        Ok(())
    }
}

impl DirectPorts {
    /// Publishes the ports of a project for the first time.
    pub async fn open(&self, project: String, directory: &Path) -> Result<(), Problem> {
        self.state.source.get_or_init(|| (project, directory.to_owned()));
        self.later_timelines.refresh().await?;
        self.publish().await.map(drop)
    }

    /// The secret that the host gives the primary of this timeline.
    pub fn ticket_secret(&self, timeline: TimelineId) -> Option<TicketSecret> {
        ticket_key::secret(&self.state.source.get()?.1, timeline)
    }

    /// Reads only the host, so it also works while the object store is down.
    pub async fn computes(&self, timeout: Duration) -> Result<Vec<LocalCompute>, Problem> {
        let Some((project, _)) = self.state.source.get() else { return Ok(Vec::new()) };
        let reported = self.hosts.read_doors(timeout).await?.doors;
        let published = self.state.published.lock().doors();
        let computes = published.into_iter().filter_map(|(name, wanted)| {
            let phase = reported.get(&name)?.process.phase;
            Some(LocalCompute { project: project.clone(), branch: wanted.branch, name, phase })
        });
        Ok(computes.collect())
    }

    pub(crate) fn serves(&self, project: &str) -> bool {
        self.state.source.get().is_some_and(|(served, _)| served == project)
    }

    /// Brings the catalog's record of a project's running computes up to date. The host starts them by itself.
    pub async fn refresh(&self, project: &str) -> Result<(), Problem> {
        if self.serves(project) { self.publish().await.map(drop) } else { Ok(()) }
    }

    /// Publishes a project if it has changed. A host that hangs fails only the changes that concern it.
    pub async fn publish_changes(&self, project: &str) -> Result<(), Problem> {
        if !self.serves(project) {
            return Ok(());
        }
        let ((cache, _), before) = (self.derive(project.to_owned()).await?, self.state.published.lock().clone());
        if cache == before {
            return Ok(());
        }
        self.publish().await.err().filter(|_| cache.doors() != before.doors()).map_or(Ok(()), Err)
    }

    async fn derive(&self, project: String) -> Result<(EndpointCache, HashMap<String, String>), Problem> {
        let held = self.state.held.lock().clone();
        let derived =
            self.store.with(move |tx| Ok((ports::derive(tx, &project, &held)?, find::project(tx, &project)?.tenant)));
        let ((cache, names), tenant) = derived.await?;
        let as_before = || Some(EndpointCache::read(&self.state.source.get()?.1)?.is_rolled_back);
        let is_rolled_back = self.later_timelines.affects(tenant).or_else(as_before).unwrap_or_default();
        Ok((EndpointCache { is_rolled_back, ..cache }, names))
    }

    /// Brings the cache and the host up to date, and records what the computes do. Returns that by endpoint id.
    pub async fn publish(&self) -> Result<BTreeMap<String, Door>, Problem> {
        let Some((project, directory)) = self.state.source.get() else { return Ok(BTreeMap::new()) };
        let mut sent = self.state.sent.lock().await;
        let (cache, names) = self.derive(project.clone()).await?;
        let wanted = self.wanted_doors(&cache);
        self.hosts.name_doors(names.clone());
        if EndpointCache::read(directory).as_ref() != Some(&cache) || *self.state.published.lock() != cache {
            // Not on another thread: a cancelled request must not leave a write behind that overtakes the next one.
            cache.write(directory).map_err(|error| Problem::not_now(format!("{error:#}")))?;
        }
        let has_changed = sent.take().is_none_or(|sent| sent != wanted);
        let mut reported = self.hosts.sync_doors(&wanted, has_changed).await?;
        *sent = Some(wanted);
        *self.state.published.lock() = cache;

        let doors = names.into_iter().map(|(id, name)| (id, reported.remove(&name).unwrap_or_default())).collect();
        let began = *self.state.began.get_or_init(Timestamp::now);
        let (resumed, doors) =
            self.store.with_late_copy(move |tx| Ok((ports::record(tx, &doors, began)?, doors))).await?;
        resumed.iter().for_each(|endpoint| self.runs.note_woken(endpoint));
        Ok(doors)
    }

    fn wanted_doors(&self, cache: &EndpointCache) -> BTreeMap<String, WantedDoor> {
        let (mut wanted, mut temporary) = (cache.doors(), self.state.temporary.lock());
        temporary.retain(|one| self.pending.contains(one.timeline));
        for one in temporary.iter() {
            let mut door = cache.door(one);
            door.settings.extend(Disposable::PointInTime.settings().map(|(name, value)| format!("{name}={value}")));
            door.settings.push(format!("{}=on", ogel_api::copies::READ_ONLY));
            wanted.insert(one.node(), door);
        }
        wanted
    }

    /// Stops the primary of a branch before it gets another timeline. Returns `None` if it has no direct port.
    pub async fn hold(self: &Arc<Self>, branch: &Branch, because: &str) -> Result<Option<Hold>, Problem> {
        if !self.serves(&branch.project) {
            return Ok(None);
        }
        let id = branch.id.clone();
        let endpoint = self.store.with(move |tx| ports::primary(tx, &id)).await?.id;
        self.state.held.lock().insert(branch.id.clone());
        let hold = Hold { ports: self.clone(), branch: branch.id.clone(), endpoint };
        self.publish().await?;
        if !self.hosts.is_door_host_down().await {
            self.hosts.order_door(&hold.endpoint, DoorAction::Hold, because).await?;
        }
        Ok(Some(hold))
    }

    /// Has the host act on a compute. Returns its endpoint as it is afterwards.
    pub async fn order(
        &self,
        project: &str,
        door: &Endpoint,
        action: DoorAction,
        because: &str,
    ) -> Result<Endpoint, Problem> {
        let because = if because.is_empty() { ComputeReason::ClientConnected.text() } else { because };
        self.publish_changes(project).await?;
        self.hosts.order_door(&door.id, action, because).await?;
        self.publish().await?;
        let (project, id) = (project.to_owned(), door.id.clone());
        self.store.with(move |tx| Ok(find::endpoint(tx, &project, &id)?.0)).await
    }

    /// Serves a temporary copy of a branch on a direct port, with that branch's settings. Returns the address.
    pub async fn open_temporary(
        &self,
        of: Branch,
        policy: PortPolicy,
        (timeline, pg_version): (TimelineId, PgMajor),
    ) -> Result<String, Problem> {
        let found = self
            .store
            .with(move |tx| Ok((ports::free_ports(tx, &of.project, &policy)?, ports::primary(tx, &of.id)?.settings)));
        let (ports, settings) = found.await?;
        let copy = CachedBranch::new(&format!("look.{timeline}"), timeline, ports);
        let name = copy.node();
        self.state.temporary.lock().push(CachedBranch { pg_version, settings: texts(&settings.pg_settings), ..copy });
        self.publish().await?;
        self.hosts.order_door(&name, DoorAction::Start, "a client requested a point-in-time query").await?;
        Ok(format!("127.0.0.1:{}", ports.0))
    }
}
