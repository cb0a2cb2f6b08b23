//! The data directory as the pageserver has it at the start of our term.

mod manifest;
mod unpack;

pub use manifest::Manifest;
pub use unpack::{UNLOGGED_ARCHIVE, UnpackError};

use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use ogel_api::storage::continuity::{OUTDATED_WAL, PRIMARY_OPTION};
use ogel_ids::{Lsn, TenantId, Term, TimelineId};
use ogel_pgwire::{Client, ConnectOptions, CopyOut, Endpoint, WireError};
use tokio::sync::mpsc;

use crate::{pageserver::Attempt, postgres::run_user::RunUser};

/// Lists the SLRU segments that a basebackup omits. `compute-ext/smgr/remote_slru.c` reads and deletes it.
const REMOTE_SLRU_LIST: &str = "ogel_remote_slru";

/// What to ask the pageserver for.
#[derive(Debug, Clone)]
pub struct BasebackupRequest {
    pub pageserver: Endpoint,
    pub tenant: TenantId,
    pub timeline: TimelineId,
    /// Start of our term: everything committed lies before it.
    pub lsn: Lsn,
    pub term: Term,
}

/// Opens a connection whose basebackups omit the SLRU segments that the extension can fetch on demand.
pub(crate) async fn connect(pageserver: Endpoint) -> Result<Client, WireError> {
    Client::connect(&options(pageserver)).await
}

fn options(pageserver: Endpoint) -> ConnectOptions {
    ConnectOptions::new(pageserver).setting("slru", "on_demand")
}

/// The pageserver's explanation, if it refused a base backup because the elected WAL lacks committed WAL (H140).
pub(crate) fn outdated_wal(error: &anyhow::Error) -> Option<String> {
    match error.downcast_ref() {
        Some(WireError::Server(refusal)) if refusal.sqlstate == OUTDATED_WAL => {
            Some(format!("{}; hint: {}", refusal.message, refusal.hint.as_deref().unwrap_or("try again")))
        }
        _ => None,
    }
}

/// Fails if the server that has started in `pgdata` is unaware of omitted SLRU segments (H113).
pub(crate) fn check_slru_support(pgdata: &Path) -> anyhow::Result<()> {
    ensure!(
        !pgdata.join(REMOTE_SLRU_LIST).exists(),
        "PostgreSQL or ogel.so is too old to fetch transaction status on demand: set OGEL_PG_PREFIX (--pg-prefix) \
         and OGEL_EXT_DIR (--ext-dir) to the builds of this release"
    );
    Ok(())
}

/// Fetches the directory into `pgdata`, which exists and is empty. A failure leaves it unusable: empty it before
/// another try.
pub async fn fetch(
    request: &BasebackupRequest,
    attempt: &Attempt,
    pgdata: &Path,
    owner: RunUser,
) -> anyhow::Result<Manifest> {
    let BasebackupRequest { pageserver, tenant, timeline, lsn, term } = request;
    let begun = async {
        let client = Client::connect(&options(pageserver.clone()).setting(PRIMARY_OPTION, "on")).await?;
        client.copy_out(&format!("basebackup 1 {tenant} {timeline} {lsn} {term}")).await
    };
    let copy = attempt.unless_switched(begun).await?;
    let manifest = receive_until(attempt.switched(), copy, pgdata, owner).await?;
    manifest.check((*tenant, *timeline, *lsn))?;
    Ok(manifest)
}

/// Unpacks the basebackup that `copy` brings into `pgdata`. Its manifest is for the caller to check.
pub async fn receive(copy: CopyOut, pgdata: &Path, owner: RunUser) -> anyhow::Result<Manifest> {
    receive_until(std::future::pending(), copy, pgdata, owner).await
}

/// The same, unless it is `given_up`. Dropping it would not do: the unpacker would write into the next try's folder.
pub async fn receive_until(
    given_up: impl Future<Output = WireError>,
    mut copy: CopyOut,
    pgdata: &Path,
    owner: RunUser,
) -> anyhow::Result<Manifest> {
    let mut given_up = std::pin::pin!(given_up);
    let (pieces, received) = mpsc::channel(16);
    let folder = pgdata.to_owned();
    let unpacking =
        ogel_service::task::spawn_blocking(move || unpack::unpack(PieceReader::new(received), &folder, owner));
    // The unpacker's own error says more than the closed channel.
    let mut failure = None;
    loop {
        let next = tokio::select! {
            biased;
            error = &mut given_up => Err(error),
            next = copy.receive() => next,
        };
        match next {
            Ok(Some(piece)) => {
                if pieces.send(Ok(piece)).await.is_err() {
                    break;
                }
            }
            Ok(None) => break,
            Err(error) => {
                let _already_stopped =
                    pieces.send(Err(std::io::Error::other("the base backup stream was interrupted"))).await;
                failure = Some(error);
                break;
            }
        }
    }
    drop(pieces);
    let unpacked = unpacking.await.context("unpacking")?;
    if let Some(error) = failure {
        return Err(error.into());
    }
    Ok(unpacked?)
}

/// Pieces from the network as a file to read.
struct PieceReader {
    pieces: mpsc::Receiver<std::io::Result<Bytes>>,
    current: Bytes,
}

impl PieceReader {
    fn new(pieces: mpsc::Receiver<std::io::Result<Bytes>>) -> Self {
        Self { pieces, current: Bytes::new() }
    }
}

impl std::io::Read for PieceReader {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        while self.current.is_empty() {
            match self.pieces.blocking_recv() {
                Some(piece) => self.current = piece?,
                None => return Ok(0),
            }
        }
        let length = out.len().min(self.current.len());
        out[..length].copy_from_slice(&self.current.split_to(length));
        Ok(length)
    }
}
