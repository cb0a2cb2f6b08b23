//! Collects all committed WAL of a timeline whose safekeepers cannot continue it, and writes it to layers (H140).
//!
//! A branch usually relies on its parent's safekeepers for the WAL that is not in layers yet. After this it does not.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use ogel_ids::{Lsn, Term};
use ogel_object_store::StoreError;
use ogel_pgwire::Endpoint;
use ogel_service::Shutdown;
use ogel_storage_api::continuity::{Salvage, WalLoss};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{FollowError, MAX_CHUNK_BYTES, decode::Decoder, flushed};
use crate::{
    remote::archived_wal::ArchivedWal,
    timeline::{Timeline, WaitError},
};

/// Long enough to try every safekeeper.
const INGEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Request = (ArchivedWal, oneshot::Sender<anyhow::Result<()>>);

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

impl Timeline {
    /// Ingests what any safekeeper has committed, then the archived WAL beyond it, and flushes the result.
    pub async fn salvage(&self, safekeepers: &[Endpoint], shutdown: &Shutdown) -> Result<Salvage, StoreError> {
        let archive = self.archived_wal().await?;
        let found = self.survey_with_probe(safekeepers).await;
        let commit_lsn = found.safekeeper_commit_lsn;
        let from_safekeeper = match found.loss {
            Some(WalLoss::WalMissing) => Err(anyhow!("neither the safekeepers nor the object store have it")),
            _ => self.ingest_until(commit_lsn, shutdown).await,
        };
        let from_archive = self.ingest_and_flush(&archive).await;
        let outcome = from_archive.and(if self.last_record_lsn() >= commit_lsn { Ok(()) } else { from_safekeeper });
        Ok(Salvage {
            stored_lsn: self.disk_consistent_lsn(),
            last_commit: self.head().state.newest_commit.map(|time| time.to_string()),
            error: outcome.err().map(|error| format!("{error:#}")),
        })
    }

    async fn ingest_until(&self, lsn: Lsn, shutdown: &Shutdown) -> anyhow::Result<()> {
        loop {
            let before = self.last_record_lsn();
            match self.wait_for(lsn.max(before), Term(u64::MAX), INGEST_TIMEOUT, shutdown).await {
                Err(WaitError::TimedOut { reached, .. }) if reached > before => {}
                waited => return Ok(waited?),
            }
        }
    }

    async fn ingest_and_flush(&self, archive: &ArchivedWal) -> anyhow::Result<()> {
        if self.disk_consistent_lsn() >= self.last_record_lsn().max(archive.end()) {
            return Ok(());
        }
        let (sender, mut result) = oneshot::channel();
        self.salvage_requests.pending.lock().push((archive.clone(), sender));
        self.salvage_requests.arrival.notify_one();
        let began = Instant::now();
        loop {
            if let Ok(result) = timeout(POLL_INTERVAL, &mut result).await {
                return result.unwrap_or_else(|_| Err(anyhow!("the timeline was closed")));
            }
            let status = self.ingest_status();
            let is_ignored = began.elapsed() > INGEST_TIMEOUT && !self.salvage_requests.pending.lock().is_empty();
            if status.stopped || self.is_ending() || is_ignored {
                bail!("the timeline does not ingest WAL: {}", status.error.as_deref().unwrap_or("it is not open"));
            }
        }
    }
}

/// Carries out the pending requests. Fails only if the timeline can ingest nothing more.
pub(super) async fn serve(timeline: &Arc<Timeline>) -> Result<(), FollowError> {
    let requests = std::mem::take(&mut *timeline.salvage_requests.pending.lock());
    for (archive, sender) in requests {
        let ingested = match ingest_archive(timeline, &archive).await {
            // A part of a record may be in the open layer, which therefore must not be flushed.
            Err(FollowError::Ingest(error)) if error.is_final() => {
                let _requester_is_gone = sender.send(Err(anyhow!("{error}")));
                return Err(error.into());
            }
            ingested => ingested,
        };
        let _requester_is_gone = sender.send(ingested.and(flush(timeline).await).map_err(|error| anyhow!("{error}")));
    }
    Ok(())
}

async fn ingest_archive(timeline: &Arc<Timeline>, archive: &ArchivedWal) -> Result<(), FollowError> {
    let mut position = timeline.last_record_lsn();
    let mut decoder = Decoder::new(timeline.clone(), position)?;
    let mut downloaded = Vec::new().into_iter();
    while position < archive.end() {
        let Some(wal) = downloaded.next() else {
            downloaded = archive.read_several(timeline.store().store(), position).await.into_iter();
            continue;
        };
        let mut wal = wal.map_err(FollowError::Disk)?;
        while !wal.is_empty() {
            let chunk = wal.split_to(wal.len().min(MAX_CHUNK_BYTES));
            let end = Lsn(position.0 + chunk.len() as u64);
            decoder.feed(std::mem::replace(&mut position, end), chunk)?;
            super::decode(timeline, &mut decoder).await?;
            if timeline.should_freeze(Duration::ZERO) {
                flush(timeline).await?;
            }
        }
    }
    Ok(())
}

async fn flush(timeline: &Arc<Timeline>) -> Result<(), FollowError> {
    timeline.freeze();
    let timeline = timeline.in_use();
    flushed(ogel_service::task::spawn_blocking(move || timeline.flush_frozen()).await)
}
