//! A secondary keeps the live layers of a tenant that another pageserver owns, so that a failover finds them on disk.
//!
//! It follows the manifests in the object store, to which it never writes. It opens no timeline, and becomes the owner
//! only through an ordinary claim (H153). Nothing is saved: after a restart, the control plane repeats its request.

mod files;
mod layers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_storage_api::ownership::{SecondaryReport, Warmth};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::{JoinHandle, block_in_place},
};

use super::{
    OrderError, Pageserver,
    tenants::Tenant,
    warm::{Purpose, Selection, Wanted},
};
use crate::remote::ManifestFollower;

/// The pause between rounds. It is shorter than failure detection, so the last upload arrives before a failover.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause once nothing has happened for `IDLE_AFTER`, because listings are billed.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The tenants for which this pageserver is the secondary.
#[derive(Default)]
pub(super) struct Secondaries(Mutex<BTreeMap<TenantId, Running>>);

type Running = (Arc<Secondary>, JoinHandle<()>);

struct Secondary {
    state: Mutex<State>,
    timelines_changed: Notify,
}

struct State {
    requested: Vec<TimelineId>,
    /// The timelines whose files it manages instead of eviction, including ancestors.
    followed: BTreeSet<TimelineId>,
    held_bytes: u64,
    warmth: Warmth,
    has_caught_up: bool,
    /// The disk has the layers that the manifests named at this time.
    complete_at: Instant,
}

impl Secondaries {
    pub(super) fn reports(&self) -> Vec<SecondaryReport> {
        self.0.lock().iter().map(|(id, (secondary, _))| secondary.report(*id)).collect()
    }

    pub(super) fn follows(&self, id: TenantId, timeline: TimelineId) -> bool {
        self.0.lock().get(&id).is_some_and(|(secondary, _)| secondary.state.lock().followed.contains(&timeline))
    }

    /// The disk space of all. It is given up when the pageserver's own tenants need it.
    pub(super) fn held_bytes(&self) -> u64 {
        self.0.lock().values().map(|(secondary, _)| secondary.state.lock().held_bytes).sum()
    }

    /// Returns the aborted task, if there was one.
    pub(super) fn abort(&self, id: TenantId) -> Option<JoinHandle<()>> {
        self.0.lock().remove(&id).map(|(_, task)| task).inspect(JoinHandle::abort)
    }
}

impl Secondary {
    fn new(now: Instant) -> Self {
        let (requested, followed, warmth) = Default::default();
        let state = State { requested, followed, held_bytes: 0, warmth, has_caught_up: false, complete_at: now };
        Self { state: Mutex::new(state), timelines_changed: Notify::new() }
    }

    fn report(&self, tenant: TenantId) -> SecondaryReport {
        let state = self.state.lock();
        SecondaryReport {
            tenant,
            timelines: state.requested.clone(),
            has_caught_up: state.has_caught_up,
            lag_s: state.complete_at.elapsed().as_secs(),
            warmth: state.warmth.clone(),
        }
    }
}

impl Pageserver {
    /// Becomes a tenant's secondary, or replaces the timelines that it follows.
    pub async fn begin_secondary(
        self: &Arc<Self>,
        id: TenantId,
        timelines: Vec<TimelineId>,
    ) -> Result<SecondaryReport, OrderError> {
        let tenant = self.tenants.get(id);
        if let Some(claim) = tenant.claim() {
            // Computes may still read an open timeline (H92). An idle former owner only has to learn of its successor.
            if !self.open_timelines_of(id).is_empty() {
                return Err(OrderError::StillOurs(id, claim.generation));
            }
            self.let_go(id).await?;
        }
        let mut all = self.secondaries.0.lock();
        let (secondary, _) = all.entry(id).or_insert_with(|| {
            tracing::info!(tenant = %id, "starting to follow a tenant as its secondary");
            let secondary = Arc::new(Secondary::new(Instant::now()));
            secondary.state.lock().requested.clone_from(&timelines);
            let (pageserver, manifests) = (self.clone(), BTreeMap::new());
            let follower = Follower { pageserver, tenant, id, secondary: secondary.clone(), manifests };
            (secondary, ogel_service::task::spawn(follower.run()))
        });
        if std::mem::replace(&mut secondary.state.lock().requested, timelines.clone()) != timelines {
            secondary.timelines_changed.notify_one();
        }
        Ok(secondary.report(id))
    }

    /// Stops following a tenant. Without `evict`, its files stay as those of any closed timeline do.
    pub async fn end_secondary(self: &Arc<Self>, id: TenantId, evict: bool) {
        let Some(task) = self.secondaries.abort(id) else { return };
        let _it_was_aborted = task.await;
        let tenant = self.tenants.get(id);
        tenant.warming.cancel(Purpose::Secondary);
        tracing::info!(tenant = %id, "stopped following a tenant as its secondary");
        if evict && tenant.claim().is_none() && tenant.warming.move_bytes().is_none() {
            let this = self.clone();
            drop(ogel_service::task::spawn_blocking(move || this.evict_closed_timelines_of(id)));
        }
    }
}

/// The task of one secondary.
struct Follower {
    pageserver: Arc<Pageserver>,
    tenant: Arc<Tenant>,
    id: TenantId,
    secondary: Arc<Secondary>,
    manifests: BTreeMap<TimelineId, ManifestFollower>,
}

#[derive(Default)]
struct Round {
    /// Timelines in the order of priority, each with an LSN at which it is read.
    reads: Vec<(TimelineId, Lsn)>,
    is_busy: bool,
    /// The first error. The round continues with what it has.
    error: Option<anyhow::Error>,
}

impl Round {
    fn check<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        result.map_err(|error| _ = self.error.get_or_insert(error)).ok()
    }
}

impl Follower {
    async fn run(mut self) {
        let (pageserver, mut busy_at) = (self.pageserver.clone(), Instant::now());
        let rounds = async {
            // It may have lost the tenant while it was down.
            let nobody_claims = self.tenant.attaching.lock().await;
            if self.tenant.claim().is_none() {
                pageserver.remove_key_copies(self.id).await;
            }
            drop(nobody_claims);
            while self.tenant.claim().is_none() {
                if self.round().await {
                    busy_at = Instant::now();
                }
                let pause = if busy_at.elapsed() < IDLE_AFTER { BUSY_INTERVAL } else { IDLE_INTERVAL };
                let _either_way = tokio::time::timeout(pause, self.secondary.timelines_changed.notified()).await;
            }
            self.tenant.warming.cancel(Purpose::Secondary);
            self.pageserver.secondaries.abort(self.id);
        };
        tokio::select! {
            () = rounds => {}
            () = pageserver.shutdown.wait() => {}
        }
    }

    /// Returns whether there was anything to do.
    async fn round(&mut self) -> bool {
        let (began, mut round) = (Instant::now(), Round::default());
        self.read_manifests(&mut round).await;
        let selection = self.select_and_remove(&mut round).await;
        let (mut warmth, missing_since) =
            self.pageserver.prefetch(&self.tenant, self.id, Purpose::Secondary, &selection).await;
        let mut state = self.secondary.state.lock();
        state.held_bytes = state.held_bytes.max(warmth.present_bytes);
        match round.error {
            Some(error) => warmth.error = Some(format!("{error:#}")),
            None => {
                state.complete_at = missing_since.map_or(began, |since| since.min(began));
                state.has_caught_up |= warmth.missing_bytes == warmth.young_bytes;
            }
        }
        if let Some(error) = warmth.error.as_ref().filter(|_| state.warmth.error.is_none()) {
            tracing::warn!(tenant = %self.id, error, "could not update the layers of a secondary; retrying");
        }
        state.warmth = warmth;
        round.is_busy || !selection.missing.is_empty()
    }

    /// Refreshes the manifests of the requested timelines and of their ancestors.
    async fn read_manifests(&mut self, round: &mut Round) {
        let (requested, mut refreshed) = (self.secondary.state.lock().requested.clone(), BTreeSet::new());
        for timeline in requested {
            let mut next = Some((timeline, Lsn::MAX));
            while let Some((timeline, at)) = next.take().filter(|read| !round.reads.contains(read)) {
                let follower = self.manifests.entry(timeline).or_default();
                if refreshed.insert(timeline) {
                    let changed = follower.refresh(&self.pageserver.store, self.id, timeline).await;
                    round.is_busy |= round.check(changed.map_err(anyhow::Error::from)) == Some(true);
                }
                let absent = || anyhow!("timeline {timeline} is not in this pageserver's object store");
                if let Some(manifest) = round.check(follower.manifest().ok_or_else(absent)) {
                    round.reads.push((timeline, at));
                    next = manifest.ancestor.map(|ancestor| (ancestor.timeline, ancestor.lsn.min(at)));
                }
            }
        }
        self.manifests.retain(|timeline, follower| refreshed.contains(timeline) && follower.manifest().is_some());
    }

    fn needed_layers(&self, reads: &[(TimelineId, Lsn)]) -> Vec<Wanted> {
        let (mut needed, mut seen) = (Vec::new(), BTreeSet::new());
        for &(timeline, at) in reads {
            let manifest = self.manifests.get(&timeline).and_then(ManifestFollower::manifest);
            let serving = manifest.into_iter().flat_map(|manifest| layers::serving(manifest, at));
            let wanted = serving.map(|desc| Wanted { timeline, name: desc.name, size_bytes: desc.size_bytes });
            needed.extend(wanted.filter(|layer| seen.insert(*layer)));
        }
        needed
    }

    /// Selects the needed layers that the disk has space for, and removes the other files.
    async fn select_and_remove(&self, round: &mut Round) -> Selection {
        let pageserver = &self.pageserver;
        let (files, selection) = block_in_place(|| {
            let mut files = BTreeMap::new();
            for timeline in self.manifests.keys() {
                let found = pageserver.local_files(self.id, *timeline).context("could not list the local layer files");
                files.insert(*timeline, round.check(found).unwrap_or_default());
            }
            // The capacity of the disk includes these files, so they are counted first.
            let held_bytes = files.values().flat_map(|files| files.layers.values()).sum();
            {
                let mut state = self.secondary.state.lock();
                (state.followed, state.held_bytes) = (files.keys().copied().collect(), held_bytes);
            }
            let others_bytes = pageserver.secondaries.held_bytes().saturating_sub(held_bytes);
            let reserved_bytes = others_bytes.saturating_add(pageserver.tenants.incoming_bytes(self.id));
            let space_bytes = pageserver.unused_capacity_bytes().saturating_sub(reserved_bytes);
            let size_of = |layer: &Wanted| files.get(&layer.timeline)?.layers.get(&layer.name).copied();
            let is_on_disk = |layer: &Wanted| size_of(layer) == Some(layer.size_bytes);
            // The margin keeps a full disk from removing and downloading the same layers in turn.
            let download_bytes = space_bytes - space_bytes / 10;
            let selection = Selection::new(&self.needed_layers(&round.reads), is_on_disk, space_bytes, download_bytes);
            (files, selection)
        });
        let kept: BTreeSet<Wanted> = selection.present.iter().chain(&selection.missing).copied().collect();
        for (follower, files) in self.manifests.values().zip(files.values()) {
            let Some(manifest) = follower.manifest() else { continue };
            let removed = pageserver.remove_unneeded(&self.tenant, manifest, files, &kept).await;
            round.is_busy |= round.check(removed) > Some(0);
        }
        selection
    }
}
