//! The object store's claims, the pageservers and the computes, as they really are.

use std::collections::BTreeMap;

use ogel_api::storage::ownership::{Disk, Node, OpenTenant, Owner};
use ogel_ids::{FolderId, Generation, NodeId, TenantId};

pub const DISK_BYTES: u64 = 1000;

pub struct Server {
    pub number: NodeId,
    pub folder: FolderId,
    pub address: String,
    pub is_up: bool,
    pub is_frozen: bool,
    /// The generation of each open tenant, and whether its uploads rest.
    pub open: BTreeMap<TenantId, (Generation, bool)>,
}

impl Server {
    pub fn answers(&self) -> bool {
        self.is_up && !self.is_frozen
    }

    fn has_made(&self, claim: &Owner) -> bool {
        claim.node_id == Some(self.number) && claim.folder_id == Some(self.folder)
    }
}

pub struct Compute {
    pub reads_from: String,
    /// An address that its host has taken, and not given to PostgreSQL yet.
    pub told: Option<String>,
}

#[derive(Default)]
pub struct Machines {
    pub claims: BTreeMap<TenantId, Owner>,
    pub servers: Vec<Server>,
    pub computes: BTreeMap<TenantId, Compute>,
    pub bytes: BTreeMap<TenantId, u64>,
    pub is_store_away: bool,
    /// The host takes orders, and its computes do not get them.
    pub is_host_slow: bool,
}

impl Machines {
    pub fn at(&self, address: &str) -> Option<usize> {
        self.servers.iter().position(|server| server.address == address && server.answers())
    }

    pub fn newest(&self, tenant: TenantId) -> Owner {
        self.claims.get(&tenant).copied().unwrap_or_default()
    }

    pub fn owns(&self, index: usize, tenant: TenantId) -> bool {
        self.servers[index].has_made(&self.newest(tenant))
    }

    pub fn node(&self, index: usize) -> Node {
        let server = &self.servers[index];
        let opened = |(tenant, (generation, is_paused)): (&TenantId, &(Generation, bool))| OpenTenant {
            tenant: *tenant,
            generation: *generation,
            is_paused: *is_paused,
            disk_bytes: self.bytes[tenant],
        };
        let tenants: Vec<OpenTenant> = server.open.iter().map(opened).collect();
        Node {
            node_id: server.number,
            folder_id: server.folder,
            version: String::new(),
            advertised_host: None,
            pg_port: 0,
            is_stopping: false,
            is_leaving: false,
            disk: Disk { used_bytes: tenants.iter().map(|open| open.disk_bytes).sum(), capacity_bytes: DISK_BYTES },
            connections: 0,
            pages_served: 0,
            secondaries: None,
            tenants,
        }
    }

    /// An order to claim. Returns the newest claim after it.
    pub fn claim(&mut self, index: usize, tenant: TenantId, after: Generation) -> Owner {
        if self.owns(index, tenant) || self.newest(tenant).generation == after {
            self.open(index, tenant);
        }
        self.newest(tenant)
    }

    /// Opens a tenant under a new claim, unless it is open under the newest.
    pub fn open(&mut self, index: usize, tenant: TenantId) {
        let (newest, server) = (self.newest(tenant).generation, &mut self.servers[index]);
        if server.open.get(&tenant).is_none_or(|(generation, _)| *generation != newest) {
            let generation = Generation(newest.0 + 1);
            server.open.insert(tenant, (generation, false));
            self.claims
                .insert(tenant, Owner { generation, node_id: Some(server.number), folder_id: Some(server.folder) });
        }
    }

    /// Whether a compute gets its pages. A paused pageserver serves on after another's claim.
    pub fn is_served(&self, tenant: TenantId) -> bool {
        let at = self.at(&self.computes[&tenant].reads_from);
        at.is_some_and(|index| self.servers[index].open.contains_key(&tenant))
    }

    /// What the machines do by themselves in half a second.
    pub fn tick(&mut self) {
        for compute in self.computes.values_mut().filter(|_| !self.is_host_slow) {
            if let Some(told) = compute.told.take() {
                compute.reads_from = told;
            }
        }
        if self.is_store_away {
            return;
        }
        for server in self.servers.iter_mut().filter(|server| server.answers()) {
            server
                .open
                .retain(|tenant, (generation, is_paused)| *is_paused || self.claims[tenant].generation == *generation);
        }
        let asked = self.computes.iter().filter_map(|(tenant, compute)| Some((self.at(&compute.reads_from)?, *tenant)));
        for (index, tenant) in asked.collect::<Vec<_>>() {
            if self.owns(index, tenant) {
                self.open(index, tenant);
            }
        }
    }
}
