//! Projects whose owners publish changes: the switch, dropping slots, and warnings of slots that are lost.

pub(crate) mod slot_poll;
pub(crate) mod slot_watch;
mod stream_drain;

use std::sync::Arc;

use control_plane_catalog::{Store, find, operation_log, problem::Problem, slots};
use jiff::Timestamp;
use ogel_api::slots::{KEEP_SIZE, Slot, SlotState, SlotTrouble, Slots};

use self::slot_watch::SlotWatch;
use crate::{access, computes::start::Starter, hosts::Hosts, projects::locks::ProjectLocks};

pub struct Publishing {
    pub store: Store,
    pub hosts: Arc<Hosts>,
    pub locks: Arc<ProjectLocks>,
    pub slots: Arc<SlotWatch>,
    pub starter: Arc<Starter>,
}

impl Publishing {
    /// Sets whether the owners of a project may publish. Computes that run without that are restarted.
    pub async fn let_publish(&self, id: &str, is_wanted: bool) -> Result<(), Problem> {
        let (_guard, asked) = (self.locks.take(id).await, id.to_owned());
        let read = asked.clone();
        if is_wanted && !self.store.with(move |tx| find::project(tx, &read)).await?.publishes {
            self.starter.permit_restarts(id).await?;
        }
        let saved = self.store.with(move |tx| {
            let mut project = find::project(tx, &asked)?;
            if project.publishes && !is_wanted {
                return Err(Problem::rule(
                    "logical replication cannot be disabled, because branches with slots would fail to start; hint: \
                     release retained WAL with `ogel slot drop`",
                ));
            }
            if !is_wanted {
                return Ok(());
            }
            project.publishes = true;
            project.save(tx)
        });
        saved.await?;
        if is_wanted { self.starter.apply_settings(id, "logical replication was enabled").await } else { Ok(()) }
    }

    /// Drops a slot; wakes its compute for that. Returns those that are left.
    pub async fn drop_slot(&self, project: &str, id: &str, name: &str) -> Result<Slots, Problem> {
        if name.is_empty() || !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
            return Err(Problem::not_found("slot", name));
        }
        let (began_at, _guard) = (Timestamp::now(), self.locks.take(project).await);
        let (branch, endpoint) = self.starter.wake_writer(project, id).await?;
        let left = self.hosts.drop_slot(&endpoint.id, name).await?;
        let noted = branch.clone();
        self.store.with(move |tx| operation_log::note(tx, "drop_slot", &noted, Some(&endpoint.id), began_at)).await?;
        self.slots.enter(branch, left, true).await
    }

    /// Slots that are lost or near that, in the projects that the caller sees.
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
}

fn warning(slot: &Slot, place: &str, keep_bytes: Option<u64>, drop: &str) -> String {
    let consumer = slot.consumer.as_ref().map_or("its consumer".into(), |name| format!("its consumer {name:?}"));
    let name = &slot.name;
    match slot.state {
        SlotState::Lost => {
            format!(
                "slot {name} of {place} is invalidated, so {consumer} has missed changes and must resynchronize; \
                 hint: drop the slot with {drop}"
            )
        }
        _ => format!(
            "slot {name} of {place} retains {} MiB of WAL, and will be invalidated above {} MiB; hint: let \
             {consumer} catch up, raise {KEEP_SIZE}, or drop the slot with {drop}",
            slot.held_bytes >> 20,
            keep_bytes.unwrap_or_default() >> 20
        ),
    }
}
