//! The current step of each measurement on this host, which the control plane polls.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// By the name of the compute.
static STEPS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// The step is forgotten when this is dropped.
pub struct Progress(String);

impl Progress {
    pub fn new(compute: &str) -> Self {
        Self(compute.to_owned())
    }

    pub fn set(&self, step: String) {
        STEPS.lock().insert(self.0.clone(), step);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        STEPS.lock().remove(&self.0);
    }
}

pub fn step(compute: &str) -> Option<String> {
    STEPS.lock().get(compute).cloned()
}
