//! Who serves each tenant, and what has to be mended so that its computes read from that one.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ogel_api::{
    pageservers::{MoveReason, MoveStep, PageserverState},
    storage::ownership::Owner,
};
use ogel_ids::{Generation, NodeId, TenantId};

use super::{
    moves::{Move, Order, Outcome},
    roster::{Listing, Member, Roster, Round},
    secondaries::Assignment,
};

/// The first pause before the claim of a tenant is read again whose computes run while its owner has nothing open.
const FIRST_RECHECK: Duration = Duration::from_secs(2);

/// What is believed of a tenant.
#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    pub owner: Owner,
    /// `owner` was read from the store by this process, and nothing has spoken against it since.
    is_confirmed: bool,
    /// Somebody has chosen its pageserver: only a drain or a loss moves it.
    pub is_pinned: bool,
    /// Where a claim is being ordered.
    heading: Option<NodeId>,
    /// When its last move ended, well or not.
    pub moved_at: Option<Duration>,
}

/// What has to happen before a tenant can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing: this pageserver owns it, and is not lost.
    Serves(NodeId),
    /// Ask this pageserver for the newest claim.
    Look(NodeId),
    /// Order this pageserver to claim it.
    Claim { on: NodeId, after: Generation },
    /// No pageserver answers.
    Nobody,
}

/// A compute, as its host reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reader {
    pub tenant: TenantId,
    /// The page address that it really reads from.
    pub pageserver: Option<String>,
}

/// What is amiss with a tenant that has an owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chores {
    /// The owner's uploads rest, for a move that has not come about.
    pub resume: bool,
    /// Other pageservers that have it open. They let go once every compute is reported to read from the owner.
    pub let_go: Vec<NodeId>,
}

#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub roster: Roster,
    pub(super) tenants: BTreeMap<TenantId, Entry>,
    pub(super) moves: BTreeMap<TenantId, Move>,
    /// The tenants that have the option of a secondary.
    pub(super) secondaries: BTreeMap<TenantId, Assignment>,
    /// Tenants with computes that their owner does not have open: since when, and when their claim is read next.
    unopened: BTreeMap<TenantId, (Duration, Duration)>,
}

impl Ledger {
    /// Enters what the catalog says of a tenant. It is checked against the claims before it counts.
    pub fn enter(&mut self, tenant: TenantId, number: NodeId, is_pinned: bool, now: Duration) {
        let owner = Owner { node_id: Some(number), ..Owner::default() };
        self.tenants.insert(tenant, Entry { owner, is_pinned, ..Entry::default() });
        self.roster.enter(number, Listing::default(), now);
    }

    /// Forgets the tenants that are gone for good.
    pub fn retain(&mut self, mut is_there: impl FnMut(TenantId) -> bool) {
        self.tenants.retain(|tenant, _| is_there(*tenant) || self.moves.contains_key(tenant));
        self.secondaries.retain(|tenant, _| is_there(*tenant));
    }

    pub fn knows(&self, tenant: TenantId) -> bool {
        self.tenants.contains_key(&tenant)
    }

    /// The pageserver that is believed to own a tenant, whatever it does.
    pub fn believed(&self, tenant: TenantId) -> Option<NodeId> {
        self.tenants.get(&tenant)?.owner.node_id
    }

    /// Each tenant that has an owner, with that one and whether it is pinned.
    pub fn placed(&self) -> impl Iterator<Item = (TenantId, NodeId, bool)> {
        self.tenants.iter().filter_map(|(tenant, entry)| Some((*tenant, entry.owner.node_id?, entry.is_pinned)))
    }

    /// Has a tenant stay where it is.
    pub fn pin(&mut self, tenant: TenantId) {
        self.tenants.entry(tenant).or_default().is_pinned = true;
    }

    /// Has the newest claim be read before the tenant is used again.
    pub fn doubt(&mut self, tenant: TenantId) {
        if let Some(entry) = self.tenants.get_mut(&tenant) {
            entry.is_confirmed = false;
        }
    }

    /// Takes note of the pageservers' answers. A claim that one of them holds may be newer than the one known here: an
    /// order that was given up can arrive late.
    pub fn note_round(&mut self, round: &Round) {
        self.roster.note_round(round);
        for (number, member) in self.roster.members().filter(|(_, member)| member.is_well()) {
            for open in member.open.values() {
                let Some(entry) = self.tenants.get_mut(&open.tenant) else { continue };
                let is_owner = entry.owner.node_id == Some(number) && entry.owner.folder_id == member.listing.folder;
                match (open.generation > entry.owner.generation, is_owner) {
                    (false, _) => {}
                    (true, true) => entry.owner.generation = open.generation,
                    (true, false) => entry.is_confirmed = false,
                }
            }
        }
    }

    /// Takes note of the newest claim, as a pageserver has read or made it.
    pub fn note_claim(&mut self, tenant: TenantId, owner: Owner, now: Duration) {
        let entry = self.tenants.entry(tenant).or_default();
        if entry.is_confirmed && owner.generation < entry.owner.generation {
            return;
        }
        entry.is_pinned &= entry.owner.node_id == owner.node_id;
        (entry.owner, entry.is_confirmed, entry.heading) = (owner, true, None);
        if let Some(number) = owner.node_id {
            self.roster.enter(number, Listing::default(), now);
        }
    }

    /// The pageserver that owns a tenant for certain, and is not lost.
    pub fn owner(&self, tenant: TenantId) -> Option<NodeId> {
        let owner = self.tenants.get(&tenant).filter(|entry| entry.is_confirmed)?.owner;
        let member = self.roster.get(owner.node_id?)?;
        match member.state() {
            // A claim that names no folder could be taken by a twin, and one of another folder is not this one's (H94).
            PageserverState::Well => owner.node_id.filter(|_| owner.folder_id == member.listing.folder),
            PageserverState::Silent => owner.node_id,
            PageserverState::Lost | PageserverState::Twin => None,
        }
    }

    /// The next thing to do so that a tenant has an owner. A claim counts for its pageserver from here on, so that many
    /// at once are spread.
    pub fn decide(&mut self, tenant: TenantId) -> Verdict {
        if let Some(owner) = self.owner(tenant) {
            return Verdict::Serves(owner);
        }
        let Some(entry) = self.tenants.get(&tenant).filter(|entry| entry.is_confirmed) else {
            return self.whom_to_ask(tenant).map_or(Verdict::Nobody, Verdict::Look);
        };
        let is_well = |number: &NodeId| self.roster.is_well(*number);
        let keeps = |number: &NodeId| {
            let is_open_to_all = self.roster.get(*number).is_some_and(|member| !member.is_emptying());
            is_well(number) && (is_open_to_all || entry.owner.folder_id.is_none())
        };
        let moving_to = self.moves.get(&tenant).map(|under_way| under_way.to);
        let secondary = self.usable_secondary(tenant);
        // An owner that has returned with another disk is cold.
        let has_lost_its_disk = |number: &NodeId| {
            let folder = self.roster.get(*number).and_then(|member| member.listing.folder);
            entry.owner.folder_id.is_some_and(|claimed| Some(claimed) != folder)
        };
        let on = (entry.owner.node_id.filter(keeps).filter(|owner| secondary.is_none() || !has_lost_its_disk(owner)))
            .or(entry.heading.filter(is_well))
            .or(secondary)
            .or(moving_to.filter(is_well))
            .or_else(|| self.emptiest(|_| true));
        let (Some(on), after) = (on, entry.owner.generation) else { return Verdict::Nobody };
        self.tenants.entry(tenant).or_default().heading = Some(on);
        Verdict::Claim { on, after }
    }

    /// The pageserver that shall read a tenant's claims. Any can that has the store.
    pub fn whom_to_ask(&self, tenant: TenantId) -> Option<NodeId> {
        let (well, believed) = (self.roster.members().filter(|(_, member)| member.is_well()), self.believed(tenant));
        let best = well.min_by_key(|(number, one)| (one.failed_at, Some(*number) != believed, one.is_emptying()));
        best.map(|(number, _)| number)
    }

    /// Whether an answer can come from the cluster's store. Claims never go (H48), so a pageserver that finds none of a
    /// tenant which had an owner looks into another store, and would serve it empty.
    pub fn is_credible(&self, tenant: TenantId, owner: &Owner) -> bool {
        owner.node_id.is_some() || self.believed(tenant).is_none()
    }

    /// A pageserver could not read or write a claim of a tenant. Others are asked first for a while.
    pub fn note_failure(&mut self, tenant: TenantId, number: NodeId, now: Duration) {
        self.tenants.entry(tenant).and_modify(|entry| entry.heading = None);
        self.roster.members.entry(number).and_modify(|member| member.failed_at = Some(now));
    }

    /// Where a tenant will be when what is under way has ended.
    pub(super) fn destination(&self, tenant: TenantId, entry: &Entry) -> Option<NodeId> {
        self.moves.get(&tenant).map(|under_way| under_way.to).or(entry.heading).or(entry.owner.node_id)
    }

    /// How many tenants each pageserver will have when what is under way has ended.
    pub(super) fn counts(&self, counts: impl Fn(TenantId) -> bool) -> BTreeMap<NodeId, usize> {
        let mut all: BTreeMap<NodeId, usize> = self.roster.members().map(|(number, _)| (number, 0)).collect();
        let counted = self.tenants.iter().filter(|(tenant, _)| counts(**tenant));
        for number in counted.filter_map(|(tenant, entry)| self.destination(*tenant, entry)) {
            *all.entry(number).or_default() += 1;
        }
        all
    }

    /// The pageserver for one more tenant: the one with the fewest. One that is full, fails or is drained is taken
    /// only for want of another.
    pub(super) fn emptiest(&self, fits: impl Fn(&Member) -> bool) -> Option<NodeId> {
        let counts = self.counts(|_| true);
        let fit = self.roster.members().filter(|(_, member)| member.is_well() && fits(member));
        let load = |(number, member): &(NodeId, &Member)| {
            let unfit = (member.is_emptying(), member.failed_at, member.is_full());
            (unfit, counts.get(number).copied(), member.percent_with(0))
        };
        fit.min_by_key(load).map(|(number, _)| number)
    }

    /// The tenants that somebody has to look after now: one with computes has no owner, a compute reads from another
    /// pageserver (H92), or it is paused or open on a pageserver that does not own it for certain. A move that is past
    /// its first step sees to its own tenant.
    pub fn amiss(&mut self, readers: &[Reader], now: Duration) -> BTreeSet<TenantId> {
        self.recheck_unopened(readers, now);
        let is_astray = |reader: &&Reader| match self.owner(reader.tenant).and_then(|owner| self.roster.get(owner)) {
            Some(owner) => owner.page_address().is_some_and(|address| reader.pageserver.as_deref() != Some(address)),
            None => true,
        };
        let mut amiss: BTreeSet<TenantId> = readers.iter().filter(is_astray).map(|reader| reader.tenant).collect();
        for (number, member) in self.roster.members().filter(|(_, member)| member.is_well()) {
            let known = member.open.values().filter(|open| self.knows(open.tenant));
            let odd = known.filter(|open| open.is_paused || self.owner(open.tenant) != Some(number));
            amiss.extend(odd.map(|open| open.tenant));
        }
        amiss.retain(|tenant| self.moves.get(tenant).is_none_or(|under_way| under_way.step == MoveStep::Warm));
        amiss
    }

    /// A pageserver that has lost a tenant refuses its computes, and no other need have it open. The pauses double,
    /// because an owner also closes what is idle (H95).
    fn recheck_unopened(&mut self, readers: &[Reader], now: Duration) {
        let before = std::mem::take(&mut self.unopened);
        for &Reader { tenant, .. } in readers {
            let owner = self.believed(tenant).and_then(|number| self.roster.get(number));
            if !owner.is_some_and(|owner| owner.is_well() && !owner.open.contains_key(&tenant)) {
                continue;
            }
            let (since, mut due) = before.get(&tenant).copied().unwrap_or((now, now + FIRST_RECHECK));
            if now >= due {
                self.doubt(tenant);
                due = now + (now - since);
            }
            self.unopened.insert(tenant, (since, due));
        }
    }

    /// What is left to do for a tenant, beside telling its computes.
    pub fn chores(&self, tenant: TenantId) -> Chores {
        let Some(owner) = self.owner(tenant) else { return Chores::default() };
        let mut chores = Chores::default();
        for (number, member) in self.roster.members().filter(|(_, member)| member.is_well()) {
            match member.open.get(&tenant) {
                Some(open) if number == owner => chores.resume = open.is_paused && !self.is_changing_hands(tenant),
                Some(_) => chores.let_go.push(number),
                None => {}
            }
        }
        chores
    }

    /// A pageserver has resumed a tenant's uploads, or let go of it. Its next answer tells which.
    pub fn note_done(&mut self, tenant: TenantId, number: NodeId) {
        if let Some(member) = self.roster.members.get_mut(&number) {
            member.open.remove(&tenant);
        }
    }

    /// Whether requests for a tenant have to wait: its old pageserver stores nothing any more, and the new one not yet.
    pub fn is_changing_hands(&self, tenant: TenantId) -> bool {
        self.moves.get(&tenant).is_some_and(Move::is_changing_hands)
    }

    pub fn moves(&self) -> &BTreeMap<TenantId, Move> {
        &self.moves
    }

    /// Begins a move, or goes on with one that the catalog has: the claims tell how far that had come.
    pub fn begin(&mut self, tenant: TenantId, new: Move) {
        self.tenants.entry(tenant).or_default();
        self.moves.entry(tenant).or_insert(new);
    }

    /// The next order of a tenant's move.
    pub fn next_order(&mut self, tenant: TenantId, now: Duration) -> Order {
        let owner = self.owner(tenant);
        self.moves.get_mut(&tenant).map_or(Order::End, |under_way| under_way.next(owner, &self.roster, now))
    }

    /// Takes note of what has come of the last order of a tenant's move.
    pub fn note_outcome(&mut self, tenant: TenantId, outcome: Outcome, now: Duration) {
        if matches!(outcome, Outcome::Failed(_)) && self.is_changing_hands(tenant) {
            // A claim without an answer may have been made.
            self.doubt(tenant);
        }
        if let Some(under_way) = self.moves.get_mut(&tenant) {
            under_way.note(outcome, now);
        }
    }

    /// Takes a move out of those that are under way.
    pub fn end(&mut self, tenant: TenantId, now: Duration) -> Option<Move> {
        let ended = self.moves.remove(&tenant)?;
        let entry = self.tenants.entry(tenant).or_default();
        entry.moved_at = Some(now);
        entry.is_pinned |= ended.step == MoveStep::Done && ended.reason == MoveReason::Asked;
        // A full pageserver is judged anew by what it says after the move.
        if let Some(old) = self.roster.members.get_mut(&ended.from) {
            old.full_since = old.full_since.map(|_| now);
        }
        Some(ended)
    }
}
