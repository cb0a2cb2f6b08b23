//! Repairs timelines whose acknowledged WAL is damaged (H6) from the peers, by itself, as soon as one has what is needed.
//!
//! The damaged copy is compared with the peer's from the segment of the damage on, and what differs is written again. Until the
//! whole log decodes, the node has no vote in the timeline. Which peer's WAL may be taken is `quorum`'s decision
//! ([`quorum::Repair::plan`]). A damaged control file cannot be repaired: it says what this node has promised.
//!
//! Where the WAL that is needed has gone from the object store, the whole log is exchanged: [`renewal`].

mod renewal;

use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ogel_ids::Lsn;
use ogel_object_store::StoreError;
use ogel_pgwire::WireError;
use ogel_service::Shutdown;
use ogel_util::Backoff;
use quorum::{AcceptorState, PeerStatus, Repair};

use crate::{
    disk::{
        SegmentWriter,
        acked_file::{AckedFile, AckedFileError},
        control_file::{self, ControlFileError},
        recovery::{self, Checks, RecoveryError},
        segments::{SegmentError, SegmentFolder},
    },
    health::REPAIR,
    peers::{
        ask,
        report::Report,
        wal_stream::{FetchError, WalStream},
    },
    registry::{InstallError, Registry},
    rejoin::pull::PullError,
    timeline_key::TimelineKey,
};

/// How often a damaged timeline is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Between two tries that cost requests to the object store, or a copy of the log.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Compared and written at once: WAL's own pages.
const PAGE_BYTES: usize = 8192;
/// Up to where a log counts as readable that nobody can continue.
const OUTDATED: Lsn = Lsn::INVALID;

/// Why a timeline is not repaired yet; it is tried again.
#[derive(Debug, thiserror::Error)]
enum RepairError {
    /// No peer has the WAL, or none answers.
    #[error("no other reachable safekeeper has matching WAL up to {0}")]
    NoSource(Lsn),
    /// The source.
    #[error("could not fetch WAL from the source safekeeper: {0}")]
    Fetch(#[from] FetchError),
    /// Segments.
    #[error(transparent)]
    Segment(#[from] SegmentError),
    /// Other files.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The control file.
    #[error(transparent)]
    Control(#[from] ControlFileError),
    /// The side file.
    #[error(transparent)]
    Acked(#[from] AckedFileError),
    /// Still not sound.
    #[error("the repaired timeline failed validation: {0}")]
    Unsound(#[from] RecoveryError),
    /// The others are away.
    #[error("no peer that has the timeline is reachable")]
    NoPeer,
    /// The floor is not known.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A new copy cannot be made.
    #[error(transparent)]
    Pull(#[from] PullError),
    /// It cannot be put in place.
    #[error(transparent)]
    Install(#[from] InstallError),
}

impl RepairError {
    /// How long the next try waits, when this one came after a wait of `before`. What has asked the object store or has copied a log is
    /// tried less and less often: a full disk, or one that cannot exchange folders, stays so for days.
    fn pause(&self, before: Duration) -> Duration {
        match self {
            Self::Store(_) | Self::Pull(_) | Self::Install(_) | Self::Fetch(FetchError::Wire(WireError::Server(_))) => {
                Backoff { min: RETRY_INTERVAL, max: LONGEST_PAUSE }.after(before)
            }
            _ => Duration::ZERO,
        }
    }
}

/// Repairs what is damaged, now and later, until shutdown.
pub async fn run(registry: Arc<Registry>, shutdown: Shutdown) {
    tokio::select! {
        () = repair_damaged(&registry) => {}
        () = renewal::withdraw_outdated(&registry) => {}
        () = shutdown.wait() => {}
    }
}

async fn repair_damaged(registry: &Registry) {
    // When a timeline's last try failed, and how long it waits.
    let mut pauses: HashMap<TimelineKey, (Instant, Duration)> = HashMap::new();
    let mut errors: HashMap<TimelineKey, String> = HashMap::new();
    loop {
        let before = std::mem::take(&mut pauses);
        for (key, readable) in registry.damaged() {
            let (since, pause) = before.get(&key).copied().unwrap_or((Instant::now(), Duration::ZERO));
            if since.elapsed() < pause {
                pauses.insert(key, (since, pause));
                continue;
            }
            match repair_or_renew(registry, key, readable).await {
                Ok(bytes) => registry.repaired(key, bytes).await,
                Err(error) => {
                    registry.not_repaired(key, &error.to_string());
                    errors.insert(key, error.to_string());
                    pauses.insert(key, (Instant::now(), error.pause(pause)));
                }
            }
        }
        errors.retain(|key, _| pauses.contains_key(key));
        REPAIR.report_all(errors.iter().map(|(key, error)| (key.to_string(), error.clone())));
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns how many bytes were written.
async fn repair_or_renew(registry: &Registry, key: TimelineKey, readable: Lsn) -> Result<u64, RepairError> {
    if readable == OUTDATED {
        // Peers that are away are looked for each second; the object store charges for each question.
        if reports(registry, key).await.is_empty() {
            return Err(RepairError::NoPeer);
        }
        return renewal::renew(registry, key, registry.shared().floor(key).await?).await;
    }
    match repair(registry, key, readable).await {
        Err(error @ RepairError::Fetch(FetchError::Wire(WireError::Server(_)))) => {
            let floor = registry.shared().floor(key).await?;
            if readable < floor { renewal::renew(registry, key, floor).await } else { Err(error) }
        }
        done => done,
    }
}

/// Returns how many bytes were written again.
async fn repair(registry: &Registry, key: TimelineKey, readable: Lsn) -> Result<u64, RepairError> {
    let (path, shared) = (registry.path(key), registry.shared().clone());
    let (state, acked) = blocking({
        let path = path.clone();
        move || Ok((control_file::read(&path)?, AckedFile::open(&path)?.end()))
    })
    .await?;
    let acknowledged = acked.max(state.commit_lsn);
    let statuses: Vec<PeerStatus> = reports(registry, key).await.into_iter().map(|(status, _)| status).collect();
    let plan = Repair::plan(&state, acknowledged, &statuses);
    let plan = plan.ok_or(RepairError::NoSource(acknowledged))?;
    let address = registry.peers().address(plan.source).ok_or(RepairError::NoSource(acknowledged))?;
    let size = u64::from(state.identity.wal_segment_size_bytes);
    let from = readable.min(plan.end).segment_start(size);
    let mut target = Target::new(&path, &state, shared.sync);
    let mut stream = WalStream::open(key, address, plan.source_term, from..plan.end).await?;
    while let Some((begin, wal)) = stream.next().await? {
        target = blocking(move || target.put(begin, &wal)).await?;
    }
    let written_bytes = target.written_bytes;
    tracing::info!(timeline = %key, source = %plan.source, from = %from, to = %plan.end, written_bytes, "compared corrupt WAL with a peer's copy and rewrote the differences");
    blocking(move || finish(&path, target, plan.end, acked, shared.sync)).await?;
    Ok(written_bytes)
}

async fn reports(registry: &Registry, key: TimelineKey) -> Vec<(PeerStatus, Report)> {
    let mut reports = Vec::new();
    for (_, address) in registry.peers().addresses() {
        if let Ok(report) = ask::report(&address, key).await
            && let Ok((status, _)) = report.status()
        {
            reports.push((status, report));
        }
    }
    reports
}

/// The copy that is repaired.
struct Target {
    folder: Arc<SegmentFolder>,
    writer: SegmentWriter,
    written_bytes: u64,
}

impl Target {
    fn new(path: &Path, state: &AcceptorState, sync: bool) -> Self {
        let size = state.identity.wal_segment_size_bytes.into();
        let folder = Arc::new(SegmentFolder::new(path.to_owned(), size, sync));
        Self { writer: SegmentWriter::new(folder.clone()), folder, written_bytes: 0 }
    }

    /// Writes those pages that differ.
    fn put(mut self, begin: Lsn, wal: &Bytes) -> Result<Self, RepairError> {
        // What is packed would count before what is written here.
        self.folder.forget_beginning(begin.segment_number(self.folder.segment_size_bytes()))?;
        self.writer.make_room(begin, Lsn(begin.0 + wal.len() as u64))?;
        let mut at = begin;
        while at.0 < begin.0 + wal.len() as u64 {
            let rest = &wal[at.bytes_since(begin) as usize..];
            let piece = &rest[..rest.len().min(PAGE_BYTES - at.0 as usize % PAGE_BYTES)];
            let mut here = [0; PAGE_BYTES];
            self.folder.read(at, &mut here[..piece.len()])?;
            if here[..piece.len()] != *piece {
                self.writer.write(at, piece)?;
                self.written_bytes += piece.len() as u64;
            }
            at.0 += piece.len() as u64;
        }
        self.writer.sync()?;
        Ok(self)
    }
}

fn finish(path: &Path, mut target: Target, end: Lsn, acked: Lsn, sync: bool) -> Result<(), RepairError> {
    if end < acked {
        // First: zeros below a noted end would be taken for rot after a crash.
        let mut note = AckedFile::open(path)?;
        note.write(end)?;
        note.sync()?;
        target.writer.cut(end)?;
    }
    recovery::recover(path, sync, Checks::End)?;
    Ok(())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RepairError> + Send + 'static,
) -> Result<T, RepairError> {
    ogel_service::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_keeps_failing_is_rare_and_peers_are_looked_for_at_once() {
        let failed = RepairError::Install(InstallError::Io(io::ErrorKind::InvalidInput.into()));
        let pauses = std::iter::successors(Some(Duration::ZERO), |before| Some(failed.pause(*before)));
        assert_eq!(pauses.take(9).map(|pause| pause.as_secs()).collect::<Vec<_>>(), [0, 1, 2, 4, 8, 16, 32, 60, 60]);
        for away in [RepairError::NoPeer, RepairError::NoSource(Lsn(8))] {
            assert_eq!(away.pause(LONGEST_PAUSE), Duration::ZERO, "commits may wait for this node");
        }
    }
}
