//! Has the control plane wake a sleeping database for a client.

use std::time::Duration;

use ogel_api::proxy::{Awake, Target};
use ogel_pgwire::{ServerMessage, sqlstate};
use tokio::time::timeout;

use crate::{
    directory::Missing,
    greeting::Stream,
    key::Key,
    login::Failure,
    notices::{say, wants_notices},
    shared::Proxy,
};

/// A database that takes longer to wake has a fault.
const WAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// A client that waits longer for its database is told why.
const SAY_AFTER: Duration = Duration::from_secs(1);

/// Has the database run; returns where, or why not now. A client that has to wait is told so on its `stream`.
pub async fn wake(
    proxy: &Proxy,
    target: &Target,
    key: &Key,
    stream: &mut Option<&mut Stream>,
) -> Result<Result<Awake, String>, Failure> {
    proxy.metrics.wakes.inc();
    let _waiting = proxy.waits.for_wake(&target.endpoint, key);
    let mut waking = proxy.directory.wake(&target.endpoint);
    let woken = match timeout(SAY_AFTER, &mut waking).await {
        Ok(woken) => woken,
        Err(_) => {
            // The stream is taken, so that a client hears this once however often it is tried.
            if let Some(stream) = stream.take().filter(|_| wants_notices(&key.parameters)) {
                let notice = ServerMessage::error(sqlstate::SUCCESSFUL_COMPLETION, "the database is starting");
                say(stream, &ServerMessage { severity: "NOTICE".into(), ..notice }).await?;
            }
            let late = |_| Err(Missing::NotNow("timed out waiting for the compute to start".into()));
            timeout(WAKE_TIMEOUT, waking).await.unwrap_or_else(late)
        }
    };
    match woken {
        Ok(awake) => Ok(Ok(awake)),
        Err(Missing::NotNow(reason)) => Ok(Err(reason)),
        Err(Missing::Refused(reason) | Missing::Ambiguous(reason)) => {
            Err(ServerMessage::fatal(sqlstate::CANNOT_CONNECT_NOW, reason).into())
        }
    }
}
