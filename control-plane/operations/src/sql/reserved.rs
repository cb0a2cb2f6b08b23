//! The connection for diagnosis, when clients have all others (G11).
//!
//! It uses a slot of `superuser_reserved_connections`, and belongs to the predefined role `pg_monitor`, which sees the
//! statistics but no tables. Only a holder of the compute's ticket secret can open it, so no application can. See
//! `compute-ext/session/session_ticket.c`.

use std::time::Duration;

use ogel_pgwire::{Address, Client, ConnectOptions, Endpoint, WireError, scram::Keys, sqlstate};

use super::target::{SqlTargets, Target, login_options};

pub const ROLE: &str = "pg_monitor";
/// The startup parameter, which is also the salt of the keys.
const TICKET: &str = "ogel.ticket";
const DIAGNOSIS: &str = "diagnosis";
/// A client occupies a reserved slot until PostgreSQL has refused it, so one attempt can fail by chance.
const RETRY_PAUSES_MS: [u64; 3] = [0, 100, 300];

pub fn is_full(error: &WireError) -> bool {
    matches!(error, WireError::Server(refusal) if refusal.sqlstate == sqlstate::TOO_MANY_CONNECTIONS)
}

impl SqlTargets {
    /// `None` if the reserved slots are in use as well, or if the compute belongs to an earlier release.
    pub(super) async fn connect_reserved(
        &self,
        target: &Target,
        configure: impl Fn(ConnectOptions) -> ConnectOptions + Sync,
    ) -> Option<Client> {
        let awake = self.wake(target).await.ok()?;
        let keys = Keys::of_secret(&format!("{}{DIAGNOSIS}", awake.ticket_secret?.0), TICKET.as_bytes());
        let options = login_options(Endpoint::with_keys(Address::Tcp(awake.address), keys), &target.database, ROLE);
        let options = configure(options.parameter(TICKET, DIAGNOSIS));
        for pause_ms in RETRY_PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            match Client::connect(&options).await {
                Err(error) if is_full(&error) => {}
                connected => return connected.ok(),
            }
        }
        None
    }
}
