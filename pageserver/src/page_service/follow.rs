//! Replicas (`docs/protocols.md` §5): the basebackup at a start point, and the lease on the history from there on.

use ogel_pgwire::{Connection, ServerMessage, sqlstate};
use ogel_storage_api::continuity::{OUTDATED_WAL, RECOVERY_HINT};

use super::{
    answer::{Failure, send_tar, slru_segments},
    command::FollowStep,
};
use crate::{
    basebackup,
    branch::point::{PointError, catch_up},
    pageserver::Pageserver,
    timeline::InUse,
};

/// Carries out one command of the replica of `timeline` whose lease has this id.
pub async fn serve(
    connection: &mut Connection,
    pageserver: &Pageserver,
    timeline: InUse,
    (lease, step): (String, FollowStep),
) -> Result<(), Failure> {
    match step {
        FollowStep::Begin => return begin(connection, pageserver, timeline, lease).await,
        FollowStep::KeepFrom(lsn) => {
            if !blocking(move || timeline.lease_history(&lease, lsn)).await? {
                let gone = format!("the history at {lsn} is no longer retained");
                let gone = ServerMessage::error(sqlstate::INVALID_PARAMETER_VALUE, gone);
                return Err(gone.with_hint("Restart the replica.").into());
            }
        }
        FollowStep::End => _ = timeline.return_lease(&lease).await.map_err(|error| not_now(&error))?,
    }
    let writer = connection.writer();
    writer.command_complete("LEASE");
    writer.ready_for_query();
    Ok(writer.flush().await?)
}

async fn begin(
    connection: &mut Connection,
    pageserver: &Pageserver,
    timeline: InUse,
    lease: String,
) -> Result<(), Failure> {
    // The replica opens at the head, which must have all that was acknowledged (H25).
    catch_up(pageserver, &timeline).await.map_err(|error| match error {
        PointError::RolledBack { .. } => ServerMessage::error(OUTDATED_WAL, error.to_string()).with_hint(RECOVERY_HINT),
        other => not_now(&other.into()),
    })?;
    let (leased, has_ended) = (timeline.clone(), pageserver.follows_copies);
    let choose = move || if has_ended { leased.lease_end(&lease).map(Some) } else { leased.lease_start_point(&lease) };
    let Some(point) = blocking(choose).await? else {
        let text = "cannot start a replica because the last checkpoint is before the retained history: run CHECKPOINT on \
             the branch";
        return Err(ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, text).into());
    };
    let slru = slru_segments(connection);
    send_tar(connection, move |out| basebackup::write_for_replica(&timeline, &point, slru, out)).await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, ServerMessage> {
    let done = ogel_service::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| not_now(&error))
}

fn not_now(error: &anyhow::Error) -> ServerMessage {
    ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("{error:#}"))
}
