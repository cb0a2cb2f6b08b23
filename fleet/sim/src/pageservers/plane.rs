//! What `control-plane/core/src/pageservers/` does around the core, with calls in place of requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet::pageservers::{
    ledger::{Ledger, Reader, Verdict},
    moves::{Move, Order, Outcome},
    roster::{Heard, Round, Witness},
};
use ogel_api::{
    pageservers::{MoveReason, MoveStep},
    storage::ownership::Owner,
};
use ogel_ids::{FolderId, Generation, NodeId, TenantId};

use super::{Rule, machines::Machines};

pub const FULL_FOR: Duration = Duration::from_secs(20);

/// Whom the control plane does not reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// One pageserver, which all others reach.
    From(usize),
    /// The host that has the computes.
    FromHost,
    /// Everybody but the store, this pageserver and an idle host, which are on its own machine.
    WithMachineOf(usize),
}

#[derive(Default)]
pub struct Plane {
    pub ledger: Ledger,
    pub without: Option<Rule>,
    pub cut: Option<Cut>,
    /// Orders to claim get no answer in time, and arrive later.
    pub are_claims_late: bool,
    pub late_claims: Vec<(usize, TenantId, Generation)>,
    /// The computes as the host has last reported them.
    reported: BTreeMap<TenantId, String>,
    /// What has happened since somebody last took it.
    pub lost: Vec<NodeId>,
    pub ended: Vec<(TenantId, Move)>,
    pub broken: Option<String>,
}

impl Plane {
    /// Starts anew from a catalog that was written when the ledger was `saved`.
    pub fn restart(&mut self, saved: &Ledger, now: Duration) {
        (self.ledger, self.reported) = Default::default();
        saved
            .roster
            .members()
            .for_each(|(number, member)| self.ledger.roster.enter(number, member.listing.clone(), now));
        saved.placed().for_each(|(tenant, number, is_pinned)| self.ledger.enter(tenant, number, is_pinned, now));
        for (tenant, one) in saved.moves() {
            self.ledger.begin(*tenant, Move::new(one.from, one.to, one.reason, now));
        }
    }

    fn reaches(&self, index: usize) -> bool {
        match self.cut {
            Some(Cut::From(other)) => index != other,
            Some(Cut::WithMachineOf(own)) => index == own,
            Some(Cut::FromHost) | None => true,
        }
    }

    fn reaches_host(&self) -> bool {
        !matches!(self.cut, Some(Cut::FromHost | Cut::WithMachineOf(_)))
    }

    fn seen(&self, folder: FolderId) -> FolderId {
        if self.without == Some(Rule::FolderCounts) { FolderId::from_bytes([0; 16]) } else { folder }
    }

    /// The pageserver that gets a request for this number. Every order needs the store.
    fn server(&self, machines: &Machines, number: NodeId) -> Option<usize> {
        let index = machines.at(self.ledger.roster.get(number)?.page_address()?)?;
        (self.reaches(index) && !machines.is_store_away).then_some(index)
    }

    fn note_claim(&mut self, tenant: TenantId, owner: Owner, now: Duration) {
        self.ledger.note_claim(tenant, Owner { folder_id: owner.folder_id.map(|id| self.seen(id)), ..owner }, now);
    }

    pub fn tick(&mut self, machines: &mut Machines, now: Duration) {
        self.watch(machines, now);
        self.call_roll(machines);
        let reader =
            |(tenant, address): (&TenantId, &String)| Reader { tenant: *tenant, pageserver: Some(address.clone()) };
        let readers: Vec<Reader> = self.reported.iter().map(reader).collect();
        for tenant in self.ledger.amiss(&readers, now) {
            let _it_is_tried_again = self.mend(machines, tenant, now);
        }
        let awake = self.reported.keys().copied().collect();
        while self.ledger.plan(&awake, FULL_FOR, now).is_some() {}
        for tenant in self.ledger.moves().keys().copied().collect::<Vec<_>>() {
            self.step(machines, tenant, now);
        }
    }

    fn watch(&mut self, machines: &Machines, now: Duration) {
        let answering = || (0..machines.servers.len()).filter(|index| machines.servers[*index].answers());
        let heard = answering().filter(|index| self.reaches(*index)).map(|index| {
            let (address, mut node) = (machines.servers[index].address.clone(), machines.node(index));
            node.folder_id = self.seen(node.folder_id);
            Heard { page_address: address.clone(), address, node }
        });
        let named = Some(machines.servers.iter().map(|server| server.address.clone()).collect());
        self.ledger.note_round(&Round { asked_at: now, named, heard: heard.collect() });
        let reached = |index: &usize| !matches!(self.cut, Some(Cut::WithMachineOf(own)) if own != *index);
        let mut reached: BTreeSet<String> =
            answering().filter(reached).map(|index| machines.servers[index].address.clone()).collect();
        if self.without == Some(Rule::HostsWitness) {
            reached.clear();
        }
        let witness = Witness {
            has_quorum: !matches!(self.cut, Some(Cut::WithMachineOf(_))) || self.without == Some(Rule::QuorumWitness),
            reached: (self.cut != Some(Cut::FromHost)).then_some(reached),
            has_awake_computes: !machines.computes.is_empty(),
        };
        self.lost.extend(self.ledger.roster.note_witness(&witness, now));
    }

    fn call_roll(&mut self, machines: &Machines) {
        if self.reaches_host() {
            self.reported = machines.computes.iter().map(|(tenant, one)| (*tenant, one.reads_from.clone())).collect();
        }
    }

    /// The page address of a tenant's owner, which it gets first if need be.
    pub fn settle(&mut self, machines: &mut Machines, tenant: TenantId, now: Duration) -> Option<String> {
        for _ in 0..5 {
            match self.ledger.decide(tenant) {
                Verdict::Serves(owner) => return self.ledger.roster.get(owner)?.page_address().map(str::to_owned),
                Verdict::Look(at) => {
                    self.server(machines, at)?;
                    self.note_claim(tenant, machines.newest(tenant), now);
                }
                Verdict::Claim { on, after } => self.claim(machines, tenant, (on, after), now)?,
                Verdict::Nobody => return None,
            }
        }
        None
    }

    fn claim(
        &mut self,
        machines: &mut Machines,
        tenant: TenantId,
        order: (NodeId, Generation),
        now: Duration,
    ) -> Option<()> {
        let (on, after) = order;
        let index = self.server(machines, on);
        let Some(index) = index.filter(|_| !self.are_claims_late) else {
            self.late_claims.extend(index.map(|index| (index, tenant, after)));
            self.ledger.doubt(tenant);
            return None;
        };
        self.note_claim(tenant, machines.claim(index, tenant, after), now);
        Some(())
    }

    /// Some when the host reports that the tenant's compute reads from there.
    fn tell(&mut self, machines: &mut Machines, tenant: TenantId, address: &str) -> Option<()> {
        self.reaches_host().then_some(())?;
        let Some(compute) = machines.computes.get_mut(&tenant) else { return Some(()) };
        compute.told = Some(address.to_owned());
        (compute.reads_from == address || self.without == Some(Rule::HostsReport)).then_some(())
    }

    fn let_go(&mut self, machines: &mut Machines, tenant: TenantId, number: NodeId) -> Option<()> {
        let index = self.server(machines, number)?;
        if machines.owns(index, tenant) {
            self.ledger.doubt(tenant);
            return None;
        }
        let server = &mut machines.servers[index];
        let is_read = machines.computes.get(&tenant).is_some_and(|compute| compute.reads_from == server.address);
        if server.open.remove(&tenant).is_some() && is_read {
            self.broken = Some(format!("pageserver {number} has let go of {tenant} under a compute (H92)"));
        }
        self.ledger.note_done(tenant, number);
        Some(())
    }

    fn mend(&mut self, machines: &mut Machines, tenant: TenantId, now: Duration) -> Option<()> {
        let address = self.settle(machines, tenant, now)?;
        let (chores, owner) = (self.ledger.chores(tenant), self.ledger.owner(tenant)?);
        if chores.resume {
            let index = self.server(machines, owner)?;
            machines.servers[index].open.entry(tenant).and_modify(|(_, is_paused)| *is_paused = false);
            self.ledger.note_done(tenant, owner);
        }
        self.tell(machines, tenant, &address)?;
        chores.let_go.into_iter().try_for_each(|number| self.let_go(machines, tenant, number))
    }

    fn step(&mut self, machines: &mut Machines, tenant: TenantId, now: Duration) {
        match self.ledger.next_order(tenant, now) {
            Order::End => self.ended.extend(self.ledger.end(tenant, now).map(|ended| (tenant, ended))),
            order => {
                let outcome = self.carry_out(machines, tenant, order, now);
                self.ledger.note_outcome(tenant, outcome.unwrap_or(Outcome::Failed(format!("{order:?} fails"))), now);
            }
        }
    }

    fn carry_out(&mut self, machines: &mut Machines, tenant: TenantId, order: Order, now: Duration) -> Option<Outcome> {
        let Move { from, to, .. } = self.ledger.moves()[&tenant];
        match order {
            Order::Wait | Order::End => Some(Outcome::Nothing),
            Order::Settle => self.settle(machines, tenant, now).map(|_| Outcome::Nothing),
            Order::Warm => {
                self.server(machines, from).zip(self.server(machines, to))?;
                Some(Outcome::Warmed { missing_bytes: 0, fetched_bytes: 0, is_in_use: false })
            }
            Order::Pause => {
                let index = self.server(machines, from).filter(|index| machines.owns(*index, tenant))?;
                machines.open(index, tenant);
                let (generation, is_paused) = machines.servers[index].open.get_mut(&tenant)?;
                *is_paused = true;
                Some(Outcome::Paused(*generation))
            }
            Order::Claim(after) => {
                self.claim(machines, tenant, (to, after), now)?;
                (self.ledger.believed(tenant) == Some(to)).then_some(Outcome::Nothing)
            }
            Order::CatchUp => self.server(machines, to).map(|_| Outcome::CaughtUp),
            Order::Tell => {
                let address = self.ledger.roster.get(to)?.listing.page_address.clone();
                self.tell(machines, tenant, &address).map(|()| Outcome::Reported)
            }
            Order::LetGo => self.let_go(machines, tenant, from).map(|()| Outcome::HasLetGo),
        }
    }

    /// `ogel pageserver move`
    pub fn ask_for_move(&mut self, machines: &mut Machines, tenant: TenantId, to: NodeId, now: Duration) {
        self.settle(machines, tenant, now);
        if let Some(from) = self.ledger.owner(tenant).filter(|from| *from != to && self.ledger.roster.is_well(to)) {
            self.ledger.begin(tenant, Move::new(from, to, MoveReason::Asked, now));
        }
    }

    /// Whether a move is at a step in which a failure is hardest to mend.
    pub fn is_in_a_move(&self) -> bool {
        self.ledger.moves().values().any(|one| one.step > MoveStep::Warm)
    }
}
