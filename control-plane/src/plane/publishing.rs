//! Projects whose owners publish changes: the switch, their slots, and the last look before they sleep.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use ogel_api::slots::{ComputeSlots, OWNERS_PUBLISH, Slot, SlotState, SlotTrouble, Slots};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{Plane, access, branch, note, project, sleep::PARALLEL};
use crate::{
    problem::Problem,
    store::{Branch, Endpoint, Record, slots},
};

const KEEP_SETTING: &str = "max_slot_wal_keep_size";
/// Unless the project's settings say otherwise. A start copies so much WAL at most for a slot.
const KEEP: &str = "4GB";
/// Between two looks at the slots of a compute that runs.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// A compute that hangs is shown as it was last seen, and is put to sleep all the same.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// For so long proxies are told that a compute is not sleepy, so that their streams come back to it.
const RECALL: Duration = Duration::from_millis(1500);
const WRITER: &str = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";

/// What is known of publishers that are awake, by endpoint.
#[derive(Default)]
pub struct Publishers(Mutex<HashMap<String, Watched>>);

#[derive(Default)]
struct Watched {
    looked_at: Option<Instant>,
    /// What had been written when its streams were last called back, and when that was.
    recall: Option<(String, Instant)>,
}

impl Publishers {
    /// Whether the streams of a compute are wanted back, although its time to sleep has come.
    pub fn is_recalling(&self, id: &str) -> bool {
        self.0.lock().get(id).and_then(|watched| watched.recall.as_ref()).is_some_and(|(_, at)| at.elapsed() < RECALL)
    }
}

/// Gives a compute of a publisher what it needs, whatever its own settings say. With a lower `wal_level` one that has a slot would not start.
pub(super) fn add_settings(settings: &mut BTreeMap<String, String>) {
    let keep = settings.entry(KEEP_SETTING.into()).or_insert_with(|| KEEP.into()).clone();
    settings.insert("ogel.slot_wal_keep_size".into(), keep);
    settings.insert("wal_level".into(), "logical".into());
    settings.insert(OWNERS_PUBLISH.into(), "on".into());
}

impl Plane {
    /// Sets whether the owners of a project may publish. Computes that run without that are restarted.
    pub async fn let_publish(&self, id: &str, is_wanted: bool) -> Result<(), Problem> {
        if is_wanted {
            self.check_not_local(id, "its superuser publishes after `ogel restart --pg-setting wal_level=logical`")?;
        }
        let (_turn, asked) = (self.turn(id).await, id.to_owned());
        let awake = self.store.with(move |tx| {
            let mut project = project(tx, &asked)?;
            if project.publishes && !is_wanted {
                return Err(Problem::rule(
                    "logical replication cannot be switched off: branches with slots would not start; `ogel slot drop` lets go of what a slot keeps",
                ));
            }
            if !is_wanted {
                return Ok(Vec::new());
            }
            project.publishes = true;
            project.save(tx)?;
            let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch WHERE project = ? AND is_awake ORDER BY is_read_only";
            Endpoint::all(tx, query, [&asked])
        });
        for endpoint in awake.await? {
            self.run_again(id, endpoint).await?;
        }
        Ok(())
    }

    /// The slots of a branch: as they are if it is awake, else as they were last seen. Wakes nothing.
    pub async fn slots(&self, project: &str, id: &str) -> Result<Slots, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = branch(tx, &project, &id)?;
            Ok((Endpoint::one(tx, WRITER, [&branch.id])?, slots::of(tx, &branch)?, branch))
        });
        let (awake, mut known, branch) = found.await?;
        if let Some(endpoint) = awake
            && let Some(seen) = self.ask_slots(&endpoint.id).await
        {
            return self.enter_slots(branch, seen, false).await;
        }
        known.slots.iter_mut().for_each(|slot| slot.is_active = false);
        Ok(known)
    }

    /// Drops a slot; wakes its compute for that. Returns those that are left.
    pub async fn drop_slot(&self, project: &str, id: &str, name: &str) -> Result<Slots, Problem> {
        if name.is_empty() || !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
            return Err(Problem::not_found("slot", name));
        }
        let (began_at, _turn) = (Timestamp::now(), self.turn(project).await);
        let (branch, endpoint) = self.writer(project, id).await?;
        let left = self.hosts.drop_slot(&endpoint.id, name).await?;
        let noted = branch.clone();
        self.store.with(move |tx| note(tx, "drop_slot", &noted, Some(&endpoint.id), began_at)).await?;
        self.enter_slots(branch, left, true).await
    }

    /// Slots that are lost or near that, in the projects that the asker sees.
    pub async fn slot_troubles(&self) -> Result<Vec<SlotTrouble>, Problem> {
        let mut troubles = Vec::new();
        for of in self.store.with(slots::all).await?.into_iter().filter(|of| access::sees(&of.project)) {
            let name = format!("{}/{}", of.project_name, of.branch_name);
            for slot in of.slots.slots.iter().filter(|slot| slot.state != SlotState::Ok) {
                let drop = format!("`ogel slot drop {} -p {} -b {}`", slot.name, of.project, of.branch_name);
                let warning = warning(slot, &name, of.slots.keep_bytes, &drop);
                troubles.push(SlotTrouble {
                    project: of.project.clone(),
                    name: name.clone(),
                    slot: slot.clone(),
                    warning,
                });
            }
        }
        Ok(troubles)
    }

    /// Looks at the slots of those publishers that have just woken, or were not looked at for a while.
    pub(super) async fn watch_slots(self: &Arc<Self>) -> Result<(), Problem> {
        let query = "SELECT endpoint.* FROM endpoint JOIN branch ON branch.id = endpoint.branch JOIN project ON project.id = branch.project
                     WHERE is_awake AND publishes AND NOT is_read_only";
        let mut awake = self.store.with(|tx| Endpoint::all(tx, query, [])).await?;
        let mut all = self.publishers.0.lock();
        all.retain(|id, _| awake.iter().any(|endpoint| endpoint.id == *id));
        awake.retain(|endpoint| {
            let looked_at = &mut all.entry(endpoint.id.clone()).or_default().looked_at;
            let is_due = looked_at.is_none_or(|at| at.elapsed() >= LOOK_EVERY);
            if is_due {
                *looked_at = Some(Instant::now());
            }
            is_due
        });
        let plane = self.clone();
        tokio::spawn(async move {
            let plane = &plane;
            let look = |endpoint: Endpoint| async move {
                if let Err(problem) = plane.look_at_slots(&endpoint, false).await {
                    tracing::warn!(endpoint = endpoint.id, reason = problem.message, "its slots are not noted");
                }
            };
            stream::iter(awake).for_each_concurrent(PARALLEL, look).await;
        });
        Ok(())
    }

    /// Whether a compute stays awake a moment longer, for its streams of changes.
    ///
    /// Proxies have let go of it by now. What was written since then, by a job or past the proxies, would wait for the next wake. So they are called back
    /// until nothing was written between two calls.
    pub(super) async fn awaits_streams(&self, endpoint: &Endpoint) -> Result<bool, Problem> {
        if self.publishers.is_recalling(&endpoint.id) {
            return Ok(true);
        }
        let Some(seen) = self.look_at_slots(endpoint, true).await? else { return Ok(false) };
        if seen.slots.iter().all(|slot| slot.state == SlotState::Lost) {
            return Ok(false);
        }
        // The count of clients may be older than their return.
        if seen.slots.iter().any(|slot| slot.is_active) {
            return Ok(true);
        }
        let mut all = self.publishers.0.lock();
        let recall = &mut all.entry(endpoint.id.clone()).or_default().recall;
        if recall.as_ref().is_some_and(|(writes, _)| *writes == seen.writes) {
            return Ok(false);
        }
        *recall = Some((seen.writes, Instant::now()));
        self.state_changes.note();
        Ok(true)
    }

    /// Notes the slots of a publisher's compute that takes writes; `None` for other computes, and for one that does not answer.
    pub(super) async fn look_at_slots(
        &self,
        endpoint: &Endpoint,
        is_last: bool,
    ) -> Result<Option<ComputeSlots>, Problem> {
        if endpoint.is_read_only || !endpoint.is_awake {
            return Ok(None);
        }
        let query =
            "SELECT branch.* FROM branch JOIN project ON project.id = branch.project WHERE branch.id = ? AND publishes";
        let id = endpoint.branch.clone();
        let Some(branch) = self.store.with(move |tx| Branch::one(tx, query, [id])).await? else { return Ok(None) };
        let Some(seen) = self.ask_slots(&endpoint.id).await else { return Ok(None) };
        self.enter_slots(branch, seen.clone(), is_last).await?;
        Ok(Some(seen))
    }

    async fn ask_slots(&self, endpoint: &str) -> Option<ComputeSlots> {
        timeout(LOOK_TIMEOUT, self.hosts.slots(endpoint)).await.ok()?.ok()
    }

    /// What slots hold changes all the time, and each change of the catalog is copied to the store: that alone is entered only when it `is_last`.
    async fn enter_slots(&self, branch: Branch, seen: ComputeSlots, is_last: bool) -> Result<Slots, Problem> {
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

fn warning(slot: &Slot, place: &str, keep_bytes: Option<u64>, drop: &str) -> String {
    let consumer = slot.consumer.as_ref().map_or("its consumer".into(), |name| format!("its consumer {name:?}"));
    let name = &slot.name;
    match slot.state {
        SlotState::Lost => {
            format!(
                "slot {name} of {place} is lost, so {consumer} misses changes and has to copy anew; drop it with {drop}"
            )
        }
        _ => format!(
            "slot {name} of {place} holds {} MiB of WAL, and is lost beyond {} MiB; have {consumer} read it, raise {KEEP_SETTING}, or drop it with {drop}",
            slot.held_bytes >> 20,
            keep_bytes.unwrap_or_default() >> 20
        ),
    }
}
