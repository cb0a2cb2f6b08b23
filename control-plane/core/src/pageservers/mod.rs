//! Which pageserver serves which tenant. `fleet::pageservers` decides, and this asks, orders and writes down.
//!
//! A cluster that has never had a second pageserver uses none of that: every request goes to the one address.
//!
//! - `lease`: the pageserver for a request or a start.
//! - [`discovery`]: which pageservers there are, and which are lost.
//! - `owners`: claims are read and ordered, and computes follow them.
//! - `moves`: the orders of a move.
//! - `assignments`: the tenants that there are, and the catalog's tables.
//! - `failure_detection`, `failover`, `tenant_scan`: the background jobs.
//! - `secondaries`: the option of a secondary pageserver.
//! - `operator`: what people see and ask for.
//! - `gauges`: what `/metrics` tells.

mod assignments;
mod discovery;
pub(crate) mod failover;
pub(crate) mod failure_detection;
mod gauges;
mod lease;
mod moves;
mod operator;
mod owners;
pub(crate) mod secondaries;
pub(crate) mod tenant_scan;

pub use lease::Lease;

use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use control_plane_catalog::{Store, pageservers::Assignments};
use fleet::pageservers::{ledger::Ledger, roster::LOST_AFTER};
use jiff::Timestamp;
use ogel_api::{client::http::Http, pageservers::Move};
use ogel_ids::{NodeId, TenantId};
use ogel_service::{KeyedLock, http::ApiError};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::hosts::Hosts;

/// How often somebody looks again who waits for a pageserver or a move.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

pub struct Settings {
    /// HOST:PORT of the pageservers' HTTP; a name stands for all its addresses.
    pub addresses: Vec<String>,
    /// HOST:PORT of the safekeepers' HTTP.
    pub safekeepers: Vec<String>,
    /// A pageserver gives projects away when it has been full for so long.
    pub full_for: Duration,
    /// A move waits so long before each step, so that a test can kill somebody there.
    pub dwell: Duration,
}

pub struct Pageservers {
    settings: Settings,
    http: Http,
    store: Store,
    hosts: Arc<Hosts>,
    began: Instant,
    /// The cluster has had more than one pageserver. That stays: claims name folders from then on, and a pageserver
    /// with an empty disk needs orders.
    is_several: watch::Sender<bool>,
    /// Told when a pageserver is lost, or a move begins or ends.
    news: Notify,
    /// Told when a number has got a folder or an address, which the catalog should have at once (H94).
    new_listing: Notify,
    state: Mutex<State>,
    /// Held while a tenant's claim is read or ordered.
    settling: KeyedLock<TenantId>,
    /// What the catalog has.
    saved: tokio::sync::Mutex<Arc<Assignments>>,
    /// Held while secondaries are planned and told, so that an outdated request cannot follow a newer one.
    assigning_secondaries: tokio::sync::Mutex<()>,
    ended_moves: gauges::EndedMoves,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// How many leases each tenant has.
    leases: HashMap<TenantId, usize>,
    /// When each move began that is under way.
    began_at: HashMap<TenantId, Timestamp>,
    /// The last moves that have ended, the newest first.
    ended: VecDeque<Move>,
}

fn path(tenant: TenantId, what: &str) -> String {
    format!("/v1/tenant/{tenant}/{what}")
}

impl Pageservers {
    pub fn new(settings: Settings, http: Http, store: &Store, hosts: &Arc<Hosts>) -> Self {
        Self {
            is_several: watch::Sender::new(settings.addresses.len() > 1),
            settings,
            http,
            store: store.clone(),
            hosts: hosts.clone(),
            began: Instant::now(),
            news: Notify::new(),
            new_listing: Notify::new(),
            state: Mutex::default(),
            settling: KeyedLock::default(),
            saved: tokio::sync::Mutex::default(),
            assigning_secondaries: tokio::sync::Mutex::default(),
            ended_moves: gauges::EndedMoves::default(),
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn is_several(&self) -> bool {
        *self.is_several.borrow()
    }

    /// Whether there are several pageservers, or a name that can come to mean several.
    pub fn can_be_several(&self) -> bool {
        self.is_several() || self.settings.addresses.iter().any(|address| address.parse::<SocketAddr>().is_err())
    }

    /// Whether clients are likely to wait for the successor of a pageserver.
    pub fn is_in_takeover(&self) -> bool {
        self.state.lock().ledger.roster.is_in_takeover(self.now())
    }

    pub async fn until_several(&self) {
        let _the_sender_is_ours = self.is_several.subscribe().wait_for(|is_several| *is_several).await.is_ok();
    }

    pub async fn until_news(&self) {
        self.news.notified().await;
    }

    pub async fn until_new_listing(&self) {
        self.new_listing.notified().await;
    }

    /// The HTTP address of each pageserver, but for those that were drained and are gone.
    pub fn addresses(&self) -> Vec<String> {
        if !self.is_several() {
            return self.settings.addresses.clone();
        }
        let state = self.state.lock();
        let there = state.ledger.roster.members().filter(|(_, one)| one.is_well() || !one.listing.is_draining);
        there.filter(|(_, one)| one.page_address().is_some()).map(|(_, one)| one.listing.address.clone()).collect()
    }

    /// Sends a request to a pageserver, which `request` gets the address of. One that hangs is not waited for longer
    /// than it takes to lose it.
    async fn order<T, F>(&self, number: NodeId, request: impl FnOnce(String) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let address = || {
            let state = self.state.lock();
            let member = state.ledger.roster.get(number)?;
            let is_there = member.page_address().is_some() && member.silent_for(self.now()) < Some(LOST_AFTER);
            is_there.then(|| member.listing.address.clone())
        };
        let silent =
            || ApiError::unavailable(format!("pageserver {number} is not responding"), "see `ogel pageserver list`");
        let until_gone = async {
            while address().is_some() {
                sleep(2 * LOOK_AGAIN).await;
            }
        };
        let answer = request(address().ok_or_else(silent)?);
        tokio::select! {
            biased;
            answer = answer => answer,
            () = until_gone => Err(silent()),
        }
    }
}
