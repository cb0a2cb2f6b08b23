//! Chooses the secondary of each tenant that has the option, and decides what the pageservers must be told about it.
//!
//! A secondary is only a cache and a preference. The newest claim alone determines the owner (H153).

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use ogel_api::{
    pageservers::{PageserverState, SecondaryState},
    storage::ownership::SecondaryReport,
};
use ogel_ids::{NodeId, TenantId, TimelineId};

use super::{ledger::Ledger, roster::Member};

/// An unresponsive secondary is replaced after this time. A restart is much faster than a new download.
const REPLACE_AFTER: Duration = Duration::from_secs(300);
/// A secondary with a greater lag is behind.
pub const MAX_LAG_S: u64 = 60;
/// The same for one that reports an error. An idle one has a lag of up to ten seconds.
const MAX_LAG_WITH_ERROR_S: u64 = 15;

#[derive(Debug, Clone, Default)]
pub(super) struct Assignment {
    on: Option<NodeId>,
    /// The owner at the last review.
    owner: Option<NodeId>,
    /// Why the last request to follow failed.
    error: Option<String>,
    /// The project is soft-deleted. The option applies again if it is restored.
    is_deleted: bool,
}

/// A request to a pageserver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Follow(Vec<TimelineId>),
    /// Without `evict`, the files stay as a cache, for example until the end of a drain.
    Stop {
        evict: bool,
    },
}

/// The condition of a tenant's secondary.
#[derive(Debug, Clone, Copy)]
pub struct Condition<'a> {
    pub on: Option<NodeId>,
    pub state: SecondaryState,
    pub report: Option<&'a SecondaryReport>,
    pub error: Option<&'a str>,
}

impl Ledger {
    /// Turns the option on. `on` is the pageserver that the catalog has recorded.
    pub fn enable_secondary(&mut self, tenant: TenantId, on: Option<NodeId>) {
        let owner = self.believed(tenant);
        self.secondaries.entry(tenant).or_insert(Assignment { on, owner, ..Assignment::default() });
    }

    pub fn disable_secondary(&mut self, tenant: TenantId) {
        self.secondaries.remove(&tenant);
    }

    /// Each tenant that has the option, with its secondary.
    pub fn secondaries(&self) -> impl Iterator<Item = (TenantId, Option<NodeId>)> {
        self.secondaries.iter().map(|(tenant, assignment)| (*tenant, assignment.on))
    }

    /// The tenant's secondary, if it can take the tenant now.
    pub(super) fn usable_secondary(&self, tenant: TenantId) -> Option<NodeId> {
        let on = self.secondaries.get(&tenant)?.on.filter(|on| Some(*on) != self.believed(tenant))?;
        self.roster.get(on).filter(|one| one.is_well() && !one.is_emptying() && one.failed_at.is_none()).map(|_| on)
    }

    /// Whether a move that only balances projects would leave the tenant's warm pageservers.
    pub(super) fn would_bypass_secondary(&self, tenant: TenantId, to: NodeId) -> bool {
        self.secondaries.get(&tenant).is_some_and(|assignment| assignment.on != Some(to))
    }

    /// Reviews the assignments, and returns the requests that are due. `timelines` has what to follow for each tenant
    /// whose project exists.
    pub fn plan_secondaries(
        &mut self,
        timelines: &BTreeMap<TenantId, Vec<TimelineId>>,
        now: Duration,
    ) -> Vec<(NodeId, TenantId, Request)> {
        for (tenant, old) in self.secondaries.clone() {
            let (owner, is_deleted) = (self.believed(tenant), !timelines.contains_key(&tenant));
            let on = owner.filter(|_| !is_deleted).and_then(|owner| self.review(tenant, &old, owner, now));
            let error = old.error.filter(|_| on == old.on);
            self.secondaries.insert(tenant, Assignment { on, owner, error, is_deleted });
        }
        let mut requests = Vec::new();
        for (number, member) in self.roster.members().filter(|(_, member)| member.is_well()) {
            let Some(reports) = &member.secondaries else { continue };
            for tenant in reports.keys() {
                let assignment = self.secondaries.get(tenant).filter(|assignment| !assignment.is_deleted);
                if assignment.is_none_or(|assignment| assignment.on != Some(number)) {
                    requests.push((number, *tenant, Request::Stop { evict: assignment.is_none() }));
                }
            }
            // A former owner first has to close the tenant.
            let own =
                self.secondaries().filter(|(tenant, on)| *on == Some(number) && !member.open.contains_key(tenant));
            for (tenant, wanted) in own.filter_map(|(tenant, _)| timelines.get_key_value(&tenant)) {
                if reports.get(tenant).is_none_or(|report| report.timelines != *wanted) {
                    requests.push((number, *tenant, Request::Follow(wanted.clone())));
                }
            }
        }
        requests
    }

    fn review(&self, tenant: TenantId, old: &Assignment, owner: NodeId, now: Duration) -> Option<NodeId> {
        let can_stay = |number: &NodeId| {
            let is_fit = |one: &Member| match one.silent_for(now) {
                Some(silence) => silence < REPLACE_AFTER,
                None => one.secondaries.is_some(),
            };
            *number != owner && self.roster.get(*number).is_some_and(|one| !one.listing.is_draining && is_fit(one))
        };
        // After a planned move, the former owner has the files.
        let is_lost = |number: &NodeId| self.roster.get(*number).is_none_or(|one| one.state() == PageserverState::Lost);
        let former_owner = old.owner.filter(|number| !is_lost(number));
        old.on.filter(can_stay).or(former_owner.filter(can_stay)).or_else(|| self.best_secondary(tenant, owner))
    }

    fn best_secondary(&self, tenant: TenantId, owner: NodeId) -> Option<NodeId> {
        let needed_bytes =
            self.roster.get(owner).and_then(|one| one.open.get(&tenant)).map_or(0, |open| open.disk_bytes);
        let others =
            self.roster.members().filter(|(number, one)| *number != owner && one.is_well() && !one.is_emptying());
        let ranked = others.filter_map(|(number, one)| {
            let reports = one.secondaries.as_ref()?;
            let held = reports.values().map(|report| report.warmth.present_bytes + report.warmth.missing_bytes);
            let free_bytes = one.disk.capacity_bytes.saturating_sub(one.disk.used_bytes + held.sum::<u64>());
            let assigned = self.secondaries().filter(|(_, on)| *on == Some(number)).count();
            let drawbacks = (!reports.contains_key(&tenant), one.failed_at.is_some(), free_bytes < needed_bytes);
            Some((drawbacks, assigned, Reverse(free_bytes), number))
        });
        ranked.min().map(|(.., number)| number)
    }

    /// Records the result of a [`Request`]: the pageserver's report, or `None` once it has stopped following.
    pub fn note_secondary(
        &mut self,
        number: NodeId,
        tenant: TenantId,
        result: Result<Option<SecondaryReport>, String>,
    ) {
        if let Some(assignment) = self.secondaries.get_mut(&tenant).filter(|assignment| assignment.on == Some(number)) {
            assignment.error = result.as_ref().err().cloned();
        }
        let reports = self.roster.members.get_mut(&number).and_then(|member| member.secondaries.as_mut());
        match (reports, result) {
            (Some(reports), Ok(Some(report))) => _ = reports.insert(tenant, report),
            (Some(reports), Ok(None)) => _ = reports.remove(&tenant),
            _ => {}
        }
    }

    /// `None` if the tenant does not have the option, or its project is deleted.
    pub fn secondary_condition(&self, tenant: TenantId) -> Option<Condition<'_>> {
        let assignment = self.secondaries.get(&tenant).filter(|assignment| !assignment.is_deleted)?;
        let on = assignment.on.filter(|on| Some(*on) != self.believed(tenant));
        let member = on.and_then(|on| self.roster.get(on)).filter(|member| member.is_well());
        let report = member.and_then(|member| member.secondaries.as_ref()?.get(&tenant));
        let error = report.map_or(&assignment.error, |report| &report.warmth.error).as_deref();
        let state = match report {
            None if member.is_none() || error.is_some() => SecondaryState::Unavailable,
            None => SecondaryState::Warming,
            Some(report) if report.warmth.skipped_bytes > 0 => SecondaryState::Behind,
            Some(report) if error.is_some() && report.lag_s > MAX_LAG_WITH_ERROR_S => SecondaryState::Behind,
            Some(report) if !report.has_caught_up => SecondaryState::Warming,
            Some(report) if report.lag_s > MAX_LAG_S => SecondaryState::Behind,
            Some(_) => SecondaryState::Warm,
        };
        Some(Condition { on, state, report, error })
    }
}
