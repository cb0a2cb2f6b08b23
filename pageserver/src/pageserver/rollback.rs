//! Refuses the current state of a timeline whose safekeepers were rolled back, and looks for such timelines in the
//! background (H140).

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use ogel_ids::Lsn;
use ogel_storage_api::continuity::{Rollback, Rollbacks, WalLoss};
use tokio::time::timeout;

use super::{Pageserver, TimelineSlot};
use crate::{branch::point::PointError, timeline::Timeline};

/// Computes must start during an outage of the object store, so the archive is awaited only for this time.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);
const PARALLEL_SURVEYS: usize = 8;

/// A primary would overwrite committed WAL.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot start a primary at {start_lsn}, because WAL was committed up to {committed_lsn}: the safekeepers that \
     elected it were rolled back to an older state"
)]
pub struct OutdatedWal {
    start_lsn: Lsn,
    committed_lsn: Lsn,
}

impl Pageserver {
    /// Checks the position at which an elected primary would append its first record.
    pub(crate) async fn check_primary(&self, timeline: &Timeline, start_lsn: Lsn) -> Result<(), OutdatedWal> {
        let outdated = || {
            let committed_lsn = timeline.continuity().committed_lsn.max(timeline.last_record_lsn());
            let is_outdated = committed_lsn.record_end(timeline.wal_segment_size.into()) > start_lsn;
            is_outdated.then_some(OutdatedWal { start_lsn, committed_lsn })
        };
        if !self.is_verified(timeline) || outdated().is_some() {
            self.verify(timeline).await;
        }
        outdated().map_or(Ok(()), Err)
    }

    /// Checks that the safekeepers' position covers all commits, before a reader takes it for the current state.
    pub(crate) async fn check_reader(&self, timeline: &Timeline) -> Result<(), PointError> {
        // A follower's safekeepers have only the WAL of the last backup.
        if self.follows_copies || self.is_verified(timeline) {
            return Ok(());
        }
        self.verify(timeline).await;
        let state = timeline.continuity();
        match state.loss {
            Some(WalLoss::RolledBack) => Err(PointError::RolledBack { committed_lsn: state.committed_lsn }),
            _ => Ok(()),
        }
    }

    /// A rollback restarts the safekeeper, which ends its connection to this process. So the archive and the
    /// safekeepers are asked only once after each change of these connections.
    fn is_verified(&self, timeline: &Timeline) -> bool {
        let (epoch, state) = (self.news.epoch(), timeline.continuity());
        epoch.is_some() && state.verified_epoch == epoch && state.loss.is_none()
    }

    async fn verify(&self, timeline: &Timeline) {
        let epoch = self.news.epoch();
        let is_listed = matches!(timeout(LISTING_TIMEOUT, timeline.archived_wal()).await, Ok(Ok(_)));
        let survey = timeline.survey(&self.safekeepers).await;
        timeline.continuity.lock().verified_epoch = epoch.filter(|_| is_listed && survey.has_quorum);
    }

    /// The open timelines that the last surveys found rolled back.
    pub fn rollbacks(&self) -> Rollbacks {
        let rollback = |timeline: Arc<Timeline>| {
            let state = timeline.continuity();
            let is_wal_missing = state.loss == Some(WalLoss::WalMissing);
            let rollback = Rollback { timeline: timeline.id, committed_lsn: state.committed_lsn, is_wal_missing };
            (is_wal_missing || state.loss == Some(WalLoss::RolledBack)).then_some(rollback)
        };
        Rollbacks { timelines: self.active_timelines().into_iter().filter_map(rollback).collect() }
    }

    /// Surveys the timelines whose ingest is in doubt, until shutdown begins.
    pub(super) async fn run_surveys(self: Arc<Self>) {
        while timeout(SURVEY_INTERVAL, self.shutdown.wait()).await.is_err() {
            let mut surveys = Vec::new();
            for timeline in self.active_timelines().into_iter().filter(|timeline| needs_survey(timeline)) {
                let safekeepers = self.safekeepers.clone();
                surveys.push(async move { _ = timeline.survey_with_probe(&safekeepers).await });
            }
            tokio::select! {
                () = stream::iter(surveys).buffer_unordered(PARALLEL_SURVEYS).collect::<()>() => {}
                () = self.shutdown.wait() => {}
            }
        }
    }

    /// Does not mark them as in use, which would keep idle ones open.
    pub(super) fn active_timelines(&self) -> Vec<Arc<Timeline>> {
        let timelines = self.timelines.read();
        let active = timelines.values().filter_map(|slot| match slot {
            TimelineSlot::Active(timeline) if !timeline.is_ending() => Some(timeline.clone()),
            _ => None,
        });
        active.collect()
    }
}

fn needs_survey(timeline: &Timeline) -> bool {
    let ingest = timeline.ingest_status();
    match timeline.continuity().loss {
        // A recovery retires the timeline, which keeps its outdated safekeepers.
        Some(_) => !timeline.is_retired(),
        None => {
            ingest.error.is_some() || ingest.commit_lsn.is_valid() && ingest.commit_lsn < timeline.last_record_lsn()
        }
    }
}
