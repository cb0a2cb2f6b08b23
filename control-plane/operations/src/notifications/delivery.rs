//! The job that sends the due messages and heartbeats.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use control_plane_catalog::{notifications, problem::Problem};
use control_plane_core::jobs::runner::BackgroundJob;
use futures::{FutureExt, future::join_all};
use jiff::Timestamp;
use ogel_health::notify::Attempt;
use ogel_service::task;
use tokio::time::timeout;

use super::{Notifications, SMTP_TIMEOUT};

/// The number of attempts that a round begins. Those of earlier rounds do not count.
const PER_ROUND: usize = 64;
/// A round waits this long for its attempts, so that a shutdown saves their results. Slower ones continue on their own.
const ROUND_WAIT: Duration = Duration::from_secs(1);
/// A hung disk must not delay the message that reports it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct DeliverNotifications(pub Arc<Notifications>);

impl BackgroundJob for DeliverNotifications {
    const NAME: &'static str = "notification_delivery";
    const FAILURE: &'static str = "could not save the state of notifications, so a restart may repeat some";
    type Trigger = ();

    /// A failed delivery is no failure of the job: the check `notification` reports it.
    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let due = self.0.notifier.lock().begin_due(Timestamp::now(), PER_ROUND);
        // A message is saved before it is sent, so that a restart repeats it with the same ID.
        let saved = self.save().await;
        let deliveries = due.into_iter().map(|attempt| task::spawn(deliver(self.0.clone(), attempt)));
        let _others_continue = timeout(ROUND_WAIT, join_all(deliveries)).await;
        saved?;
        self.save().await
    }
}

async fn deliver(notifications: Arc<Notifications>, attempt: Attempt) {
    // Without a result, the destination would get no further attempt.
    let sent = AssertUnwindSafe(notifications.send(&attempt, SMTP_TIMEOUT)).catch_unwind().await;
    let outcome = sent.unwrap_or_else(|_| Err("internal error; hint: see the control plane's log".into()));
    let (mut notifier, destination) = (notifications.notifier.lock(), attempt.destination);
    let before = notifier.state_of(destination).error;
    notifier.record(&attempt, Timestamp::now(), outcome);
    match notifier.state_of(destination).error {
        after if after == before => {}
        None => tracing::info!(destination, "notifications are delivered again"),
        Some(reason) => tracing::warn!(destination, reason, "could not deliver a notification"),
    }
}

impl DeliverNotifications {
    /// Does not wait for the object store.
    async fn save(&self) -> Result<(), Problem> {
        let state = {
            let mut notifier = self.0.notifier.lock();
            if !std::mem::take(&mut notifier.has_changed) {
                return Ok(());
            }
            serde_json::to_string(&*notifier).map_err(Problem::internal)?
        };
        let saved = timeout(SAVE_TIMEOUT, self.0.store.with_late_copy(move |tx| notifications::save_state(tx, &state)));
        let saved = saved.await.unwrap_or_else(|_| Err(Problem::not_now("the catalog did not respond in time")));
        saved.inspect_err(|_| self.0.notifier.lock().has_changed = true)
    }
}
