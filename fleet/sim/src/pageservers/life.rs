//! What happens to the cluster, a few times a day, and what is checked.

use std::{collections::BTreeMap, time::Duration};

use fastrand::Rng;
use fleet::pageservers::ledger::Ledger;
use ogel_api::pageservers::{MoveReason, MoveStep};
use ogel_ids::{FolderId, NodeId, TenantId};

use super::{
    Rule,
    machines::{Compute, Machines, Server},
    plane::{Cut, FULL_FOR, Plane},
};

const TICK: Duration = Duration::from_millis(500);
const HOUR: Duration = Duration::from_secs(3600);
const TENANTS: u8 = 12;
/// The ticks in which the computes of a killed pageserver have pages again.
const FAILOVER_TICKS: usize = 12;
/// The ticks in which all is in order once nothing fails any more.
const MENDING_TICKS: usize = 600;

/// What has happened in a life.
#[derive(Debug, Default)]
pub struct Tally {
    pub faults: u32,
    pub losses: u32,
    pub moves: u32,
    pub moves_off_full: u32,
    pub moves_given_up: u32,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill(usize),
    /// It comes back with an empty disk.
    Wipe(usize),
    /// It comes back at another address.
    Relocate(usize),
    Freeze(usize),
    Twin(usize),
    Cut(Cut),
    /// The control plane starts anew, from a catalog that may be that of the last quiet time.
    Restart {
        is_catalog_old: bool,
    },
    StoreAway,
    SlowHost,
    LateClaims,
}

struct Life {
    rng: Rng,
    now: Duration,
    machines: Machines,
    plane: Plane,
    /// The ledger as it was when all was last in order.
    old_catalog: Ledger,
    /// The pageservers that have failed since then.
    hurt: Vec<NodeId>,
    left_full_at: BTreeMap<TenantId, Duration>,
    tally: Tally,
}

/// Lives so many days, `without` a rule if one is named. The error says what did not hold.
pub fn live(seed: u64, days: u64, without: Option<Rule>) -> Result<Tally, String> {
    let mut life = Life::new(seed, without);
    while life.now < 24 * HOUR * u32::try_from(days).unwrap_or(u32::MAX) {
        life.episode().map_err(|broken| format!("after {:?}: {broken}", life.now))?;
        life.now += HOUR * life.rng.u32(0..12);
    }
    Ok(life.tally)
}

fn tenant(number: u8) -> TenantId {
    TenantId::from_bytes([number; 16])
}

impl Life {
    fn new(seed: u64, without: Option<Rule>) -> Self {
        let mut life = Self {
            rng: Rng::with_seed(seed),
            now: Duration::ZERO,
            machines: Machines::default(),
            plane: Plane::default(),
            old_catalog: Ledger::default(),
            hurt: Vec::new(),
            left_full_at: BTreeMap::new(),
            tally: Tally::default(),
        };
        life.plane.without = without;
        (1..=2 + seed % 3).for_each(|number| life.add_server(NodeId(number)));
        life.machines.bytes = (0..TENANTS).map(|number| (tenant(number), 50)).collect();
        life
    }

    fn add_server(&mut self, number: NodeId) {
        let (folder, address) = (self.new_folder(), self.new_address());
        let server = Server { number, folder, address, is_up: true, is_frozen: false, open: BTreeMap::new() };
        self.machines.servers.push(server);
    }

    fn new_folder(&mut self) -> FolderId {
        FolderId::from_bytes(self.rng.u128(..).to_be_bytes())
    }

    fn new_address(&mut self) -> String {
        self.rng.u32(..).to_string()
    }

    fn ticks(&mut self, count: usize) -> Result<(), String> {
        (0..count).try_for_each(|_| self.tick())
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += TICK;
        self.machines.tick();
        self.plane.tick(&mut self.machines, self.now);
        for number in std::mem::take(&mut self.plane.lost) {
            self.tally.losses += 1;
            if !self.hurt.contains(&number) {
                return Err(format!("pageserver {number} has served all the time, and is taken for lost (H96)"));
            }
        }
        for (tenant, ended) in std::mem::take(&mut self.plane.ended) {
            let is_done = ended.step == MoveStep::Done;
            *(if is_done { &mut self.tally.moves } else { &mut self.tally.moves_given_up }) += 1;
            if is_done && ended.reason == MoveReason::Full {
                self.tally.moves_off_full += 1;
                if self.left_full_at.insert(tenant, self.now).is_some_and(|before| self.now - before < HOUR) {
                    return Err(format!("{tenant} swings between pageservers"));
                }
            }
        }
        self.plane.broken.take().map_or(Ok(()), Err)
    }

    /// Some work and up to three faults that overlap, then time to mend all.
    fn episode(&mut self) -> Result<(), String> {
        let count = self.machines.servers.len();
        if self.rng.u8(..6) == 0 {
            let index = self.rng.usize(..count);
            self.begin(Fault::Kill(index));
            self.ticks(FAILOVER_TICKS)?;
            self.check_served().map_err(|broken| format!("six seconds after a kill, {broken}"))?;
            self.end(Fault::Kill(index));
            return self.mend();
        }
        let mut faults = Vec::new();
        for _ in 0..self.rng.usize(1..=3) {
            (0..self.rng.usize(..4)).for_each(|_| self.work());
            // A move takes a tick for each step, so that each of them is hit.
            let wait = self.rng.usize(..if self.plane.is_in_a_move() { 3 } else { 8 });
            self.ticks(wait)?;
            faults.push(self.fault(count));
            self.begin(faults[faults.len() - 1]);
        }
        self.rng.shuffle(&mut faults);
        for fault in faults {
            let lasts = if self.rng.u8(..8) == 0 { self.rng.usize(100..160) } else { self.rng.usize(..20) };
            self.ticks(lasts)?;
            self.work();
            self.end(fault);
        }
        self.machines.servers.truncate(count);
        self.mend()
    }

    /// What users and operators do.
    fn work(&mut self) {
        let tenant = tenant(self.rng.u8(..TENANTS));
        let number = self.machines.servers[self.rng.usize(..self.machines.servers.len())].number;
        let roster = &mut self.plane.ledger.roster;
        match self.rng.u8(..12) {
            0 if roster.members().all(|(_, member)| !member.listing.is_draining) => roster.drain(number),
            0..=2 => roster.fill(number),
            3 | 4 => self.plane.ask_for_move(&mut self.machines, tenant, number, self.now),
            5 => drop(self.machines.computes.remove(&tenant)),
            6 | 7 => drop(self.machines.bytes.insert(tenant, self.rng.u64(10..330))),
            _ if self.plane.ledger.is_changing_hands(tenant) || self.plane.cut.is_some() => {}
            _ => {
                if let Some(reads_from) = self.plane.settle(&mut self.machines, tenant, self.now) {
                    self.machines.computes.entry(tenant).or_insert(Compute { reads_from, told: None });
                }
            }
        }
    }

    fn fault(&mut self, servers: usize) -> Fault {
        let index = self.rng.usize(..servers);
        match self.rng.u8(..13) {
            0 | 1 => Fault::Kill(index),
            2 => Fault::Wipe(index),
            3 => Fault::Relocate(index),
            4 => Fault::Freeze(index),
            5 => Fault::Twin(index),
            6 => Fault::Cut(Cut::From(index)),
            7 => Fault::Cut(Cut::WithMachineOf(index)),
            8 => Fault::Cut(Cut::FromHost),
            9 => Fault::Restart { is_catalog_old: self.rng.bool() },
            10 => Fault::StoreAway,
            11 => Fault::SlowHost,
            _ => Fault::LateClaims,
        }
    }

    fn begin(&mut self, fault: Fault) {
        self.tally.faults += 1;
        match fault {
            Fault::Kill(index) | Fault::Wipe(index) | Fault::Relocate(index) => {
                let server = &mut self.machines.servers[index];
                server.is_up = false;
                server.open.clear();
                self.plane.late_claims.retain(|(at, ..)| *at != index);
                self.hurt.push(server.number);
            }
            Fault::Freeze(index) => {
                self.machines.servers[index].is_frozen = true;
                self.hurt.push(self.machines.servers[index].number);
            }
            Fault::Twin(index) => self.add_server(self.machines.servers[index].number),
            Fault::Cut(cut) => self.plane.cut = Some(cut),
            Fault::Restart { is_catalog_old } => {
                let saved = if is_catalog_old { self.old_catalog.clone() } else { self.plane.ledger.clone() };
                self.plane.restart(&saved, self.now);
                // The hour of rest is not kept in the catalog.
                self.left_full_at.clear();
            }
            Fault::StoreAway => self.machines.is_store_away = true,
            Fault::SlowHost => self.machines.is_host_slow = true,
            Fault::LateClaims => self.plane.are_claims_late = true,
        }
    }

    fn end(&mut self, fault: Fault) {
        match fault {
            Fault::Kill(index) => self.machines.servers[index].is_up = true,
            Fault::Wipe(index) => {
                self.begin(Fault::Kill(index));
                self.machines.servers[index].folder = self.new_folder();
                self.end(Fault::Kill(index));
            }
            Fault::Relocate(index) => {
                self.machines.servers[index].address = self.new_address();
                self.end(Fault::Kill(index));
            }
            Fault::Freeze(index) => self.machines.servers[index].is_frozen = false,
            Fault::Cut(_) => self.plane.cut = None,
            Fault::StoreAway => self.machines.is_store_away = false,
            Fault::SlowHost => self.machines.is_host_slow = false,
            Fault::LateClaims => self.plane.are_claims_late = false,
            Fault::Twin(_) | Fault::Restart { .. } => {}
        }
    }

    /// Waits until all has been in order for longer than a full pageserver waits.
    fn mend(&mut self) -> Result<(), String> {
        let wait = self.rng.usize(..6);
        self.ticks(wait)?;
        for (index, tenant, after) in std::mem::take(&mut self.plane.late_claims) {
            if index < self.machines.servers.len() {
                self.machines.claim(index, tenant, after);
            }
        }
        let (mut well_since, mut last) = (self.now, Ok(()));
        for _ in 0..MENDING_TICKS {
            self.tick()?;
            let is_any_full = self.plane.ledger.roster.members().any(|(_, member)| member.is_full());
            match self.check_in_order() {
                Err(broken) => (well_since, last) = (self.now, Err(broken)),
                Ok(()) if self.now - well_since <= if is_any_full { FULL_FOR + TICK } else { TICK } => {}
                Ok(()) => {
                    self.old_catalog = self.plane.ledger.clone();
                    self.hurt.clear();
                    return Ok(());
                }
            }
        }
        last
    }

    fn check_served(&self) -> Result<(), String> {
        match self.machines.computes.keys().find(|tenant| !self.machines.is_served(**tenant)) {
            Some(tenant) => Err(format!("the compute of {tenant} gets no pages (H92, H94)")),
            None => Ok(()),
        }
    }

    fn check_in_order(&self) -> Result<(), String> {
        self.check_served()?;
        let ledger = &self.plane.ledger;
        if let Some((tenant, one)) = ledger.moves().first_key_value() {
            return Err(format!("{tenant} still moves: {one:?}"));
        }
        for (index, server) in self.machines.servers.iter().enumerate() {
            let number = server.number;
            let member = ledger.roster.get(number).filter(|member| member.is_well() && !member.listing.is_filling);
            let member = member.ok_or(format!("pageserver {number} is not well, or still fills"))?;
            if server.open.iter().any(|(tenant, (_, is_paused))| *is_paused || !self.machines.owns(index, *tenant)) {
                return Err(format!("pageserver {number} has a tenant that rests, or is another's (H94)"));
            }
            if member.listing.is_draining && ledger.placed().any(|(_, on, _)| on == number) {
                return Err(format!("pageserver {number} is not drained"));
            }
        }
        Ok(())
    }
}
