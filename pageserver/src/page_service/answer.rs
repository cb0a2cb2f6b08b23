//! What all commands answer with: a copy of a tar archive, or a refusal.

use std::{
    io::{self, Write},
    time::Duration,
};

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use ogel_pgwire::{Connection, MessageWriter, ServerMessage, WireError, sqlstate};
use tokio::sync::mpsc;

use crate::{basebackup::SlruSegments, pageserver::TimelineUnavailable, timeline::WaitError};

/// Size of the tar pieces, and how many may wait for a slow client.
const TAR_PIECE_BYTES: usize = 128 << 10;
const TAR_PIECES_WAITING: usize = 8;
/// A client that takes nothing of its basebackup for this long is left.
pub(super) const READER_PATIENCE: Duration = Duration::from_secs(60);

/// Why a command was not carried out; after a refusal the connection goes on.
pub(super) enum Failure {
    Refused(ServerMessage),
    Wire(WireError),
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

impl From<ServerMessage> for Failure {
    fn from(error: ServerMessage) -> Self {
        Self::Refused(error)
    }
}

/// Sends as a copy what `make` writes on a thread that may block.
pub(super) async fn send_tar(
    connection: &mut Connection,
    make: impl FnOnce(&mut dyn Write) -> anyhow::Result<()> + Send + 'static,
) -> Result<(), Failure> {
    let (sender, mut pieces) = mpsc::channel(TAR_PIECES_WAITING);
    let maker = ogel_service::task::spawn_blocking(move || {
        let mut out = PieceWriter { sender, piece: BytesMut::with_capacity(TAR_PIECE_BYTES) };
        make(&mut out)?;
        out.flush().context("the client disconnected")
    });
    let writer = connection.writer();
    writer.copy_out_response();
    while let Some(piece) = pieces.recv().await {
        // The maker waits on a thread of its own for a place: a client that does not read must not keep that.
        let sent = tokio::time::timeout(READER_PATIENCE, writer.send_copy_data(&[], &piece)).await;
        sent.map_err(|_elapsed| WireError::TimedOut("sending the base backup to the client"))??;
    }
    let made = maker.await.unwrap_or_else(|error| Err(anyhow::anyhow!("could not create the base backup: {error}")));
    made.map_err(|error| ServerMessage::error(sqlstate::DATA_CORRUPTED, format!("{error:#}")))?;
    Ok(end_copy(writer).await?)
}

pub(super) async fn end_copy(writer: &mut MessageWriter) -> Result<(), WireError> {
    writer.copy_done();
    writer.command_complete("COPY");
    writer.ready_for_query();
    writer.flush().await
}

pub(super) fn unavailable(error: &TimelineUnavailable) -> ServerMessage {
    let (code, hint) = match error {
        TimelineUnavailable::Unknown(..) => {
            (sqlstate::UNDEFINED_OBJECT, "Create the timeline first, or connect to another pageserver.")
        }
        TimelineUnavailable::Broken(..) => {
            (sqlstate::DATA_CORRUPTED, "Repair the reported problem and restart the pageserver.")
        }
        TimelineUnavailable::Elsewhere(..) => {
            (sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, "Connect to the pageserver that now owns the tenant.")
        }
        TimelineUnavailable::NotNow(..) => {
            (sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, "Fix the reported cause, then try again.")
        }
    };
    ServerMessage::error(code, error.to_string()).with_hint(hint)
}

pub(super) fn wait_failed(error: &WaitError) -> ServerMessage {
    match error {
        WaitError::Fenced { .. } => ServerMessage::error(sqlstate::CONNECTION_REJECTED, format!("fenced: {error}"))
            .with_hint("A newer compute is running on this branch. Stop this compute."),
        WaitError::TimedOut { .. } => {
            ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, error.to_string())
                .with_hint("Check that the safekeepers can be reached from the pageserver, then try again.")
        }
        WaitError::Moved => ServerMessage::error(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, error.to_string())
            .with_hint("Connect to the pageserver that now owns the tenant."),
        WaitError::ShuttingDown => ServerMessage::fatal(sqlstate::ADMIN_SHUTDOWN, error.to_string()),
    }
}

/// Cuts what is written into pieces for the connection.
struct PieceWriter {
    sender: mpsc::Sender<Bytes>,
    piece: BytesMut,
}

impl PieceWriter {
    fn send(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.piece, BytesMut::with_capacity(TAR_PIECE_BYTES)).freeze();
        self.sender.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(TAR_PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == TAR_PIECE_BYTES {
            self.send()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() { Ok(()) } else { self.send() }
    }
}

/// A compute that can fetch SLRU segments says so in a connection option, which older pageservers ignore.
pub fn slru_segments(connection: &Connection) -> SlruSegments {
    if connection.startup().setting("slru") == Some("on_demand") { SlruSegments::Active } else { SlruSegments::All }
}
