//! The tenants that somebody has asked this process for, and whose they are.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ogel_ids::TenantId;
use parking_lot::Mutex;

use super::warm::Warming;
use crate::remote::TenantStore;

/// What this process knows of a tenant's owner.
#[derive(Clone, Default)]
pub(super) enum Ownership {
    /// The store has to be asked.
    #[default]
    Unknown,
    /// This process has claimed it. Another may have done so since.
    Claimed(Arc<TenantStore>),
    /// Another pageserver has it, as the text says. Only an order can change that, so the store is not asked again
    /// (H95).
    Elsewhere(Arc<str>),
}

/// One tenant. Locks are taken in this order: `branching`, `attaching`.
#[derive(Default)]
pub(crate) struct Tenant {
    /// Held while a branch is made or a timeline deleted.
    pub(crate) branching: tokio::sync::Mutex<()>,
    /// Held while a timeline is opened or closed, and while `ownership` changes.
    pub(super) attaching: tokio::sync::Mutex<()>,
    pub(super) warming: Warming,
    ownership: Mutex<Ownership>,
    /// Nobody has looked yet for what earlier generations left unfinished.
    is_newly_claimed: AtomicBool,
}

impl Tenant {
    pub(super) fn ownership(&self) -> Ownership {
        self.ownership.lock().clone()
    }

    /// This process's claim, if it holds one.
    pub(super) fn claim(&self) -> Option<Arc<TenantStore>> {
        match self.ownership() {
            Ownership::Claimed(claim) => Some(claim),
            Ownership::Unknown | Ownership::Elsewhere(_) => None,
        }
    }

    /// The caller holds `attaching`.
    pub(super) fn set_ownership(&self, ownership: Ownership) {
        self.is_newly_claimed.store(matches!(ownership, Ownership::Claimed(_)), Ordering::Relaxed);
        *self.ownership.lock() = ownership;
    }

    /// True once after each claim.
    pub(super) fn take_newly_claimed(&self) -> bool {
        self.is_newly_claimed.swap(false, Ordering::Relaxed)
    }
}

/// All of them.
#[derive(Default)]
pub(crate) struct Tenants(Mutex<BTreeMap<TenantId, Arc<Tenant>>>);

impl Tenants {
    pub(crate) fn get(&self, id: TenantId) -> Arc<Tenant> {
        self.0.lock().entry(id).or_default().clone()
    }

    /// Forgets a tenant of which nothing is known and which nobody holds: wrong ids must not take memory.
    pub(super) fn forget_unknown(&self, id: TenantId) {
        let mut tenants = self.0.lock();
        let is_unused = |tenant: &Arc<Tenant>| Arc::strong_count(tenant) == 1;
        if tenants.get(&id).is_some_and(|tenant| is_unused(tenant) && matches!(tenant.ownership(), Ownership::Unknown))
        {
            tenants.remove(&id);
        }
    }

    pub(super) fn is_elsewhere(&self, id: TenantId) -> bool {
        self.0.lock().get(&id).is_some_and(|tenant| matches!(tenant.ownership(), Ownership::Elsewhere(_)))
    }

    /// The disk space that moves of other tenants to this pageserver need.
    pub(super) fn incoming_bytes(&self, except: TenantId) -> u64 {
        self.0.lock().iter().filter(|(id, _)| **id != except).filter_map(|(_, one)| one.warming.move_bytes()).sum()
    }

    /// The claims that this process holds.
    pub(super) fn claims(&self) -> Vec<Arc<TenantStore>> {
        self.0.lock().values().filter_map(|tenant| tenant.claim()).collect()
    }
}
