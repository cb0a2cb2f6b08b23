//! A new pageserver's address on its way into the running Postgres.

use std::time::Duration;

use ogel_api::host::Switched;
use tokio::time::{Instant, sleep};

use crate::{
    life::board::Board,
    pageserver::{Attempt, Pageserver},
    postgres::conf_file::ConfFile,
};

/// The first and the longest pause between two looks at what Postgres uses.
const LOOK_AFTER: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));
/// Postgres is told again after so long: its disk may have had no room.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Who asks waits no longer for Postgres.
const ANSWER_WITHIN: Duration = Duration::from_millis(250);

/// Brings Postgres to the pageserver that is wanted.
#[derive(Clone)]
pub struct Switch {
    /// What is wanted.
    pub pageserver: Pageserver,
    /// What Postgres is told, and what it says to that.
    pub conf_file: ConfFile,
    /// Knows the postmaster.
    pub board: Board,
}

impl Switch {
    /// Passes each new address on, for ever.
    pub fn spawn(&self) {
        ogel_service::task::spawn(self.clone().run(self.pageserver.attempt()));
    }

    async fn run(self, mut attempt: Attempt) {
        loop {
            attempt.switched().await;
            attempt = self.pageserver.attempt();
            tracing::info!(pageserver = attempt.address, "switching to another pageserver");
            tokio::select! {
                _ = attempt.switched() => {}
                () = self.pass_on(&attempt.address) => {}
            }
        }
    }

    /// Tells Postgres at least once: it may be about to take an address that was wanted in between.
    async fn pass_on(&self, address: &str) {
        let (mut told_at, mut pause, mut has_complained) = (None::<Instant>, LOOK_AFTER.0, false);
        loop {
            // A postmaster that has said nothing yet may have no signal handlers, and would die.
            if let Some(used) = self.conf_file.pageserver_in_use() {
                if told_at.is_some() && used == address {
                    return;
                }
                if told_at.is_none_or(|at| at.elapsed() > TELL_AGAIN_AFTER) {
                    told_at = Some(Instant::now());
                    if let Err(error) = self.conf_file.write_anew(self.board.shown().pid)
                        && !std::mem::replace(&mut has_complained, true)
                    {
                        tracing::warn!(
                            error = format!("{error:#}"),
                            "could not pass the new pageserver address to PostgreSQL yet"
                        );
                    }
                }
            }
            sleep(pause).await;
            pause = (pause * 4).min(LOOK_AFTER.1);
        }
    }

    /// What Postgres uses, as soon as that is what is wanted, or after a moment.
    pub async fn outcome(&self) -> Switched {
        let (began, mut pause) = (Instant::now(), LOOK_AFTER.0);
        loop {
            let (wanted, pageserver) = (self.pageserver.address(), self.conf_file.pageserver_in_use());
            if pageserver.as_ref() == Some(&wanted) {
                return Switched { pageserver, error: None };
            }
            if began.elapsed() > ANSWER_WITHIN {
                let error =
                    format!("PostgreSQL has not switched to {wanted} yet; if this persists, see the compute's log");
                return Switched { pageserver, error: Some(error) };
            }
            sleep(pause).await;
            pause = (pause * 4).min(LOOK_AFTER.1);
        }
    }
}
