//! Opening a timeline after a process start: where does its log really end?

use std::{collections::HashMap, fs::File, io, path::Path};

use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_service::{durable_file, open_files};
use quorum::AcceptorState;
use wal_decoder::{
    UnknownVersion, Version,
    stream::{StreamDecoder, StreamError},
};

use super::{
    acked_file::{AckedFile, AckedFileError},
    beginning,
    control_file::{self, ControlFileError},
    segments::{self, SegmentFolder},
};

const SCAN_STEP_BYTES: usize = 256 << 10;
/// Committed WAL that is checked although it is not needed to find the end: what was written last is asked for first.
const LOOK_BACK_BYTES: u64 = 4 << 20;

/// Why a timeline cannot be served. It does not vote; other timelines go on.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// No term, no vote.
    #[error(transparent)]
    ControlFile(#[from] ControlFileError),
    /// The folder's name and its content disagree.
    #[error("the control file belongs to timeline {found}: the directory was moved or mixed up")]
    WrongFolder {
        /// By the control file.
        found: String,
    },
    /// Unknown what was acknowledged.
    #[error(transparent)]
    Acked(#[from] AckedFileError),
    /// Acknowledged WAL does not decode (H6).
    #[error(
        "WAL was acknowledged up to {acked} but is readable only up to {readable} ({reason}): acknowledged WAL of \
         this node is corrupt, so it must not vote"
    )]
    Rot {
        /// Noted end.
        acked: Lsn,
        /// End of the last valid record.
        readable: Lsn,
        /// Why it ends there.
        reason: String,
    },
    /// A later release has made it.
    #[error("{0}: update this safekeeper")]
    Version(#[from] UnknownVersion),
    /// The scan cannot even start.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The disk.
    #[error("could not read WAL: {0}")]
    Io(#[from] io::Error),
}

impl RecoveryError {
    /// Whether the process merely had too many files open: the same can succeed later.
    pub fn lacks_files(&self) -> bool {
        let (Self::Io(error) | Self::ControlFile(ControlFileError::Io(error)) | Self::Acked(AckedFileError::Io(error))) =
            self
        else {
            return false;
        };
        open_files::are_used_up(error)
    }
}

/// How much of the WAL is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checks {
    /// Nothing before commit_lsn, because the timeline's creation has just verified it.
    Created,
    /// From the persisted commit_lsn on.
    End,
    /// The megabytes before it too.
    LookBack,
}

/// What the disk says.
pub struct Recovered {
    /// From the control file.
    pub state: AcceptorState,
    /// End of the last valid record.
    pub flush_lsn: Lsn,
    /// The side file.
    pub acked: AckedFile,
    /// Continues at `flush_lsn`.
    pub decoder: StreamDecoder,
    /// Segments whose space is only reserved, and up to where each was written.
    pub reserved: HashMap<u64, u64>,
}

/// Reads a timeline's folder: decodes from the persisted commit_lsn to the last valid record. What follows it is a torn tail,
/// which the next Elected zeroes, unless the side file says that it was acknowledged.
///
/// Everything is fsynced before it is believed: what only the kernel's memory still holds after a killed process must not be promised, and what
/// it holds after a flush that failed is not even on its way to the disk ([`durable_file::sync_and_read_anew`]). Names too: a control file and
/// a timeline's folder are renamed into their places, and a loss of power could bring back what was there before, with an older vote (H1).
pub fn recover(path: &Path, sync: bool, checks: Checks) -> Result<Recovered, RecoveryError> {
    if sync {
        durable_file::sync_folder(path)?;
        durable_file::sync_parent(path)?;
    }
    let state = control_file::read(path)?;
    let folder = SegmentFolder::new(path.to_owned(), state.identity.wal_segment_size_bytes.into(), sync);
    if let Some(tail) = state.archived_tail {
        // A crash came before all was removed, or after it was brought back: then nothing was added yet.
        folder.remove_all(tail.end.segment_number(folder.segment_size_bytes()))?;
        let (acked, decoder) = (AckedFile::removed(path, tail.end), decoder_at(&state, tail.end)?);
        return Ok(Recovered { state, flush_lsn: tail.end, acked, decoder, reserved: HashMap::new() });
    }
    let acked = AckedFile::open(path)?;
    let acknowledged = acked.end().max(state.commit_lsn);
    let (number, size) = (state.commit_lsn.segment_number(folder.segment_size_bytes()), folder.segment_size_bytes());
    let checksum = if checks == Checks::Created { Ok(None) } else { beginning::checksum(&folder.segment_path(number)) };
    match checksum {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(RecoveryError::Rot {
                acked: acknowledged,
                readable: Lsn(number * size),
                reason: error.to_string(),
            });
        }
        kept => _ = kept?,
    }
    let mut reserved = HashMap::new();
    let (flush_lsn, reason) = scan(&folder, &state, &mut reserved)?;
    if flush_lsn < acknowledged {
        return Err(RecoveryError::Rot { acked: acknowledged, readable: flush_lsn, reason });
    }
    if checks == Checks::LookBack {
        look_back(&folder, &state)?;
    }
    let decoder = decoder_at(&state, flush_lsn)?;
    Ok(Recovered { state, flush_lsn, acked, decoder, reserved })
}

/// A decoder for the WAL of this timeline from a record boundary on.
pub fn decoder_at(state: &AcceptorState, at: Lsn) -> Result<StreamDecoder, RecoveryError> {
    let identity = &state.identity;
    let version = Version::from_num(identity.pg_version_num)?;
    Ok(StreamDecoder::new(version, at, identity.wal_segment_size_bytes, Some(identity.system_identifier))?)
}

/// Whether the last committed WAL that is here decodes.
fn look_back(folder: &SegmentFolder, state: &AcceptorState) -> Result<(), RecoveryError> {
    let size = folder.segment_size_bytes();
    let (identity, commit_lsn) = (&state.identity, state.commit_lsn);
    let first = commit_lsn.0.saturating_sub(LOOK_BACK_BYTES).max(identity.start_lsn.segment_start(size).0);
    let mut first = Lsn(first - first % 8192);
    while first < commit_lsn && !folder.segment_path(first.segment_number(size)).exists() {
        first = Lsn((first.segment_number(size) + 1) * size);
    }
    match decode_committed(folder, state, first) {
        // The zeros behind an `XLOG_SWITCH` can be told from rot only by who has read that record (H7).
        Err(RecoveryError::Rot { .. }) if first.segment_offset(size) > 0 => {
            decode_committed(folder, state, first.segment_start(size))
        }
        decoded => decoded,
    }
}

/// From the first record that begins at or behind the page at `first`.
fn decode_committed(folder: &SegmentFolder, state: &AcceptorState, first: Lsn) -> Result<(), RecoveryError> {
    let (identity, commit_lsn) = (&state.identity, state.commit_lsn);
    let version = Version::from_num(identity.pg_version_num)?;
    let mut decoder =
        StreamDecoder::find_first(version, first, identity.wal_segment_size_bytes, Some(identity.system_identifier))?;
    while decoder.fed_until() < commit_lsn {
        let left = commit_lsn.bytes_since(decoder.fed_until());
        let mut piece = vec![0; SCAN_STEP_BYTES.min(left as usize)];
        let read = folder.read(decoder.fed_until(), &mut piece)?;
        piece.truncate(read);
        decoder.feed(Bytes::from(piece));
        if let Err(error) = decoder.skip_to_boundary() {
            let (acked, readable) = (commit_lsn, decoder.last_good_end());
            return Err(RecoveryError::Rot { acked, readable, reason: error.to_string() });
        }
    }
    Ok(())
}

fn scan(
    folder: &SegmentFolder,
    state: &AcceptorState,
    reserved: &mut HashMap<u64, u64>,
) -> Result<(Lsn, String), RecoveryError> {
    let mut decoder = decoder_at(state, state.commit_lsn)?;
    let size = folder.segment_size_bytes();
    let first = state.commit_lsn.segment_number(size);
    for number in first.. {
        let path = folder.segment_path(number);
        if !path.exists() {
            return Ok((decoder.last_good_end(), format!("segment {} is missing", path.display())));
        }
        let file = File::open(&path)?;
        if folder.syncs() {
            durable_file::sync_and_read_anew(&file)?;
        }
        reserved.extend(segments::unwritten_from(&file).map(|written| (number, written)));
        let segment_end = (number + 1) * size;
        while decoder.fed_until().0 < segment_end {
            let left = segment_end - decoder.fed_until().0;
            let mut piece = vec![0; SCAN_STEP_BYTES.min(left as usize)];
            folder.read(decoder.fed_until(), &mut piece)?;
            decoder.feed(Bytes::from(piece));
            if let Err(error) = decoder.skip_to_boundary() {
                return Ok((decoder.last_good_end(), error.to_string()));
            }
        }
    }
    Ok((decoder.last_good_end(), "WAL segment numbers are exhausted".into()))
}
