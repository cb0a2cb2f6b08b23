//! A host's or pageserver's part in a handover (`docs/coordination.md#handover`).
//!
//! The service asks nobody. Each poll of the control plane says whether a stop should wait, and each response says
//! whether the service is leaving. A handover therefore continues across a failover of the control plane.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

use crate::http::{
    ApiError,
    described::{Routes, get},
};

/// The readiness probe for rolling restarts.
pub const ROLLOUT_PATH: &str = "/rolloutz";

/// Longer than the gap between the polls of two control planes.
const ADVICE_LASTS: Duration = Duration::from_secs(6);

const INTERVAL: Duration = Duration::from_millis(50);

/// The query of a poll.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
pub struct HandoverAdvice {
    /// Whether SIGTERM should wait for a handover. The control plane sends it to the services that it uses.
    pub hand_over: Option<bool>,
}

#[derive(Debug, Default)]
struct State {
    advice: Option<(bool, Instant)>,
    advice_count: u64,
    is_leaving: bool,
}

/// Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Handover(Arc<Mutex<State>>);

impl Handover {
    /// Records a poll.
    pub fn advise(&self, advice: HandoverAdvice) {
        if let Some(waits) = advice.hand_over {
            let mut state = self.0.lock();
            state.advice = Some((waits, Instant::now()));
            state.advice_count += 1;
        }
    }

    /// Whether SIGTERM has been received.
    pub fn is_leaving(&self) -> bool {
        self.0.lock().is_leaving
    }

    /// Returns when no work is left, when nobody will take it over, or after `limit`.
    pub async fn leave(&self, limit: Duration, has_work: impl Fn() -> bool) {
        self.0.lock().is_leaving = true;
        let began = Instant::now();
        let is_advised = || self.0.lock().advice.is_some_and(|(waits, at)| waits && at.elapsed() < ADVICE_LASTS);
        while is_advised() && has_work() {
            if began.elapsed() >= limit {
                return tracing::warn!(?limit, "the handover timed out; the remaining work fails over");
            }
            sleep(INTERVAL).await;
        }
    }

    /// Succeeds after the second advice, when the peers have been told of their successor too.
    pub fn route(&self) -> Routes {
        let state = self.0.clone();
        rollout_route(move || match *state.lock() {
            State { is_leaving: true, .. } => Err("it is shutting down".into()),
            State { advice_count: ..2, .. } => Err("the control plane does not use it yet".into()),
            _ => Ok(()),
        })
    }
}

/// Serves [`ROLLOUT_PATH`]. `check` returns the reason for a refusal.
pub fn rollout_route(check: impl Fn() -> Result<(), String> + Clone + Send + Sync + 'static) -> Routes {
    let refused = |reason| ApiError::unavailable(format!("not ready: {reason}"), "do not stop a peer yet");
    let probe = move || async move { check().map(|()| "ready\n").map_err(refused) };
    Routes::default().at(ROLLOUT_PATH, get("Check that the service can take over from a peer that stops.", probe))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_only_for_a_control_plane_that_has_named_a_successor() {
        for (hand_over, has_work, limit_s, waited_s) in [
            (None, true, 9, 0),
            (Some(false), true, 9, 0),
            (Some(true), false, 9, 0),
            (Some(true), true, 9, 6),
            (Some(true), true, 2, 2),
        ] {
            let (handover, began) = (Handover::default(), Instant::now());
            handover.advise(HandoverAdvice { hand_over });
            handover.leave(Duration::from_secs(limit_s), || has_work).await;
            assert_eq!(began.elapsed().as_secs(), waited_s);
        }
    }
}
