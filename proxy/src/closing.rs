//! The end of a proxy: each session gets 57P01 between two transactions.

use std::time::Duration;

use ogel_pgwire::{ServerMessage, sqlstate};
use tokio::{sync::watch, time::timeout};

/// For open transactions to end.
pub const GRACE: Duration = Duration::from_secs(3);

/// For the last messages to be sent.
const FAREWELL_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Open,
    BetweenTransactions,
    Now,
}

/// Each session holds a receiver until it has ended.
#[derive(Default)]
pub struct Closing(watch::Sender<Stage>);

impl Closing {
    pub fn join(&self) -> watch::Receiver<Stage> {
        self.0.subscribe()
    }

    pub fn stage(&self) -> Stage {
        *self.0.borrow()
    }

    pub async fn until_begun(&self) {
        let _self_is_the_sender = self.join().wait_for(|stage| *stage > Stage::Open).await.is_ok();
    }

    /// `wake` makes the sessions that have a server read the stage.
    pub async fn close(&self, grace: Duration, wake: impl Fn()) {
        for (stage, limit) in [(Stage::BetweenTransactions, grace), (Stage::Now, FAREWELL_TIMEOUT)] {
            self.0.send_replace(stage);
            wake();
            let _the_exit_closes_the_rest = timeout(limit, self.0.closed()).await;
        }
    }
}

pub fn farewell() -> ServerMessage {
    ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, "terminating connection because the proxy is shutting down")
}
