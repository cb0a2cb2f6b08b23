//! Detects that the safekeepers have lost committed WAL, as after the restore of a disk snapshot (H140).
//!
//! The pageserver ingests only committed WAL, the archive contains only committed WAL, a branch begins in ingested WAL,
//! and a safekeeper's commit position was true when it was set. A majority has flushed committed WAL and never
//! truncates it. So if the WAL of a majority ends before one of these positions, it was rolled back.
//!
//! The opposite is detected too: the layers end before the oldest WAL that still exists, because the object store and
//! the pageserver's disk have lost later ones (H143).

use std::{ops::Range, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_object_store::{ObjectStore, StoreError};
use ogel_pgwire::{Client, ConnectOptions, Endpoint, WireError, sqlstate};
use ogel_storage_api::continuity::{Continuity, WalLoss};
use tokio::time::{Instant, timeout, timeout_at};
use wal_decoder::stream::StreamDecoder;

use crate::{
    branch::{
        quorum_position::{Poll, commit_lsn, poll},
        wal_of,
    },
    remote::archived_wal::ArchivedWal,
    timeline::{Ancestor, Timeline},
};

/// How long a safekeeper is awaited after a majority has responded. It may be the only one that has later commits.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// For a listing of the archive, and for each response of a safekeeper.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

const UNDEFINED_FILE: &str = "58P01";

/// What is known about the continuity of an open timeline.
#[derive(Debug, Clone, Copy, Default)]
pub struct ContinuityState {
    /// The result of the last survey.
    pub loss: Option<WalLoss>,
    /// The highest committed position that the last survey found. Its WAL may no longer exist.
    pub committed_lsn: Lsn,
    /// The end of the archived WAL when it was last listed.
    archive_end: Lsn,
    /// Committed WAL at this position was found neither in the archive nor on a safekeeper.
    missing_lsn: Option<Lsn>,
    /// The epoch of the connections to the safekeepers in which the complete check has last run.
    pub(crate) verified_epoch: Option<u64>,
}

impl Timeline {
    pub fn continuity(&self) -> ContinuityState {
        *self.continuity.lock()
    }

    /// Lists the archived WAL, whose end later surveys take into account.
    pub async fn archived_wal(&self) -> Result<ArchivedWal, StoreError> {
        let store = self.store().store();
        let archive = ArchivedWal::list(store, (self.tenant, self.id), self.wal_segment_size.into()).await?;
        self.continuity.lock().archive_end = archive.end();
        Ok(archive)
    }

    /// The complete examination for a recovery, which includes the ancestors' WAL up to each branch point.
    pub async fn examine(&self, safekeepers: &[Endpoint]) -> Result<Continuity, StoreError> {
        for ancestor in self.ancestors_to_ingest() {
            let archive = ancestor.timeline.archived_wal().await?;
            let found = ancestor.timeline.survey_with_probe(safekeepers).await;
            let lacks_wal = match found.loss {
                Some(WalLoss::WalMissing) => ancestor.timeline.continuity().missing_lsn < Some(ancestor.lsn),
                loss => loss.is_some() && ancestor.timeline.continuous_end(&archive, &found) < ancestor.lsn,
            };
            if lacks_wal {
                return Ok(Continuity { loss: Some(WalLoss::BranchPointLost), ..found });
            }
        }
        let archive = self.archived_wal().await?;
        let found = self.survey_with_probe(safekeepers).await;
        // An unavailable safekeeper may have the WAL of the gap.
        let has_gap = found.unavailable == 0 && self.continuous_end(&archive, &found) < archive.end();
        Ok(Continuity { loss: found.loss.map(|loss| if has_gap { WalLoss::WalMissing } else { loss }), ..found })
    }

    /// How far the archive continues the WAL of the pageserver and the safekeepers without a gap.
    fn continuous_end(&self, archive: &ArchivedWal, found: &Continuity) -> Lsn {
        archive.end_from(self.last_record_lsn().max(found.safekeeper_commit_lsn))
    }

    /// Whether a safekeeper sends the record after `lsn` intact. Fails if that is not certain, as when the safekeeper
    /// that has reported `reported_lsn` as committed no longer responds.
    pub(crate) async fn has_record_after(
        &self,
        safekeepers: &[Endpoint],
        lsn: Lsn,
        reported_lsn: Lsn,
    ) -> anyhow::Result<bool> {
        let mut highest_lsn = Lsn::INVALID;
        for address in safekeepers {
            let open = async {
                let mut client = connect(address, (self.tenant, self.id)).await?;
                anyhow::Ok((commit_lsn(&mut client).await?, client))
            };
            let Ok(Ok((end, client))) = timeout(PROBE_TIMEOUT, open).await else { continue };
            highest_lsn = highest_lsn.max(end);
            let decoder =
                StreamDecoder::new(self.pg_version, lsn, self.wal_segment_size, Some(self.system_identifier))?;
            match sends_record(client, decoder, end).await {
                Ok(true) => return Ok(true),
                Err(error) if !is_unreadable(&error) => bail!("could not read WAL from safekeeper {address}: {error}"),
                _ => {}
            }
        }
        ensure!(highest_lsn >= reported_lsn, "the safekeeper that has the WAL up to {reported_lsn} does not respond");
        Ok(false)
    }

    /// The ancestors that have not ingested up to their branch points, oldest first.
    pub(crate) fn ancestors_to_ingest(&self) -> Vec<Arc<Ancestor>> {
        let mut ancestors: Vec<_> = self.ancestors().filter(|one| one.timeline.last_record_lsn() < one.lsn).collect();
        ancestors.reverse();
        ancestors
    }

    /// [`Timeline::survey`], which also finds out whether the WAL that is still to be ingested exists.
    pub async fn survey_with_probe(&self, safekeepers: &[Endpoint]) -> Continuity {
        let found = self.survey(safekeepers).await;
        if !found.has_quorum || found.loss.is_some_and(|loss| loss != WalLoss::WalMissing) {
            return found;
        }
        let (store, wanted) = (self.store().store(), self.last_record_lsn()..found.safekeeper_commit_lsn);
        match missing_wal(store, safekeepers, (self.tenant, self.id), self.wal_segment_size.into(), wanted).await {
            Ok(lsn) if std::mem::replace(&mut self.continuity.lock().missing_lsn, lsn) != lsn => {}
            // The ingest reports an outage.
            _ => return found,
        }
        self.survey(safekeepers).await
    }

    /// Compares the safekeepers' WAL with what is known to be committed, and records the result.
    pub async fn survey(&self, safekeepers: &[Endpoint]) -> Continuity {
        let (key, members) = ((self.tenant, self.id), safekeepers.len());
        let known = self.last_record_lsn().max(self.continuity().archive_end);
        let last_branch_point = self.branches().into_values().max().unwrap_or_default();
        let mut polled = poll(safekeepers, key, GRACE, true).await;
        let safekeeper_commit_lsn = polled.positions.iter().map(|one| one.commit_lsn).max().unwrap_or_default();
        let committed_lsn = known.max(safekeeper_commit_lsn);
        if committed_lsn > known && loss(&polled, committed_lsn, members).is_some() {
            // A running primary may have committed between the responses. Only later ones prove anything.
            polled = poll(safekeepers, key, GRACE, false).await;
        }
        let mut state = self.continuity.lock();
        let is_wal_missing = state.missing_lsn.is_some_and(|lsn| self.last_record_lsn() <= lsn);
        let proven_lsn = committed_lsn.max(last_branch_point);
        let loss = loss(&polled, proven_lsn, members).or(is_wal_missing.then_some(WalLoss::WalMissing));
        if loss == Some(WalLoss::RolledBack) && state.loss != loss && !self.is_retired() {
            tracing::error!(
                tenant = %self.tenant, timeline = %self.id, committed_lsn = %proven_lsn,
                "a majority of the safekeepers lacks committed WAL; no primary can start"
            );
        }
        (state.loss, state.committed_lsn) = (loss, proven_lsn);
        Continuity {
            loss,
            committed_lsn,
            safekeeper_commit_lsn,
            safekeeper_flush_lsn: polled.positions.iter().map(|one| one.flush_lsn).max().unwrap_or_default(),
            has_quorum: 2 * polled.positions.len() > members,
            unavailable: members - polled.positions.len() - polled.without,
        }
    }
}

/// The first position in `wanted` whose WAL neither the archive nor a safekeeper has. Fails if that is not certain.
pub(crate) async fn missing_wal(
    store: &ObjectStore,
    safekeepers: &[Endpoint],
    id: (TenantId, TimelineId),
    segment_size_bytes: u64,
    wanted: Range<Lsn>,
) -> anyhow::Result<Option<Lsn>> {
    if wanted.is_empty() {
        return Ok(None);
    }
    let listing = timeout(PROBE_TIMEOUT, ArchivedWal::list(store, id, segment_size_bytes));
    let lsn = listing.await.context("timed out listing the archived WAL")??.end_from(wanted.start);
    if lsn >= wanted.end {
        return Ok(None);
    }
    // A safekeeper removes its oldest WAL first, so one that has this position has the later ones.
    let probes = safekeepers.iter().map(|address| timeout(PROBE_TIMEOUT, has_wal(address, id, lsn)));
    let answers: Vec<bool> = join_all(probes).await.into_iter().flatten().flatten().collect();
    if answers.contains(&true) {
        return Ok(None);
    }
    ensure!(2 * answers.len() > safekeepers.len(), "too few safekeepers reported whether they have the WAL at {lsn}");
    Ok(Some(lsn))
}

async fn connect(address: &Endpoint, (tenant, timeline): (TenantId, TimelineId)) -> Result<Client, WireError> {
    let options = ConnectOptions::new(address.clone())
        .parameter("replication", "true")
        .parameter("application_name", "pageserver")
        .setting("ogel.tenant", tenant)
        .setting("ogel.timeline", timeline);
    Client::connect(&options).await
}

async fn has_wal(address: &Endpoint, id: (TenantId, TimelineId), lsn: Lsn) -> Result<bool, WireError> {
    let receive = async {
        let client = connect(address, id).await?;
        let (mut reader, _writer) = client.copy_both(&format!("START_REPLICATION PHYSICAL {lsn} TIMELINE 1")).await?;
        while wal_of(reader.receive().await?.ok_or(WireError::Closed)?).is_none() {}
        Ok(true)
    };
    match receive.await {
        Err(error) if is_unreadable(&error) => Ok(false),
        received => received,
    }
}

/// Whether the WAL from the decoder's position up to `end` begins with a valid record, which is not kept in memory.
async fn sends_record(client: Client, mut decoder: StreamDecoder, end: Lsn) -> Result<bool, WireError> {
    if decoder.fed_until() >= end {
        return Ok(false);
    }
    let timed_out = |_| WireError::TimedOut("waiting for WAL");
    let command = format!("START_REPLICATION PHYSICAL {} TIMELINE 1", decoder.fed_until());
    let (mut reader, _writer) = timeout(PROBE_TIMEOUT, client.copy_both(&command)).await.map_err(timed_out)??;
    let mut deadline = Instant::now() + PROBE_TIMEOUT;
    while decoder.fed_until() < end {
        let message = timeout_at(deadline, reader.receive()).await.map_err(timed_out)??;
        let Some((_, wal)) = wal_of(message.ok_or(WireError::Closed)?) else { continue };
        decoder.feed(wal);
        match decoder.skip_record() {
            Ok(None) => deadline = Instant::now() + PROBE_TIMEOUT,
            decoded => return Ok(decoded.is_ok()),
        }
    }
    Ok(false)
}

/// Whether the safekeeper has reported that the WAL is missing or corrupt.
fn is_unreadable(error: &WireError) -> bool {
    let codes = [UNDEFINED_FILE, sqlstate::DATA_CORRUPTED];
    matches!(error, WireError::Server(refusal) if codes.contains(&refusal.sqlstate.as_str()))
}

/// An empty safekeeper and a lagging one are not added up: both recover from the third.
fn loss(polled: &Poll, committed_lsn: Lsn, members: usize) -> Option<WalLoss> {
    let leaves_no_majority = |count: usize| count > 0 && 2 * count >= members;
    let outdated = polled.positions.iter().filter(|one| one.flush_lsn < committed_lsn).count();
    match leaves_no_majority(outdated) {
        true => Some(WalLoss::RolledBack),
        false => leaves_no_majority(polled.without).then_some(WalLoss::QuorumLost),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branch::quorum_position::Position;

    #[test]
    fn only_a_majority_without_committed_wal_is_a_loss() {
        let loss = |flushed: &[u64], without, members| {
            let mut polled = Poll::default();
            polled.positions.extend(flushed.iter().map(|lsn| Position { flush_lsn: Lsn(*lsn), commit_lsn: Lsn(0) }));
            polled.without = without;
            super::loss(&polled, Lsn(20), members)
        };
        assert_eq!(loss(&[20, 30, 10], 0, 3), None, "one lags");
        assert_eq!(loss(&[20, 10], 1, 3), None, "one lags, and one has lost its disk");
        assert_eq!(loss(&[10], 0, 3), None, "two are down");
        assert_eq!(loss(&[], 0, 0), None);
        assert_eq!(loss(&[10, 10], 0, 3), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[10, 19, 20], 0, 3), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[10], 0, 1), Some(WalLoss::RolledBack));
        assert_eq!(loss(&[20], 2, 3), Some(WalLoss::QuorumLost));
    }
}
