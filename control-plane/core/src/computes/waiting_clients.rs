//! The clients that currently wait in a proxy for a connection to their compute.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// A proxy repeats its report every second while clients wait.
const VALID_FOR: Duration = Duration::from_secs(5);

type Report = (Instant, BTreeMap<String, u32>);

/// The last report of each proxy.
#[derive(Default)]
pub struct WaitingClients(Mutex<HashMap<u64, Report>>);

impl WaitingClients {
    pub fn note(&self, proxy: u64, by_endpoint: Option<BTreeMap<String, u32>>) {
        let Some(by_endpoint) = by_endpoint else { return };
        let mut reports = self.0.lock();
        reports.retain(|_, (at, _)| at.elapsed() < VALID_FOR);
        reports.insert(proxy, (Instant::now(), by_endpoint));
    }

    pub fn of(&self, endpoint: &str) -> u32 {
        let reports = self.0.lock();
        let current = reports.values().filter(|(at, _)| at.elapsed() < VALID_FOR);
        current
            .filter_map(|(_, by_endpoint)| by_endpoint.get(endpoint))
            .fold(0, |sum, count| sum.saturating_add(*count))
    }
}
