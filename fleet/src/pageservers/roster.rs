//! Which pageservers there are, and what each of them does.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ogel_api::{
    pageservers::PageserverState,
    storage::ownership::{Disk, Node, OpenTenant, SecondaryReport},
};
use ogel_ids::{FolderId, NodeId, TenantId};

/// A pageserver that is silent for so long is lost, if a [`Witness`] agrees.
pub const LOST_AFTER: Duration = Duration::from_secs(3);
/// So long after a pageserver fell silent, its clients may still wait for another one.
const TAKEOVER: Duration = Duration::from_secs(20);
/// A pageserver that could not read or write a claim is asked last for so long.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// A pageserver that needs this share of its disk is full.
const FULL_PERCENT: u64 = 85;

/// A pageserver's answer, and where it came from.
#[derive(Debug, Clone)]
pub struct Heard {
    /// HOST:PORT of its HTTP.
    pub address: String,
    /// HOST:PORT at which computes reach it.
    pub page_address: String,
    pub node: Node,
}

/// What came of asking every address of the settings once.
#[derive(Debug, Clone, Default)]
pub struct Round {
    pub asked_at: Duration,
    /// The addresses that the settings stand for; none when a name could not be looked up.
    pub named: Option<BTreeSet<String>>,
    pub heard: Vec<Heard>,
}

/// What the control plane has learnt from others about pageservers that are silent.
#[derive(Debug, Clone, Default)]
pub struct Witness {
    /// A majority of the safekeepers answers the control plane.
    pub has_quorum: bool,
    /// The page addresses that any host reaches; none when no host has answered.
    pub reached: Option<BTreeSet<String>>,
    /// The catalog has computes that shall run.
    pub has_awake_computes: bool,
}

/// What the catalog keeps of a pageserver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The folder that its number is bound to (H94); none while only claims tell of the number.
    pub folder: Option<FolderId>,
    pub address: String,
    pub page_address: String,
    pub is_draining: bool,
    pub is_filling: bool,
}

#[derive(Debug, Clone)]
pub struct Member {
    pub listing: Listing,
    /// Its disk, as it has last said.
    pub disk: Disk,
    /// The tenants that it has open, as it has last said.
    pub open: BTreeMap<TenantId, OpenTenant>,
    /// The tenants that it last reported following as their secondary. `None` if its release cannot.
    pub secondaries: Option<BTreeMap<TenantId, SecondaryReport>>,
    silent_since: Option<Duration>,
    is_lost: bool,
    /// It has received SIGTERM. Unlike a drain, this ends with its process.
    is_leaving: bool,
    /// Another pageserver answers at its address, or the settings no longer lead there.
    is_displaced: bool,
    pub(super) full_since: Option<Duration>,
    /// When it could not read or write a claim, if that was lately. It may have lost the store.
    pub(super) failed_at: Option<Duration>,
}

impl Member {
    fn unheard(listing: Listing, now: Duration) -> Self {
        Self {
            is_displaced: listing.address.is_empty(),
            listing,
            disk: Disk::default(),
            open: BTreeMap::new(),
            secondaries: None,
            silent_since: Some(now),
            is_lost: false,
            is_leaving: false,
            full_since: None,
            failed_at: None,
        }
    }

    pub fn state(&self) -> PageserverState {
        match (self.is_lost, self.silent_since) {
            (true, _) => PageserverState::Lost,
            (false, Some(_)) => PageserverState::Silent,
            (false, None) => PageserverState::Well,
        }
    }

    pub fn is_well(&self) -> bool {
        self.silent_since.is_none()
    }

    /// Whether its tenants move away, for a drain or a handover.
    pub fn is_emptying(&self) -> bool {
        self.listing.is_draining || self.is_leaving && !self.is_lost
    }

    pub fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    pub fn silent_for(&self, now: Duration) -> Option<Duration> {
        self.silent_since.map(|since| now.saturating_sub(since))
    }

    /// Where computes reach it, unless they would find another pageserver there.
    pub fn page_address(&self) -> Option<&str> {
        (!self.is_displaced).then_some(self.listing.page_address.as_str())
    }

    /// The share of its disk that it would need with so many bytes more.
    pub(super) fn percent_with(&self, bytes: u64) -> u64 {
        self.disk.used_bytes.saturating_add(bytes).saturating_mul(100) / self.disk.capacity_bytes.max(1)
    }

    fn note_answer(&mut self, heard: &Heard, now: Duration) {
        self.listing.folder = Some(heard.node.folder_id);
        self.listing.address.clone_from(&heard.address);
        self.listing.page_address.clone_from(&heard.page_address);
        // A handover is reversed when the pageserver returns.
        self.is_leaving = heard.node.is_leaving;
        self.listing.is_filling |= self.is_leaving && !self.listing.is_draining;
        self.disk = heard.node.disk;
        self.open = heard.node.tenants.iter().map(|open| (open.tenant, *open)).collect();
        let reports = heard.node.secondaries.as_ref();
        self.secondaries = reports.map(|all| all.iter().map(|report| (report.tenant, report.clone())).collect());
        (self.silent_since, self.is_lost, self.is_displaced) = (None, false, false);
        self.failed_at.take_if(|at| now.saturating_sub(*at) > AVOIDED_FOR);
        self.full_since = (self.percent_with(0) >= FULL_PERCENT).then(|| self.full_since.unwrap_or(now));
    }
}

/// All pageservers, by number.
#[derive(Debug, Clone, Default)]
pub struct Roster {
    pub(super) members: BTreeMap<NodeId, Member>,
    twins: Vec<Heard>,
}

impl Roster {
    /// Enters a pageserver that the catalog or a claim tells of. It is silent until it answers.
    pub fn enter(&mut self, number: NodeId, listing: Listing, now: Duration) {
        self.members.entry(number).or_insert_with(|| Member::unheard(listing, now));
    }

    pub fn forget(&mut self, number: NodeId) {
        self.members.remove(&number);
    }

    pub fn get(&self, number: NodeId) -> Option<&Member> {
        self.members.get(&number)
    }

    pub fn is_well(&self, number: NodeId) -> bool {
        self.get(number).is_some_and(Member::is_well)
    }

    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().map(|(number, member)| (*number, member))
    }

    /// The pageservers that have answered with a number which is bound to another folder.
    pub fn twins(&self) -> &[Heard] {
        &self.twins
    }

    /// Has a pageserver's projects move away.
    pub fn drain(&mut self, number: NodeId) {
        if let Some(Member { listing, .. }) = self.members.get_mut(&number) {
            (listing.is_draining, listing.is_filling) = (true, false);
        }
    }

    /// Has projects move to a pageserver until it has its share.
    pub fn fill(&mut self, number: NodeId) {
        if let Some(Member { listing, .. }) = self.members.get_mut(&number) {
            (listing.is_draining, listing.is_filling) = (false, true);
        }
    }

    pub(super) fn note_round(&mut self, round: &Round) {
        let heard: Vec<&Heard> = round.heard.iter().filter(|heard| !heard.node.is_stopping).collect();
        heard.iter().for_each(|heard| self.enter(heard.node.node_id, Listing::default(), round.asked_at));
        self.twins.clear();
        for (number, member) in &mut self.members {
            let namesakes = || heard.iter().copied().filter(|heard| heard.node.node_id == *number);
            let is_own = |heard: &&Heard| Some(heard.node.folder_id) == member.listing.folder;
            // One pageserver may answer at several addresses. Computes keep the one that they have.
            let own = namesakes().filter(is_own).min_by_key(|heard| heard.address != member.listing.address);
            // A number passes to another folder only when its own is lost (H94).
            let is_free = member.is_lost || member.listing.folder.is_none();
            let heir = || namesakes().filter(|_| is_free).max_by_key(|heard| heard.node.tenants.len());
            match own.or_else(heir) {
                Some(heard) => member.note_answer(heard, round.asked_at),
                None => {
                    member.silent_since.get_or_insert(round.asked_at);
                    let address = &member.listing.address;
                    let is_taken = heard.iter().any(|heard| heard.address == *address);
                    let is_unnamed = round.named.as_ref().is_some_and(|named| !named.contains(address));
                    member.is_displaced = address.is_empty() || is_taken || is_unnamed;
                }
            }
            for twin in namesakes().filter(|heard| Some(heard.node.folder_id) != member.listing.folder) {
                if self.twins.iter().all(|known| known.node.folder_id != twin.node.folder_id) {
                    self.twins.push(twin.clone());
                }
            }
        }
    }

    /// Whether a pageserver has just fallen silent, so that clients are likely to wait for their pages.
    pub fn is_in_takeover(&self, now: Duration) -> bool {
        let serving = self.members.values().filter(|member| !member.listing.is_draining);
        serving.filter_map(|member| member.silent_for(now)).any(|silence| silence < TAKEOVER)
    }

    /// The pageservers that have been silent for so long that a witness is needed.
    pub fn suspects(&self, now: Duration) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members().filter(move |(_, member)| !member.is_lost && member.silent_for(now) >= Some(LOST_AFTER))
    }

    /// Takes the word of those who were asked at `asked_at` about the suspects of then. Returns the newly lost.
    ///
    /// Silence alone proves nothing, since the control plane may be the one that is cut off (H96). Counting pageservers
    /// cannot tell either, with two. The safekeepers' majority is on one side of a cut at most, and hosts know whether
    /// their computes get pages.
    pub fn note_witness(&mut self, witness: &Witness, asked_at: Duration) -> Vec<NodeId> {
        let is_missed = |member: &Member| match &witness.reached {
            Some(reached) => member.page_address().is_none_or(|address| !reached.contains(address)),
            None => !witness.has_awake_computes,
        };
        let missed = self.suspects(asked_at).filter(|(_, member)| witness.has_quorum && is_missed(member));
        let lost: Vec<NodeId> = missed.map(|(number, _)| number).collect();
        for (_, member) in self.members.iter_mut().filter(|(number, _)| lost.contains(number)) {
            (member.is_lost, member.full_since) = (true, None);
            member.open.clear();
        }
        lost
    }
}
