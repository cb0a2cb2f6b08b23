//! What hosts report about restarts of their computes: which are due, and which have lost something.

use std::time::Duration;

use jiff::Timestamp;
use ogel_api::host::{Compute, ComputeState};

use super::{ANSWER_TIMEOUT, Hosts, path};

/// A stop does not wait longer for the size of the unlogged tables.
const SIZE_TIMEOUT: Duration = Duration::from_secs(2);

impl Hosts {
    /// Whether a compute's host is shutting down, and another one can run it.
    pub fn should_move(&self, id: &str) -> bool {
        self.placement.lock().should_move(id)
    }

    /// Whether a running compute has other settings than those with this digest, or should move.
    pub async fn needs_restart(&self, id: &str, digest: &str) -> bool {
        let Some(host) = self.placement.lock().responsive_place(id).map(str::to_owned) else { return false };
        let should_move = self.should_move(id);
        let is_due = |one: &Compute| should_move || one.settings_digest.as_ref().is_some_and(|own| own != digest);
        if self.reported.lock().get(&host).is_some_and(|all| all.iter().any(|one| one.id == id && !is_due(one))) {
            return false;
        }
        let found = self.http.within(ANSWER_TIMEOUT).get::<Compute>(&host, &path(id, "")).await;
        found.is_ok_and(|one| one.state == ComputeState::Running && is_due(&one))
    }

    /// A warning if a stop of this compute will empty its unlogged tables.
    pub async fn warn_of_stop(&self, id: &str) -> Option<String> {
        tokio::time::timeout(SIZE_TIMEOUT, self.busy(id, true)).await.ok()?.ok()?.stop_warning()
    }

    /// A warning if a stop of this compute has lost something since then.
    pub fn warn_of_loss(&self, id: &str, since: Timestamp) -> Option<String> {
        let warning = "the compute could not save its state at shutdown, so its sessions have ended and its unlogged \
                       tables may be empty; hint: check the safekeepers with `ogel status`";
        (self.last_loss(id)? >= since).then(|| warning.to_owned())
    }

    /// Ends the sessions that have begun so far, when they next use the compute.
    pub fn note_loss(&self, id: &str) {
        self.losses.lock().insert(id.to_owned(), Timestamp::now());
    }

    /// The last stop of a compute that may have lost something that its sessions have seen.
    pub fn last_loss(&self, id: &str) -> Option<Timestamp> {
        self.losses.lock().get(id).copied()
    }
}
