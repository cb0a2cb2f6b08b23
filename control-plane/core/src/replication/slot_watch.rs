//! The replication slots of publishers: the catalog's copy of them, and the last look before a publisher sleeps.

use std::{collections::HashMap, sync::Arc, time::Duration};

use control_plane_catalog::{Branch, Endpoint, Record, Store, find, problem::Problem, slots};
use jiff::Timestamp;
use ogel_api::{
    client::optional,
    slots::{ComputeSlots, Slot, Slots},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::stream_drain::{Next, StreamDrain};
use crate::{computes::state_changes::StateChanges, hosts::Hosts, storage::Storage};

/// The time between two looks at the slots of a compute that runs.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// A compute that hangs is shown as it was last seen, and is put to sleep all the same.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
const WRITER: &str = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";

pub struct SlotWatch {
    store: Store,
    hosts: Arc<Hosts>,
    state_changes: Arc<StateChanges>,
    /// When the slots of each publisher that is awake were looked at, by endpoint.
    publishers: Mutex<HashMap<String, Option<Instant>>>,
    /// The last calls, by endpoint: of computes whose time to sleep has come, and of those that had streams when it
    /// came last.
    calls: Mutex<HashMap<String, StreamDrain>>,
}

impl SlotWatch {
    pub fn new(store: &Store, hosts: &Arc<Hosts>, state_changes: &Arc<StateChanges>) -> Self {
        Self {
            store: store.clone(),
            hosts: hosts.clone(),
            state_changes: state_changes.clone(),
            publishers: Mutex::default(),
            calls: Mutex::default(),
        }
    }

    /// The slots of a branch: as they are if it is awake, else as they were last seen. Wakes nothing.
    pub async fn of_branch(&self, storage: &Storage, project: &str, id: &str) -> Result<Slots, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = find::branch(tx, &project, &id)?;
            let tenant = find::project(tx, &project)?.tenant;
            Ok((Endpoint::one(tx, WRITER, [&branch.id])?, slots::of(tx, &branch)?, branch, tenant))
        });
        let (awake, mut known, branch, tenant) = found.await?;
        if let Some(endpoint) = awake
            && let sources = Vec::from_iter(self.hosts.source(&endpoint.id).into_iter().chain(storage.source(tenant)))
            && let Some(Ok(seen)) =
                optional::wait("current slot states", &sources, LOOK_TIMEOUT, self.hosts.slots(&endpoint.id)).await
        {
            return self.enter(branch, seen, false).await;
        }
        known.slots.iter_mut().for_each(|slot| slot.is_active = false);
        Ok(known)
    }

    /// Takes on a look at the publishers that have just woken, or were not looked at for a while.
    pub async fn take_due(&self) -> Result<Vec<Endpoint>, Problem> {
        let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch
                     JOIN project ON project.id = branch.project WHERE is_awake AND publishes AND NOT is_read_only";
        let mut awake = self.store.with(|tx| Endpoint::all(tx, query, [])).await?;
        let mut all = self.publishers.lock();
        all.retain(|id, _| awake.iter().any(|endpoint| endpoint.id == *id));
        awake.retain(|endpoint| {
            let looked_at = all.entry(endpoint.id.clone()).or_default();
            let is_due = looked_at.is_none_or(|at| at.elapsed() >= LOOK_EVERY);
            if is_due {
                *looked_at = Some(Instant::now());
            }
            is_due
        });
        Ok(awake)
    }

    /// Whether the streams of a compute are told to let go of it.
    pub fn is_dismissed(&self, id: &str) -> bool {
        self.calls.lock().get(id).is_some_and(StreamDrain::is_dismissed)
    }

    /// Ends the last calls of computes that sleep by now, or are used again.
    pub fn cancel_calls(&self) {
        self.calls.lock().retain(|id, call| self.state_changes.is_due(id) || call.cancel());
    }

    /// Tells the streams of a compute whose time has come to let go of it, as soon as all of them are there.
    pub async fn dismiss_streams(&self, endpoint: &Endpoint) -> Result<(), Problem> {
        if !self.is_dismissed(&endpoint.id) {
            let seen = self.look_at(endpoint, false).await?;
            self.advance_call(&endpoint.id, seen.as_ref());
        }
        Ok(())
    }

    /// Takes the last look at a compute that is about to sleep. Returns whether it stays awake for its streams.
    pub async fn finish_streams(&self, endpoint: &Endpoint) -> Result<bool, Problem> {
        let seen = self.look_at(endpoint, true).await?;
        if !self.state_changes.is_due(&endpoint.id) {
            // The compute sleeps early, for lack of memory. Nobody has sent its streams away.
            return Ok(seen.is_some_and(|seen| seen.slots.iter().any(|slot| slot.is_active)));
        }
        Ok(self.advance_call(&endpoint.id, seen.as_ref()) != Next::Sleeps)
    }

    fn advance_call(&self, id: &str, seen: Option<&ComputeSlots>) -> Next {
        let next = self.calls.lock().entry(id.to_owned()).or_default().look(seen, Instant::now());
        if next == Next::Recalls {
            tracing::info!(
                endpoint = id,
                "reconnecting logical replication streams, because the compute wrote changes after they had detached"
            );
        }
        self.state_changes.note();
        next
    }

    /// Notes the slots of a publisher's compute that takes writes; `None` for other computes, and for one that does not
    /// answer.
    pub async fn look_at(&self, endpoint: &Endpoint, is_last: bool) -> Result<Option<ComputeSlots>, Problem> {
        if endpoint.is_read_only || !endpoint.is_awake {
            return Ok(None);
        }
        let query =
            "SELECT branch.* FROM branch JOIN project ON project.id = branch.project WHERE branch.id = ? AND publishes";
        let id = endpoint.branch.clone();
        let Some(branch) = self.store.with(move |tx| Branch::one(tx, query, [id])).await? else { return Ok(None) };
        let Some(seen) = self.ask(&endpoint.id).await else { return Ok(None) };
        self.enter(branch, seen.clone(), is_last).await?;
        Ok(Some(seen))
    }

    async fn ask(&self, endpoint: &str) -> Option<ComputeSlots> {
        timeout(LOOK_TIMEOUT, self.hosts.slots(endpoint)).await.ok()?.ok()
    }

    /// What slots hold changes all the time, and each change of the catalog is copied to the store: that alone is
    /// entered only when it `is_last`.
    pub async fn enter(&self, branch: Branch, seen: ComputeSlots, is_last: bool) -> Result<Slots, Problem> {
        let entered = self.store.with_late_copy(move |tx| {
            let known = slots::of(tx, &branch)?.slots;
            let mut now = Slots { slots: seen.slots, keep_bytes: seen.keep_bytes, seen_at: Some(Timestamp::now()) };
            for slot in now.slots.iter_mut().filter(|slot| slot.consumer.is_none()) {
                slot.consumer = known.iter().find(|one| one.name == slot.name).and_then(|one| one.consumer.clone());
            }
            let lasting = |slot: &Slot| (slot.name.clone(), slot.consumer.clone(), slot.state);
            if is_last || !known.iter().map(lasting).eq(now.slots.iter().map(lasting)) {
                slots::note(tx, &branch, &now)?;
            }
            Ok(now)
        });
        entered.await
    }
}
