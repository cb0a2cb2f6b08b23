//! Exports (`docs/protocols.md` §5): a moment is found and leased, its pages are sent in bulk, the lease is renewed and given back.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ogel_ids::Lsn;
use ogel_pgwire::{Connection, ServerMessage, WireError, sqlstate};
use ogel_storage_api::continuity::{OUTDATED_WAL, RECOVERY_HINT};
use wal_decoder::key::PAGE_SIZE;

use super::{
    ReadPool,
    answer::{Failure, READER_PATIENCE, end_copy, send_tar, wait_failed},
    command::{ExportStep, Run},
};
use crate::{
    basebackup,
    branch::{
        lease::LeaseError,
        point::{Point, PointError, reach},
    },
    manifest::{Edit, Lease},
    pageserver::Pageserver,
    timeline::{InUse, ReadError},
};

/// How long a moment is kept for a client that is not heard of again.
const FIRST_LEASE: Duration = Duration::from_secs(15 * 60);
const LONGEST_LEASE_S: u64 = 24 * 60 * 60;
/// Pages made and sent at a time: all that a connection holds in memory.
const PIECE_PAGES: u32 = 128;

/// Carries out one step of an export of `timeline`.
pub async fn serve(
    connection: &mut Connection,
    pageserver: &Pageserver,
    pool: &ReadPool,
    timeline: InUse,
    step: ExportStep,
) -> Result<(), Failure> {
    match step {
        ExportStep::Begin { lease, point } => begin(connection, pageserver, timeline, &lease, point).await,
        ExportStep::Pages { lsn, runs } => {
            let timeline = reach(pageserver, timeline, lsn).await.map_err(|error| wait_failed(&error))?;
            send_pages(connection, pool, &timeline, lsn, runs).await
        }
        ExportStep::Lease { lease, seconds } => {
            keep(timeline, &lease, seconds).await?;
            let writer = connection.writer();
            writer.command_complete("LEASE");
            writer.ready_for_query();
            Ok(writer.flush().await?)
        }
    }
}

/// The state of the head is known only while it is the head: so the moment is found by the command that sends its basebackup.
async fn begin(
    connection: &mut Connection,
    pageserver: &Pageserver,
    timeline: InUse,
    lease: &str,
    point: Point,
) -> Result<(), Failure> {
    let leased = pageserver.lease(timeline.clone(), lease, point, FIRST_LEASE).await;
    let (origin, _) = leased.map_err(|error| no_moment(&error))?;
    reach(pageserver, timeline.clone(), origin.lsn).await.map_err(|error| wait_failed(&error))?;
    send_tar(connection, move |out| basebackup::write_for_export(&timeline, &origin, out)).await
}

fn no_moment(error: &LeaseError) -> ServerMessage {
    let (code, hint) = match error {
        LeaseError::Point(PointError::FutureLsn { .. } | PointError::FutureTime { .. }) => {
            (sqlstate::INVALID_PARAMETER_VALUE, "Omit the point in time to use the latest state.")
        }
        LeaseError::Point(PointError::BeforeHistory { .. }) => {
            (sqlstate::INVALID_PARAMETER_VALUE, "Choose a later point in time.")
        }
        LeaseError::Point(PointError::AmbiguousTime { .. }) => {
            (sqlstate::INVALID_PARAMETER_VALUE, "Specify an LSN instead of the time.")
        }
        LeaseError::Point(PointError::RolledBack { .. }) => (OUTDATED_WAL, RECOVERY_HINT),
        _ => (sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, "Fix the reported cause, then try again."),
    };
    ServerMessage::error(code, error.to_string()).with_hint(hint)
}

/// Each piece is its CRC-32C, then whole pages of one run.
async fn send_pages(
    connection: &mut Connection,
    pool: &ReadPool,
    timeline: &InUse,
    lsn: Lsn,
    runs: Vec<Run>,
) -> Result<(), Failure> {
    let writer = connection.writer();
    writer.copy_out_response();
    let mut pages = Vec::new();
    for Run { rel, blocks } in runs {
        for first in blocks.clone().step_by(PIECE_PAGES as usize) {
            pages.resize((blocks.end - first).min(PIECE_PAGES) as usize, [0; PAGE_SIZE]);
            let timeline = timeline.clone();
            let read = move || {
                timeline.read_blocks(rel, first, lsn, &mut pages)?;
                Ok((crc32c::crc32c(pages.as_flattened()), pages))
            };
            let checksum;
            (checksum, pages) = pool.run_scan(read).await.map_err(|error| unreadable(&error))?;
            let head = checksum.to_be_bytes();
            let sent = tokio::time::timeout(READER_PATIENCE, writer.send_copy_data(&head, pages.as_flattened())).await;
            sent.map_err(|_elapsed| WireError::TimedOut("sending the export to the client"))??;
        }
    }
    Ok(end_copy(writer).await?)
}

fn unreadable(error: &ReadError) -> ServerMessage {
    let code = match error {
        error if error.is_passing() => sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE,
        ReadError::BelowCutoff { .. } | ReadError::Discarded { .. } => sqlstate::INVALID_PARAMETER_VALUE,
        _ => sqlstate::DATA_CORRUPTED,
    };
    ServerMessage::error(code, error.to_string())
}

/// Has a lease last so much longer; 0 gives it back. It lies with the timeline whose WAL holds its moment.
async fn keep(timeline: InUse, id: &str, seconds: u64) -> Result<(), ServerMessage> {
    let found = timeline.and_ancestors().find_map(|timeline| Some((timeline.leases().get(id)?.lsn, timeline)));
    let recorded = match (found, seconds) {
        (None, 0) => Ok(()),
        (None, _) => return Err(ServerMessage::error(sqlstate::UNDEFINED_OBJECT, format!("there is no lease {id}"))),
        (Some((_, timeline)), 0) => timeline.return_lease(id).await.map(drop),
        (Some((lsn, timeline)), _) => {
            let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
            let lease = Lease { lsn, expires_s: now_s + seconds.min(LONGEST_LEASE_S) };
            timeline.record(&Edit::LeaseAdded { id: id.to_owned(), lease }).await
        }
    };
    recorded.map_err(|error| ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, format!("{error:#}")))
}
