//! The job that sends the due messages and heartbeats.

use std::{sync::Arc, time::Duration};

use control_plane_catalog::{notifications, problem::Problem};
use control_plane_core::jobs::runner::BackgroundJob;
use futures::future::join_all;
use jiff::Timestamp;
use tokio::time::timeout;

use super::Notifications;

/// The deliveries of a round are concurrent, so a round lasts no longer than the timeout of one.
const PER_ROUND: usize = 64;
/// A hung disk must not delay the message that reports it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct DeliverNotifications(pub Arc<Notifications>);

impl BackgroundJob for DeliverNotifications {
    const NAME: &'static str = "notification_delivery";
    const FAILURE: &'static str = "could not save the state of notifications, so a restart may repeat some";
    type Trigger = ();

    /// A failed delivery is no failure of the job: the check `notification` reports it.
    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        let (this, now) = (&self.0, Timestamp::now());
        let due = this.notifier.lock().due(now, PER_ROUND);
        // A message is saved before it is sent, so that a restart repeats it with the same ID.
        let saved = self.save().await;
        let deliveries = due.into_iter().map(|(id, delivery)| async move {
            let result = this.send(id, delivery).await;
            let mut notifier = this.notifier.lock();
            if result.as_ref().err() != notifier.state_of(id).0.error.as_ref() {
                match &result {
                    Ok(()) => tracing::info!(destination = id, "notifications are delivered again"),
                    Err(reason) => tracing::warn!(destination = id, reason, "could not deliver a notification"),
                }
            }
            notifier.record(id, now, result);
        });
        join_all(deliveries).await;
        saved?;
        self.save().await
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
