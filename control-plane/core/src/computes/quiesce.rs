//! Brings computes to a moment without transactions, for a restart or a major upgrade.

use std::{slice, sync::Arc, time::Duration};

use control_plane_catalog::{Endpoint, problem::Problem};
use futures::future::try_join_all;
use ogel_api::busy::Busy;
use tokio::time::{Instant, sleep, timeout};

use super::pauses::{Pause, Pauses};
use crate::hosts::Hosts;

/// A restart waits this long for open transactions. All other clients wait meanwhile.
const RESTART_PATIENCE: Duration = Duration::from_secs(5);
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// A proxy that still has servers after this time has sessions that are bound to them, or transactions.
const LET_GO_IN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// Holds the clients of a running compute until the result is dropped. The caller has the project's lock.
pub async fn for_restart(hosts: &Hosts, pauses: &Arc<Pauses>, endpoint: &Endpoint) -> Result<Pause, Problem> {
    // The first check fetches catalog pages, for which clients should not wait.
    let _the_drain_checks_again = timeout(WARM_UP_TIMEOUT, hosts.busy(&endpoint.id, true)).await;
    let pause = pauses.begin_restart(&endpoint.id).await?;
    if drain(hosts, &pause, slice::from_ref(endpoint), RESTART_PATIENCE).await.is_some() {
        tracing::warn!(endpoint = endpoint.id, "restarting a compute with an open transaction, which is rolled back");
    }
    Ok(pause)
}

/// Waits until the transactions have ended that were open. Returns what goes on if that takes too long.
pub async fn drain(hosts: &Hosts, pause: &Pause, endpoints: &[Endpoint], patience: Duration) -> Option<Busy> {
    let (began, mut seen, mut quiet_looks) = (Instant::now(), None, 0);
    let looks = async {
        loop {
            let is_let_go = pause.is_let_go();
            if is_let_go || began.elapsed() > LET_GO_IN {
                // Clients without a proxy go on beginning transactions, and lose their sessions in any case.
                let least_age = if is_let_go { began.elapsed() } else { Duration::ZERO };
                match find_busy(hosts, endpoints, least_age).await {
                    Ok(None) => (seen, quiet_looks) = (None, quiet_looks + 1),
                    Ok(busy) => (seen, quiet_looks) = (busy, 0),
                    Err(_too_slow_to_be_idle) => quiet_looks = 0,
                }
            }
            // A server that a proxy still has may be about to read a statement: the second look sees that.
            if quiet_looks > u32::from(!is_let_go) {
                return;
            }
            sleep(LOOK_EVERY).await;
        }
    };
    let _what_was_seen_tells = timeout(patience, looks).await;
    seen
}

/// One of these computes with a transaction of this age. The writer must answer; a replica that does not is not
/// worth keeping all clients waiting.
async fn find_busy(hosts: &Hosts, endpoints: &[Endpoint], least_age: Duration) -> Result<Option<Busy>, Problem> {
    let running = endpoints.iter().filter(|endpoint| endpoint.is_awake || !endpoint.follows);
    let asked = running.map(|endpoint| async move {
        match hosts.busy(&endpoint.id, true).await {
            Err(_) if endpoint.follows => Ok(Busy::default()),
            told => told,
        }
    });
    let all = try_join_all(asked).await?;
    let mut busy = all.into_iter().filter(|busy| busy.statements > 0 || busy.open_transaction.is_some());
    Ok(busy.find(|busy| busy.oldest_transaction_s >= least_age.as_secs_f64()))
}
