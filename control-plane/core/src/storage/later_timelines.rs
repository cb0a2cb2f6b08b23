//! Detects a rollback of the catalog together with its copy, and enters the lost timelines again (H154).
//!
//! The proof is a timeline on a safekeeper that no row refers to, and whose ID names a revision that the catalog lacks.
//! The catalog cannot tell which branch it belonged to, so any branch of its project may have been reset.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{
    Project, Store, Unfinished, find,
    found::{self, known_timelines},
    problem::Problem,
    stamp::History,
};
use futures::{StreamExt, stream::FuturesUnordered};
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    postgres::PgMajor,
    recover::{CATALOG_ROLLED_BACK, RecoverProject},
    storage::{
        pageserver,
        safekeeper::{self, Status},
    },
};
use ogel_ids::{TenantId, TimelineId};
use parking_lot::Mutex;

use super::{Storage, path, pending::PendingTimelines};
use crate::{config::Config, direct_ports::ports, projects::locks::ProjectLocks};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// For this long after the control plane has started, primaries wait for a majority of the safekeepers to respond.
const STARTUP_WAIT: Duration = Duration::from_secs(15);
/// How long a primary's start waits for a minority, which may be the only one to have a later timeline.
const MINORITY_WAIT: Duration = Duration::from_millis(500);
/// After a recovery, nothing expires or is purged for this long, so that the operator can repeat the lost changes.
const REVIEW_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Timelines, each with the address of a safekeeper that has it.
type Listing = BTreeMap<(TenantId, TimelineId), String>;

pub struct LaterTimelines {
    config: Arc<Config>,
    store: Store,
    storage: Arc<Storage>,
    locks: Arc<ProjectLocks>,
    pending: Arc<PendingTimelines>,
    started: Instant,
    findings: Mutex<Findings>,
    /// Held for the whole of a recovery.
    recovery: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Findings {
    later: Listing,
    /// Whether a majority of the safekeepers has responded to one scan.
    has_majority: bool,
}

/// What a recovery has done with one timeline.
pub struct Outcome {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// The names of its project and branch. `None` in a dry run, and if the timeline had been deleted.
    pub entered: Result<Option<(String, String)>, Problem>,
}

/// The state of a later timeline in the storage.
enum Stored {
    Live { pg_version: PgMajor, is_root: bool },
    Deleted,
}

impl LaterTimelines {
    pub fn new(
        config: &Arc<Config>,
        store: &Store,
        storage: &Arc<Storage>,
        locks: &Arc<ProjectLocks>,
        pending: &Arc<PendingTimelines>,
    ) -> Self {
        Self {
            config: config.clone(),
            store: store.clone(),
            storage: storage.clone(),
            locks: locks.clone(),
            pending: pending.clone(),
            started: Instant::now(),
            findings: Mutex::default(),
            recovery: tokio::sync::Mutex::default(),
        }
    }

    /// The number of later timelines.
    pub async fn count(&self) -> Result<usize, Problem> {
        Ok(self.scan(RESPONSE_TIMEOUT).await?.len())
    }

    /// Asks the safekeepers once, without waiting long for a minority.
    pub async fn refresh(&self) -> Result<(), Problem> {
        self.scan(MINORITY_WAIT).await.map(drop)
    }

    /// Whether the last scan found a later timeline of this tenant. `None` if too few safekeepers have responded.
    pub fn affects(&self, tenant: TenantId) -> Option<bool> {
        let findings = self.findings.lock();
        let is_found = findings.later.keys().any(|(other, _)| *other == tenant);
        (is_found || findings.has_majority).then_some(is_found)
    }

    /// Refuses to start a primary of an affected project. A rollback restarts the control plane, so an unaffected
    /// project causes no request after the first scan.
    pub async fn check_start(&self, project: &Project) -> Result<(), Problem> {
        let has_majority = || self.findings.lock().has_majority;
        let is_affected = || self.affects(project.tenant) == Some(true);
        while !has_majority() || is_affected() {
            self.refresh().await?;
            if is_affected() {
                return Err(Problem::rule(format!(
                    "cannot start a primary of project {}: {CATALOG_ROLLED_BACK}",
                    project.name
                )));
            }
            if has_majority() || self.started.elapsed() > STARTUP_WAIT {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether the catalog is known to be rolled back. Waits for a running recovery, and fails until a majority of the
    /// safekeepers has responded.
    pub async fn is_rolled_back(&self) -> Result<bool, Problem> {
        let _guard = self.recovery.lock().await;
        if !self.findings.lock().has_majority {
            self.refresh().await?;
        }
        let findings = self.findings.lock();
        match findings.has_majority {
            true => Ok(!findings.later.is_empty()),
            false => Err(Problem::not_now("no majority of the safekeepers has responded yet")),
        }
    }

    /// Enters each later timeline as a branch. Safe to repeat.
    pub async fn recover(&self, options: RecoverProject) -> Result<Vec<Outcome>, Problem> {
        let _guard = self.recovery.lock().await;
        let later = self.scan(RESPONSE_TIMEOUT).await?;
        let mut all = if later.is_empty() { Vec::new() } else { self.awaiting_removal().await? };
        if !later.is_empty() && !options.dry_run {
            self.store.with(|tx| found::postpone_deadlines(tx, Timestamp::now() + REVIEW_PERIOD)).await?;
        }
        for (id, holder) in later {
            all.push((id, self.inspect(id, &holder, options.force).await));
        }
        // The first timeline of a lost project becomes its default branch.
        all.sort_by_key(|(_, stored)| !matches!(stored, Ok(Stored::Live { is_root: true, .. })));
        let mut outcomes = Vec::new();
        for ((tenant, timeline), stored) in all {
            let entered = match stored {
                Ok(stored) if !options.dry_run => self.enter(tenant, timeline, stored).await,
                stored => stored.map(|_| None),
            };
            outcomes.push(Outcome { tenant, timeline, entered });
        }
        Ok(outcomes)
    }

    /// The intact timelines that the catalog wants to remove. The lost history may have completed their creation, or
    /// postponed their expiration.
    async fn awaiting_removal(&self) -> Result<Vec<((TenantId, TimelineId), Result<Stored, Problem>)>, Problem> {
        let mut intact = Vec::new();
        for Unfinished { tenant, timeline, .. } in self.store.with(found::recoverable_unfinished).await? {
            if self.pending.contains(timeline) {
                continue;
            }
            if let Some(state) = self.current_state(tenant, timeline).await?.filter(|state| state.state != "deleting")
                && let Some(version) = state.pg_version_num
            {
                let live = Stored::Live { pg_version: PgMajor::of_num(version), is_root: state.ancestor.is_none() };
                intact.push(((tenant, timeline), Ok(live)));
            }
        }
        Ok(intact)
    }

    async fn current_state(
        &self,
        tenant: TenantId,
        timeline: TimelineId,
    ) -> Result<Option<pageserver::Timeline>, Problem> {
        // This request makes the pageserver upload what the object store has lost.
        let _the_state_shows_any_failure = self.storage.continuity(tenant, timeline).await;
        self.storage.find(tenant, timeline).await
    }

    fn majority(&self) -> usize {
        self.storage.safekeepers.len() / 2 + 1
    }

    /// Returns the timelines, and the safekeepers that responded. Once a majority has, the others get `grace`.
    async fn list(&self, grace: Duration) -> (Listing, Vec<&String>) {
        let http = &self.storage.http.within(RESPONSE_TIMEOUT);
        let mut requests = FuturesUnordered::new();
        for node in &self.storage.safekeepers {
            requests.push(async move { (node, http.get::<Status>(node, "/v1/status").await) });
        }
        let (mut listing, mut responded) = (Listing::new(), Vec::new());
        loop {
            let patience = if responded.len() < self.majority() { 2 * RESPONSE_TIMEOUT } else { grace };
            let Ok(Some((node, status))) = tokio::time::timeout(patience, requests.next()).await else { break };
            let Ok(status) = status else { continue };
            listing.extend(status.timelines.iter().map(|one| ((one.tenant, one.timeline), node.clone())));
            responded.push(node);
        }
        (listing, responded)
    }

    /// Updates and returns the later timelines. One stays listed while its safekeeper does not respond.
    async fn scan(&self, grace: Duration) -> Result<Listing, Problem> {
        // Only a catalog with a copy has revisions, and a follower's catalog lags behind its timelines.
        if self.config.remote.remote.is_none() || self.config.follows_copies {
            self.findings.lock().has_majority = true;
            return Ok(Listing::new());
        }
        let ((mut later, mut responded), catalog) = (self.list(grace).await, self.config.catalog.clone());
        let filtered = self.store.with_late_copy(move |tx| {
            let history = History::read(tx, &catalog)?;
            later.retain(|&(tenant, timeline), _| history.lacks(tenant, timeline));
            if !later.is_empty() {
                let known: HashSet<String> = known_timelines(tx)?.into_iter().collect();
                later.retain(|(_, timeline), _| !known.contains(&timeline.to_string()));
            }
            Ok(later)
        });
        let mut later = filtered.await?;
        if !later.is_empty() {
            // A timeline may have been deleted meanwhile. It leaves all safekeepers before its last row is deleted.
            let (current, again) = self.list(grace).await;
            later.retain(|id, _| current.contains_key(id));
            responded.retain(|node| again.contains(node));
        }
        let mut findings = self.findings.lock();
        findings.later.retain(|_, holder| !responded.contains(&&*holder));
        findings.later.extend(later);
        findings.has_majority |= responded.len() >= self.majority();
        Ok(findings.later.clone())
    }

    async fn inspect(&self, id: (TenantId, TimelineId), holder: &str, force: bool) -> Result<Stored, Problem> {
        let (tenant, timeline) = id;
        let state = self.current_state(tenant, timeline).await?;
        if state.as_ref().is_some_and(|state| state.state == "deleting") {
            return Ok(Stored::Deleted);
        }
        if state.is_none() && !force {
            return Err(Problem::not_now(
                "only the safekeepers have it, and their WAL alone cannot be read; hint: put the current state of the \
                 object store back, or restore a backup; to give it up, repeat with --force and delete the branch",
            ));
        }
        let held: safekeeper::Timeline = self.storage.http.get(holder, &path(tenant, timeline)).await?;
        let is_root = state.is_some_and(|state| state.ancestor.is_none());
        Ok(Stored::Live { pg_version: PgMajor::of_num(held.pg_version_num), is_root })
    }

    async fn enter(
        &self,
        tenant: TenantId,
        timeline: TimelineId,
        stored: Stored,
    ) -> Result<Option<(String, String)>, Problem> {
        let _guard = match self.store.with(move |tx| find::project_of_tenant(tx, tenant)).await? {
            Some(project) => Some(self.locks.take(&project.id).await),
            None => None,
        };
        let entered = self.store.with(move |tx| {
            Unfinished::forget(tx, timeline)?;
            if known_timelines(tx)?.contains(&timeline.to_string()) {
                return Err(Problem::not_now("it has become a branch in the meantime; hint: repeat the command"));
            }
            found::remember(tx, timeline)?;
            let Stored::Live { pg_version, .. } = stored else {
                // It stays for as long as a branch reads it.
                return Unfinished { timeline, tenant, endpoint: None }.save(tx).map(|()| None);
            };
            let branch = found::enter(tx, (tenant, timeline, pg_version))?.ok_or_else(|| {
                Problem::rule("its project is deleted; hint: undelete the project, and repeat the command")
            })?;
            ports::assign(tx, &branch.project)?;
            Ok(Some((find::project(tx, &branch.project)?.name, branch.name)))
        });
        entered.await.inspect(|_| drop(self.findings.lock().later.remove(&(tenant, timeline))))
    }
}
