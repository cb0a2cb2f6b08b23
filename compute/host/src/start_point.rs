//! A replica replays all WAL since the writer's last checkpoint before it opens: so the writer makes one when that is much.

use std::time::Duration;

use anyhow::Context;
use compute::postgres::session;
use tokio::time::{Instant, timeout, timeout_at};

use super::socket::Socket;

/// Replaying less takes no longer than a checkpoint.
const WORTH_A_CHECKPOINT_BYTES: u64 = 4 << 20;
/// The checkpoint goes on after that, and the replica starts from the one before.
const WITHIN: Duration = Duration::from_secs(5);
/// A replica could not replay this much in time, so it waits longer for the checkpoint of a large `max_wal_size`.
const TOO_MUCH_TO_REPLAY_BYTES: u64 = 2 << 30;
const LARGE_WITHIN: Duration = Duration::from_secs(45);

/// Has the writer behind `socket` make a checkpoint if much WAL lies behind its last one, or `always`. Tells whether it has.
pub async fn make(socket: &Socket, always: bool) -> anyhow::Result<bool> {
    let began = Instant::now();
    let measured = async {
        let mut client = session::connect(&socket.path()).await?.context("no database accepts connections")?;
        let query = "SELECT pg_current_wal_insert_lsn() - redo_lsn AS bytes FROM pg_control_checkpoint()";
        let bytes: u64 = client
            .simple_query(query)
            .await?
            .value(0, "bytes")
            .context("the query for the WAL size since the last checkpoint returned no row")?
            .parse()?;
        anyhow::Ok((client, bytes))
    };
    let (mut client, bytes) = timeout(WITHIN, measured).await.context("the primary did not respond in time")??;
    let is_worth_it = always || bytes > WORTH_A_CHECKPOINT_BYTES;
    if is_worth_it {
        let deadline = began + if bytes > TOO_MUCH_TO_REPLAY_BYTES { LARGE_WITHIN } else { WITHIN };
        timeout_at(deadline, client.simple_query("CHECKPOINT")).await.context("the checkpoint timed out")??;
    }
    Ok(is_worth_it)
}
