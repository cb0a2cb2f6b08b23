//! The moves that nobody names one by one: those that drain a pageserver, fill one, or relieve a full one.
//!
//! None of them swings. Moves under way count where they will end, and a pageserver gives tenants away from 85 %
//! of its disk on, while it takes them only up to 75 %.

use std::{collections::BTreeSet, time::Duration};

use ogel_api::pageservers::{MoveReason, PageserverState};
use ogel_ids::{NodeId, TenantId};

use super::{
    ledger::{Entry, Ledger},
    moves::Move,
    roster::Member,
};

/// No further move is planned while so many are under way.
const PARALLEL: usize = 4;
/// A pageserver is given a tenant for the sake of balance only if it needs no more of its disk then.
const ROOM_PERCENT: u64 = 75;
/// A tenant whose move has ended, well or not, is left alone for so long.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// A tenant is moved off a full pageserver only so long after its last move.
const REST: Duration = Duration::from_secs(3600);

impl Ledger {
    /// Begins the next move that is due, and returns its tenant. `awake` are the tenants with computes. A pageserver is
    /// relieved when it has been full for `full_for`.
    pub fn plan(&mut self, awake: &BTreeSet<TenantId>, full_for: Duration, now: Duration) -> Option<TenantId> {
        if self.moves.len() >= PARALLEL {
            return None;
        }
        let planned = self.plan_drain(awake, now).or_else(|| self.plan_fill(awake, now));
        let (tenant, new) = planned.or_else(|| self.plan_relief(full_for, now))?;
        self.begin(tenant, new);
        Some(tenant)
    }

    /// Whether the pageserver at this address should delay its stop for a handover. `None` unless it is in use.
    pub fn should_hand_over(&self, address: &str) -> Option<bool> {
        let (number, own) = self.roster.members().find(|(_, one)| one.listing.address == address && one.is_well())?;
        let can_take = |(other, one): (NodeId, &Member)| {
            other != number && one.state() != PageserverState::Lost && !one.is_emptying()
        };
        let is_done = own.is_emptying()
            && self.moves.values().all(|one| one.from != number && one.to != number)
            && self.placed().all(|(_, on, _)| on != number);
        Some(!is_done && self.roster.members().any(can_take))
    }

    /// The tenants of a pageserver that do not move, and have not for `rest`.
    fn resting_on(&self, number: NodeId, rest: Duration, now: Duration) -> impl Iterator<Item = (TenantId, &Entry)> {
        let rests = move |entry: &Entry| entry.moved_at.is_none_or(|at| now.saturating_sub(at) >= rest);
        let own = self.tenants.iter().filter(move |(_, entry)| entry.owner.node_id == Some(number) && rests(entry));
        own.filter(|(tenant, _)| !self.moves.contains_key(tenant)).map(|(tenant, entry)| (*tenant, entry))
    }

    fn plan_drain(&self, awake: &BTreeSet<TenantId>, now: Duration) -> Option<(TenantId, Move)> {
        let can_give = |member: &Member| member.is_emptying() && member.state() != PageserverState::Silent;
        self.roster.members().filter(|(_, member)| can_give(member)).find_map(|(from, _)| {
            let (tenant, _) =
                self.resting_on(from, RETRY_AFTER, now).max_by_key(|(tenant, _)| awake.contains(tenant))?;
            let to = self.usable_secondary(tenant).or_else(|| self.emptiest(|member| !member.is_emptying()))?;
            Some((tenant, Move::new(from, to, MoveReason::Drain, now)))
        })
    }

    /// Ends the filling of each pageserver that has its share.
    fn plan_fill(&mut self, awake: &BTreeSet<TenantId>, now: Duration) -> Option<(TenantId, Move)> {
        let filling = self
            .roster
            .members()
            .filter(|(_, member)| member.listing.is_filling && member.is_well() && !member.is_emptying());
        for to in filling.map(|(number, _)| number).collect::<Vec<_>>() {
            if let Some(planned) = self.fill_by_one(to, awake, RETRY_AFTER, now) {
                return Some(planned);
            }
            let is_due_later = self.fill_by_one(to, awake, Duration::ZERO, now).is_some();
            if !is_due_later && self.moves.values().all(|under_way| under_way.to != to) {
                self.roster.members.entry(to).and_modify(|member| member.listing.is_filling = false);
            }
        }
        None
    }

    fn fill_by_one(
        &self,
        to: NodeId,
        awake: &BTreeSet<TenantId>,
        rest: Duration,
        now: Duration,
    ) -> Option<(TenantId, Move)> {
        let (all, of_awake) = (self.counts(|_| true), self.counts(|tenant| awake.contains(&tenant)));
        let mut givers: Vec<_> =
            self.roster.members().filter(|(from, member)| member.is_well() && all[from] >= all[&to] + 2).collect();
        givers.sort_by_key(|(from, _)| std::cmp::Reverse(all[from]));
        givers.into_iter().find_map(|(from, giver)| {
            let wants_awake = of_awake[&from] >= of_awake[&to] + 2;
            let fits = |tenant| self.has_room(to, bytes_of(giver, tenant)) && !self.would_bypass_secondary(tenant, to);
            let free = self.resting_on(from, rest, now).filter(|(tenant, entry)| !entry.is_pinned && fits(*tenant));
            let (tenant, _) = free.max_by_key(|(tenant, _)| awake.contains(tenant) == wants_awake)?;
            Some((tenant, Move::new(from, to, MoveReason::Fill, now)))
        })
    }

    /// Moves the largest tenant that another pageserver has room for, and only while nothing else moves.
    fn plan_relief(&self, full_for: Duration, now: Duration) -> Option<(TenantId, Move)> {
        let is_due = |member: &Member| member.full_since.is_some_and(|since| now.saturating_sub(since) >= full_for);
        let mut full = self.roster.members().filter(|(_, member)| member.is_well() && is_due(member));
        full.find_map(|(from, giver)| {
            let takers = || self.roster.members().filter(|(_, member)| member.is_well() && !member.is_emptying());
            let free = self.resting_on(from, REST, now).filter(|(_, entry)| !entry.is_pinned && self.moves.is_empty());
            let sized = free.map(|(tenant, _)| (bytes_of(giver, tenant), tenant)).filter(|(bytes, _)| *bytes > 0);
            let placed = sized.filter_map(|(bytes, tenant)| {
                let roomy = takers().filter(|(to, _)| self.has_room(*to, bytes));
                let secondary = self.usable_secondary(tenant);
                let (to, _) = roomy.min_by_key(|(to, member)| (Some(*to) != secondary, member.percent_with(bytes)))?;
                Some((bytes, tenant, to))
            });
            let (_, tenant, to) = placed.max()?;
            Some((tenant, Move::new(from, to, MoveReason::Full, now)))
        })
    }

    /// Whether a pageserver has room for so many bytes, beside the tenants that are on their way to it.
    fn has_room(&self, number: NodeId, bytes: u64) -> bool {
        let coming = self.moves.iter().filter(|(_, under_way)| under_way.to == number);
        let coming = coming.filter_map(|(tenant, under_way)| Some(bytes_of(self.roster.get(under_way.from)?, *tenant)));
        self.roster.get(number).is_some_and(|to| to.percent_with(bytes + coming.sum::<u64>()) <= ROOM_PERCENT)
    }
}

/// The disk that a tenant needs on a pageserver: none unless it is open there.
fn bytes_of(member: &Member, tenant: TenantId) -> u64 {
    member.open.get(&tenant).map_or(0, |open| open.disk_bytes)
}
