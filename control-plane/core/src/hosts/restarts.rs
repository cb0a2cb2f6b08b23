//! What hosts report about restarts of their computes: which are due, and which have lost something.

use std::time::Duration;

use axum::http::StatusCode;
use control_plane_catalog::problem::Problem;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    host::{Compute, ComputeState},
    ignored_settings::IgnoredSetting,
    suspension::{Assessment, Loss},
};

use super::{ANSWER_TIMEOUT, Hosts, path};

/// A host waits five seconds for the compute's assessment.
const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(6);

/// A requested stop that may proceed.
pub struct PermittedStop {
    id: String,
    began: Timestamp,
    /// The loss that the user has accepted.
    accepted: Option<String>,
}

/// The settings with which a compute runs, as its host has last reported them.
#[derive(Clone, Default)]
pub struct RunningSettings {
    pub digest: Option<String>,
    /// The host compares the settings of a direct port itself.
    pub is_reconfigured: bool,
    pub ignored: Vec<IgnoredSetting>,
}

impl RunningSettings {
    pub(super) fn of(compute: &Compute) -> (String, Self) {
        let (digest, ignored) = (compute.settings_digest.clone(), compute.ignored_settings.clone());
        (compute.id.clone(), Self { digest, is_reconfigured: compute.is_reconfigured, ignored })
    }
}

impl Hosts {
    pub fn running_settings(&self, id: &str) -> RunningSettings {
        self.running_settings.lock().get(id).cloned().unwrap_or_default()
    }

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

    /// Why a suspension or a stop would lose data now. A compute that does not respond reports nothing, so that it can
    /// be stopped.
    pub async fn assess(&self, id: &str) -> Assessment {
        let Ok((host, path)) = self.place(id, "/suspension") else { return Assessment::default() };
        self.http.within(ASSESSMENT_TIMEOUT).get(&host, &path).await.unwrap_or_default()
    }

    /// Refuses a stop or restart that would empty unlogged tables (H19). Every operation that keeps a branch's data
    /// calls this before it changes anything.
    pub async fn permit_stop(&self, id: &str, accept_loss: bool) -> Result<PermittedStop, Problem> {
        let accepted = self.assess(id).await.permit_stop(id, accept_loss);
        let refused = |message| Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "UNLOGGED_ROWS_AT_RISK", message);
        Ok(PermittedStop { id: id.to_owned(), began: Timestamp::now(), accepted: accepted.map_err(refused)? })
    }

    /// After a stop: a warning if it may have lost something.
    pub fn warn_of_loss(&self, PermittedStop { id, began, accepted }: PermittedStop) -> Option<String> {
        if accepted.is_some() {
            self.note_loss(&id);
            return accepted;
        }
        let warning = "the compute could not save its state at shutdown, so its sessions have ended and its unlogged \
                       tables may be empty; hint: check the safekeepers with `ogel status`";
        (self.last_loss(&id)? >= began).then(|| warning.to_owned())
    }

    /// Ends the sessions that have begun so far, when they next use the compute.
    pub fn note_loss(&self, id: &str) {
        // The previous loss may have the time of a host whose clock is ahead.
        let after_last = self.last_loss(id).and_then(|at| at.checked_add(SignedDuration::from_micros(1)).ok());
        self.merge_loss(id, Some(Loss::unknown(Timestamp::now().max(after_last.unwrap_or(Timestamp::MIN)))));
    }

    /// Records a loss unless it, or a later one, is known. Hosts report each loss repeatedly.
    pub(super) fn merge_loss(&self, id: &str, loss: Option<Loss>) {
        let mut losses = self.losses.lock();
        if let Some(loss) = loss.filter(|loss| losses.get(id).is_none_or(|known| known.at < loss.at)) {
            losses.insert(id.to_owned(), loss);
        }
    }

    /// The last loss of a compute, as long as users are told of it.
    pub fn recent_loss(&self, id: &str) -> Option<Loss> {
        self.losses.lock().get(id).copied().filter(|loss| loss.is_recent(Timestamp::now()))
    }

    /// The last stop of a compute that may have lost something that its sessions have seen.
    pub fn last_loss(&self, id: &str) -> Option<Timestamp> {
        self.losses.lock().get(id).map(|loss| loss.at)
    }
}
