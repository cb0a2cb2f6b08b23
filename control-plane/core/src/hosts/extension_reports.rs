//! The problems of extensions that hosts have reported.

use std::collections::{BTreeMap, BTreeSet};

use ogel_api::{
    extensions::OutdatedExtension,
    host::{Compute, ComputeState},
};
use parking_lot::Mutex;

#[derive(Default)]
pub struct Reports {
    /// By host.
    outdated: Mutex<BTreeMap<String, Vec<OutdatedExtension>>>,
    /// By endpoint. An entry outlasts a suspension, because the worker will fail again at the next wake.
    workers: Mutex<BTreeMap<String, Vec<String>>>,
}

impl Reports {
    pub(super) fn note_outdated(&self, host: &str, extensions: Vec<OutdatedExtension>) {
        self.outdated.lock().insert(host.to_owned(), extensions);
    }

    pub(super) fn note_workers(&self, computes: &[Compute]) {
        let mut workers = self.workers.lock();
        for compute in computes.iter().filter(|compute| compute.state == ComputeState::Running) {
            if compute.failing_workers.is_empty() {
                workers.remove(&compute.id);
            } else {
                workers.insert(compute.id.clone(), compute.failing_workers.clone());
            }
        }
    }

    /// The extensions that lack security fixes on any of these hosts. Other hosts are forgotten.
    pub fn outdated(&self, hosts: &[String]) -> BTreeSet<OutdatedExtension> {
        let mut outdated = self.outdated.lock();
        outdated.retain(|host, _| hosts.contains(host));
        outdated.values().flatten().cloned().collect()
    }

    /// The background workers that keep exiting, by endpoint.
    pub fn failing_workers(&self) -> BTreeMap<String, Vec<String>> {
        self.workers.lock().clone()
    }

    pub fn forget_endpoint(&self, id: &str) {
        self.workers.lock().remove(id);
    }
}
