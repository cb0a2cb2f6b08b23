//! A follower's daemon: it fetches each new copy while the one before serves, and then changes over.
//!
//! The host and the proxy live through a change, so ports stay open and new clients wait. Sessions end.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use anyhow::Context;
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{
    doors::{DoorAction, Doors, WantedDoors},
    endpoint_cache::MAIN,
    host::Computes,
    storage::restore::numbered_key,
};
use ogel_object_store::{ObjectStore, Opening, StoreError, StoreMetrics};
use ogel_recovery::follower::{Open, without_note};

use super::{
    Daemon,
    bring_up::{is_storage, local},
    platform::Needs,
};
use crate::{
    layout::{CONTROL_PLANE, HOST},
    protocol::answers::Following,
    restore::{self, follow},
};

/// Between two questions for the next number. Those to a bucket cost money.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
const ASK_INTERVAL_OF_FOLDERS: Duration = Duration::from_millis(500);
/// After so many of them the store is listed, for copies without a number and for the marker.
const ASKS_PER_LISTING: u32 = 60;
/// The same while the newest copy has no number, or after a failure.
const ASKS_PER_RETRY: u32 = 6;
const NEXT_COPY: &str = "the follower switched to a newer backup";

#[derive(Default)]
pub struct Follower {
    /// Held while copies are changed: a stop of the cluster must not be followed by the start of a node.
    pub changing: tokio::sync::Mutex<()>,
    /// Why the last look for a copy, or its opening, has failed.
    failure: parking_lot::Mutex<Option<String>>,
}

/// What is kept from one look to the next.
#[derive(Default)]
struct Watch {
    store: Option<(Opening, ObjectStore)>,
    /// The number to ask for, and when the store is listed anyway.
    awaited: Option<(u64, Instant)>,
    /// A change has begun, and not all has started again.
    is_changing: bool,
}

impl Daemon {
    /// Works as long as the daemon lives.
    pub(super) async fn follow_copies(self: Arc<Self>) {
        let Some(url) = self.cluster.lock().await.follows.clone() else { return };
        let interval = if url.starts_with("file:") { ASK_INTERVAL_OF_FOLDERS } else { ASK_INTERVAL };
        let mut watch = Watch::default();
        loop {
            tokio::time::sleep(interval).await;
            if !self.host.is_up.load(Ordering::Relaxed) {
                continue;
            }
            let failure = self.look_for_copy(&mut watch, interval).await.err().map(|error| format!("{error:#}"));
            super::jobs::FOLLOWER.report("", &failure.as_ref().map_or(Ok(()), Err));
            let before = std::mem::replace(&mut *self.follower.failure.lock(), failure.clone());
            if let Some(failure) = failure {
                if before.as_ref() != Some(&failure) {
                    eprintln!("ogel: could not load a newer backup, retrying: {failure}");
                }
                watch.awaited = None;
                tokio::time::sleep(ASKS_PER_RETRY * interval).await;
            }
        }
    }

    async fn look_for_copy(&self, watch: &mut Watch, interval: Duration) -> anyhow::Result<()> {
        if let Some((number, _)) = watch.awaited.filter(|(_, listing)| Instant::now() < *listing) {
            let opening = follow::source(&self.layout)?
                .context("the follower's source.json is missing; hint: specify --follow again")?;
            let store = match watch.store.take() {
                Some((before, store)) if before == opening => store,
                _ => opening.open(StoreMetrics::default())?,
            };
            watch.store = Some((opening, store.clone()));
            match store.head(&numbered_key(number)).await {
                Err(StoreError::NotFound { .. }) => return Ok(()),
                found => found?,
            };
        }
        watch.is_changing = watch.is_changing || follow::fetch_next(&self.layout).await?;
        if watch.is_changing {
            self.change_over().await?;
            watch.is_changing = false;
        }
        let copy = Open::load(&self.layout.following())?.copy;
        let asks = if copy.is_numbered { ASKS_PER_LISTING } else { ASKS_PER_RETRY };
        watch.awaited = Some((copy.number + 1, Instant::now() + asks * interval));
        Ok(())
    }

    /// Each step can be repeated.
    async fn change_over(&self) -> anyhow::Result<()> {
        let _one_at_a_time = self.up.lock().await;
        let _no_stop_meanwhile = self.follower.changing.lock().await;
        if !self.host.is_up.load(Ordering::Relaxed) {
            return Ok(());
        }
        let changed = self.change_storage().await;
        // After a failure, too: clients are then told why they are not served.
        self.pause_ports(false).await?;
        changed?;
        let cluster = self.current().await;
        let main = cluster.branch(MAIN)?;
        let compute = async {
            let is_wanted = self.door(main).await.wakes;
            if is_wanted { self.order(main, DoorAction::Start, NEXT_COPY).await.map(drop) } else { Ok(()) }
        };
        let projects = self.start_platform(Needs::Proxy, &|_: &str| {});
        let (compute, projects) = tokio::join!(compute, projects);
        compute.and(projects)
    }

    async fn change_storage(&self) -> anyhow::Result<()> {
        self.stop_kinds([CONTROL_PLANE], true).await;
        if follow::is_next_ready(&self.layout) {
            self.hold_computes().await?;
            self.stop_kinds(["pageserver", "safekeeper-"], true).await;
            let mut cluster = self.cluster.lock().await;
            *cluster = follow::put_in_place(&self.layout)?;
        }
        let storage: Vec<String> = self.names().into_iter().filter(|name| is_storage(name)).collect();
        for name in &storage {
            self.start(name).await?;
        }
        for name in &storage {
            self.wait_until_ready(name).await?;
        }
        self.complete_copy().await
    }

    /// Pauses or resumes all direct ports in place of the control plane, which is stopped.
    async fn pause_ports(&self, is_paused: bool) -> anyhow::Result<()> {
        let mut cache = self.current().await.local;
        cache.branches.iter_mut().for_each(|branch| branch.is_paused = is_paused);
        cache.write(self.layout.root())?;
        self.have_ready(HOST, &|_: &str| {}).await?;
        self.http.put::<Doors>(&local(self.host.port), "/v1/doors", &WantedDoors { doors: cache.doors() }).await?;
        Ok(())
    }

    /// Ends all computes: none may read pages of two copies.
    async fn hold_computes(&self) -> anyhow::Result<()> {
        self.pause_ports(true).await?;
        let branches = self.current().await.local.branches;
        let host = local(self.host.port);
        let computes: Computes = self.http.get(&host, "/v1/computes").await?;
        let paths: Vec<String> = computes.computes.iter().map(|one| format!("/v1/computes/{}", one.id)).collect();
        let holds: Vec<_> = branches.iter().map(|branch| self.order(branch, DoorAction::Hold, NEXT_COPY)).collect();
        let ends: Vec<_> = paths.iter().map(|path| self.http.delete_if_found(&host, path)).collect();
        let (held, ended) = tokio::join!(join_all(holds), join_all(ends));
        held.into_iter().try_for_each(|held| held.map(drop))?;
        Ok(ended.into_iter().collect::<Result<(), _>>()?)
    }

    /// What a copy needs of running storage before anybody connects.
    pub(super) async fn complete_copy(&self) -> anyhow::Result<()> {
        let (cluster, staged) = (self.cluster.lock().await.clone(), Open::load(&self.layout.following())?.staged);
        restore::storage(&self.http, &cluster).remake_orphans(&staged).await
    }

    /// For `ogel status`; none unless it is a follower.
    pub(super) fn following(&self, store: Option<&String>) -> Option<Following> {
        let (store, failure) = (store?.clone(), self.follower.failure.lock().clone());
        let Open { copy, staged, .. } = match Open::load(&self.layout.following()) {
            Ok(open) => open,
            Err(error) => {
                return Some(Following { store, failure: Some(format!("{error:#}")), ..Following::default() });
            }
        };
        let copied_at: Option<Timestamp> = copy.began_at.parse().ok();
        Some(Following {
            store,
            copied_at,
            age_s: copied_at.map(|then| Timestamp::now().duration_since(then).as_secs().max(0)),
            lacks: staged.problems,
            taken_over: copy.taken_over,
            warning: copy.note_failure.as_deref().map(without_note),
            failure,
        })
    }
}
