//! Collects all committed WAL of a timeline whose safekeepers cannot continue it, and writes it to layers (H140).
//!
//! A recovery may give up the WAL that is reported as unreadable. Any other failure is an error, so that the operator
//! can repair its cause.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail, ensure};
use ogel_ids::{Lsn, Term};
use ogel_pgwire::Endpoint;
use ogel_service::Shutdown;
use ogel_storage_api::continuity::{Salvage, WalLoss};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{
    FollowError, MAX_CHUNK_BYTES,
    decode::{Decoder, IngestError},
    flush,
};
use crate::{
    remote::archived_wal::{ArchivedWal, is_outage},
    timeline::{InUse, Timeline, WaitError},
};

/// Long enough to try every safekeeper.
const INGEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why committed WAL cannot be read, if there is such WAL.
type Unreadable = Option<String>;
type Request = (ArchivedWal, oneshot::Sender<anyhow::Result<Unreadable>>);

/// Only the ingest task may add to the open layer or freeze it, so it does the work.
#[derive(Default)]
pub struct SalvageRequests {
    pending: Mutex<Vec<Request>>,
    arrival: Notify,
}

impl SalvageRequests {
    /// Returns when a request is pending.
    pub(super) async fn arrived(&self) {
        while self.pending.lock().is_empty() {
            self.arrival.notified().await;
        }
    }
}

impl InUse {
    /// Ingests what any safekeeper has committed, then the archived WAL beyond it, and flushes the result.
    pub async fn salvage(&self, safekeepers: &[Endpoint], shutdown: &Shutdown) -> anyhow::Result<Salvage> {
        // A timeline ingests nothing until its ancestors have reached their branch points.
        for ancestor in self.ancestors_to_ingest() {
            let error = ancestor.timeline.salvage_own(safekeepers, shutdown).await?;
            // Not the ingested position, which a safekeeper that has returned can advance at any time.
            let salvaged = ancestor.timeline.salvaged(error);
            if salvaged.stored_lsn < ancestor.lsn {
                return Ok(Salvage { incomplete_ancestor: Some(ancestor.timeline.id), ..salvaged });
            }
        }
        let error = self.salvage_own(safekeepers, shutdown).await?;
        Ok(self.salvaged(error))
    }

    fn salvaged(&self, error: Unreadable) -> Salvage {
        let last_commit = self.head().state.newest_commit.map(|time| time.to_string());
        Salvage { stored_lsn: self.disk_consistent_lsn(), last_commit, error, incomplete_ancestor: None }
    }

    async fn salvage_own(&self, safekeepers: &[Endpoint], shutdown: &Shutdown) -> anyhow::Result<Unreadable> {
        loop {
            let archive = self.archived_wal().await?;
            let found = self.survey_with_probe(safekeepers).await;
            let commit_lsn = found.safekeeper_commit_lsn;
            let on_safekeepers = match found.loss {
                Some(WalLoss::WalMissing) => Some("neither the safekeepers nor the object store have it".to_owned()),
                _ => self.ingest_until(commit_lsn, safekeepers, shutdown).await?,
            };
            let before = self.last_record_lsn();
            if self.disk_consistent_lsn() >= before.max(archive.end()).max(commit_lsn) {
                return Ok(None);
            }
            let in_archive = self.ingest_and_flush(archive).await?;
            let reached = self.disk_consistent_lsn();
            // The safekeepers may be able to continue after the part that only the archive had.
            if reached <= before || reached >= commit_lsn {
                return Ok(in_archive.or(on_safekeepers.filter(|_| reached < commit_lsn)));
            }
        }
    }

    async fn ingest_until(
        &self,
        lsn: Lsn,
        safekeepers: &[Endpoint],
        shutdown: &Shutdown,
    ) -> anyhow::Result<Unreadable> {
        loop {
            let before = self.last_record_lsn();
            match self.wait_for(lsn.max(before), Term(u64::MAX), INGEST_TIMEOUT, shutdown).await {
                Err(WaitError::TimedOut { reached, .. }) if reached > before => {}
                Err(error @ WaitError::TimedOut { .. }) => {
                    let uploads = self.store.status();
                    ensure!(uploads.queued == 0, "{}", uploads.error.as_deref().unwrap_or("uploads are pending"));
                    // The time proves nothing: ingestion also waits for memory, for the disks and for a large record.
                    ensure!(
                        self.ingest_status().stopped || !self.has_record_after(safekeepers, before, lsn).await?,
                        "a safekeeper has the WAL, but its ingestion is delayed: {error}"
                    );
                    return Ok(Some(error.to_string()));
                }
                waited => return Ok(waited.map(|()| None)?),
            }
        }
    }

    async fn ingest_and_flush(&self, archive: ArchivedWal) -> anyhow::Result<Unreadable> {
        let (sender, mut result) = oneshot::channel();
        self.salvage_requests.pending.lock().push((archive, sender));
        self.salvage_requests.arrival.notify_one();
        let began = Instant::now();
        loop {
            if let Ok(result) = timeout(POLL_INTERVAL, &mut result).await {
                return result.unwrap_or_else(|_| Err(anyhow!("the timeline was closed")));
            }
            let status = self.ingest_status();
            if status.stopped {
                // This fails unless the WAL was the cause.
                self.flush_stopped().await?;
                return Ok(status.error);
            }
            let is_ignored = began.elapsed() > INGEST_TIMEOUT && !self.salvage_requests.pending.lock().is_empty();
            if self.is_ending() || is_ignored {
                bail!("the timeline does not ingest WAL: {}", status.error.as_deref().unwrap_or("it is not open"));
            }
        }
    }
}

/// Carries out the pending requests. Fails only if the timeline can ingest nothing more.
pub(super) async fn serve(timeline: &Arc<Timeline>) -> Result<(), FollowError> {
    loop {
        let Some((archive, sender)) = timeline.salvage_requests.pending.lock().pop() else { return Ok(()) };
        let ingested = match ingest_archive(timeline, &archive).await {
            // The requester finds the timeline stopped.
            Err(FollowError::Ingest(error)) if error.is_final() => {
                timeline.salvage_requests.pending.lock().push((archive, sender));
                return Err(error.into());
            }
            ingested => ingested,
        };
        let result = flush(timeline).await.and(ingested);
        let _requester_is_gone = sender.send(result.map_err(|error| anyhow!("{error}")));
    }
}

async fn ingest_archive(timeline: &Arc<Timeline>, archive: &ArchivedWal) -> Result<Unreadable, FollowError> {
    let mut position = timeline.last_record_lsn();
    let mut decoder = Decoder::new(timeline.clone(), position)?;
    let (archived_lsn, mut archive) = (archive.end(), archive.clone());
    let (mut downloaded, mut defect) = (Vec::new().into_iter(), None);
    while position < archive.end() {
        let Some(wal) = downloaded.next() else {
            downloaded = archive.read_several(timeline.store().store(), position).await.into_iter();
            continue;
        };
        let mut wal = match wal {
            Ok(wal) => wal,
            Err(error) if is_outage(&error) => return Err(FollowError::Disk(error)),
            Err(error) => {
                // After a shorter object, the corrupt one is the cause of the gap.
                if archive.key_at(position).is_some() || defect.is_none() {
                    defect = Some(format!("{error:#}"));
                }
                if !archive.use_spare(position) {
                    break;
                }
                downloaded = Vec::new().into_iter();
                continue;
            }
        };
        while !wal.is_empty() {
            let chunk = wal.split_to(wal.len().min(MAX_CHUNK_BYTES));
            let end = Lsn(position.0 + chunk.len() as u64);
            decoder.feed(std::mem::replace(&mut position, end), chunk)?;
            match super::decode(timeline, &mut decoder).await {
                // Unlike the safekeepers, the archive has no other copy to try.
                Err(FollowError::Ingest(IngestError::Stream(error))) if !error.is_other_version() => {
                    return Ok(Some(format!("the archived WAL is corrupt: {error}")));
                }
                decoded => decoded?,
            };
            if timeline.should_freeze(Duration::ZERO) {
                flush(timeline).await?;
            }
        }
    }
    Ok(defect.filter(|_| position < archived_lsn))
}
