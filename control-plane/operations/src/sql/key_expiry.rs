//! Ends the SQL sessions and temporary computes of expired API keys.

use std::sync::Arc;

use control_plane_catalog::{ApiKey, Record, Store, problem::Problem};
use control_plane_core::jobs::runner::BackgroundJob;
use jiff::Timestamp;

use super::Sessions;

pub struct KeyExpiry {
    pub store: Store,
    pub sessions: Arc<Sessions>,
}

impl BackgroundJob for KeyExpiry {
    const NAME: &'static str = "key_expiry";
    const FAILURE: &'static str = "could not close the sessions of expired API keys";
    type Trigger = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        // Each round covers all expired keys, because a request that began before the expiry can open a session later.
        let (query, now) = ("SELECT * FROM api_key WHERE expires_at <= ?", Timestamp::now().as_microsecond());
        for key in self.store.with_late_copy(move |tx| ApiKey::all(tx, query, [now])).await? {
            self.sessions.close_all_of(key.id);
        }
        Ok(())
    }
}
